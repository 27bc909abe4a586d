//! Read-only views of the controller's state.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Command, Desired, Rejection};
use dunlin_state::model::Mode;
use dunlin_state::model::previous_release::FEATURE_LEVEL;
use dunlin_state::model::{
    BackupPolicy, Claim, HeldVolume, ItemKey, NodeId, NodeRegister, NodeReport, QueueStatus,
    Resources, ScaleDecision, ServiceKey, ServiceSpec, SlotId, Trial, VipRange, VolumeId,
    VolumeKind,
};
use dunlin_state::route::{self, Contact, RouteTable};

use super::Controller;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::majority::Majority;
use crate::cluster::volumes::continuity;
use crate::cluster::{Cluster, voters};
use crate::handover::FailedMove;
use crate::io::NodeConfig;
use crate::io::WorkloadId;
use crate::planning::explain::{Explanation, Sources, explain};
use crate::planning::plan::{Plan, plan};
use crate::planning::rebalance::{Forecast, forecast};
use crate::planning::standby::{Copied, wanted};
use crate::queues;
use crate::replicas::quorum;
use crate::secrets::recipients;
use crate::services::backups::targets;
use crate::services::backups::{self, DueBackup};
use crate::services::depend::{Gate, Wait};
use crate::services::lasting;
use crate::services::rollout::sites::{self, SiteStage};
use dunlin_state::model::YieldStage;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeCopy {
    pub held: HeldVolume,
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    pub health: NodeHealth,
    /// Whether replicas use this copy.
    pub counts: bool,
}

impl Controller {
    pub(crate) fn knows_cluster(&self, now: Now) -> bool {
        self.view.is_whole(now)
    }

    pub(crate) fn git_majority(&self) -> Majority {
        Majority::of(&self.view)
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.view.cluster
    }

    pub fn are_volumes_saved(&self) -> bool {
        self.replicas.volumes().are_saved()
    }

    /// Desired state after job runs, autoscaling and pausing are applied.
    pub fn desired(&self) -> &Arc<Desired> {
        &self.view.desired
    }

    pub fn report(&self) -> NodeReport {
        let mut report = NodeReport {
            claims: self.replicas.commitments.claims().cloned().collect(),
            preempted: self.replicas.commitments.evictions.preempted().to_vec(),
            volumes: self.replicas.volumes().held().cloned().collect(),
            failed_starts: self.replicas.failed_starts(),
            nominees: self.replicas.nominees().clone(),
            acknowledgement: self.replicas.acknowledgement(),
            forgotten_backups: self.view.cluster.atlas().forgotten_backups(self.view.me()),
            has_backup_key: self.view.is_leaf()
                && targets(&self.view.desired).any(|(key, _)| self.opens(key)),
            ..self.view.host.clone()
        };
        report.disk_ok &= report.state_disk_fault().is_none();
        let claimed = report.claims.iter().map(|claim| &claim.slot.service);
        let rules = claimed.filter_map(|service| self.rules.get_key_value(service));
        report.rules = rules.map(|(key, one)| (key.clone(), one.clone())).collect();
        self.services.scaling.add_to(&mut report);
        report
    }

    pub fn due_rollbacks(&self) -> Vec<Vec<Command>> {
        let written = self.services.written();
        self.services.steering.due(&written, &self.view)
    }

    pub fn claim_count(&self) -> usize {
        self.replicas.commitments.claims.len()
    }

    pub fn committed(&self) -> Resources {
        self.replicas.commitments.committed()
    }

    pub fn health(&self, node: NodeId) -> NodeHealth {
        self.view.cluster.health(node)
    }

    /// The registers of all nodes, ordered. This node's register reflects its latest decisions.
    pub fn registers(&self) -> impl Iterator<Item = &Arc<NodeRegister>> {
        self.view.cluster.registers()
    }

