//! Chooses where the default backups of a volume go.
//!
//! Until a user adds a target, they go to *automatic* targets: repositories that Dunlin creates on admins' hosts. Data may
//! be on any host, so a cluster can have several.

use dunlin_state::desired::{Desired, Item};
use dunlin_state::model::{BackupMark, BackupPolicy, NodeId, VolumeId};

use super::{first_target, targets};
use crate::cluster::Cluster;
use crate::cluster::sites::is_metered;
use crate::cluster::volumes::{copies, defaults};
use crate::services::places::check_default_host;

/// The label of an automatic target's secret. Its value is the id of the host.
pub const LABEL: &str = "automatic";

/// The host of an automatic target; `None` for one that a user has added.
pub fn host_of(target: &Item) -> Option<NodeId> {
    target.labels.get(LABEL)?.parse().ok()
}

/// The name and the host of each automatic target.
pub fn all(desired: &Desired) -> impl Iterator<Item = (&str, NodeId)> {
    targets(desired).filter_map(|(key, item)| Some((key.name(), host_of(item)?)))
}

pub fn is_automatic(desired: &Desired, target: &str) -> bool {
    all(desired).any(|(name, _)| name == target)
}

fn has_target_of_user(desired: &Desired) -> bool {
    targets(desired).any(|(_, item)| host_of(item).is_none())
}

/// The target of a protected volume that has no schedule from a user.
pub(crate) fn target_for<'a>(
    cluster: &Cluster,
    desired: &'a Desired,
    volume: &VolumeId,
) -> Option<&'a str> {
    targets(desired).next()?;
    let user = defaults::covering(cluster, desired, volume)?;
    let (home, held) = cluster.atlas().home(volume)?;
    let holder = cluster.register(home)?;
    if has_target_of_user(desired) {
        return first_target(desired).filter(|_| !is_metered(desired, holder));
    }
    let last = held.backup.as_ref().map(|backup| backup.target.as_str());
    let fitting = all(desired).filter(|(name, host)| {
        let is_first = last != Some(name);
        let bytes = defaults::size(cluster, volume).filter(|_| is_first);
        *host != home
            && !holder.report.is_leaf()
            && check_default_host(
                cluster,
                desired,
                user.key,
                [home, *host],
                bytes.unwrap_or(0),
            )
            .is_ok()
    });
    let (name, _) = fitting.min_by_key(|(name, _)| last != Some(name))?;
    Some(name)
}

/// The host that should get an automatic target for a protected volume that has none: preferably the one with its
/// standby copy, which is known to be within reach.
pub(crate) fn new_host_for(
    cluster: &Cluster,
    desired: &Desired,
    volume: &VolumeId,
) -> Option<NodeId> {
    if has_target_of_user(desired) || target_for(cluster, desired, volume).is_some() {
        return None;
    }
    let user = defaults::covering(cluster, desired, volume)?;
    let (home, _) = cluster.atlas().home(volume)?;
    // A leaf does not know the disks outside its site, and no leaf can have a repository's key.
    cluster.register(home).filter(|of| !of.report.is_leaf())?;
    let bytes = defaults::size(cluster, volume)?;
    let fitting = cluster.alive().filter(|node| {
        *node != home
            && check_default_host(cluster, desired, user.key, [home, *node], bytes).is_ok()
    });
    fitting.min_by_key(|node| (copies::standby_on(cluster, *node, volume).is_none(), *node))
}

/// Whether the newest backup is in an automatic target that the volume has left: the data has moved to that host, the
/// host is gone, or a user has added a target. The next backup then does not wait for the night.
pub(super) fn is_outdated(desired: &Desired, newest: &BackupMark, policy: &BackupPolicy) -> bool {
    let is_of_user =
        targets(desired).any(|(key, item)| key.name() == newest.target && host_of(item).is_none());
    !is_of_user && policy.to.as_ref() != Some(&newest.target)
}
