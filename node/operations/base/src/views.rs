//! Converts the engine's state to API response types. These functions run inside the engine's turn, so they copy only
//! the requested data.

mod explanation;
pub mod jobs;
mod outlook;
pub mod rollouts;
pub mod sites;
pub mod standbys;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{
    AutoscaleStatus, Maintenance, NamedWindow, Node, NodeState, PendingStop, PortProblem, Replica,
    ReplicaList, ServiceDetail, ServiceProgress, ServiceSummary, WaitingService,
};
use dunlin_core::comparison::{self, Gap};
use dunlin_core::data::{ending, with_short_names};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_gossip::membership::MemberState;
use dunlin_state::desired::{Aspect, Conflict, NodeIntent, Service};
use dunlin_state::model::names_namespace;
use dunlin_state::model::{
    Claim, Endpoint, ImageRef, Mode, NodeId, NodeRegister, Phase, Resources, ServiceKey, Slot,
    SlotId, prevails,
};
use dunlin_trust::PublicKey;

pub use explanation::{explain, refusal};

/// Whether an admin has permanently removed another node. Its last report may still be known.
pub fn is_removed(engine: &Engine, node: NodeId) -> bool {
    let revoked = &engine.desired().trust.revoked;
    node != engine.me().node && revoked.contains_key(&PublicKey(*node.as_bytes()))
}

/// All known nodes except the removed ones, ordered by name.
pub fn nodes(engine: &Engine) -> Vec<Node> {
    let states = states(engine);
    let ids: BTreeSet<NodeId> = states
        .keys()
        .copied()
        .chain(engine.observed().map(|r| r.node))
        .chain(engine.remembered().map(|(node, _)| node))
        .filter(|node| !is_removed(engine, *node))
        .collect();
    let mut nodes: Vec<Node> = ids
        .into_iter()
        .map(|id| {
            let state = states.get(&id).copied().unwrap_or(NodeState::Down);
            node(engine, id, state)
        })
        .collect();
    nodes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    nodes
}

pub fn this_node(engine: &Engine) -> Node {
    node(engine, engine.me().node, NodeState::Alive)
}

fn node(engine: &Engine, id: NodeId, state: NodeState) -> Node {
    let register = engine.register(id);
    let entry = engine.roster().get(&id);
    let report = register
        .map(|r| &r.report)
        .or(entry.map(|entry| &entry.host))
        .cloned()
        .unwrap_or_default();
    let replicas = count(report.replicas());
    let intent = engine.desired().nodes.get(&id).cloned().unwrap_or_default();
    let mut labels = report.labels;
    let maintenance = maintenance_of(&intent);
    labels.extend(intent.labels);
    let reserved_gpus = reserved_gpus(engine, &report.claims);
    Node {
        id,
        name: report.name,
        this: id == engine.me().node,
        state,
        role: crate::nodes::role_of(engine, id),
        has_root_key: has_root_key(engine, id),
        availability: intent.availability,
        maintenance,
        address: report.address,
        labels,
        facts: report.facts,
        capacity: report.capacity,
        reserved: report
            .claims
            .iter()
            .fold(Resources::ZERO, |sum, c| sum.plus(c.resources)),
        reserved_gpus,
        runtimes: report.runtimes,
        disk_ok: report.disk_ok,
        is_handing_over: engine.is_handing_over(id, crate::clock::wall_millis()),
        replicas,
        version: report.dunlin_version,
        boot: register.map_or(0, |r| r.version.boot),
        started_at: report.started_at,
        in_use: None,
        path: None,
        last_seen: entry.map(|entry| entry.seen).filter(|seen| {
            *seen > 0
                && state == NodeState::Down
                && (register.is_none() || !engine.health(id).holds_claims())
        }),
    }
}

fn reserved_gpus(engine: &Engine, claims: &[Claim]) -> u32 {
    let needs = claims.iter().filter_map(|claim| {
        let known = engine.desired().services.get(&claim.slot.service)?;
        let spec = known.spec_of(&claim.revision).unwrap_or(&known.spec);
        Some(spec.container.as_ref()?.gpu_need()?.reserved)
    });
    needs.fold(0, u32::saturating_add)
}

fn has_root_key(engine: &Engine, id: NodeId) -> bool {
    let record = engine.desired().trust.roles.get(&PublicKey(*id.as_bytes()));
    record.is_some_and(|record| record.has_root)
}

