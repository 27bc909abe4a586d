//! Connects the deciding components of one node: liveness, desired services, auctions and local replicas.
//!
//! The controller is independent of the transport. It is given snapshots of desired state, registers and membership
//! events, and the engine connects it to the state machines that supply them. Each input marks the affected services as
//! dirty. [`Controller::settle`] then re-evaluates them until nothing changes, so that the order of inputs within one
//! instant does not matter.

mod alerts;
mod changes;
mod costs;
mod fleet;
mod inputs;
mod pools;
mod reminders;
mod sites;
#[cfg(test)]
pub(crate) mod tests;
mod views;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Desired, SiteHistories};
use dunlin_state::model::{
    Claim, HeldVolume, Mode, NodeId, NodeRegister, Notice, Progress, ServiceKey, Version,
};

use crate::alerts::Alerts;
use crate::auction::{Auctioneer, Bidder};
use crate::cluster::liveness::{self, Heard, Liveness, NodeHealth};
use crate::cluster::volumes::stacks::Stacks;
use crate::cluster::{ClusterView, addresses, volumes};
use crate::commitments::lease::Memory;
use crate::io::{NodeConfig, Outbox, Request, Write};
use crate::planning::prediction::Predictor;
use crate::planning::rebalance::Rebalancer;
use crate::queues::Dispatcher;
use crate::replicas::Reconciler;
use crate::schedulers;
use crate::services::Services;
use crate::timers::Timers;
pub use views::VolumeCopy;

/// Milliseconds between two writes of the claims to disk: they change in bursts, and an SD card
/// wears out. Losing the last write costs a restart of a replica, not its data.
const SAVE_INTERVAL_MS: u64 = 200;

/// Milliseconds until the last register of a returned node is trusted again if no newer one arrives. Anti-entropy has
/// compared registers by then.
const DISTRUST_MS: u64 = 3_000;

/// The state that a node saved before its restart.
#[derive(Debug, Clone, Default)]
pub struct Start {
    pub claims: Vec<Claim>,
    pub volumes: Vec<HeldVolume>,
    pub progress: Progress,
    /// This node's grants as a voter from before the restart.
    pub parts: Memory,
    /// Alerts that this node has sent.
    pub notices: Vec<Notice>,
    pub sites: SiteHistories,
    pub desired: Arc<Desired>,
    pub desired_known: bool,
    /// Whether the node knew other nodes before the restart.
    pub peers_known: bool,
}

/// Decides what one node runs, and how it takes part in auctions.
#[derive(Debug)]
pub struct Controller {
    view: ClusterView,
    liveness: Liveness,
    /// When to trust the claims of a node that has returned.
    distrusted: Timers<NodeId>,
    services: Services,
    auctioneer: Auctioneer,
    bidder: Bidder,
    dispatcher: Dispatcher,
    predictor: Predictor,
    rebalancer: Rebalancer,
    replicas: Reconciler,
    alerts: Alerts,
    /// Services to re-evaluate.
    dirty: BTreeSet<ServiceKey>,
    /// Daemon services, which every matching node claims by itself.
    globals: BTreeSet<ServiceKey>,
    /// The whole registers of nodes that have claims outside their pools.
    overstepping: BTreeMap<NodeId, Arc<NodeRegister>>,
    /// The version of this node's register.
    version: Version,
    /// Whether that version was sent to all nodes.
    published: bool,
    /// Whether the authoritative copy of a volume may have changed. `None` until the state from before the restart is
    /// known.
    homes_changed: Option<bool>,
    /// Whether conflicts of addresses may have begun or ended.
    addresses_changed: bool,
    saves: Saves,
    survey: sites::Survey,
    /// The digests of the rules that the kernel has. The report lists those of the claimed services.
    rules: BTreeMap<ServiceKey, String>,
}

/// Deadlines for writing persistent state, including retries of failed writes.
#[derive(Debug, Default)]
struct Saves {
    claims_at: Option<u64>,
    last_claims: Option<u64>,
    volumes_at: Option<u64>,
}

