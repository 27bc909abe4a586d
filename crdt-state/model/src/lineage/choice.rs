//! Chooses among the copies of one volume, for `promote`, `restore`, `rollback`, `recover` and `keep`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Lineage;

/// A copy that is dated further ahead comes from a wrong clock, and would stay the newest for as long.
pub const MAX_AHEAD_MS: u64 = 10 * 60_000;

/// Why a copy exists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum CopyKind {
    /// Replicas use it.
    Active,
    Standby,
    /// A move has left it behind.
    Moved,
    /// It was active when a user removed it.
    #[default]
    Removed,
    /// It was active when other data took its place on the same node.
    Replaced,
    /// It was active when a rollback brought other data back.
    RolledBack,
    Backup,
    /// A backup that a restore made before it changed some files.
    SafetyBackup,
    /// It was not active any more when a user removed or replaced it.
    Discarded,
    /// A copy on another node has become active in its place.
    #[serde(other)]
    Superseded,
}

impl CopyKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Standby => "standby copy",
            Self::Moved => "left by a move",
            Self::Removed => "removed",
            Self::Replaced => "replaced",
            Self::RolledBack => "rolled back",
            Self::Backup => "backup",
            Self::SafetyBackup => "safety backup",
            Self::Discarded => "removed older copy",
            Self::Superseded => "older copy",
        }
    }
}

/// One copy of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataCopy {
    /// Commands accept it after `--at`.
    pub id: String,
    pub kind: CopyKind,
    /// The name of its node or backup target.
    pub place: String,
    /// The cluster that has made a backup. `None` on a node, and if the backup does not name its cluster.
    pub cluster: Option<String>,
    pub lineage: Lineage,
    /// When the volume had this content, in milliseconds since the Unix epoch.
    pub at: u64,
}