    /// The current backends of each service. This node takes virtual addresses from `range`.
    pub fn route_table(&self, range: VipRange) -> RouteTable {
        let desired = &self.survey.routed;
        let mut table = route::of_services(desired, range);
        let templates = self
            .view
            .desired
            .services
            .iter()
            .filter(|(_, service)| service.is_template() && !self.view.is_leaf());
        table.site_hosts = templates
            .flat_map(|(key, service)| {
                service
                    .spec
                    .traffic
                    .http
                    .iter()
                    .map(|route| (key.clone(), route.clone()))
            })
            .collect();
        for (node, known) in self.view.cluster.nodes() {
            let Some(register) = known.register.as_ref() else {
                continue;
            };
            let contact = match known.health {
                _ if node == self.view.me() => Contact::Own,
                NodeHealth::Alive if known.trusted => Contact::Current,
                NodeHealth::Alive | NodeHealth::Suspect => Contact::Doubtful,
                NodeHealth::Gone => Contact::Lost,
                NodeHealth::Left => continue,
            };
            if !self.view.cluster.is_outsider(known) {
                route::add_replicas(&mut table, register, desired, contact);
            }
            if known.health.holds_claims() {
                let serving = known.health == NodeHealth::Alive && known.trusted;
                route::add_node(&mut table, register, desired, serving);
            } else {
                route::add_backends(&mut table, register, desired, false);
            }
        }
        for (service, route) in &mut table.services {
            if !desired.trust.may_serve(self.view.me(), service.namespace()) {
                route.traffic.http.clear();
            }
            // The site calls such a service, and is no way into it.
            if self.view.is_leaf()
                && desired
                    .services
                    .get(service)
                    .is_none_or(|known| known.spec.mode != Mode::Global && !self.view.places(known))
            {
                route.traffic.http.clear();
                route
                    .ports
                    .iter_mut()
                    .for_each(|port| (port.published, port.also) = (None, Vec::new()));
            }
        }
        table.lacks_replicas = route::lacks_replicas(&table, desired);
        table
    }

    /// Explains a service's state; `None` if there is no such service.
    pub fn explain(&self, service: &ServiceKey, now: u64) -> Option<Explanation> {
        let sources = Sources {
            queued: queues::explain(service, &self.view),
            cluster: &self.view.cluster,
            desired: &self.view.desired,
            last_round: self.auctioneer.last_round(service),
            pending: self.auctioneer.pending(service),
            own_refusal: &|revision| self.replicas.refusal(service, revision, now),
        };
        explain(service, &sources)
    }

    /// Whether a drain must leave this replica alone for now, for the sake of its quorum.
    pub(crate) fn awaits_quorum(&self, slot: &SlotId) -> bool {
        quorum::waits(slot, quorum::Disruption::Drain, &self.view).is_some()
    }

    /// The dependency that the current revision of a service waits for, if any.
    pub fn waits_for(&self, key: &ServiceKey) -> Option<Wait> {
        let service = self.view.desired.services.get(key)?;
        Gate::of(&self.view).wait(key, service)
    }

    pub fn queues(&self) -> Vec<QueueStatus> {
        queues::status(&self.view)
    }

    /// Why no run of a job could start even if nothing else ran.
    pub fn never_fits(&self, key: &ServiceKey) -> Option<String> {
        queues::never_fits(key, self.view.desired.services.get(key)?, &self.view)
    }

    /// Whether the current specification of a service has proven itself everywhere.
    pub fn is_proven(&self, key: &ServiceKey) -> bool {
        let service = self.view.desired.services.get(key);
        service.is_some_and(|service| {
            if service.is_template() {
                let stages = self
                    .view
                    .desired
                    .instances_of(key)
                    .map(|(key, instance)| sites::stage(key, instance, &self.view));
                let mut stages = stages
                    .filter(|stage| {
                        !matches!(
                            stage,
                            SiteStage::Away
                                | SiteStage::Idle
                                | SiteStage::Held
                                | SiteStage::Blocked(_)
                                | SiteStage::Unplaced
                        )
                    })
                    .peekable();
                return (service.rollout.canary.is_none() || !service.rollout.groups.is_empty())
                    && stages.peek().is_some()
                    && stages.all(|stage| stage == SiteStage::Proven);
            }
            let claims = self.registers().flat_map(|r| &r.report.claims);
            let mut own = claims.filter(|c| c.slot.service == *key).peekable();
            let same = |c: &Claim| c.revision == service.revision && c.trial == Trial::Proven;
            own.peek().is_some() && own.all(same)
        })
    }

