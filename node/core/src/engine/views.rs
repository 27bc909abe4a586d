//! Read-only views of the engine's state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use dunlin_gossip::membership::{MemberId, MemberState};
use dunlin_gossip::replication::Metrics;
use dunlin_state::Now;
use dunlin_state::desired::Extent;
use dunlin_state::desired::{
    AuditRecord, Command, Conflict, Desired, DocumentId, HistoryEntry, InvalidRegister, Rejection,
    Removed, Service, ServiceVersion,
};
use dunlin_state::model::{
    BackupPolicy, ClusterStatus, ItemKey, NodeId, NodeRegister, NodeReport, Phase, PortProblem,
    QueueStatus, ScaleDecision, ServiceKey, ServiceSpec, SlotId, VolumeId,
};
use dunlin_state::route::RouteTable;
use dunlin_trust::Credential;

use super::{Engine, VolumeCopy};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::majority::Majority;
use crate::cluster::{Cluster, quorum};
use crate::comparison::{Comparer, Insight, ports};
use crate::handover::FailedMove;
use crate::io::{NodeConfig, WorkloadId};
use crate::planning::explain::Explanation;
use crate::planning::plan::Plan;
use crate::planning::rebalance::Forecast;
use crate::planning::standby::Copied;
use crate::services::backups::DueBackup;
use crate::services::depend::Wait;
use crate::services::rollout::Rollout;
use crate::services::rollout::release::{Releases, Stay};
use crate::verdict::Scope;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    pub id: MemberId,
    /// The state that membership reports.
    pub state: MemberState,
    /// The health that this node acts on.
    pub health: NodeHealth,
    /// When it was last heard, in milliseconds of the monotonic clock.
    pub last_heard: u64,
}

impl Engine {
    pub(crate) fn cluster(&self) -> &Cluster {
        self.controller.cluster()
    }

    /// Whether the list of this node's volumes is on disk.
    pub fn are_volumes_saved(&self) -> bool {
        self.controller.are_volumes_saved()
    }

    /// Whether the registers of the other nodes have arrived, and this node is not cut off.
    pub fn knows_cluster(&self) -> bool {
        self.controller.knows_cluster(self.now)
    }

    pub fn git_majority(&self) -> Majority {
        self.controller.git_majority()
    }

    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub fn desired(&self) -> &Arc<Desired> {
        self.controller.desired()
    }

    /// The newest replicated register of every node, including this one, ordered by node. On a leaf, the full nodes follow.
    pub fn observed(&self) -> impl Iterator<Item = &Arc<NodeRegister>> {
        self.replication
            .observed()
            .iter()
            .chain(self.uplink.outside.values())
    }

    /// The registers of this node and of the nodes that are alive.
    pub fn reachable(&self) -> impl Iterator<Item = &Arc<NodeRegister>> {
        let answers = |node| node == self.me().node || self.health(node) == NodeHealth::Alive;
        self.observed().filter(move |known| answers(known.node))
    }

    /// This node's report at this moment; the replicated one may be some milliseconds older.
    pub fn report(&self) -> NodeReport {
        self.controller.report()
    }

    /// All members but this node: its peers in order, then the outsiders.
    pub fn members(&self) -> Vec<Member> {
        let views = self
            .membership
            .members()
            .filter(|view| self.is_peer(view.id.node) || self.removed.contains(&view.id.node));
        views
            .map(|view| Member {
                id: view.id,
                state: view.state,
                health: self.controller.health(view.id.node),
                last_heard: view.last_heard,
            })
            .chain(self.outside_members())
            .collect()
    }

    pub fn health(&self, node: NodeId) -> NodeHealth {
        self.controller.health(node)
    }

    /// Whether this node reaches fewer than half of the nodes.
    pub fn is_cut_off(&self) -> bool {
        self.controller.view().isolation.is_cut_off()
    }

    /// For each service, the nodes on which a container runs with an address that other hosts do not reach.
    pub fn local_addresses(&self) -> BTreeMap<ServiceKey, BTreeSet<NodeId>> {
        let mut found: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for register in self.reachable() {
            for claim in register
                .report
                .claims
                .iter()
                .filter(|claim| claim.phase == Phase::Running)
            {
                let key = &claim.slot.service;
                let spec = self
                    .desired()
                    .services
                    .get(key)
                    .and_then(|service| service.spec_of(&claim.revision));
                if spec.is_some_and(|spec| spec.attachments(key).len() > claim.addresses.len()) {
                    found.entry(key.clone()).or_default().insert(register.node);
                }
            }
        }
        found
    }

    /// The automatic rollbacks that the daemon should write now, together with the earlier content of their configs.
    /// Each is one change.
    pub fn due_rollbacks(&self) -> Vec<Vec<Command>> {
        self.controller.due_rollbacks()
    }

