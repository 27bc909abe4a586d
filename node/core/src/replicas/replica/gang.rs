//! A member of a gang starts only with all others, and ends when the gang restarts.

use dunlin_state::Now;

use super::{LocalReplica, Stage};
use crate::cluster::ClusterView;
use crate::replicas::surroundings::Surroundings;
use crate::services::jobs::gangs::Members;

/// Milliseconds for which a member keeps its room while others have none. After a partition or a lost award, two gangs
/// may each hold a part of what the other needs.
const PATIENCE_MS: u64 = 20_000;
const LOOK_MS: u64 = 2_000;

impl LocalReplica {
    /// The hashes of its gang's members: as recorded, and as seen here.
    fn members(&self, view: &ClusterView) -> Option<(Option<u32>, Option<u32>)> {
        let key = &self.claim.slot.service;
        let service = view.desired.services.get(key)?;
        let gang = service.gang()?;
        Some((
            gang.members,
            Members::of(key, service.replicas, gang, &view.cluster).hash(),
        ))
    }

    fn lacks_members(&self, view: &ClusterView) -> bool {
        self.members(view)
            .is_some_and(|(recorded, seen)| recorded.is_none() || recorded != seen)
    }

    pub(super) fn awaits_gang(&mut self, around: &mut Surroundings<'_>) -> bool {
        let now = around.now.mono;
        self.gathers_since = self
            .lacks_members(around.view)
            .then(|| self.gathers_since.unwrap_or(now));
        if self.gathers_since.is_some() {
            self.wait("waits for the other members of its gang", now + LOOK_MS);
            around.look(&self.claim.slot, now + LOOK_MS);
        }
        self.gathers_since.is_some()
    }

    pub(super) fn follow_gang(&mut self, around: &mut Surroundings<'_>) {
        if self.gathers_since.is_some() && !self.lacks_members(around.view) {
            self.stage = Stage::Waiting {
                at: around.now.mono,
            };
            self.gathers_since = None;
            self.set_timer(around);
        }
    }

    /// Why it must not start: the others have begun with its previous attempt.
    pub(super) fn is_interrupted(&self, view: &ClusterView) -> Option<String> {
        (self.attempt > 0 && self.members(view).is_some())
            .then(|| "its host or daemon has restarted".to_owned())
    }

    pub(super) fn leaves_gang(&self, view: &ClusterView, now: Now) -> Option<String> {
        let gang = view
            .desired
            .services
            .get(&self.claim.slot.service)?
            .gang()?;
        if self.claim.gang != Some(gang.restarts) {
            return Some(format!(
                "its gang restarts: {}",
                gang.reason.as_deref().unwrap_or("its members have changed")
            ));
        }
        let is_late = self.gathers_since? + PATIENCE_MS <= now.mono;
        (self.claim.leaving || is_late && self.members(view)?.1.is_none())
            .then(|| "its gang has not found room".to_owned())
    }
}
