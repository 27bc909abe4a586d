//! Current resource usage of the nodes' hosts.

use std::time::Duration;

use dunlin_api::{Node, NodeState};
use dunlin_state::model::Resources;
use futures::{StreamExt as _, stream};

use super::Context;
use super::asked::PeerQuestion;
use super::events::{line, nodes};
use super::failure::Failure;
use crate::history::InUse;
use crate::streams::Destination;

/// Nodes queried concurrently.
const AT_ONCE: usize = 64;

/// A user is waiting for the list, so slower nodes are shown without usage.
const DEADLINE: Duration = Duration::from_secs(1);

/// Adds the usage to each node that answers.
pub(super) async fn ask(context: &Context, shown: &mut [Node]) -> Result<(), Failure> {
    let known = context.engine.ask(nodes).await?;
    let alive = known
        .into_iter()
        .filter(|(_, state)| *state == NodeState::Alive);
    let asks = alive.map(|(to, _)| async move { (to.node, ask_one(context, &to).await) });
    let asks: Vec<_> = asks.collect();
    let mut answers = stream::iter(asks).buffer_unordered(AT_ONCE);
    while let Some((id, used)) = answers.next().await {
        if let Some(node) = shown.iter_mut().find(|node| node.id == id) {
            node.in_use = used.map(|used| Resources {
                cpu_millis: used.cpu_millis,
                memory: used.memory,
                disk: used.disk,
            });
        }
    }
    Ok(())
}

async fn ask_one(context: &Context, to: &Destination) -> Option<InUse> {
    if to.node == context.logs.node {
        return context.events.history().in_use();
    }
    let question = line(&PeerQuestion::InUse);
    let control = &context.logs.control;
    let answer = control.rpc(to.node, to.address?, question, DEADLINE).await;
    let answer = serde_json::from_slice::<Result<Option<InUse>, String>>(&answer.ok()?);
    // Older releases reject the query as unknown.
    answer.ok()?.ok()?
}