/// Each node's state according to membership. This node always counts as alive.
pub fn states(engine: &Engine) -> BTreeMap<NodeId, NodeState> {
    let mut states: BTreeMap<NodeId, NodeState> = engine
        .members()
        .iter()
        .map(|m| (m.id.node, node_state(m.state)))
        .collect();
    // Membership tells of a departure only to the nodes that run at the time.
    let nodes = engine.observed().map(|register| register.node);
    let left = nodes.filter(|node| engine.health(*node) == NodeHealth::Left);
    states.extend(left.map(|node| (node, NodeState::Left)));
    states.insert(engine.me().node, NodeState::Alive);
    states
}

pub fn node_state(state: MemberState) -> NodeState {
    match state {
        MemberState::Alive => NodeState::Alive,
        MemberState::Suspect => NodeState::Suspect,
        MemberState::Down => NodeState::Down,
        MemberState::Left => NodeState::Left,
    }
}

#[derive(Debug, Clone, Default)]
pub struct Wanted {
    pub namespace: Option<String>,
    pub service: Option<ServiceKey>,
    pub node: Option<NodeId>,
    /// Namespaces that the caller may read; all if `None`.
    pub sees: Option<BTreeSet<String>>,
}

impl Wanted {
    fn has(&self, service: &ServiceKey) -> bool {
        self.namespace
            .as_deref()
            .is_none_or(|n| n == service.namespace() || n == service.template().namespace())
            && self
                .service
                .as_ref()
                .is_none_or(|s| s == service || *s == service.template())
            && self
                .sees
                .as_ref()
                .is_none_or(|s| names_namespace(s, service.namespace()))
    }
}

/// Replicas, and slots that have no replica.
pub fn replicas(engine: &Engine, wanted: &Wanted) -> ReplicaList {
    let states = states(engine);
    let claims = Claims::gather(engine, &states, |service| wanted.has(service));
    let replicas = claims
        .all
        .iter()
        .filter(|(register, _)| wanted.node.is_none_or(|n| n == register.node))
        .map(|(register, claim)| claims.replica(engine, register, claim, &states))
        .collect();
    let vacant = if wanted.node.is_some() {
        Vec::new()
    } else {
        claims.vacant(engine, wanted)
    };
    let services = engine.desired().services.keys();
    let waiting: Vec<WaitingService> = services
        .filter(|key| wanted.node.is_none() && wanted.has(key))
        .filter_map(|key| {
            let wait = engine.waits_for(key)?;
            Some(WaitingService {
                service: key.clone(),
                reason: wait.text,
                in_vain: wait.in_vain,
            })
        })
        .collect();
    let mut notes = notes(engine, wanted);
    notes.extend(claims.updates_that_wait(&waiting, &vacant));
    let services = engine.desired().services.iter();
    let asleep = services.filter(|(key, service)| {
        wanted.node.is_none() && wanted.has(key) && service.wakes() && service.replicas == 0
    });
    ReplicaList {
        replicas,
        vacant,
        waiting,
        asleep: asleep.map(|(key, _)| key.clone()).collect(),
        notes,
    }
}

pub fn pending_stop(found: ending::PendingStop) -> PendingStop {
    PendingStop {
        note: found.note,
        doubtful: found.is_doubtful,
    }
}

/// The node that holds each slot of these services.
pub fn holders(engine: &Engine, which: impl Fn(&ServiceKey) -> bool) -> BTreeMap<SlotId, NodeId> {
    let claims = Claims::gather(engine, &states(engine), which);
    let winners = claims.winners.into_iter();
    winners
        .map(|(slot, (node, _))| (slot.clone(), node))
        .collect()
}

fn notes(engine: &Engine, wanted: &Wanted) -> Vec<String> {
    let services = engine.desired().services.keys();
    let services: Vec<&ServiceKey> = services.filter(|key| wanted.has(key)).collect();
    let mut notes: Vec<String> = services
        .iter()
        .filter_map(|key| Some(format!("{key}: {}", conflict(engine, key)?)))
        .collect();
    for key in &services {
        let Some(service) = engine.desired().services.get(*key) else {
            continue;
        };
        let problems = engine.closed_ports(key, service);
        let of_ports = problems.iter().map(PortProblem::line);
        notes.extend(
            stuck(service)
                .filter(|_| !key.is_instance())
                .into_iter()
                .chain(of_ports)
                .chain(standbys::ages(engine, key, service))
                .map(|why| format!("{key}: {why}")),
        );
    }
    let namespaces: BTreeSet<&str> = services.iter().map(|key| key.namespace()).collect();
    for namespace in namespaces {
        let over = engine.desired().over_quota(namespace);
        if !over.is_empty() {
            let over: Vec<String> = over.iter().map(ToString::to_string).collect();
            let over = over.join(", ");
            notes.push(format!(
                "the namespace {namespace} is over its quota: {over}"
            ));
        }
    }
    notes
}

