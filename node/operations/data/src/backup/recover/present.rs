//! Services that the new cluster has already, as after a hasty deploy. They stay, so the recovery says how they differ.

use dunlin_api::{Recovered, SavedService};
use dunlin_state::desired::Service;
use dunlin_state::model::{ServiceSpec, VolumeId};

use super::needed_by;
use crate::backup::names;

/// Returns whether the service uses all the data that the saved one had.
pub(super) fn compare(saved: &SavedService, known: &Service, report: &mut Recovered) -> bool {
    let service = &saved.service;
    let is_unused = |volume: &VolumeId| !volume.is_used_by(service, &known.spec.volumes);
    let unused = Vec::from_iter(needed_by(saved).into_iter().filter(is_unused));
    let fix = format!("`dunlin rm {service}` and another recovery bring back the saved service");
    if !unused.is_empty() {
        report.lacking.push(format!(
            "{service} was here already, and does not use the data of {}; {fix}",
            names(&unused)
        ));
    } else if settings(&saved.spec) != settings(&known.spec) {
        report.notes.push(format!(
            "{service} was here already, and keeps its own settings; {fix}"
        ));
    }
    unused.is_empty()
}

/// A recovery adapts placement and failover to the new cluster, so those may differ after its first run.
fn settings(spec: &ServiceSpec) -> impl PartialEq {
    let policy = &spec.policy;
    let copied = Vec::from_iter(policy.standby.keys());
    (
        (&spec.image, &spec.command, &spec.environment, &spec.ports),
        (&policy.backups, policy.backup_before_update, copied),
    )
}
