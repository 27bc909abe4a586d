//! Reads the last report of a leaf that has been away since an earlier release.

use dunlin_state::desired::Desired;
use dunlin_state::model::NodeReport;

/// The first feature level whose leaves save backups through a full node, and report a key that they still have.
const RELAYED_BACKUPS: u32 = 10;

/// Whether a leaf got the keys of backup targets without reporting them. It has them for as long as it is away, so its
/// removal must name them.
pub(super) fn got_backup_key(desired: &Desired, host: &NodeReport) -> bool {
    host.feature_level < RELAYED_BACKUPS && !desired.trust.settings.is_tight()
}