impl Controller {
    pub fn new(config: &NodeConfig, start: Start, now: Now) -> (Self, Outbox) {
        let (me, boot, seed) = (config.member.node, config.member.boot, config.seed);
        let mut view = ClusterView::new(me, views::host(config, now), start.peers_known, now.mono);
        (view.desired_known, view.progress) = (start.desired_known, start.progress);
        let mut controller = Self {
            view,
            liveness: Liveness::new(me, config.profile),
            distrusted: Timers::default(),
            services: Services::new(&start.claims, start.sites),
            auctioneer: Auctioneer::new(me, boot, seed ^ 1),
            bidder: Bidder::default(),
            dispatcher: Dispatcher::new(boot),
            predictor: Predictor::default(),
            rebalancer: Rebalancer::new(boot, seed ^ 4, now.mono),
            replicas: Reconciler::new((me, config.token), boot, seed, start.parts, now.mono),
            alerts: Alerts::new(me, start.notices, now),
            rules: BTreeMap::new(),
            dirty: BTreeSet::new(),
            globals: BTreeSet::new(),
            overstepping: Default::default(),
            version: Version { boot, seq: 0 },
            published: false,
            homes_changed: None,
            addresses_changed: false,
            saves: Saves::default(),
            survey: sites::Survey::new(now.mono),
        };
        controller.view.host.notices = controller.alerts.notices();
        let mut out = Outbox::new(me);
        controller.take_desired(start.desired, now, &mut out);
        let Self { view, replicas, .. } = &mut controller;
        replicas.volumes_mut().recover(start.volumes);
        replicas.recover(start.claims, view, now, &mut out);
        view.startup.allow_excess(replicas.commitments.committed());
        controller.try_open(now, &mut out);
        controller.settle(now, &mut out);
        (controller, out)
    }

