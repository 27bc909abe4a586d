//! Dry-runs a deploy: which slots would start, change, move or stop, on which nodes, and why a slot would find no node.
//!
//! It uses the same functions as a real deploy. Commands are validated and applied to a copy of desired state, nodes
//! are judged by their last reports, and slots are assigned one by one as an auctioneer would. It cannot foresee
//! changes before the deploy, open offers in other auctions, or failed starts. Also, in clusters of more than 64 nodes
//! a real auction asks only a sample.

mod data;
mod oust;
pub(crate) mod room;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::desired::{Command, Desired, Rejection, Service, is_resize, preview};
use dunlin_state::model::{Claim, Mode, NodeId, Phase, ServiceKey, Slot, SlotId, beats};

use crate::cluster::Cluster;
use crate::cluster::volumes;
use crate::placement::together::ProjectData;
use crate::placement::{Domains, Reason, Verdict, judge};
use crate::replicas::{forbids_update, is_closed, runs_again};
use crate::services::jobs::stand_in;
use crate::services::rollout::stages;
use data::Data;
pub use data::VolumePlan;
use room::{FreeCapacity, Seeker};

/// The predicted outcome for the services that the commands name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// In the order of the commands.
    pub services: Vec<ServicePlan>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePlan {
    pub service: ServiceKey,
    /// The current service; `None` if it would be created.
    pub before: Option<Service>,
    pub after: Service,
    /// Each of its slots, ordered.
    pub slots: Vec<SlotPlan>,
    /// Each node's reasons for refusing one more replica, if a slot found no node.
    pub refusals: Vec<(NodeId, Vec<Reason>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotPlan {
    pub slot: Slot,
    pub step: Step,
    /// The slot's node; for a slot that stops, its current one.
    pub node: Option<NodeId>,
    /// The slot's current node, if the slot would move.
    pub from: Option<NodeId>,
    /// Replicas of lower priority that would be evicted for it.
    pub ousts: Vec<SlotId>,
    pub data: Vec<VolumePlan>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Keep,
    Start,
    /// Its replica is replaced on its node.
    Update,
    /// Its replica gets other limits or reservations, and keeps running.
    Resize,
    Move,
    Stop,
    /// No node could run it.
    Nowhere,
}

/// Plans what `commands` would do. Returns the same error that a real deploy would.
pub(crate) fn plan(
    cluster: &Cluster,
    current: &Desired,
    commands: &[Command],
) -> Result<Plan, Rejection> {
    let mut desired = preview(current, commands)?;
    let keys = commands.iter().filter_map(|command| match command {
        Command::Deploy { service, .. } => Some(service),
        _ => None,
    });
    let keys: Vec<&ServiceKey> = keys.collect();
    for key in &keys {
        if let Some(service) = desired.services.get_mut(*key) {
            Arc::make_mut(&mut service.rollout).reached =
                stages::reached(key, service, cluster, current);
        }
    }
    let runs = begin_runs(&mut desired, &keys);
    let mut room = FreeCapacity::new(cluster, &desired);
    let mut data = Data::new(cluster, &desired);
    let services = keys.into_iter().filter_map(|key| {
        let after = desired.services.get(key)?;
        let before = current.services.get(key).cloned();
        let (mut slots, mut refusals) = (Vec::new(), Vec::new());
        let instances = desired.instances_of(key).map(|(instance, _)| instance);
        for key in std::iter::once(key)
            .chain(runs.get(key))
            .filter(|_| !after.is_template())
            .chain(instances)
        {
            let Some(after) = desired.services.get(key) else {
                continue;
            };
            let site = key
                .is_instance()
                .then(|| present_hosts(cluster, &desired, after));
            if site.as_ref().is_some_and(Vec::is_empty) {
                continue;
            }
            room.within(site, |room| {
                let holders = holders(cluster, key, room.nodes());
                let before = current
                    .services
                    .get(key)
                    .filter(|_| key.is_instance())
                    .or(before.as_ref());
                let mut planner = Planner {
                    key,
                    before,
                    after,
                    room,
                    data: &mut data,
                    slots: Vec::new(),
                    refusals: Vec::new(),
                };
                planner.run(&holders);
                slots.append(&mut planner.slots);
                refusals.append(&mut planner.refusals);
            });
        }
        slots.sort_by_key(|slot| slot.slot);
        Some(ServicePlan {
            service: key.clone(),
            before,
            after: after.clone(),
            slots,
            refusals,
        })
    });
    Ok(Plan {
        services: services.collect(),
    })
}

/// The nodes that would take over the slots of a node, if it were gone.
pub(super) fn replacements(
    cluster: &Cluster,
    desired: &Desired,
    lost: NodeId,
) -> Vec<(SlotId, NodeId)> {
    let claims = cluster.register(lost).map(|of| &of.report.claims);
    let keys = claims
        .into_iter()
        .flatten()
        .map(|claim| &claim.slot.service);
    let keys: BTreeSet<&ServiceKey> = keys.collect();
    let (mut room, mut data) = (
        FreeCapacity::new(cluster, desired),
        Data::new(cluster, desired),
    );
    let mut found = Vec::new();
    for key in keys {
        let Some(service) = desired.services.get(key) else {
            continue;
        };
        let mut holders = holders(cluster, key, room.nodes());
        let lost = holders.extract_if(.., |_, (node, claim)| {
            *node == lost && !claim.phase.has_ended()
        });
        let lost: BTreeSet<Slot> = lost.map(|(slot, _)| slot).collect();
        let mut planner = Planner {
            key,
            before: Some(service),
            after: service,
            room: &mut room,
            data: &mut data,
            slots: Vec::new(),
            refusals: Vec::new(),
        };
        planner.run(&holders);
        for plan in std::mem::take(&mut planner.slots) {
            if let (Step::Start, Some(node)) = (plan.step, plan.node) {
                let slot = planner.id(plan.slot);
                // The services are auctioned at the same time, so no bid counts the awards of another.
                planner.room.release(node, &slot);
                found.extend(lost.contains(&plan.slot).then_some((slot, node)));
            }
        }
    }
    found
}

/// Adds the runs that deploying jobs would start, and returns them by job: a job has no replicas itself.
fn begin_runs(desired: &mut Desired, keys: &[&ServiceKey]) -> BTreeMap<ServiceKey, ServiceKey> {
    let mut runs = BTreeMap::new();
    for key in keys {
        let Some(job) = desired.services.get(*key) else {
            continue;
        };
        let run = job.own_run();
        let begun = run.and_then(|run| Some((run.service(key)?, stand_in(key, job, &run))));
        if let Some((name, run)) = begun {
            desired.services.insert(name.clone(), run);
            runs.insert((*key).clone(), name);
        }
    }
    runs
}

/// The locations of a project's data, as the auctioneer will see them.
fn project<'d>(
    key: &'d ServiceKey,
    room: &FreeCapacity<'d>,
    data: &Data<'_>,
) -> Option<ProjectData<'d>> {
    ProjectData::of(room.desired(), key, |other, spec| {
        let mut nodes = data.nodes(other, spec);
        nodes.extend(room.nodes_of(other));
        nodes
    })
}

