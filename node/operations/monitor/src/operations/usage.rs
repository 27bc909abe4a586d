//! Current resource usage of the nodes' hosts.

use std::time::Duration;

use dunlin_api::{Node, NodeState};
use dunlin_base::Failure;
use dunlin_base::nodes::members;
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_state::model::Resources;
use futures::{StreamExt as _, stream};

use crate::Monitor;
use crate::history::InUse;

/// Nodes queried concurrently.
const AT_ONCE: usize = 64;

/// A user is waiting for the list, so slower nodes are shown without usage.
const DEADLINE: Duration = Duration::from_secs(1);

/// Adds the usage to each node that answers.
pub async fn ask(context: &Monitor, shown: &mut [Node]) -> Result<(), Failure> {
    let known = context.engine.ask(members).await?;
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

async fn ask_one(context: &Monitor, to: &Destination) -> Option<InUse> {
    if to.node == context.node {
        return context.history.in_use();
    }
    let asked = context
        .streams
        .ask(to.node, to.address, Question::InUse, &(), DEADLINE);
    asked.await.ok()?
}