    fn outbox(&self) -> Outbox {
        Outbox::new(self.view.me())
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub fn poll_timeout(&self) -> Option<u64> {
        let times = [
            self.liveness.poll_timeout(),
            self.distrusted.next(),
            self.services.poll_timeout(),
            self.auctioneer.poll_timeout(),
            self.bidder.poll_timeout(),
            self.dispatcher.poll_timeout(),
            self.predictor.poll_timeout(),
            self.rebalancer.poll_timeout(),
            self.replicas.poll_timeout(),
            self.view.startup.poll_timeout(),
            self.view.isolation.poll_timeout(),
            self.alerts.poll_timeout(),
            self.saves.claims_at,
            self.saves.volumes_at,
            self.survey.due,
        ];
        times.into_iter().flatten().min()
    }

    /// Handles due timers; an early call is harmless.
    pub fn handle_timeout(&mut self, heard: Heard<'_>, now: Now) -> Outbox {
        let mut out = self.outbox();
        let effects = self.liveness.handle_timeout(heard, now.mono);
        self.on_liveness(effects, now, &mut out);
        self.bidder
            .handle_timeout(&mut self.replicas, now, &mut out);
        self.predictor
            .handle_timeout(&self.view, now.mono, &mut out);
        let mut of_replicas = self.outbox();
        let revisits = self
            .replicas
            .handle_timeout(&self.view, now, &mut of_replicas);
        self.dirty.extend(revisits);
        self.dirty.extend(self.services.take_due(now));
        if self.services.is_due(now) {
            self.derive_desired(now, &mut out);
            self.dirty.extend(self.services.jobs().cloned());
        }
        self.look_at_load(now, &mut out);
        out.append(of_replicas);
        for node in self.distrusted.take_due(now.mono) {
            self.dirty.extend(self.view.cluster.trust(node));
            self.dirty.extend(self.services.jobs().cloned());
            self.services.electorate.changed();
            self.claims_changed(now);
            self.addresses_changed = true;
            out.push(Request::RoutesChanged);
        }
        self.replicas.keys_due(&self.view, now, &mut out);
        if self.view.isolation.handle_timeout(now.mono) {
            self.count_seen(now);
            self.review_isolated();
            self.claims_changed(now);
        }
        self.rebalancer.handle_timeout(&self.view, now, &mut out);
        self.replicas.votes_due(&self.view, now, &mut out);
        self.try_open(now, &mut out);
        self.auctioneer.handle_timeout(&self.view, now, &mut out);
        self.survey_fleet(now, &mut out);
        self.look_at_alerts(now, &mut out);
        self.settle(now, &mut out);
        out
    }

    pub fn scheduled(&mut self, answer: &schedulers::Answer, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.auctioneer.scheduled(answer, &self.view, now, &mut out);
        self.dispatcher.scheduled(answer, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// Re-evaluates dirty services until none is left, then publishes the changes.
    fn settle(&mut self, now: Now, out: &mut Outbox) {
        self.dispatcher.follow(&self.view.cluster, now);
        loop {
            self.absorb_own_changes(now);
            self.review_addresses();
            if let Some(message) = out.next_own() {
                self.deliver(self.view.me(), message, now, out);
            } else if let Some(service) = self.dirty.pop_first() {
                self.review(&service, now, out);
            } else if !self.replicas.pursue_evictions(&self.view, now, out)
                && !self.replicas.pursue_handovers(&self.view, now, out)
                && !self.replicas.pursue_yields(&self.view, now, out)
                && !self.replicas.pursue_shutdown(&self.view, now, out)
                && !self.dispatcher.dispatch(&self.view, now, out)
            {
                break;
            }
        }
        if self.homes_changed == Some(true) {
            self.homes_changed = Some(false);
            let volumes = self.replicas.volumes_mut();
            volumes.report_outdated(&self.view, out);
        }
        let held = |key: &ServiceKey| self.replicas.commitments.holds_any(key);
        self.services.recorder.record(held, &self.view, now, out);
        self.services.follow_files(&self.view, now, out);
        self.services.replace_voters(&self.view, now, out);
        self.replicas.review_keys(&self.view, now, out);
        self.replicas.review_votes(&self.view, now, out);
        let own = self.view.cluster.register(self.view.me());
        if own.is_some_and(|own| own.report.acknowledgement != self.replicas.acknowledgement()) {
            return self.settle(now, out);
        }
        debug_assert!(self.is_within_capacity(), "more committed than there is");
        if !self.published {
            self.published = true;
            out.push(Request::Report(Box::new(self.report())));
        }
        self.save(now, out);
    }

    fn review_addresses(&mut self) {
        if !std::mem::take(&mut self.addresses_changed) {
            return;
        }
        let conflicts = addresses::conflicts(&self.view);
        if conflicts != self.view.address_conflicts {
            let slots = conflicts.keys().chain(self.view.address_conflicts.keys());
            self.dirty.extend(slots.map(|slot| slot.service.clone()));
            self.view.address_conflicts = conflicts;
        }
    }

    fn review(&mut self, service: &ServiceKey, now: Now, out: &mut Outbox) {
        if self
            .services
            .fallbacks
            .review(service, &self.view, now, out)
        {
            self.derive_desired(now, out);
        }
        self.review_stages(service, now, out);
        self.replicas.review(service, &self.view, now, out);
        // Index the reconciler's changes before the auctioneer runs.
        self.absorb_own_changes(now);
        self.auctioneer.review(service, &self.view, now, out);
        self.dispatcher.review(service, &self.view);
        let waiting = self.services.review(service, &self.view, now, out);
        self.dirty.extend(waiting);
    }

    fn save(&mut self, now: Now, out: &mut Outbox) {
        let Saves {
            claims_at,
            last_claims,
            volumes_at,
        } = &mut self.saves;
        if claims_at.take_if(|due| *due <= now.mono).is_some() {
            *last_claims = Some(now.mono);
            let claims = self.replicas.commitments.claims().cloned().collect();
            out.push(Request::Save(Write::Claims(claims)));
        }
        if volumes_at.take_if(|due| *due <= now.mono).is_some() {
            let volumes = self.replicas.volumes().held().cloned().collect();
            out.push(Request::Save(Write::Volumes(volumes)));
        }
    }

    /// Indexes this node's own changed claims, like those of other nodes.
    fn absorb_own_changes(&mut self, now: Now) {
        let changes = self.replicas.take_changes();
        self.dirty.extend(changes.voted);
        for service in &changes.held {
            let held = self.replicas.cares_for(service);
            let ClusterView {
                cluster, desired, ..
            } = &mut self.view;
            cluster.set_held(service, held, desired);
        }
        if changes.report {
            self.replicas.note_steps(now.wall);
            self.publish_own(now);
        }
        if changes.volumes {
            self.view.host.volumes = self.replicas.volumes().held().cloned().collect();
            self.saves.volumes_at = Some(now.mono);
        }
        if changes.durable && self.saves.claims_at.is_none() {
            let last = self.saves.last_claims;
            let earliest = last.map_or(0, |at| at + SAVE_INTERVAL_MS);
            self.saves.claims_at = Some(earliest.max(now.mono));
        }
    }

    fn publish_own(&mut self, now: Now) {
        let report = self.report();
        let node = self.view.me();
        let known = self.view.cluster.register(node);
        if known.is_some_and(|known| known.report == report) {
            return;
        }
        self.view.roster.has_changed |= known.is_some_and(|known| {
            (&known.report.labels, &known.report.facts) != (&report.labels, &report.facts)
        });
        self.version.seq += 1;
        self.published = false;
        let register = Arc::new(NodeRegister {
            node,
            version: self.version,
            report,
        });
        self.take_register(&register, now);
    }

    /// Stores a register of this or another node. Returns whether it is that node's first.
    fn take_register(&mut self, register: &Arc<NodeRegister>, now: Now) -> bool {
        let register = &self.within_pool(register);
        let is_own = register.node == self.view.me();
        self.note_register(register, now);
        self.claims_changed(now);
        if !register.report.nominees.is_empty() {
            self.services.voters.changed();
        }
        if is_own || !register.report.copies.is_empty() {
            self.replicas.look_at_data(now);
        }
        self.heed_reminders(register, now);
        let known = self.view.cluster.register(register.node);
        let is_news_of_voter = known.is_some_and(|known| {
            known.version.boot != register.version.boot
                || known.report.acknowledgement != register.report.acknowledgement
        });
        let ask_roomier = is_own || self.auctioneer.has_unplaced();
        let change = self.view.cluster.set_register(register, ask_roomier);
        self.dirty.extend(change.services);
        if change.first || change.volumes || is_news_of_voter {
            self.services.electorate.changed();
        }
        if change.first {
            self.dirty
                .extend(self.staged().cloned().collect::<Vec<_>>());
        }
        let own = self.view.cluster.register(self.view.me());
        self.addresses_changed |= !self.view.address_conflicts.is_empty()
            || own.is_some_and(|own| addresses::may_conflict(&own.report, &register.report));
        if change.roomier {
            self.dispatcher.changed();
            self.auctioneer.retry_now(now.mono);
            if is_own {
                self.dirty.extend(self.globals.iter().cloned());
            }
        }
        if change.volumes {
            self.volumes_changed(now);
        }
        change.first
    }

    /// Marks dirty every service that may be waiting for data or may have to yield to it.
    fn volumes_changed(&mut self, now: Now) {
        self.homes_changed = self.homes_changed.map(|_| true);
        self.services.pins.changed();
        let ClusterView {
            cluster, desired, ..
        } = &self.view;
        let uses = |service: &&ServiceKey| {
            let known = desired.services.get(*service);
            known.is_some_and(|known| volumes::may_bind(cluster, service, &known.spec))
        };
        let watched = cluster.watched().filter(uses);
        self.dirty.extend(watched.cloned());
        self.auctioneer.retry_now(now.mono);
        self.remind(now);
    }

    /// A changed guest may need its owner on another node.
    fn follow_stacks(&mut self, now: Now) {
        let (stacks, cluster) = (Stacks::of(&self.view.desired), &mut self.view.cluster);
        if stacks != cluster.stacks {
            let owners = stacks.owners().chain(cluster.stacks.owners());
            self.dirty.extend(
                owners
                    .filter(|owner| cluster.watch(owner).is_some())
                    .cloned(),
            );
            cluster.stacks = stacks;
            self.auctioneer.retry_now(now.mono);
        }
    }

    /// Derives desired state again from the document that users wrote.
    fn derive_desired(&mut self, now: Now, out: &mut Outbox) {
        self.take_desired(self.services.written(), now, out);
    }

    fn take_desired(&mut self, written: Arc<Desired>, now: Now, out: &mut Outbox) {
        let held = |key: &ServiceKey| self.replicas.commitments.holds_any(key);
        let mut new = self.services.derive(written, held, &self.view, now);
        self.services.fallbacks.apply(&mut new, &self.view, out);
        self.apply_stages(&mut new);
        if self.services.scaling.take_forgotten() {
            self.publish_own(now);
        }
        let old = std::mem::replace(&mut self.view.desired, Arc::clone(&new));
        self.fleet_derived(now);
        // Addresses count only once their service is known.
        self.addresses_changed = true;
        let ports = OnceCell::new();
        for service in changes::changed_services(&old, &new) {
            let mut mine = self.view.cluster.set_service(service, &new);
            let known = new.services.get(service);
            if known.is_some_and(|s| s.spec.mode == Mode::Global) {
                self.globals.insert(service.clone());
                mine = true;
            } else {
                self.globals.remove(service);
            }
            if mine || known.is_some_and(|s| s.has_runs()) {
                self.dirty.insert(service.clone());
            }
            if let Some(known) = known {
                inputs::report_port_clash((&new, &ports), service, &known.spec, out);
            }
        }
        self.follow_stacks(now);
        // Ended runs stay only until their job's record has passed them.
        let held = self
            .replicas
            .commitments
            .claims()
            .map(|claim| &claim.slot.service);
        self.dirty
            .extend(held.filter(|key| !new.services.contains_key(*key)).cloned());
        if self.services.fallbacks.instances().next().is_some()
            && (old.items != new.items || old.trust != new.trust)
        {
            self.dirty
                .extend(self.services.fallbacks.instances().cloned());
        }
        self.replicas.desired_changed(&old, &self.view, now, out);
        self.alerts.desired_changed(&new, now.mono);
        if new.trust.settings.is_tight() && !Arc::ptr_eq(&old.trust, &new.trust) {
            self.pools_changed(now);
        }
        let has_other_voters = old.trust.settings.electorate() != new.trust.settings.electorate();
        if has_other_voters {
            self.dirty.extend(self.services.jobs().cloned());
        }
        if has_other_voters || self.view.is_leaf() && old.trust != new.trust {
            self.review_all_own();
        }
        if old.rebalancing != new.rebalancing {
            self.rebalancer.look_soon(now.mono);
        }
        if old.nodes != new.nodes {
            if !self.view.roster.entries().is_empty() {
                self.count_seen(now);
            }
            self.rebalancer.disturbed(now.mono);
            self.auctioneer.retry_now(now.mono);
            let me = self.view.me();
            if old.nodes.get(&me) != new.nodes.get(&me) {
                self.review_all_own();
            }
        }
        self.bidder
            .desired_changed(&mut self.replicas, &self.view, now, out);
    }

    /// Marks dirty every service that this node holds or might claim without an auction.
    fn review_all_own(&mut self) {
        let held = self.replicas.commitments.claims();
        self.dirty.extend(held.map(|c| c.slot.service.clone()));
        self.dirty.extend(self.globals.iter().cloned());
    }

    /// Marks dirty the services that this node may have to stop or start again because its isolation changed.
    fn review_isolated(&mut self) {
        let stops = |service: &&ServiceKey| {
            let known = self.view.desired.services.get(*service);
            known.is_some_and(|known| known.spec.policy.stop_isolated_after_ms.is_some())
        };
        let held = self.replicas.commitments.claims();
        let concerned = held.map(|c| &c.slot.service).filter(stops);
        self.dirty.extend(concerned.cloned());
    }

    /// Starts claims from before the restart, and re-evaluates all services, when each is due.
    fn try_open(&mut self, now: Now, out: &mut Outbox) {
        if self.view.startup.opens_gate(now.mono) {
            self.replicas.open_gate(&self.view, now, out);
        }
        let complete = self.view.cluster.is_complete();
        self.view.startup.note_completeness(complete, now.mono);
        if self.view.startup.is_recheck_due(now.mono) {
            self.dirty.extend(self.view.cluster.watched().cloned());
        }
    }

    fn look_at_load(&mut self, now: Now, out: &mut Outbox) {
        let scaling = &mut self.services.scaling;
        if scaling.handle_timeout(&self.view, now, out) {
            self.derive_desired(now, out);
        }
        if self.services.scaling.take_unpublished() {
            self.publish_own(now);
        }
    }

    fn on_liveness(&mut self, effects: Vec<liveness::Effect>, now: Now, out: &mut Outbox) {
        for effect in effects {
            match effect {
                liveness::Effect::Probe { node, address } => {
                    out.effect(crate::io::Effect::Probe { node, address });
                }
                liveness::Effect::Changed { node, health } => {
                    self.set_health(node, health, now, out);
                }
                liveness::Effect::AloneChanged => self.count_seen(now),
            }
        }
    }

    fn set_health(&mut self, node: NodeId, health: NodeHealth, now: Now, out: &mut Outbox) {
        let is_peer = self.view.is_peer(node);
        let ClusterView {
            cluster, desired, ..
        } = &mut self.view;
        if health.holds_claims() && !cluster.is_trusted(node) {
            let at = now.mono + DISTRUST_MS;
            self.distrusted.set(&node, Some(at));
        }
        let change = (cluster.health(node), health);
        if is_peer {
            self.predictor.health_changed(node, change, now.mono, out);
        }
        cluster.note_silence(node, health, now.wall);
        let touched = cluster.set_health(node, health, desired);
        self.dirty.extend(touched);
        self.addresses_changed = true;
        self.alerts.changed(now.mono);
        self.services.electorate.changed();
        self.view.roster.note_health(node, health, now.wall);
        self.claims_changed(now);
        out.push(Request::NodeHealth { node, health });
        if !is_peer {
            return;
        }
        self.count_seen(now);
        self.rebalancer.disturbed(now.mono);
        if health == NodeHealth::Alive {
            self.auctioneer.node_came(node, now);
            self.auctioneer.retry_now(now.mono);
        } else {
            self.auctioneer.node_lost(node, &self.view, now, out);
        }
    }

    /// A node never commits more than it has (invariant I4).
    fn is_within_capacity(&self) -> bool {
        let committed = self.replicas.commitments.committed();
        let ClusterView { host, startup, .. } = &self.view;
        committed.fits_in(host.capacity) || startup.may_exceed(committed)
    }
}
