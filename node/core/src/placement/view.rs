//! The node properties that placement uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::desired::Desired;
use dunlin_state::desired::TrustRecords;
use dunlin_state::model::{
    Availability, Claim, DailyUse, Facts, HeldVolume, HostPort, NodeId, NodeReport, Resources,
    ServiceKey, ServiceSpec, VolumeKind,
};

use crate::cluster::liveness::NodeHealth;

/// A node as placement sees it, either this one (exactly) or another one (as it last reported).
#[derive(Debug, Clone)]
pub struct NodeView {
    pub id: NodeId,
    pub name: String,
    pub facts: Facts,
    /// Labels of its command line, overridden by those of the cluster.
    pub labels: BTreeMap<String, String>,
    /// The resources that replicas may use in total.
    pub capacity: Resources,
    /// Resources reserved by replicas, including stopping ones.
    pub committed: Resources,
    /// Resources offered in open auctions; they count as taken.
    pub offered: Resources,
    /// What replicas are expected to use beyond their reservations.
    pub unreserved: Option<Box<DailyUse>>,
    /// What the replica that is being placed is expected to use.
    pub newcomer: Option<Arc<DailyUse>>,
    /// Host ports taken, including offered ones.
    pub host_ports: BTreeSet<HostPort>,
    /// GPUs that replicas use exclusively, including offered ones.
    pub gpus_reserved: u32,
    /// GPUs that replicas name, which they may share.
    pub gpus_named: BTreeSet<String>,
    /// Replicas per service.
    pub services: BTreeMap<ServiceKey, u32>,
    /// How many of those have ended. They count for affinity, but not as load.
    pub ended: u32,
    /// Maps each service that anti-affinity bars from this node to the local service that bars it.
    pub repelled: BTreeMap<ServiceKey, ServiceKey>,
    /// Services that were stopped here, with the number of containers kept with their files.
    pub waiting_files: BTreeMap<ServiceKey, u32>,
    /// Services that have files of bind mounts here.
    pub files: BTreeSet<ServiceKey>,
    pub availability: Availability,
    /// When the current maintenance ends, if there is any.
    pub maintenance: Option<u64>,
    pub runtimes: Vec<String>,
    pub disk_ok: bool,
    pub is_leaf: bool,
    pub health: NodeHealth,
    /// The records that say which namespaces it may run.
    pub trust: Arc<TrustRecords>,
}

impl NodeView {
    /// The node according to its report, with users' settings for it applied.
    pub fn of_report(
        id: NodeId,
        report: &NodeReport,
        health: NodeHealth,
        desired: &Desired,
    ) -> Self {
        let mut view = Self::conditions(id, report, health, desired);
        for claim in &report.claims {
            view.add_claim(claim, desired);
        }
        view
    }

    /// Like [`Self::of_report`], but without the node's claims.
    pub fn conditions(
        id: NodeId,
        report: &NodeReport,
        health: NodeHealth,
        desired: &Desired,
    ) -> Self {
        let intent = desired.nodes.get(&id);
        Self {
            id,
            name: desired.name_of(id, report).to_owned(),
            facts: desired.facts_of(id, &report.facts),
            labels: desired.labels_of(id, &report.labels),
            capacity: report.capacity,
            committed: Resources::ZERO,
            offered: Resources::ZERO,
            unreserved: None,
            newcomer: None,
            host_ports: BTreeSet::new(),
            gpus_reserved: 0,
            gpus_named: BTreeSet::new(),
            services: BTreeMap::new(),
            ended: 0,
            repelled: BTreeMap::new(),
            waiting_files: BTreeMap::new(),
            files: files(&report.volumes),
            availability: match report.stopping && health.holds_claims() {
                true => Availability::Drained,
                false => intent.map(|i| i.availability).unwrap_or_default(),
            },
            maintenance: intent.and_then(|i| i.maintenance),
            runtimes: report.runtimes.clone(),
            disk_ok: report.disk_ok && report.state_disk_fault().is_none(),
            is_leaf: report.is_leaf(),
            trust: Arc::clone(&desired.trust),
            health,
        }
    }

