//! Disks that fail or hang, and what depends on them.

use dunlin_state::model::{DiskCause, DiskFault, Level, NodeId, NodeRegister, VolumeId, advice};

use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::copies;

/// Maximum consequences that one finding lists.
const MAX_LISTED: usize = 4;

/// The name of the finding about a node's disk.
pub(super) fn name(node: &str, disk: &DiskFault) -> String {
    let path = if disk.has_state { "" } else { &disk.path };
    let mut name = format!("{}/{node}{path}", rule::DISK_FAILING);
    name.truncate(name.floor_char_boundary(dunlin_state::model::MAX_ALERT_NAME));
    name
}

pub(super) fn faults<'a>(
    view: &'a ClusterView,
    register: &'a NodeRegister,
) -> impl Iterator<Item = Fault> + 'a {
    let node = &register.report.name;
    let disks = register.report.disk_faults.iter();
    disks
        .filter(|disk| disk.is_broken())
        .filter_map(move |disk| {
            let how = match disk.cause {
                DiskCause::Hangs => "hangs",
                DiskCause::Fails | DiskCause::Full => "refuses writes",
            };
            let title = format!("the disk of {} on node {node} {how}", disk.path);
            let fault = |level| Fault::new(name(node, disk), level, title);
            match view.cluster.health(register.node) {
                NodeHealth::Alive | NodeHealth::Suspect => {
                    Some(describe(view, register, disk, fault(Level::Degraded)))
                }
                // A lost node cannot report a repair, so its alert stays open until it returns.
                NodeHealth::Gone => Some(fault(Level::Changing)),
                NodeHealth::Left => None,
            }
        })
}

fn describe(
    view: &ClusterView,
    register: &NodeRegister,
    disk: &DiskFault,
    mut fault: Fault,
) -> Fault {
    let (node, report) = (register.node, &register.report);
    let is_on_disk = |volume: &&VolumeId| disk.has_state || disk.volumes.contains(volume);
    let home = |volume: &VolumeId| view.cluster.atlas().home(volume).map(|(home, _)| home);
    let held = report.volumes.iter().filter(|held| held.used);
    let active = held.map(|held| &held.volume).filter(is_on_disk);
    let active = Vec::from_iter(active.filter(|volume| home(volume) == Some(node)));
    let name = &report.name;
    let mut next = advice!("read `dmesg` on {name}, and repair or replace the disk");
    let mut costs = Vec::new();
    for volume in &active {
        costs.push(match other_copy(view, volume, node) {
            Some(place) => format!("it has the data of {volume}, whose standby copy is on {place}"),
            None => format!("it has the data of {volume}, of which no standby copy answers"),
        });
    }
    if let Some(volume) = active
        .iter()
        .find(|one| other_copy(view, one, node).is_some())
    {
        next = advice!("{} switches to the standby copy", PromoteVolume(volume)).then(next);
    }
    let standbys = report.copies.iter().map(|copy| &copy.volume);
    for volume in standbys.filter(is_on_disk) {
        if let Some(home) = home(volume).filter(|_| other_copy(view, volume, node).is_none()) {
            let home = view.name(home);
            costs.push(format!(
                "after a loss of {home}, no standby copy of {volume} could take over"
            ));
        }
    }
    for (key, service) in view.desired.services.iter() {
        let spec = &service.spec;
        if active
            .iter()
            .any(|volume| volume.is_used_by(key, &spec.volumes))
        {
            fault.finding.services.push(key.clone());
        } else if disk.has_state && spec.policy.voters.contains(&node) {
            costs.push(format!(
                "it cannot save its vote for {key}, and loses that vote if it restarts"
            ));
        }
    }
    if costs.len() > MAX_LISTED {
        let more = costs.split_off(MAX_LISTED).len();
        costs.push(format!("and {more} more"));
    }
    fault.finding.reason = costs.join("; ");
    fault.after(0).next(next)
}

/// The name of a further node with a usable standby copy.
fn other_copy(view: &ClusterView, volume: &VolumeId, node: NodeId) -> Option<String> {
    let mut all = copies::standbys(&view.cluster, volume).into_iter();
    let other = all.find(|other| other.is_reachable && other.node != node)?;
    Some(other.copy.place)
}
