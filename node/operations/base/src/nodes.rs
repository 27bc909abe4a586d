//! Finds members: by name, by role, and as destinations of requests.

use dunlin_api::{ErrorCode, NodeState};
use dunlin_core::engine::Engine;
use dunlin_state::model::NodeId;
use dunlin_trust::{PublicKey, Role};

use crate::failure::Failure;
use crate::streams::Destination;
use crate::views;

/// Resolves a node by id, by name or by an unambiguous id prefix.
/// A node that has left keeps its name only until a member has it.
pub fn resolve(engine: &Engine, text: &str) -> Result<NodeId, Failure> {
    resolve_preferring(engine, text, |state| state != NodeState::Left)
}

/// Like [`resolve`], for a removal: of two namesakes, the one that no longer answers has been replaced.
pub fn resolve_absent(engine: &Engine, text: &str) -> Result<NodeId, Failure> {
    resolve_preferring(engine, text, |state| {
        matches!(state, NodeState::Down | NodeState::Left)
    })
}

fn resolve_preferring(
    engine: &Engine,
    text: &str,
    is_preferred: impl Fn(NodeState) -> bool,
) -> Result<NodeId, Failure> {
    let nodes = views::nodes(engine);
    let mut exact: Vec<_> = nodes
        .iter()
        .filter(|node| node.name.eq_ignore_ascii_case(text) || node.id.to_string() == text)
        .collect();
    if exact.iter().any(|node| is_preferred(node.state)) {
        exact.retain(|node| is_preferred(node.state));
    }
    let found = if exact.is_empty() {
        nodes
            .iter()
            .filter(|n| !text.is_empty() && n.id.to_string().starts_with(text))
            .collect()
    } else {
        exact
    };
    match found[..] {
        [node] => Ok(node.id),
        [] => {
            let shown: String = text.chars().take(80).collect();
            let mut failure = Failure::new(
                ErrorCode::NoSuchNode,
                format!("no node is called '{shown}'"),
            );
            failure.0 = failure.0.with_hint("`dunlin nodes` lists all nodes");
            Err(failure)
        }
        [..] => {
            let ids: Vec<String> = found
                .iter()
                .map(|n| format!("{} ({})", n.id.short(), n.name))
                .collect();
            let mut failure = Failure::new(
                ErrorCode::Ambiguous,
                format!("'{text}' may be any of {}", ids.join(", ")),
            );
            failure.0 = failure.0.with_hint("use more characters of the id");
            Err(failure)
        }
    }
}

/// The role with which this node signs changes.
pub fn own_role(engine: &Engine) -> String {
    let mut roles = engine
        .credentials()
        .iter()
        .filter_map(|c| c.verified().role());
    let role = roles.find(|role| **role != Role::Node);
    role.unwrap_or(&Role::Node).to_string()
}

/// The recorded role of any node.
pub fn role_of(engine: &Engine, node: NodeId) -> String {
    if node == engine.me().node {
        return own_role(engine);
    }
    let record = engine
        .desired()
        .trust
        .roles
        .get(&PublicKey(*node.as_bytes()));
    record
        .map_or(Role::Node, |record| record.role.clone())
        .to_string()
}

/// All nodes that have not left the cluster.
pub fn members(engine: &Engine) -> Vec<(Destination, NodeState)> {
    let states = views::states(engine);
    let registers = engine.observed();
    registers
        .map(|register| {
            let state = states.get(&register.node).copied();
            let to = Destination::of(register);
            (to, state.unwrap_or(NodeState::Down))
        })
        .filter(|(_, state)| *state != NodeState::Left)
        .collect()
}

pub fn place(engine: &Engine, node: NodeId, name: &str) -> Destination {
    let report = engine.register(node).map(|register| &register.report);
    Destination {
        node,
        name: report.map_or(name, |report| &report.name).to_owned(),
        address: report.and_then(|report| report.address),
    }
}