    pub fn add_claim(&mut self, claim: &Claim, desired: &Desired) {
        self.committed = self.committed.plus(claim.resources);
        self.host_ports.extend(claim.host_ports.iter().copied());
        let known = desired.services.get(&claim.slot.service);
        add_unreserved(
            &mut self.unreserved,
            claim
                .expected
                .as_deref()
                .filter(|_| !claim.phase.has_ended()),
            claim.resources,
        );
        if let Some(known) = known.filter(|_| !claim.phase.has_ended()) {
            // Claims do not list devices.
            let spec = known.spec_of(&claim.revision).unwrap_or(&known.spec);
            self.take_gpus(spec);
        }
        // A leaving replica still uses its resources, but does not count for affinity or spreading. A replica that
        // stops without leaving is restarted in place.
        if claim.leaving {
            return;
        }
        self.ended += u32::from(claim.phase.has_ended());
        let service = &claim.slot.service;
        *self.services.entry(service.clone()).or_default() += 1;
        if let Some(known) = known {
            for other in &known.spec.placement.anti_affinity {
                self.repelled
                    .entry(other.clone())
                    .or_insert_with(|| service.clone());
            }
        }
    }

    /// Adds a hypothetical replica.
    pub(crate) fn add_replica(&mut self, service: &ServiceKey, spec: &ServiceSpec) {
        self.committed = self.committed.plus(spec.reservation);
        self.host_ports.extend(spec.host_ports());
        add_unreserved(
            &mut self.unreserved,
            self.newcomer.as_deref(),
            spec.reservation,
        );
        self.take_gpus(spec);
        *self.services.entry(service.clone()).or_default() += 1;
    }

    /// Reservations, and what is used beyond them in the busiest hour, with one more replica. The second value is the
    /// network traffic in Mbit/s. Replicas that are busy at different hours do not add up.
    pub(super) fn load_with(
        &self,
        reservation: Resources,
        expected: Option<&DailyUse>,
    ) -> (Resources, u64) {
        let mut unreserved = self.unreserved.clone();
        add_unreserved(&mut unreserved, expected, reservation);
        let [cpu_millis, mib, network] = unreserved.map_or([0; 3], |daily| daily.peaks());
        (
            self.committed.plus(reservation).plus(Resources {
                cpu_millis,
                memory: mib << 20,
                disk: 0,
            }),
            network,
        )
    }

    /// Counts the GPUs of one more replica.
    pub(crate) fn take_gpus(&mut self, spec: &ServiceSpec) {
        let need = spec
            .container
            .as_ref()
            .and_then(|options| options.gpu_need());
        if let Some(need) = need {
            self.gpus_reserved = self.gpus_reserved.saturating_add(need.reserved);
            self.gpus_named.extend(need.named);
        }
    }

    pub fn replicas(&self) -> u32 {
        self.services
            .values()
            .fold(0u32, |sum, count| sum.saturating_add(*count))
            .saturating_sub(self.ended)
    }

    /// Resources that are neither reserved nor offered.
    pub fn free(&self) -> Resources {
        self.capacity.minus(self.committed).minus(self.offered)
    }
}

/// The services that own the bind-mounted files among these volumes.
fn files(volumes: &[HeldVolume]) -> BTreeSet<ServiceKey> {
    let files = volumes.iter().map(|held| &held.volume);
    let owners = files
        .filter(|volume| volume.kind() == VolumeKind::PlainBind)
        .filter_map(|volume| {
            let (service, _) = volume.replica()?;
            ServiceKey::new(volume.namespace(), service).ok()
        });
    owners.collect()
}

fn add_unreserved(
    sum: &mut Option<Box<DailyUse>>,
    expected: Option<&DailyUse>,
    reserved: Resources,
) {
    let Some(expected) = expected else { return };
    let reserved = [reserved.cpu_millis, reserved.memory >> 20, 0]
        .map(|amount| u32::try_from(amount).unwrap_or(u32::MAX));
    let rows = sum
        .get_or_insert_default()
        .rows_mut()
        .into_iter()
        .zip(expected.rows());
    for ((sums, hours), reserved) in rows.zip(reserved) {
        for (sum, used) in sums.iter_mut().zip(hours) {
            *sum = sum.saturating_add(used.saturating_sub(reserved));
        }
    }
}