/// The holder of each slot of a service, among nodes with valid claims.
fn holders<'a>(cluster: &'a Cluster, key: &ServiceKey, nodes: Vec<NodeId>) -> Holders<'a> {
    let mut holders = Holders::new();
    for node in nodes {
        let register = cluster
            .register(node)
            .filter(|_| cluster.health(node).holds_claims());
        let claims = register.into_iter().flat_map(|r| &r.report.claims);
        for claim in claims.filter(|c| c.slot.service == *key) {
            let holder = holders.entry(claim.slot.slot).or_insert((node, claim));
            if beats((&node, claim), (&holder.0, holder.1)).is_gt() {
                *holder = (node, claim);
            }
        }
    }
    holders
}

struct Planner<'r, 'd> {
    key: &'r ServiceKey,
    before: Option<&'r Service>,
    after: &'r Service,
    room: &'r mut FreeCapacity<'d>,
    data: &'r mut Data<'d>,
    slots: Vec<SlotPlan>,
    refusals: Vec<(NodeId, Vec<Reason>)>,
}

type Holders<'a> = BTreeMap<Slot, (NodeId, &'a Claim)>;

impl Planner<'_, '_> {
    fn run(&mut self, holders: &Holders<'_>) {
        match self.after.spec.mode {
            Mode::Replicated => self.replicated(holders),
            Mode::Global => self.global(holders),
        }
    }