/// Why a service's latest change did not take effect as requested. Its running replicas may still all be healthy.
fn stuck(service: &Service) -> Option<String> {
    let [after, _] = comparison::hooks(service);
    let after = after.filter(|hook| matches!(hook, Gap::HookFailed(..)));
    let halt = after.or_else(|| Gap::of_pause(service));
    halt.map(|gap| gap.to_string())
        .or_else(|| rollouts::fell_back(service))
}

/// Conflicting changes that users made on two sides of a partition, if any.
fn conflict(engine: &Engine, key: &ServiceKey) -> Option<Conflict> {
    let by_people = |conflict: &Conflict| match conflict.aspect {
        Aspect::Spec | Aspect::Image | Aspect::Scale | Aspect::Run => true,
        Aspect::Rollout
        | Aspect::Done
        | Aspect::Jobs
        | Aspect::Ended
        | Aspect::Restarts
        | Aspect::Hold => false,
    };
    engine.conflicts_of(key).into_iter().find(by_people)
}

pub fn services(engine: &Engine, which: impl Fn(&ServiceKey) -> bool) -> Vec<ServiceSummary> {
    let comparer = engine.comparer(&which);
    // Runs are listed under their job, not as services.
    let listed = engine.desired().services.iter();
    let listed = listed
        .filter(|(key, service)| {
            sites::is_listed(engine, key, &which) && service.jobs.run.is_none()
        })
        .map(|(key, service)| {
            let (wanted, ready) = comparer.count(key, service);
            ServiceSummary {
                service: key.clone(),
                mode: service.spec.mode,
                job: service.spec.job.is_some(),
                project: service.spec.policy.project.clone(),
                running: service.running,
                wanted,
                ready,
                autoscale: autoscale(engine, key),
                image: ImageRef::shown(&service.spec.image).to_owned(),
                digest: ImageRef::new(&service.spec.image).digest.map(str::to_owned),
                command: service.spec.command.clone(),
                runtime: service.spec.runtime,
                ports: service.spec.ports.clone(),
                closed_ports: engine.closed_ports(key, service),
                revision: service.revision.clone(),
            }
        });
    listed.collect()
}

pub fn detail(engine: &Engine, key: &ServiceKey) -> Option<ServiceDetail> {
    let service = engine.desired().services.get(key)?;
    let wanted = Wanted {
        service: Some(key.clone()),
        ..Wanted::default()
    };
    let listed = replicas(engine, &wanted);
    let progress = progress(engine, |k| k == key).pop()?;
    let assigned = engine.desired().vips.get(&key.template());
    let vip = assigned.map(|assigned| engine.config().vips.of(assigned.index));
    Some(ServiceDetail {
        service: key.clone(),
        spec: (*service.spec).clone(),
        revision: service.revision.clone(),
        scale: service.replicas,
        running: service.running,
        wanted: progress.wanted,
        ready: progress.ready,
        autoscale: autoscale(engine, key),
        address: vip.and_then(|vip| vip.addresses().next()),
        replicas: listed.replicas,
        vacant: listed.vacant.into_iter().map(|s| s.slot).collect(),
        outputs: service
            .jobs
            .last_outputs
            .as_ref()
            .map(|last| last.outputs.clone())
            .unwrap_or_default(),
    })
}

pub fn progress(engine: &Engine, which: impl Fn(&ServiceKey) -> bool) -> Vec<ServiceProgress> {
    let comparer = engine.comparer(&which);
    let listed = engine
        .desired()
        .services
        .iter()
        .filter(|(key, _)| which(key));
    listed
        .map(|(key, service)| {
            outlook::progress(engine, key, service, comparer.compare(key, service))
        })
        .collect()
}

/// Claims of the selected services, with the winner of each slot.
struct Claims<'a> {
    all: Vec<(&'a NodeRegister, &'a Claim)>,
    winners: BTreeMap<&'a SlotId, (NodeId, &'a Claim)>,
}

impl<'a> Claims<'a> {
    fn gather(
        engine: &'a Engine,
        states: &BTreeMap<NodeId, NodeState>,
        which: impl Fn(&ServiceKey) -> bool,
    ) -> Self {
        let mut claims = Self {
            all: Vec::new(),
            winners: BTreeMap::new(),
        };
        for register in engine.observed() {
            for claim in register
                .report
                .claims
                .iter()
                .filter(|c| which(&c.slot.service))
            {
                claims.add(register, claim, holds(states, register.node));
            }
        }
        claims
            .all
            .sort_by_key(|&(register, claim)| (&claim.slot, &register.report.name, register.node));
        claims
    }

