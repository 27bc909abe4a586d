//! Relates backups of release 0.1.0, which name no cluster, to later ones.

use dunlin_state::model::Cause;

use super::Trace;

/// Whether `named` is the cluster that has saved `unnamed` before its upgrade. No other has lines that 0.1.0 began.
pub(super) fn is_upgrade_of(named: &Trace<'_>, unnamed: &Trace<'_>) -> bool {
    unnamed.last().at < named.last().at && named.lines().any(|line| line.cause == Cause::Unknown)
}