    fn replicated(&mut self, holders: &Holders<'_>) {
        let count = self.after.wanted_replicas();
        let wanted = Slot::Replica(count);
        for (slot, (node, _)) in holders.range(wanted..) {
            self.stop(*slot, *node);
        }
        let held = holders
            .range(..wanted)
            .map(|(_, (node, claim))| (*node, *claim));
        let settled = held
            .filter(|(_, claim)| !claim.leaving)
            .map(|(node, _)| node);
        let mut domains = self.room.domains(&self.after.spec, settled);
        // Slots that are done or wait for their turn get no node now.
        let closed = self.after.closed_slots();
        for index in (0..count).filter(|index| !closed.contains(index)) {
            let slot = Slot::Replica(index);
            match holders.get(&slot) {
                None => self.find(slot, None, &mut domains),
                Some((_, claim)) if self.runs_again(claim) => self.find(slot, None, &mut domains),
                // A replica with data on the node stays until a user moves the data.
                Some((node, claim)) if self.has_to_go(*node, claim) => {
                    match self.is_bound(slot, *node) {
                        true => self.note(slot, Step::Keep, Some(*node), None),
                        false => self.find(slot, Some(*node), &mut domains),
                    }
                }
                Some((node, claim)) if self.after.allows(slot, &claim.revision) => {
                    let step = if self.awaits_votes(claim) {
                        Step::Update
                    } else {
                        Step::Keep
                    };
                    self.note(slot, step, Some(*node), None);
                }
                Some((node, claim)) => match self.stays(*node, claim) {
                    true => self.update(claim, *node),
                    false => self.find(slot, Some(*node), &mut domains),
                },
            }
        }
    }

    /// A replica that becomes a strict singleton has no votes yet, so it stops and starts again.
    fn awaits_votes(&self, claim: &Claim) -> bool {
        let was_free = self.before.is_some_and(|before| !before.is_single());
        was_free && self.after.is_single() && claim.phase == Phase::Running
    }

    /// Whether a replica that has ended for good would run again under its new restart policy.
    fn runs_again(&self, claim: &Claim) -> bool {
        let before = self.before.map(|before| &before.spec.restart);
        let is_same = self.after.allows(claim.slot.slot, &claim.revision);
        is_same && before.is_some_and(|before| runs_again(claim, before, &self.after.spec.restart))
    }

    /// Whether a replica must move to another node although its specification does not change.
    fn has_to_go(&self, node: NodeId, claim: &Claim) -> bool {
        let is_same = self.after.allows(claim.slot.slot, &claim.revision);
        let is_same = is_same && !claim.phase.has_ended();
        claim.leaving || (is_same && !self.room.matches(node, self.key, &self.after.spec))
    }

    /// Whether a replica is replaced on its own node, as the node would decide
    /// (`replicas/replica/decision.rs`).
    fn stays(&self, node: NodeId, claim: &Claim) -> bool {
        let (_, spec) = self.after.target(claim.slot.slot);
        if !self.data.lacks(&claim.slot, spec, node).is_empty() {
            return false;
        }
        let view = self.room.without(node, &claim.slot);
        let serves = claim.phase == Phase::Running && claim.ready;
        let start_first = self.after.starts_first()
            && !self
                .after
                .spec_of(&claim.revision)
                .is_some_and(|old| is_resize(old, spec))
            && !self.after.is_exclusive()
            && volumes::pin(self.key, spec, claim.slot.slot).is_none();
        let has_place = || {
            self.room.nodes().into_iter().any(|other| {
                other != node
                    && self
                        .room
                        .judge(other, spec, self.key)
                        .is_some_and(|verdict| !is_closed(&verdict))
            })
        };
        match view.map(|view| judge(spec, self.key, &view)) {
            Some(Verdict::Fit { .. }) => {
                !(serves && start_first && self.room.alive() > 1 && has_place())
            }
            Some(Verdict::Refused(reasons)) => !reasons.iter().any(forbids_update),
            None => false,
        }
    }

    /// Whether data that a slot needs is on this node.
    fn is_bound(&self, slot: Slot, node: NodeId) -> bool {
        let (_, spec) = self.after.target(slot);
        let volumes = self.data.of(&self.id(slot), spec);
        volumes.iter().any(|volume| volume.node == node)
    }