    fn add(&mut self, register: &'a NodeRegister, claim: &'a Claim, holds: bool) {
        self.all.push((register, claim));
        if !holds {
            return;
        }
        let challenger = (register.node, claim);
        let winner = self.winners.entry(&claim.slot).or_insert(challenger);
        if prevails((&challenger.0, challenger.1), (&winner.0, winner.1)) {
            *winner = challenger;
        }
    }

    fn replica(
        &self,
        engine: &Engine,
        register: &NodeRegister,
        claim: &Claim,
        states: &BTreeMap<NodeId, NodeState>,
    ) -> Replica {
        let winner = self.winners.get(&claim.slot);
        let node_state = states.get(&register.node).copied();
        let node_state = node_state.unwrap_or(NodeState::Down);
        Replica {
            service: claim.slot.service.clone(),
            slot: claim.slot.slot,
            node: register.node,
            node_name: register.report.name.clone(),
            node_state,
            pending_stop: match node_state {
                NodeState::Down => ending::pending_stop(engine, register, claim).map(pending_stop),
                NodeState::Alive | NodeState::Suspect | NodeState::Left => None,
            },
            phase: claim.phase,
            ready: claim.ready && holds(states, register.node),
            health: claim.health.filter(|_| claim.phase == Phase::Running),
            leaving: claim.leaving,
            superseded: winner.is_some_and(|(node, _)| *node != register.node),
            epoch: claim.epoch,
            revision: claim.revision.clone(),
            restarts: claim.restarts_since_update(),
            endpoints: claim.endpoints.iter().flat_map(Endpoint::each).collect(),
            since: claim.since,
            started_at: claim.started_at,
            message: claim
                .message
                .clone()
                .map(|text| with_short_names(engine, text)),
            last_exit: claim.last_exit.clone(),
            history: claim.history.clone(),
            workload: claim.workload.clone(),
            addresses: claim
                .addresses
                .iter()
                .map(|own| (own.segment.network().to_owned(), own.ip))
                .collect(),
        }
    }

    fn vacant(&self, engine: &Engine, wanted: &Wanted) -> Vec<SlotId> {
        let services = engine
            .desired()
            .services
            .iter()
            .filter(|(key, _)| wanted.has(key));
        services
            .filter(|(key, service)| {
                service.spec.mode == Mode::Replicated && !engine.is_out_of_sight(key, service)
            })
            .flat_map(|(key, service)| {
                let wanted = service.wanted_replicas();
                let closed = service.closed_slots();
                let open = (0..wanted).filter(move |index| !closed.contains(index));
                open.map(|index| SlotId {
                    service: key.clone(),
                    slot: Slot::Replica(index),
                })
            })
            .filter(|slot| !self.winners.contains_key(slot))
            .collect()
    }

    /// Notes for services that keep running while their update waits. Services with vacant slots are left out, because
    /// those slots show the reason.
    fn updates_that_wait(&self, waiting: &[WaitingService], vacant: &[SlotId]) -> Vec<String> {
        let is_vacant = |key: &ServiceKey| vacant.iter().any(|slot| slot.service == *key);
        let running = BTreeSet::from_iter(self.all.iter().map(|(_, claim)| &claim.slot.service));
        let updates = waiting.iter();
        updates
            .filter(|wait| running.contains(&wait.service) && !is_vacant(&wait.service))
            .map(|wait| format!("{}: its update {}", wait.service, wait.reason))
            .collect()
    }
}

/// Whether claims of a node in this state still hold: one that is merely suspected keeps its slots.
fn holds(states: &BTreeMap<NodeId, NodeState>, node: NodeId) -> bool {
    states.get(&node).is_some_and(|state| match state {
        NodeState::Alive | NodeState::Suspect => true,
        NodeState::Down | NodeState::Left => false,
    })
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// A service's autoscaling status, if it is autoscaled.
pub(crate) fn autoscale(engine: &Engine, key: &ServiceKey) -> Option<AutoscaleStatus> {
    let service = engine.desired().services.get(key)?;
    let policy = service.spec.autoscale.as_deref()?;
    let decision = engine.scale_decision(key);
    let author = decision.map(|decision| decision.stamp.author);
    Some(AutoscaleStatus {
        min: policy.min,
        max: policy.max,
        reason: decision.map(|decision| decision.reason.clone()),
        since: decision.map(|decision| decision.since),
        decided_by: author.map(|node| {
            let register = engine.register(node);
            register.map_or_else(|| node.short(), |r| r.report.name.clone())
        }),
    })
}

pub(crate) fn maintenance_of(intent: &NodeIntent) -> Maintenance {
    let windows = intent.windows.iter().map(|window| NamedWindow {
        id: window.id(),
        window: window.clone(),
    });
    Maintenance {
        windows: windows.collect(),
        until: intent.maintenance,
        next: intent.next_maintenance,
    }
}
