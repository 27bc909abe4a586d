//! Reads standby copies that earlier releases have stored.

use dunlin_state::model::{Lineage, StandbyCopy};

use crate::cluster::Cluster;

/// Release 0.1.0 recorded no lineage. Its copy belongs to a line only if its sender still has that line, and had it then.
pub(super) fn line_of_sender(cluster: &Cluster, copy: &StandbyCopy) -> Option<Lineage> {
    let held = cluster.atlas().held_by(&copy.volume, copy.from)?;
    (held.generation == copy.generation && held.since <= copy.at)
        .then(|| held.lineage_on(copy.from))
}
