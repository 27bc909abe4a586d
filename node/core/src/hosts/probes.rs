//! Chooses the containers from which a node tests its host's network, and the addresses that they call.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_state::model::{Claim, Phase, ServiceKey};

use crate::engine::Engine;
use crate::liveness::NodeHealth;

/// One container may be broken by itself, so a path has failed only if it fails for several.
const WITNESSES: usize = 3;
/// The groups are tested at once, each in a thread.
const MAX_GROUPS: usize = 64;

#[derive(Debug, Default)]
pub struct Probes {
    /// The containers that call this node's DNS server, in groups with the same networks.
    pub names: Vec<Group>,
    pub neighbours: Vec<Neighbour>,
    /// The services with containers here.
    pub services: Vec<ServiceKey>,
}

#[derive(Debug, Default)]
pub struct Group {
    pub containers: Vec<String>,
    pub services: Vec<ServiceKey>,
}

/// A local container, and the own address of one in its network on another node.
#[derive(Debug)]
pub struct Neighbour {
    pub container: String,
    pub address: Ipv4Addr,
    pub node_name: String,
}

pub fn choose(engine: &Engine) -> Probes {
    let me = engine.me().node;
    let own = engine
        .register(me)
        .into_iter()
        .flat_map(|register| &register.report.claims);
    let own = Vec::from_iter(own.filter(|claim| is_witness(engine, claim)));
    let container = |claim: &Claim| claim.container.as_deref().map(str::to_owned);
    // Traffic to other sites may cost money.
    let near = engine.live_peers().filter(|other| {
        other.node != me
            && engine.health(other.node) == NodeHealth::Alive
            && engine.distance(other.node).is_none()
            && !other.report.stopping
    });
    let neighbours = near.filter_map(|other| {
        let claims = other
            .report
            .claims
            .iter()
            .filter(|claim| is_witness(engine, claim) && admits_all(engine, claim));
        claims.flat_map(|claim| &claim.addresses).find_map(|far| {
            let caller = own.iter().find(|claim| {
                claim
                    .addresses
                    .iter()
                    .any(|near| near.segment == far.segment)
            })?;
            Some(Neighbour {
                container: container(caller)?,
                address: far.ip,
                node_name: other.report.name.clone(),
            })
        })
    });
    let mut services = Vec::from_iter(own.iter().map(|claim| claim.slot.service.clone()));
    services.dedup();
    let mut groups = BTreeMap::<_, Group>::new();
    for claim in &own {
        let key = &claim.slot.service;
        let networks = engine
            .desired()
            .services
            .get(key)
            .map(|service| Vec::from_iter(service.spec.attachments(key).into_keys()));
        let group = groups.entry(networks).or_default();
        let has_room = group.containers.len() < WITNESSES;
        group
            .containers
            .extend(container(claim).filter(|_| has_room));
        group.services.push(key.clone());
    }
    Probes {
        names: groups.into_values().take(MAX_GROUPS).collect(),
        neighbours: neighbours.take(WITNESSES).collect(),
        services,
    }
}

/// A service with `callers` drops test packets, as it should.
fn admits_all(engine: &Engine, claim: &Claim) -> bool {
    let rules = engine.desired().rules_in_force(&claim.slot.service);
    rules.is_none_or(|rules| rules.callers.is_empty())
}

/// A container with further privileges may have a firewall of its own, as VPN clients do.
fn is_witness(engine: &Engine, claim: &Claim) -> bool {
    let key = &claim.slot.service;
    claim.phase == Phase::Running
        && claim.container.is_some()
        && engine.desired().services.get(key).is_some_and(|service| {
            let mut options = service
                .spec
                .containers()
                .filter_map(|one| one.container.as_deref());
            !service.spec.attachments(key).is_empty()
                && !options.any(|one| {
                    one.privileged
                        || one
                            .cap_add
                            .iter()
                            .any(|name| name.ends_with("NET_ADMIN") || name == "ALL")
                })
        })
}