/// The data that a command asks for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wanted<'a> {
    /// The line that is active, or was when its node was lost.
    pub active: Option<&'a Lineage>,
    /// The cluster that asks, or is recovered; empty if its backups do not name it. Copies of others count only if it
    /// has none.
    pub cluster: Option<&'a str>,
    /// The data as it was at this time.
    pub until: Option<u64>,
    /// With it, copies that are dated in the future do not count.
    pub now: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice<'a> {
    Nothing,
    One(&'a DataCopy),
    /// The user has to choose among these, the newest first. A single one has diverged from the active line.
    Diverged(Vec<&'a DataCopy>),
}

impl Wanted<'_> {
    pub fn choose<'c>(&self, copies: impl IntoIterator<Item = &'c DataCopy>) -> Choice<'c> {
        let copies = copies.into_iter().filter(|copy| self.counts(copy));
        let mut copies: Vec<_> = copies.collect();
        let active = self
            .active
            .filter(|line| self.until.is_none_or(|until| line.since <= until));
        let past = copies.iter().filter_map(|copy| {
            let distance = active?.distance(&copy.lineage, copy.at)?;
            Some((distance, *copy))
        });
        let past = past.min_by_key(|(distance, copy)| (*distance, Reverse(order(copy))));
        // A backup of unknown origin is no reason to pass over the later ones of a lost cluster.
        let is_named = |copy: &&DataCopy| self.cluster == copy.cluster.as_deref().or(Some(""));
        if past.is_some() || copies.iter().any(is_named) {
            copies.retain(|copy| self.is_own(copy));
        }
        let mut tips = tips(copies);
        match (active, past) {
            (_, Some((0, copy))) => Choice::One(copy),
            (Some(active), Some((_, copy))) => {
                tips.retain(|tip| {
                    tip.at > copy.at && active.distance(&tip.lineage, tip.at).is_none()
                });
                tips.push(copy);
                only(tips)
            }
            (Some(active), None)
                if tips
                    .iter()
                    .any(|tip| tip.lineage.identity == active.identity) =>
            {
                Choice::Diverged(tips)
            }
            _ => {
                let is_last = |tip: &&DataCopy| !tips.iter().any(|other| follows(other, tip));
                let last: Vec<_> = tips.iter().copied().filter(is_last).collect();
                // Wrong clocks can make each line follow another.
                only(if last.is_empty() { tips } else { last })
            }
        }
    }

    /// The backups to which `keep` applies, the newest first. The first is the one that [`Self::choose`] gives, and
    /// must stay. Those of other clusters, of earlier volumes of this name and of unknown origin are not among them.
    pub fn prunable<'c>(&self, copies: &'c [DataCopy]) -> Vec<&'c DataCopy> {
        let (Some(active), Choice::One(chosen)) = (self.active, self.choose(copies)) else {
            return Vec::new();
        };
        let is_ours =
            |copy: &&DataCopy| copy.cluster.is_some() && copy.cluster.as_deref() == self.cluster;
        let ours = || copies.iter().filter(is_ours);
        // A host that is cut off learns only here that its data was replaced.
        if chosen.lineage.line != active.line
            || ours().any(|copy| copy.lineage.descends_from(active))
        {
            return Vec::new();
        }
        let earlier = ours().filter(|copy| {
            let is_past =
                active.distance(&copy.lineage, copy.at).is_some() || copy.at < active.since;
            // A backup that is dated before its own data has an unknown age.
            let is_dated = copy.at.saturating_add(MAX_AHEAD_MS) >= copy.lineage.since;
            is_past
                && is_dated
                && copy.lineage.identity == active.identity
                && copy.at <= chosen.at
                && copy.id != chosen.id
        });
        let mut earlier: Vec<_> = earlier.collect();
        earlier.sort_by_key(|copy| Reverse(order(copy)));
        earlier.insert(0, chosen);
        earlier
    }

    fn counts(&self, copy: &DataCopy) -> bool {
        copy.kind != CopyKind::SafetyBackup
            && self.until.is_none_or(|until| copy.at <= until)
            && self
                .now
                .is_none_or(|now| copy.at <= now.saturating_add(MAX_AHEAD_MS))
    }

    fn is_own(&self, copy: &DataCopy) -> bool {
        may_be_same(self.cluster, copy.cluster.as_deref())
    }
}

fn may_be_same(a: Option<&str>, b: Option<&str>) -> bool {
    a.zip(b).is_none_or(|(a, b)| a == b)
}

fn order(copy: &DataCopy) -> (u64, &str) {
    (copy.at, &copy.id)
}

fn only(copies: Vec<&DataCopy>) -> Choice<'_> {
    match copies[..] {
        [] => Choice::Nothing,
        [copy] => Choice::One(copy),
        _ => Choice::Diverged(copies),
    }
}

/// The newest copy of each line, the newest first.
fn tips(mut copies: Vec<&DataCopy>) -> Vec<&DataCopy> {
    copies.sort_by_key(|copy| order(copy));
    let lines: BTreeMap<u32, &DataCopy> = copies
        .into_iter()
        .map(|copy| (copy.lineage.line, copy))
        .collect();
    let mut tips: Vec<_> = lines.into_values().collect();
    tips.sort_by_key(|copy| Reverse(order(copy)));
    tips
}

/// Whether one line has taken the place of another, given the newest copy of each.
fn follows(later: &DataCopy, earlier: &DataCopy) -> bool {
    let (new, old) = (&later.lineage, &earlier.lineage);
    if new.line == old.line || old.descends_from(new) {
        return false;
    }
    let had_ended = earlier.at <= new.since;
    match may_be_same(later.cluster.as_deref(), earlier.cluster.as_deref()) {
        true if old.is_unknown() => {
            had_ended || new.distance(old, earlier.at).is_some() && earlier.at <= later.at
        }
        true => had_ended || new.descends_from(old),
        // A drill begins with a copy too, but the original goes on.
        false => had_ended && new.identity == old.identity,
    }
}