    pub fn running(&self, slot: &SlotId) -> Option<WorkloadId> {
        self.replicas.running(slot)
    }

    /// The specification that the slot's running attempt was started with, if known.
    pub fn running_spec(&self, slot: &SlotId) -> Option<Arc<ServiceSpec>> {
        self.replicas.running_spec(slot)
    }

    /// Replicas of this node that have left the routes and were not asked to stop yet.
    pub fn draining(&self) -> impl Iterator<Item = &SlotId> {
        self.replicas.draining()
    }

    /// Every copy of every volume, by volume and node. Bind-mounted host files are not included.
    pub fn volumes(&self) -> Vec<VolumeCopy> {
        let mut copies = self.data();
        copies.retain(|copy| copy.held.volume.kind() != VolumeKind::PlainBind);
        copies
    }

    /// Like [`Self::volumes`], but with the files of bind mounts.
    pub fn data(&self) -> Vec<VolumeCopy> {
        let atlas = self.view.cluster.atlas();
        let copies = atlas.copies().map(|(node, held)| VolumeCopy {
            held: held.clone(),
            node,
            name: atlas.name(node).unwrap_or_default().to_owned(),
            health: self.health(node),
            counts: atlas
                .home(&held.volume)
                .is_some_and(|(home, _)| home == node),
        });
        copies.collect()
    }

    /// Backups that this node has to make.
    pub fn due_backups(&self, wall: u64) -> Vec<DueBackup> {
        let atlas = self.view.cluster.atlas();
        let is_home = |held: &&HeldVolume| {
            let home = atlas.home(&held.volume);
            // A recovery parks the data of all sites on a hub. A new backup would make it look newer than it is.
            let is_parked = self
                .view
                .desired
                .is_of_other_site(self.view.me(), held.volume.namespace());
            home.is_some_and(|(home, _)| home == self.view.me() && !is_parked)
                || backups::is_of_global(&self.view.desired, &held.volume)
        };
        let held = self.replicas.volumes().held().filter(is_home);
        let copies = |volume: &VolumeId| -> Vec<_> {
            if backups::is_of_global(&self.view.desired, volume) {
                Vec::new()
            } else {
                atlas.said_of(volume).collect()
            }
        };
        backups::due(held, copies, &self.view.cluster, &self.view.desired, wall)
    }

    pub fn backup_policy(&self, volume: &VolumeId) -> Option<BackupPolicy> {
        backups::policy_of(&self.view.cluster, &self.view.desired, volume)
    }

    /// The slots on this node that use the volume and may be running.
    pub fn volume_users(&self, volume: &VolumeId) -> Vec<SlotId> {
        self.replicas.users_of(volume)
    }

    /// Whether this node is moving data, with its replicas, to `node`.
    pub fn gives_to(&self, node: NodeId) -> bool {
        self.replicas.handovers().any_to(node)
    }

    /// The replicas that may still run here, with their grace periods in milliseconds.
    pub fn unstopped(&self) -> Vec<(SlotId, u64)> {
        self.replicas.unstopped()
    }

    /// Whether this node is handing over its replicas because it is being stopped.
    pub fn is_pausing(&self) -> bool {
        self.view.pausing
    }

    pub fn is_halting(&self) -> bool {
        self.view.halting
    }

    /// Whether this node is moving data to another node.
    pub fn moves_data(&self) -> bool {
        self.replicas.handovers().any()
    }

    pub fn is_moving(&self, volume: &VolumeId) -> bool {
        self.replicas.handovers().concern(volume)
    }

    pub fn failed_move(&self, volume: &VolumeId) -> Option<&FailedMove> {
        self.replicas.handovers().failed(volume)
    }