    pub(crate) fn releases(&self) -> Releases<'_> {
        Releases::of(self.controller.view())
    }

    /// Why an automatic rollback, its own or that of its release, leaves a service at its present revision.
    pub fn why_stays(&self, key: &ServiceKey) -> Option<Stay> {
        self.releases().why_stays(key)
    }

    /// The other members of a service's quorum that wait to follow its update.
    pub fn waiting_members(&self, key: &ServiceKey) -> Vec<ServiceKey> {
        let is_updated = |Service { rollout, .. }: &Service| {
            rollout.previous.is_some() && !rollout.is_rollback && !rollout.is_restart()
        };
        if !self.desired().services.get(key).is_some_and(is_updated) {
            return Vec::new();
        }
        let others = quorum::members(self.desired(), key).filter(|(other, member)| {
            let claims = self.cluster().all_claims(other);
            *other != key
                && is_updated(member)
                && !claims.is_empty()
                && claims
                    .iter()
                    .all(|(_, claim)| claim.revision != member.revision)
        });
        others.map(|(other, _)| other.clone()).collect()
    }

    /// A service of each quorum that would lose its majority with one node although there are three, and that node.
    pub fn gathered_quorums(&self) -> Vec<(ServiceKey, String)> {
        let (desired, cluster) = (self.desired(), self.cluster());
        let gathered = desired.services.keys().filter_map(|key| {
            quorum::members(desired, key)
                .next()
                .filter(|(first, _)| *first == key && cluster.alive().len() >= 3)?;
            let claims =
                quorum::members(desired, key).flat_map(|(member, _)| cluster.all_claims(member));
            let nodes: Vec<_> = claims
                .filter(|(_, claim)| !claim.leaving)
                .map(|(node, _)| node)
                .collect();
            let mut counts = BTreeMap::<NodeId, usize>::new();
            for node in &nodes {
                *counts.entry(*node).or_default() += 1;
            }
            let (node, _) = counts
                .into_iter()
                .find(|(_, count)| *count > 1 && 2 * count > nodes.len())?;
            Some((key.clone(), cluster.register(node)?.report.name.clone()))
        });
        gathered.collect()
    }

    pub fn route_table(&self) -> RouteTable {
        self.controller.route_table(self.config.vips)
    }

    /// Explains a service's state; `None` if there is no such service.
    pub fn explain(&self, service: &ServiceKey) -> Option<Explanation> {
        self.controller.explain(service, self.now.mono)
    }

    /// The verdicts on services, and the incidents. `wall` is the time in milliseconds since the Unix epoch.
    pub fn status(&self, scope: Scope<'_>, wall: u64) -> ClusterStatus {
        self.controller.status(scope, Now { wall, ..self.now })
    }

    pub fn closed_ports(&self, key: &ServiceKey, service: &Service) -> Vec<PortProblem> {
        ports::problems(self.cluster(), key, service)
    }

    /// The autoscaled services, for which the shell has to measure load: [`crate::io::Input::Measured`].
    pub fn followed(&self) -> &BTreeSet<ServiceKey> {
        self.controller.followed()
    }

    /// The replica count chosen for an autoscaled service and the reason, once a node has decided.
    pub fn scale_decision(&self, service: &ServiceKey) -> Option<&ScaleDecision> {
        self.controller.scale_decision(service)
    }

    pub fn running(&self, slot: &SlotId) -> Option<WorkloadId> {
        self.controller.running(slot)
    }

    /// The specification that the slot's running attempt was started with. Unknown for an older revision that was
    /// started before a restart.
    pub fn running_spec(&self, slot: &SlotId) -> Option<Arc<ServiceSpec>> {
        self.controller.running_spec(slot)
    }

    /// Whether a deploy of variables into the namespace must wait for a new key.
    pub fn lacks_variable_key(&self, namespace: &str) -> bool {
        self.desired().trust.settings.is_tight()
            && !self
                .replication
                .variable_keys()
                .is_current(self.desired(), namespace)
    }

    /// Why a caller of this extent may not enter the slot's running replica.
    pub fn escape_from(&self, slot: &SlotId, extent: Extent) -> Option<String> {
        match self.running_spec(slot) {
            _ if extent == Extent::Host => None,
            Some(spec) => Some(
                self.desired()
                    .check_enclosed(&slot.service, &spec, extent)
                    .err()?
                    .to_string(),
            ),
            None => Some(
                "it is of an earlier specification, which is not known here any more".to_owned(),
            ),
        }
    }

    /// Replicas of this node that have left the routes and were not asked to stop yet. They keep running for their open
    /// connections ([`crate::io::Input::InUse`]).
    pub fn draining(&self) -> impl Iterator<Item = &SlotId> {
        self.controller.draining()
    }

    /// Dry-runs commands.
    ///
    /// # Errors
    /// The rejection that a real run would return.
    pub fn plan(&self, commands: &[Command]) -> Result<Plan, Rejection> {
        commands
            .iter()
            .find_map(|command| self.check_stage(command))
            .map_or_else(|| self.controller.plan(commands), Err)
    }

    /// Every copy of every volume that is known, by volume and node.
    pub fn volumes(&self) -> Vec<VolumeCopy> {
        self.controller.volumes()
    }

    /// Like [`Self::volumes`], but with the files of bind mounts.
    pub fn data(&self) -> Vec<VolumeCopy> {
        self.controller.data()
    }

    /// Backups that this node has to make at this time, in milliseconds since the Unix epoch.
    pub fn due_backups(&self, wall: u64) -> Vec<DueBackup> {
        self.controller.due_backups(wall)
    }

    pub fn backup_policy(&self, volume: &VolumeId) -> Option<BackupPolicy> {
        self.controller.backup_policy(volume)
    }

    /// The slots on this node that use the volume and may be running.
    pub fn volume_users(&self, volume: &VolumeId) -> Vec<SlotId> {
        self.controller.volume_users(volume)
    }

    /// Whether this node is moving data, with its replicas, to `node`.
    pub fn gives_to(&self, node: NodeId) -> bool {
        self.controller.gives_to(node)
    }

    /// Whether this node is handing over its replicas because it is being stopped.
    pub fn is_pausing(&self) -> bool {
        self.controller.is_pausing()
    }

    /// The hosts whose silence halts the update of a service.
    pub fn stranded(&self, key: &ServiceKey) -> Vec<NodeId> {
        let service = self.desired().services.get(key);
        service.map_or_else(Vec::new, |service| {
            Rollout::of(key, service, self.cluster()).stranded()
        })
    }

    /// Whether this node's host is shutting down.
    pub fn is_halting(&self) -> bool {
        self.controller.is_halting()
    }

    /// The replicas that may still run here, with their grace periods in milliseconds.
    pub fn unstopped(&self) -> Vec<(SlotId, u64)> {
        self.controller.unstopped()
    }

    pub(crate) fn awaits_quorum(&self, slot: &SlotId) -> bool {
        self.controller.awaits_quorum(slot)
    }

    /// Whether this node is moving data to another node.
    pub fn moves_data(&self) -> bool {
        self.controller.moves_data()
    }

    pub fn is_moving(&self, volume: &VolumeId) -> bool {
        self.controller.is_moving(volume)
    }

    /// The last attempt to move a volume away, if it has failed.
    pub fn failed_move(&self, volume: &VolumeId) -> Option<&FailedMove> {
        self.controller.failed_move(volume)
    }

    /// This node's volumes that should have standby copies on other nodes.
    pub fn copied(&self) -> Vec<Copied> {
        self.controller.copied()
    }

    pub(crate) fn costs(&self) -> &crate::cluster::volumes::costs::Costs {
        &self.controller.view().costs
    }

    pub fn progress(&self) -> &dunlin_state::model::Progress {
        &self.controller.view().progress
    }

    /// The standby copies that have writes which this node's active data lacks.
    pub(crate) fn copies_ahead(&self) -> impl Iterator<Item = &dunlin_state::model::StandbyCopy> {
        crate::cluster::volumes::continuity::ahead(self.controller.view()).map(|(_, copy)| copy)
    }

    /// The backup that has writes which this node's active data of a volume lacks.
    pub fn backup_ahead(&self, volume: &VolumeId) -> Option<&dunlin_state::model::Checkpoint> {
        crate::cluster::volumes::continuity::backup_ahead(self.controller.view(), volume)
    }

    /// Whether the record of a local volume is fully saved to disk.
    pub fn is_volume_saved(&self, volume: &VolumeId) -> bool {
        self.controller.is_volume_saved(volume)
    }

    pub fn queues(&self) -> Vec<QueueStatus> {
        self.controller.queues()
    }

    /// Why no run of a job could start even if nothing else ran.
    pub fn never_fits(&self, job: &ServiceKey) -> Option<String> {
        self.controller.never_fits(job)
    }

    pub fn rebalance_forecast(&self) -> Forecast {
        self.controller.rebalance_forecast()
    }

    /// The dependency that the current revision of a service waits for, if any.
    pub fn waits_for(&self, service: &ServiceKey) -> Option<Wait> {
        self.controller.waits_for(service)
    }

    /// The nodes that a new version of a secret should be sealed to at once.
    pub fn secret_recipients(&self, secret: &ItemKey) -> BTreeSet<NodeId> {
        self.controller.secret_recipients(secret)
    }

    /// The services for which a node may have a certificate, each with its lifetime in milliseconds.
    pub fn identity_grants(&self, node: NodeId) -> BTreeMap<ServiceKey, u64> {
        self.controller.identity_grants(node)
    }

    /// This node's certificates of services that are missing or near their end.
    pub fn identity_problems(&self) -> Vec<dunlin_state::model::Problem> {
        self.controller.identity_problems()
    }

    /// Why a gang can never start.
    pub fn impossible_gang(&self, job: &ServiceKey) -> Option<String> {
        crate::queues::impossible_gang(job, self.controller.view())
    }

    /// Compares the selected services with the published claims, which the route table has too.
    pub fn comparer(&self, which: impl Fn(&ServiceKey) -> bool) -> Comparer<'_> {
        let members = self.members().into_iter();
        let alive = members.filter(|member| member.state == MemberState::Alive);
        let alive = BTreeSet::from_iter(alive.map(|member| member.id.node).chain([self.me().node]));
        let answering = self.observed().filter(|known| alive.contains(&known.node));
        Comparer::new(
            self.controller.view(),
            self,
            answering.map(Arc::as_ref),
            which,
        )
    }

    /// What a node would still have if it were removed now.
    pub fn leftovers_of(&self, node: NodeId, now: u64) -> dunlin_state::desired::Leftovers {
        self.controller.leftovers_of(node, now)
    }

    /// Whether this node can open the current version of a secret.
    pub fn opens(&self, secret: &ItemKey) -> bool {
        self.controller.opens(secret)
    }

    /// The retained versions of a service, newest first. Works for a removed service too.
    pub fn history(&self, service: &ServiceKey) -> Vec<HistoryEntry> {
        self.replication.history(service)
    }

    pub fn version_of(&self, service: &ServiceKey) -> ServiceVersion {
        self.replication.version_of(service)
    }

    /// Removed services, secrets and configs, in their last state.
    pub fn removed(&self) -> Removed {
        self.replication.removed()
    }

    /// Changes and their authors, newest first.
    pub fn audit(&self) -> Vec<AuditRecord> {
        self.replication.audit()
    }

    /// Concurrent edits of a service that disagree and have not been settled.
    pub fn conflicts_of(&self, service: &ServiceKey) -> Vec<Conflict> {
        self.replication.conflicts_of(service)
    }

    pub fn conflicts(&self) -> Vec<Conflict> {
        self.replication.conflicts()
    }

    pub fn document_id(&self) -> DocumentId {
        self.replication.document_id()
    }

    /// Hash of desired state and its history: equal on nodes that agree.
    pub fn fingerprint(&self) -> [u8; 32] {
        self.replication.fingerprint()
    }

    pub fn change_count(&self) -> usize {
        self.replication.change_count()
    }

    pub fn replication_metrics(&self) -> Metrics {
        self.replication.metrics()
    }

    pub fn connected(&self) -> Vec<NodeId> {
        self.overlay.connected().collect()
    }

    /// Counts also the sessions between leaves and full nodes. A site's only device, or a fleet's only hub, has no others.
    pub fn connection_count(&self) -> usize {
        let leaves = self.controller.view().host.leaves.iter().copied();
        let all = self.overlay.connected().chain(leaves).chain(self.uplink());
        BTreeSet::from_iter(all).len()
    }

    /// This node's estimate of its own health, from 0 (healthy) to 4.
    pub fn local_health(&self) -> u8 {
        self.membership.local_health()
    }

    /// Addresses at which members were seen, including before this node's restarts.
    pub fn known_addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.peers.addresses.iter().copied()
    }

    /// Whether a majority of voters lets any strict singleton run here.
    pub fn holds_lease(&self) -> bool {
        self.controller.holds_lease(self.now)
    }

    /// A later boot count of this node, if one was seen. This process is then a leftover of an earlier boot and should
    /// exit.
    pub fn superseded(&self) -> Option<u64> {
        self.membership
            .superseded()
            .or(self.replication.superseded())
    }
}

impl Engine {
    pub fn me(&self) -> MemberId {
        self.config().member
    }

    pub fn register(&self, node: NodeId) -> Option<&Arc<NodeRegister>> {
        self.replication
            .observed()
            .get(node)
            .or_else(|| self.uplink.outside.get(&node))
    }

    pub fn credentials(&self) -> &[Credential] {
        self.replication.credentials()
    }

    /// Registers that the cluster holds and that this node cannot interpret.
    pub fn invalid(&self) -> Vec<InvalidRegister> {
        self.replication.invalid()
    }
}

impl Insight for Engine {
    fn explain(&self, key: &ServiceKey) -> Option<Rc<Explanation>> {
        Self::explain(self, key).map(Rc::new)
    }

    fn lacks_witness(&self, key: &ServiceKey) -> bool {
        self.controller.lacks_witness(key)
    }
}
