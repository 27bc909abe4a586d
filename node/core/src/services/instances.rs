//! Adds the instances of sites to desired state, and the results of runs that a device knows before they are recorded.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::desired::TrustRecords;
use dunlin_state::desired::{Desired, Fleet, NodeIntent, RunRecord};
use dunlin_state::model::{NodeId, RunId, ServiceKey};

use super::LOOK_AGAIN_MS;
use crate::cluster::ClusterView;

/// The labels and the bound names from which a fleet was derived.
type Basis = (BTreeMap<NodeId, NodeIntent>, Arc<TrustRecords>);

#[derive(Debug, Default)]
pub(crate) struct Instances {
    fleet: Option<(Arc<Fleet>, Basis)>,
    unrecorded: BTreeMap<ServiceKey, RunRecord>,
}

/// Other clusters pay nothing for sites.
pub(crate) fn is_fleet(written: &Desired, view: &ClusterView) -> bool {
    view.is_leaf()
        || written.has_templates()
        || view.roster.members().any(|(_, entry)| entry.host.is_leaf())
}

/// The members as this state labels them. A leaf takes only those of its site.
pub(crate) fn fleet_of(desired: &Desired, view: &ClusterView) -> Fleet {
    let members = view
        .roster
        .members()
        .map(|(node, entry)| (node, &entry.host));
    let near = members.filter(|(node, host)| {
        !view.is_leaf() || desired.site_of(*node, host) == desired.site_of(view.me(), &view.host)
    });
    Fleet::of(desired, near.chain([(view.me(), &view.host)]))
}

impl Instances {
    pub(crate) fn members_changed(&mut self) {
        self.fleet = None;
    }

    /// Keeps the results in a record that this leaf or roaming node may not write. Without them an offline site would
    /// start neither what waits for a job nor its next run. Returns whether there are new ones.
    pub(crate) fn note_results(
        &mut self,
        key: &ServiceKey,
        mut record: RunRecord,
        view: &ClusterView,
    ) -> bool {
        let Some(job) = view
            .desired
            .services
            .get(key)
            .filter(|job| view.places(job))
        else {
            return false;
        };
        if !view.is_leaf() {
            // A full node sees the runs of others too, and cannot judge them while it is away.
            let is_away = view.is_roaming(view.me()) && view.lacks_manager();
            let is_own = |run: ServiceKey| {
                view.cluster
                    .all_claims(&run)
                    .iter()
                    .any(|(node, _)| *node == view.me())
            };
            record.runs.retain(|id, _| {
                is_away && matches!(id, RunId::Instant(_)) && id.service(key).is_some_and(is_own)
            });
            if record.runs.is_empty() {
                return false;
            }
        }
        // An instant that no node has recorded holds nothing up.
        record.runs.retain(|id, run| {
            run.result.is_some()
                && job.jobs.result(id).is_none()
                && (!matches!(id, RunId::Instant(_)) || job.jobs.runs.contains_key(id))
        });
        let is_new = !record.runs.is_empty();
        self.unrecorded
            .entry(key.clone())
            .or_default()
            .runs
            .append(&mut record.runs);
        is_new
    }

    pub(super) fn expand(
        &mut self,
        mut desired: Arc<Desired>,
        view: &ClusterView,
        wall: u64,
    ) -> Arc<Desired> {
        if !is_fleet(&desired, view) {
            if !self.unrecorded.is_empty() {
                self.add_unrecorded(Arc::make_mut(&mut desired), wall);
            }
            return desired;
        }
        self.fleet.take_if(|(_, (nodes, trust))| {
            *nodes != desired.nodes
                || !Arc::ptr_eq(trust, &desired.trust) && trust.settings != desired.trust.settings
        });
        let (fleet, _) = self.fleet.get_or_insert_with(|| {
            let basis = (desired.nodes.clone(), Arc::clone(&desired.trust));
            (Arc::new(fleet_of(&desired, view)), basis)
        });
        let whole = Arc::make_mut(&mut desired);
        whole.add_instances(Arc::clone(fleet), &view.desired);
        self.add_unrecorded(whole, wall);
        desired
    }

    fn add_unrecorded(&mut self, whole: &mut Desired, wall: u64) {
        self.unrecorded.retain(|key, record| {
            let Some(job) = whole.services.get_mut(key) else {
                return false;
            };
            let due = [job.own_run(), job.pre_hook(), job.post_hook()];
            record.runs.retain(|id, _| {
                job.jobs.result(id).is_none()
                    && (job.jobs.runs.contains_key(id)
                        || job.jobs.asks.get(id).is_some()
                        || due.contains(&Some(id.clone())))
            });
            // The claims must outlast this, since the recorder at the other end of the uplink reads them.
            record
                .runs
                .values_mut()
                .filter_map(|run| run.result.as_mut())
                .for_each(|result| result.at = wall + 2 * LOOK_AGAIN_MS);
            Arc::make_mut(&mut job.jobs).record(record);
            !record.runs.is_empty()
        });
    }
}