    /// This node's volumes that should have standby copies on other nodes.
    pub fn copied(&self) -> Vec<Copied> {
        let (cluster, desired) = (&self.view.cluster, &self.view.desired);
        let handovers = self.replicas.handovers();
        let own = self.replicas.volumes().held();
        let own = own.filter(|held| !handovers.concern(&held.volume));
        let mut all = wanted(cluster, desired, self.view.me(), own);
        let ahead =
            BTreeSet::from_iter(continuity::ahead(&self.view).map(|(_, copy)| &copy.volume));
        // A halted replica may still write, and a takeover needs the copy undisturbed.
        let rests = |volume: &VolumeId| {
            let held = cluster.atlas().held_by(volume, self.view.me());
            let halted = held.and_then(|held| held.reached(YieldStage::Halted));
            ahead.contains(volume) || halted.is_some_and(|it| it.stage != YieldStage::HandsOver)
        };
        all.retain(|copied| !copied.volumes.iter().any(rests));
        all
    }

    /// Whether the record of a local volume is fully saved to disk.
    pub fn is_volume_saved(&self, volume: &VolumeId) -> bool {
        self.replicas.volumes().is_saved(volume)
    }

    pub fn holds_lease(&self, now: Now) -> bool {
        self.replicas.holds_lease(now.mono)
    }

    /// The autoscaled services, for which this node has to measure load.
    pub fn followed(&self) -> &BTreeSet<ServiceKey> {
        self.services.scaling.followed()
    }

    /// The scaling decision that this node follows for an autoscaled service.
    pub fn scale_decision(&self, key: &ServiceKey) -> Option<&ScaleDecision> {
        self.services.scaling.decision(key)
    }

    /// The nodes that a new version of a secret should be sealed to at once: this one, and those that run a service
    /// that uses it.
    pub fn secret_recipients(&self, secret: &ItemKey) -> BTreeSet<NodeId> {
        let mut nodes = recipients(secret, &self.view.cluster, &self.view.desired);
        nodes.insert(self.view.me());
        nodes
    }

    pub fn identity_grants(&self, node: NodeId) -> std::collections::BTreeMap<ServiceKey, u64> {
        crate::secrets::identities::grants(node, &self.view.cluster, &self.view.desired)
    }

    pub fn leftovers_of(&self, node: NodeId, now: u64) -> dunlin_state::desired::Leftovers {
        crate::secrets::had::by(node, &self.view, now)
    }

    pub fn identity_problems(&self) -> Vec<dunlin_state::model::Problem> {
        let states = self.replicas.identities().values();
        states.filter_map(|state| state.problem.clone()).collect()
    }

    pub fn lacks_witness(&self, service: &ServiceKey) -> bool {
        !self.view.witnesses().any(|node| self.view.is_alive(node))
            && self.replicas.awaits_contact(service)
    }

    /// Whether this node can open the current version of a secret.
    pub fn opens(&self, secret: &ItemKey) -> bool {
        self.replicas.opens(secret, &self.view)
    }

    /// Dry-runs commands. Returns the same error that a real run would.
    pub fn plan(&self, commands: &[Command]) -> Result<Plan, Rejection> {
        let mut commands = commands.to_vec();
        for command in &mut commands {
            lasting::fill(command, &self.view.desired);
            voters::fill(command, &self.view.cluster, &self.view.desired);
        }
        plan(&self.view.cluster, &self.view.desired, &commands)
    }

    pub fn rebalance_forecast(&self) -> Forecast {
        forecast(&self.view.cluster, &self.view.desired)
    }
}

/// This node's report, without its claims.
pub(super) fn host(config: &NodeConfig, now: Now) -> NodeReport {
    let mut host = NodeReport {
        name: config.name.clone(),
        dunlin_version: config.dunlin_version.clone(),
        feature_level: FEATURE_LEVEL,
        address: Some(config.member.address),
        facts: config.facts.clone(),
        labels: config.labels.clone(),
        capacity: config.capacity,
        runtimes: config.runtimes.clone(),
        disk_ok: true,
        started_at: now.wall,
        ..NodeReport::default()
    };
    if host.is_leaf() {
        // A leaf without a zone is a site of its own.
        host.labels
            .entry(route::ZONE_LABEL.to_owned())
            .or_insert_with(|| config.name.clone());
    }
    host
}
