//! What this node remembers of the copies on other nodes. Copies with the same content share one listing, and so one scan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_state::model::{NodeId, VolumeId};
use dunlin_storage::transfer::{CopyState, Shortcuts, Source};

/// Maximum number of listings. One takes about 200 bytes per file and 24 per 16 KiB block.
const MAX_KEPT: usize = 64;
/// Milliseconds after which the time of an unchanged copy is stored again. Its node knows later times only until it
/// restarts.
const STORE_EVERY_MS: u64 = 300_000;

#[derive(Debug)]
pub(super) struct Listing {
    pub(super) volume: VolumeId,
    pub(super) source: Source,
    /// The nodes that have this content, or are getting it. A node refuses an update unless its copy has the
    /// state's mark, so a listing that it never got does no harm.
    pub(super) copies: BTreeMap<NodeId, CopyState>,
}

impl Listing {
    /// Whether the copies are consistent, and must stay so.
    pub(super) fn is_whole(&self) -> bool {
        self.copies.values().all(|copy| copy.at.is_some())
    }
}

#[derive(Default)]
pub(super) struct Listings(Mutex<Vec<Listing>>);

impl Listings {
    fn lock(&self) -> MutexGuard<'_, Vec<Listing>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn state(&self, volume: &VolumeId, node: NodeId) -> Option<CopyState> {
        let all = self.lock();
        let mut own = all.iter().filter(|listing| listing.volume == *volume);
        own.find_map(|listing| listing.copies.get(&node).cloned())
    }

    /// Takes the listings of these nodes' copies. Other nodes that have shared one keep its present content.
    pub(super) fn take(&self, volume: &VolumeId, nodes: &[NodeId]) -> Vec<Listing> {
        let mut all = self.lock();
        let mut taken = Vec::from_iter(all.extract_if(.., |listing| {
            listing.volume == *volume && nodes.iter().any(|node| listing.copies.contains_key(node))
        }));
        for listing in &mut taken {
            let copies = BTreeMap::from_iter(
                listing
                    .copies
                    .extract_if(.., |node, _| !nodes.contains(node)),
            );
            if !copies.is_empty() {
                let (volume, source) = (volume.clone(), listing.source.fork());
                all.push(Listing {
                    volume,
                    source,
                    copies,
                });
            }
        }
        taken
    }

    pub(super) fn put(&self, listings: Vec<Listing>) {
        let mut all = self.lock();
        // Dropping the oldest would drop each listing just before its next use.
        all.sort_by(|one, other| one.volume.cmp(&other.volume));
        all.truncate(MAX_KEPT.saturating_sub(listings.len()));
        all.extend(listings);
    }

    pub(super) fn forget(&self, volume: &VolumeId, is_meant: impl Fn(NodeId) -> bool) {
        self.lock().retain_mut(|listing| {
            let is_other = listing.volume != *volume;
            listing
                .copies
                .retain(|node, _| is_other || !is_meant(*node));
            !listing.copies.is_empty()
        });
    }

    pub(super) fn watch_only(&self, volumes: &BTreeSet<VolumeId>) {
        for listing in self
            .lock()
            .iter_mut()
            .filter(|listing| !volumes.contains(&listing.volume))
        {
            listing.source.set_shortcuts(Shortcuts::None);
        }
    }
}

/// The marks of a node's copies, if it need only learn their `next` time once their content is known to be unchanged.
pub(super) fn marks_to_confirm(
    listings: &[Listing],
    node: NodeId,
    next: &BTreeMap<VolumeId, CopyState>,
) -> Option<Vec<(VolumeId, String)>> {
    let (mut marks, mut moment) = (Vec::new(), None);
    for Listing { volume, copies, .. } in listings {
        let Some(state) = copies.get(&node) else {
            continue;
        };
        let (stored, next) = (state.at?, next.get(volume)?);
        let is_current =
            *moment.get_or_insert(stored) == stored && next.at?.abs_diff(stored) < STORE_EVERY_MS;
        (is_current && state.has_origin_of(next)).then_some(())?;
        marks.push((volume.clone(), state.mark.clone()));
    }
    Some(marks)
}

/// Joins the listings that have the same content; blocking. A pause does not prove that, since programs of the host go
/// on writing.
pub(super) fn merge(listings: Vec<Listing>) -> Vec<Listing> {
    let mut merged: Vec<Listing> = Vec::new();
    for listing in listings {
        let is_like = |other: &&mut Listing| {
            other.volume == listing.volume && other.source.is_like(&listing.source)
        };
        match merged.iter_mut().find(is_like) {
            Some(other) => other.copies.extend(listing.copies),
            None => merged.push(listing),
        }
    }
    merged
}
