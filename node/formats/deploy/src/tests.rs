//! Files and clusters for tests, and [`decide`](crate::decide) as a whole.

use std::collections::BTreeMap;
use std::path::Path;

use dunlin_api::{KnownService, Node, NodeState, Volume, VolumeCopy};
use dunlin_compose::{self as compose, Context, Disk, Project};
use dunlin_state::model::{Facts, NodeId, Resources, ServiceSpec};

mod hosts;
mod whole;

/// Parses a Compose file in `folder`, with the given project name and namespace.
pub(crate) fn read(
    text: &str,
    folder: &str,
    name: Option<&str>,
    namespace: Option<&str>,
) -> Project {
    let context = Context {
        file: "compose.yaml",
        directory: Some(Path::new(folder)),
        project: name,
        namespace,
        variables: &BTreeMap::from([("OWN".to_owned(), "x".to_owned())]),
        files: &Disk,
    };
    compose::parse(text, &context).unwrap_or_else(|faults| panic!("{faults:?}"))
}

pub(crate) fn known_service(name: &str, spec: ServiceSpec) -> KnownService {
    KnownService {
        service: name.parse().unwrap(),
        spec,
        revision: format!("revision of {name}"),
        running: true,
        nodes: Vec::new(),
        changed_at: None,
        earlier_configs: Vec::new(),
        local_on: Vec::new(),
        has_succeeded: false,
        has_failed: false,
        is_due: false,
        ended_at: None,
    }
}

/// A node with a Docker engine. The second character of its name is the whole of its key.
pub(crate) fn node(name: &str) -> Node {
    Node {
        id: id(name),
        name: name.to_owned(),
        this: false,
        state: NodeState::Alive,
        role: "node".to_owned(),
        has_root_key: false,
        availability: Default::default(),
        maintenance: Default::default(),
        address: None,
        labels: BTreeMap::new(),
        facts: Facts::default(),
        capacity: Resources::default(),
        reserved: Resources::default(),
        reserved_gpus: 0,
        runtimes: vec!["docker".to_owned()],
        disk_ok: true,
        replicas: 0,
        version: String::new(),
        boot: 1,
        started_at: 0,
        last_seen: None,
        path: None,
        in_use: None,
        is_handing_over: false,
    }
}

pub(crate) fn id(name: &str) -> NodeId {
    NodeId::from_bytes([name.as_bytes()[1]; 32])
}

/// A volume with data on one node.
pub(crate) fn volume(name: &str, on: &str) -> Volume {
    Volume {
        is_written: false,
        is_watched: false,
        name: None,
        basis: None,
        volume: name.parse().unwrap(),
        used_by: Vec::new(),
        standbys: Vec::new(),
        aside: Vec::new(),
        copies: vec![VolumeCopy {
            moved: false,
            own: false,
            node: id(on),
            node_name: on.to_owned(),
            reachable: true,
            counts: true,
            used: true,
            generation: 1,
            since: 0,
            backed_up: None,
            impediment: None,
        }],
        protection: None,
    }
}
