//! The paths from this node to others: the address in use and the round-trip time.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_api::{Node, NodePath, NodeState};
use dunlin_core::engine::Engine;
use dunlin_state::model::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Context;
use super::failure::Failure;

/// Maximum nodes measured, because each may need a new connection. The others are shown without a path.
const AT_ONCE: usize = 64;

/// Adds the paths to the nodes that are alive.
pub(super) async fn measure(context: &Context, nodes: &mut [Node]) -> Result<(), Failure> {
    let addresses = context.engine.ask(addresses).await?;
    let is_there = |node: &&Node| !node.this && node.state == NodeState::Alive;
    let mut measured = JoinSet::new();
    for node in nodes.iter().filter(is_there).take(AT_ONCE) {
        let (id, control) = (node.id, context.streams.control.clone());
        if let Some(address) = addresses.get(&id).copied() {
            measured.spawn(async move {
                // The first probe may include the connection setup, so time a second one.
                let mut begun = Instant::now();
                let mut answers = control.probe(id, address).await;
                if answers {
                    begun = Instant::now();
                    answers = control.probe(id, address).await;
                }
                (id, answers.then(|| begun.elapsed()))
            });
        }
    }
    while let Some(done) = measured.join_next().await {
        let Ok((id, took)) = done else { continue };
        if let Some(node) = nodes.iter_mut().find(|node| node.id == id) {
            node.path = Some(NodePath {
                from: context.info.sources.of(id),
                round_trip_us: took.and_then(|took| u64::try_from(took.as_micros()).ok()),
            });
        }
    }
    Ok(())
}

fn addresses(engine: &Engine) -> BTreeMap<NodeId, SocketAddr> {
    let members = engine.members();
    let all = members.iter().map(|m| (m.id.node, m.id.address));
    all.collect()
}