    /// Assigns a slot to the best other node. Its current replica frees its capacity only after that.
    fn find(&mut self, slot: Slot, from: Option<NodeId>, domains: &mut Domains) {
        let (revision, spec) = self.after.target(slot);
        let id = self.id(slot);
        let lacks = |node| self.data.lacks(&id, spec, node);
        let seeker = Seeker {
            service: self.key,
            spec,
            except: from,
            domains,
            lacks: &lacks,
            data: project(self.key, self.room, self.data),
        };
        let free = self.room.best(&seeker);
        let found = free.map(|node| (node, BTreeSet::new()));
        let found = found.or_else(|| oust::best(self.room, self.after, &seeker));
        let Some((node, ousts)) = found else {
            if self.refusals.is_empty() {
                self.refusals = self.room.refusals(&seeker);
            }
            return self.note(slot, Step::Nowhere, None, from);
        };
        domains.place(node);
        self.data.begin(&id, spec, node);
        let data = self.data.of(&id, spec);
        if let Some(from) = from {
            self.room.release(from, &id);
        }
        for victim in &ousts {
            self.room.release(node, victim);
        }
        self.room.take(node, id, revision, spec);
        let step = match from {
            Some(_) => Step::Move,
            None => Step::Start,
        };
        self.slots.push(SlotPlan {
            slot,
            step,
            node: Some(node),
            from,
            ousts: ousts.into_iter().collect(),
            data,
        });
    }

    fn update(&mut self, claim: &Claim, node: NodeId) {
        let slot = claim.slot.slot;
        let (revision, spec) = self.after.target(slot);
        let id = self.id(slot);
        self.room.release(node, &id);
        self.data.begin(&id, spec, node);
        self.room.take(node, id, revision, spec);
        let old = self
            .before
            .and_then(|before| before.spec_of(&claim.revision));
        // No runtime removes the limit of a running replica.
        let resizes = old.is_some_and(|old| {
            is_resize(old, spec)
                && (old.limit.cpu_millis == 0 || spec.limit.cpu_millis > 0)
                && (old.limit.memory == 0 || spec.limit.memory > 0)
        });
        let step = if resizes && claim.phase == Phase::Running {
            Step::Resize
        } else {
            Step::Update
        };
        self.note(slot, step, Some(node), None);
    }

    fn global(&mut self, holders: &Holders<'_>) {
        let spec = Arc::clone(&self.after.spec);
        let revision = self.after.revision.clone();
        for (slot, (node, _)) in holders {
            let there = self.after.running && *slot == Slot::Node(*node);
            if !there || !self.room.matches(*node, self.key, &spec) {
                self.stop(*slot, *node);
            }
        }
        let nodes = if self.after.running {
            self.room.nodes()
        } else {
            Vec::new()
        };
        for node in nodes {
            let slot = Slot::Node(node);
            match holders.get(&slot) {
                Some(_) if !self.room.matches(node, self.key, &spec) => {}
                Some((_, claim)) if claim.revision == revision => {
                    self.note(slot, Step::Keep, Some(node), None);
                }
                Some((_, claim)) => self.update(claim, node),
                None => match self.room.judge(node, &spec, self.key) {
                    Some(Verdict::Fit { .. }) => {
                        let id = self.id(slot);
                        self.room.take(node, id, &revision, &spec);
                        self.note(slot, Step::Start, Some(node), None);
                    }
                    Some(Verdict::Refused(reasons)) => self.refusals.push((node, reasons)),
                    None => {}
                },
            }
        }
    }

    fn stop(&mut self, slot: Slot, node: NodeId) {
        let id = self.id(slot);
        self.room.release(node, &id);
        self.note(slot, Step::Stop, Some(node), None);
    }

    fn id(&self, slot: Slot) -> SlotId {
        SlotId {
            service: self.key.clone(),
            slot,
        }
    }

    fn note(&mut self, slot: Slot, step: Step, node: Option<NodeId>, from: Option<NodeId>) {
        let (_, spec) = self.after.target(slot);
        let data = self.data.of(&self.id(slot), spec);
        self.slots.push(SlotPlan {
            slot,
            step,
            node,
            from,
            ousts: Vec::new(),
            data,
        });
    }
}

fn present_hosts(cluster: &Cluster, desired: &Desired, instance: &Service) -> Vec<NodeId> {
    let hosts = desired
        .fleet
        .tied(&instance.spec)
        .into_iter()
        .map(|host| host.id);
    hosts
        .filter(|node| cluster.has(*node) && cluster.health(*node).holds_claims())
        .collect()
}
