//! The paths from this node to others: their kind, the address in use and the round-trip time.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_api::{Check, CheckStatus, Node, NodePath, NodeState, PathKind};
use dunlin_base::{Failure, views};
use dunlin_core::engine::Engine;
use dunlin_gossip::paths::{Obstacle, Path, Wire};
use dunlin_state::model::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Members;

/// Maximum nodes measured, because each may need a new connection. The others are shown without a path.
const AT_ONCE: usize = 64;

/// Adds the paths to the nodes that are alive.
pub(crate) async fn measure(context: &Members, nodes: &mut [Node]) -> Result<(), Failure> {
    let addresses = context.engine.ask(addresses).await?;
    let names = names(nodes);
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
                round_trip_us: took.and_then(|took| u64::try_from(took.as_micros()).ok()),
                ..describe(context, node, &names)
            });
        }
    }
    Ok(())
}

fn names(nodes: &[Node]) -> BTreeMap<NodeId, String> {
    nodes.iter().map(|n| (n.id, n.name.clone())).collect()
}

fn describe(context: &Members, node: &Node, names: &BTreeMap<NodeId, String>) -> NodePath {
    let tunnel = &context.info.tunnel;
    let direct = NodePath {
        from: context.info.sources.of(node.id),
        address: node.address,
        ..NodePath::default()
    };
    let Some((path, obstacle)) = tunnel.view(node.id) else {
        return direct;
    };
    let indirect = NodePath {
        why: obstacle.map(|obstacle| why(obstacle, &node.name)),
        ..NodePath::default()
    };
    match path {
        Path::Direct(Wire::Udp(address)) => NodePath {
            from: Some(address),
            address: Some(address),
            ..direct
        },
        Path::Direct(Wire::Tcp(_)) => NodePath {
            kind: PathKind::Tcp,
            ..indirect
        },
        Path::Relay(relay) => NodePath {
            kind: PathKind::Relay,
            relay: Some(names.get(&relay).cloned().unwrap_or_else(|| relay.short())),
            ..indirect
        },
    }
}

fn why(obstacle: Obstacle, name: &str) -> String {
    let routers = |which: &str| format!("{which} another port for each destination");
    match obstacle {
        Obstacle::NoUdpHere => "UDP does not pass from this host".to_owned(),
        Obstacle::NoUdpThere => format!("UDP does not pass from {name}"),
        Obstacle::PortsChange {
            here: true,
            there: true,
        } => routers("both routers choose"),
        Obstacle::PortsChange { here: true, .. } => routers("this host's router chooses"),
        Obstacle::PortsChange { .. } => routers(&format!("the router of {name} chooses")),
        Obstacle::NoAnswer => format!("{name} answers UDP at none of its addresses"),
    }
}

/// For `doctor`: the paths that are not direct, and what this node relays. A cluster on one network has neither.
pub(crate) async fn checks(context: &Members) -> Result<Vec<Check>, Failure> {
    let nodes = context.engine.ask(views::nodes).await?;
    let names = names(&nodes);
    let others = nodes
        .iter()
        .filter(|n| !n.this && n.state == NodeState::Alive);
    let detours = others.filter_map(|node| {
        let path = describe(context, node, &names);
        let way = path
            .relay
            .map_or("over TCP".to_owned(), |relay| format!("via {relay}"));
        Some(format!("{} {way}: {}", node.name, path.why?))
    });
    let detours: Vec<String> = detours.take(AT_ONCE).collect();
    let paths = (!detours.is_empty()).then(|| Check {
        name: "paths".to_owned(),
        status: CheckStatus::Ok,
        detail: detours.join("; "),
        fix: Some("for a direct path, let UDP pass, and allow UPnP or PCP in one router or forward the membership port there".to_owned()),
    });
    let counted = context.info.net.read();
    let (relayed, dropped) = (counted.bytes_relayed, counted.bytes_over_relay_limit);
    let relay = (relayed > 0).then(|| Check {
        name: "relay".to_owned(),
        status: CheckStatus::Ok,
        detail: format!(
            "{:.1} MB passed on for other members; {:.1} MB dropped over the limit of {} Mbit/s",
            relayed as f64 / 1e6,
            dropped as f64 / 1e6,
            context.info.relay_limit as f64 * 8.0 / 1e6,
        ),
        fix: (dropped > 0).then(|| "`dunlin up --relay-limit` sets the limit".to_owned()),
    });
    Ok(paths.into_iter().chain(relay).collect())
}

fn addresses(engine: &Engine) -> BTreeMap<NodeId, SocketAddr> {
    let members = engine.members();
    let all = members.iter().map(|m| (m.id.node, m.id.address));
    all.collect()
}
