//! Decides which backups `keep` removes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{CopyKind, KeepBackups, Lineage, Progress, VolumeId, Wanted};
use dunlin_state::windows::in_words;

use super::{Catalog, Stored};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;

/// The volumes of a set, each with its active line and, if it has a schedule for this target, its `keep`.
pub type Retention = BTreeMap<VolumeId, (Lineage, Option<KeepBackups>)>;

/// The backups to remove from one target. A set goes as a whole, once none of its volumes retains it.
pub fn expired<'a>(
    catalog: &'a Catalog,
    volumes: &Retention,
    cluster: &str,
    now: u64,
) -> Vec<&'a Stored> {
    let mut released: BTreeMap<&str, (&Stored, bool)> = BTreeMap::new();
    for (volume, (active, keep)) in volumes {
        let wanted = Wanted {
            active: Some(active),
            cluster: Some(cluster),
            until: None,
            now: Some(now),
        };
        let by_id: BTreeMap<_, _> = catalog
            .of(volume)
            .map(|backup| (&backup.copy.id, backup))
            .collect();
        let copies: Vec<_> = catalog
            .of(volume)
            .map(|backup| backup.copy.clone())
            .collect();
        let prunable = wanted.prunable(&copies).into_iter();
        let prunable = continued(prunable.map(|copy| by_id[&copy.id]));
        let retained = keep
            .map(|keep| retained_by(catalog, &prunable, &keep))
            .unwrap_or_default();
        let rest = prunable
            .into_iter()
            .skip(1)
            .filter(|backup| !retained.contains(&*backup.copy.id));
        released.extend(rest.map(|backup| {
            (
                &*backup.copy.id,
                (backup, keep.is_some() && !is_taken_along(catalog, backup)),
            )
        }));
    }
    let is_expired = |backup: &&Stored| {
        let set = catalog.set(backup).into_iter();
        let judged: Option<Vec<bool>> = set
            .map(|member| Some(released.get(&*member.copy.id)?.1))
            .collect();
        judged.is_some_and(|by_own_policy| by_own_policy.contains(&true))
    };
    released
        .values()
        .map(|(backup, _)| *backup)
        .filter(is_expired)
        .collect()
}

/// Leaves out the backups with writes that a later one of their line lacks, because its disk was reverted.
fn continued<'a>(newest_first: impl Iterator<Item = &'a Stored>) -> Vec<&'a Stored> {
    let mut newest: BTreeMap<u32, &Progress> = BTreeMap::new();
    let kept = newest_first.filter(|&backup| {
        let Some(progress) = &backup.progress else {
            return true;
        };
        let later = newest.entry(backup.copy.lineage.line).or_insert(progress);
        progress.position().is_none_or(|own| later.contains(own))
    });
    kept.collect()
}

/// Whether only the schedule of another volume asked for it. Such backups must not use up this volume's `last`.
fn is_taken_along(catalog: &Catalog, backup: &Stored) -> bool {
    backup.due.is_none()
        && catalog
            .set(backup)
            .iter()
            .any(|member| member.due.is_some())
}

fn retained_by<'a>(
    catalog: &Catalog,
    newest_first: &[&'a Stored],
    keep: &KeepBackups,
) -> BTreeSet<&'a str> {
    let own = newest_first
        .iter()
        .copied()
        .filter(|backup| !is_taken_along(catalog, backup));
    let (counted, others): (Vec<_>, Vec<_>) =
        own.partition(|backup| backup.copy.kind == CopyKind::Backup && catalog.is_complete(backup));
    let times: Vec<u64> = counted.iter().map(|backup| backup.copy.at).collect();
    let kept = retained(&times, keep);
    // Safety backups and parts of sets take no place, and stay for as long as an earlier backup does.
    let oldest = kept
        .last()
        .filter(|_| *keep != KeepBackups::default())
        .map_or(0, |index| times[*index]);
    let others = others.into_iter().filter(|backup| backup.copy.at >= oldest);
    kept.iter()
        .map(|index| counted[*index])
        .chain(others)
        .map(|backup| &*backup.copy.id)
        .collect()
}

/// The indexes of the times that `keep` retains, given the newest first. Periods are in UTC, and weeks begin on Monday.
pub fn retained(times: &[u64], keep: &KeepBackups) -> BTreeSet<usize> {
    let last = match *keep == KeepBackups::default() {
        true => times.len(),
        false => keep.last.unwrap_or(1).max(1) as usize,
    };
    let mut kept: BTreeSet<usize> = (0..last.min(times.len())).collect();
    let mut newest_of_each = |count: Option<u32>, is_same: fn(u64, u64) -> bool| {
        // As in restic, the oldest stays while there are fewer periods than asked for.
        let is_newest = |&index: &usize| {
            index == 0 || index + 1 == times.len() || !is_same(times[index - 1], times[index])
        };
        kept.extend(
            (0..times.len())
                .filter(is_newest)
                .take(count.unwrap_or(0) as usize),
        );
    };
    newest_of_each(keep.hourly, |a, b| a / HOUR == b / HOUR);
    newest_of_each(keep.daily, |a, b| a / DAY == b / DAY);
    newest_of_each(keep.weekly, |a, b| (a / DAY + 3) / 7 == (b / DAY + 3) / 7);
    newest_of_each(keep.monthly, |a, b| {
        in_words(a).get(..7) == in_words(b).get(..7)
    });
    newest_of_each(keep.yearly, |a, b| {
        in_words(a).get(..4) == in_words(b).get(..4)
    });
    kept
}
