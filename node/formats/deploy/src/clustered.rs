//! Tells the user which services count as clustered software, and what would keep it from working.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{Node, NodeState, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::EndpointMode;

pub(crate) fn notes(project: &Project, snapshot: &Snapshot) -> Vec<String> {
    let nodes: Vec<&Node> = snapshot
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Alive)
        .collect();
    let mut quorums: BTreeMap<&str, Vec<&ProjectService>> = BTreeMap::new();
    let mut peers: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for service in &project.services {
        if let Some(name) = &service.spec.policy.quorum {
            quorums.entry(name).or_default().push(service);
        }
        for name in &service.spec.policy.peers {
            peers.entry(name).or_default().insert(service.key.name());
        }
    }
    let mut notes: Vec<String> = quorums
        .values()
        .map(|members| of_quorum(members, &nodes, snapshot))
        .collect();
    let groups: BTreeSet<_> = peers
        .into_values()
        .filter(|group| group.len() > 1)
        .collect();
    let largest = groups.iter().filter(|group| {
        !groups
            .iter()
            .any(|other| other != *group && other.is_superset(group))
    });
    notes.extend(largest.map(|group| {
        format!(
            "{} are peers: they call each other at their own addresses, ready or not",
            list(group.iter().copied())
        )
    }));
    notes.extend(
        nodes
            .iter()
            .filter_map(|node| obstacle(project, node, &nodes, snapshot)),
    );
    notes
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    names.collect::<Vec<_>>().join(", ")
}

fn of_quorum(members: &[&ProjectService], nodes: &[&Node], snapshot: &Snapshot) -> String {
    let names = list(members.iter().map(|member| member.key.name()));
    let is_on = |member: &ProjectService, node: &Node| {
        let is_new = snapshot.service(&member.key).is_none();
        member.spec.files_node() == Some(node.id)
            || is_new
                && member
                    .spec
                    .host_volumes()
                    .any(|whole| whole.origin == node.id)
            || snapshot
                .service(&member.key)
                .is_some_and(|known| known.nodes.contains(&node.id))
    };
    let shared = nodes
        .iter()
        .find(|node| members.iter().filter(|member| is_on(member, node)).count() > 1);
    let count: usize = members
        .iter()
        .map(|member| member.replicas.unwrap_or(1) as usize)
        .sum();
    let place = match shared {
        _ if nodes.len() < count => {
            format!("the cluster has fewer than {count} nodes, so members share one")
        }
        _ if members
            .iter()
            .any(|member| !member.spec.placement.affinity.is_empty()) =>
        {
            "fixed addresses or affinities keep members on one node".to_owned()
        }
        Some(node) => format!(
            "members share {}; `dunlin volume move` or `dunlin drain` separates them",
            node.name
        ),
        None => "members are spread over the nodes that may run them".to_owned(),
    };
    format!("quorum of {names}: updates and drains take one member at a time; {place}")
}

fn obstacle(project: &Project, node: &Node, all: &[&Node], snapshot: &Snapshot) -> Option<String> {
    let containers = project
        .services
        .iter()
        .filter(|service| !service.spec.attachments(&service.key).is_empty());
    let mut needy = containers
        .filter(|service| {
            !service.spec.placement.excludes(node.id) && needs_own_address(service, all.len())
        })
        .peekable();
    needy.peek()?;
    let pools = |node: &Node| Some(node.facts.packets.as_ref()?.pools.clone());
    let is_local = |service: &ProjectService| {
        snapshot
            .service(&service.key)
            .is_some_and(|known| known.local_on.contains(&node.id))
    };
    let why = match node.facts.packet_obstacle() {
        Some(why) => why.to_owned(),
        None if pools(node)
            .is_some_and(|own| Some(own) != all.iter().find_map(|node| pools(node))) =>
        {
            "its container engine has other default-address-pools".to_owned()
        }
        None if needy.any(is_local) => format!(
            "they are on a bridge of that host alone; `dunlin stop {0}` and `dunlin start {0}` renew it",
            project.name
        ),
        None => return None,
    };
    Some(format!(
        "warning: containers on {} have no addresses for the whole cluster, which clustered software needs: {why}",
        node.name
    ))
}

fn needs_own_address(service: &ProjectService, nodes: usize) -> bool {
    let spec = &service.spec;
    let may_cluster = nodes > 1 && service.replicas.is_some_and(|count| count > 1);
    spec.traffic
        .endpoint_mode
        .map_or(may_cluster || !spec.policy.peers.is_empty(), |mode| {
            mode == EndpointMode::Dnsrr
        })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::model::PacketFacts;

    use super::*;
    use crate::tests::{id, known_service, node, read};

    #[test]
    fn a_deploy_names_the_quorum_and_the_nodes_that_would_break_it() {
        let project = read(
            "services: {db1: {image: db}, db2: {image: db}}",
            "/srv/shop",
            None,
            None,
        );
        let mut nodes = ["n1", "n2", "n3", "n4"].map(node);
        for node in &mut nodes {
            node.facts.engine = Some("28".to_owned());
            node.facts.packets = Some(Arc::default());
        }
        nodes[1].facts.packets = Some(Arc::new(PacketFacts {
            pools: vec!["10.200.0.0/16".parse().unwrap()],
            ..PacketFacts::default()
        }));
        nodes[2].facts.packets = Some(Arc::new(PacketFacts {
            obstacle: Some("rootless".to_owned()),
            ..PacketFacts::default()
        }));
        let mut known = known_service("shop/db1", project.services[0].spec.clone());
        known.local_on = vec![id("n4")];
        let snapshot = Snapshot {
            nodes: nodes.into(),
            services: vec![known],
            ..Snapshot::default()
        };
        let expected = [
            ["db1, db2", "are spread"],
            ["db1, db2", "peers"],
            ["n2", "other default-address-pools"],
            ["n3", "rootless"],
            ["n4", "dunlin stop shop"],
        ];
        let said = notes(&project, &snapshot);
        assert_eq!(said.len(), expected.len(), "{said:?}");
        for (note, parts) in said.iter().zip(expected) {
            assert!(parts.iter().all(|part| note.contains(part)), "{note}");
        }
        let ordinary = read(
            "services: {web: {image: web}, db: {image: db}}",
            "/srv/shop",
            None,
            None,
        );
        assert_eq!(notes(&ordinary, &snapshot), [""; 0]);
    }
}
