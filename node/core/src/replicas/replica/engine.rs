//! Handles replicas when their container engine does not respond: it is late after a boot, is restarting, or was
//! stopped by a user.
//!
//! Their containers may keep running without it, and their files are here. So the slot stays for a while, and for as
//! long as no other node could run it. Nothing is started in place of the container.
//!
//! A replica that is known not to run, and is not tied to this node, looks for another node after a moment. The replica
//! that is ready first keeps the slot.

use dunlin_state::model::{Slot, SlotId};

use super::{LocalReplica, Stage, Surroundings};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes;

/// Milliseconds for which a slot waits for its node's engine before it may move. Engines return sooner than that after
/// an upgrade or a boot.
const PATIENCE_MS: u64 = 60_000;

/// Milliseconds until a waiting slot is rechecked. This is a fallback: changes are reported at once.
const LOOK_AGAIN_MS: u64 = 5_000;

/// Milliseconds after which a slot that is not tied to its node looks for another one. An engine that is only
/// restarting is usually back by then.
const STRANDED_MS: u64 = 5_000;

/// Milliseconds for which a replica serves until its earlier failures no longer count against its host.
const STEADY_MS: u64 = 10_000;

impl LocalReplica {
    /// Decides whether to try another node for a replica that is not running because its engine does not respond.
    pub(super) fn mind_stranded(&mut self, around: &mut Surroundings<'_>) {
        let (view, now) = (around.view, around.now.mono);
        let since = match self.stage {
            Stage::Waiting { .. } => self.engineless_since,
            // A hung engine reports neither success nor failure.
            Stage::Starting { asked } if self.lacks_engine(view) => Some(asked),
            Stage::Starting { .. }
            | Stage::Recovering
            | Stage::Parked
            | Stage::Running { .. }
            | Stage::Draining { .. }
            | Stage::Ended
            | Stage::Stopping { .. } => None,
        };
        let slot = &self.claim.slot;
        let due = since
            .filter(|_| !is_tied(slot, view) && could_run_elsewhere(view))
            .map(|at| at.saturating_add(STRANDED_MS));
        if let Some(at) = due.filter(|at| *at > now) {
            around.look(slot, at);
        }
        self.is_stranded = due.is_some_and(|at| at <= now);
    }

    /// Why a slot that has waited for long enough goes to another node.
    pub(super) fn gives_up_engine(&self, around: &mut Surroundings<'_>) -> Option<String> {
        let (view, now) = (around.view, around.now.mono);
        let slot = &self.claim.slot;
        let since = self.engineless_since?;
        if self.stage == Stage::Recovering {
            around.look(slot, now.saturating_add(LOOK_AGAIN_MS));
        }
        let waited = now.saturating_sub(since);
        let over = waited >= PATIENCE_MS && !is_tied(slot, view) && self.lacks_engine(view);
        let seconds = waited / 1_000;
        (over && could_run_elsewhere(view))
            .then(|| format!("no container engine answers on this node for {seconds} s"))
    }

    /// Whether it is meant to serve, and does not.
    pub(crate) fn is_down(&self) -> bool {
        let is_deaf = matches!(&self.stage, Stage::Running { health, .. } if health.is_deaf());
        self.stage != Stage::Ended && (is_deaf || !self.serves())
    }

    /// Whether it fails its checks, or has failed and not served for a while since. A slow start is no failure.
    pub(crate) fn is_failing(&self, now: u64) -> bool {
        if matches!(&self.stage, Stage::Running { health, .. } if health.has_relapsed()) {
            return true;
        }
        let is_steady = self.serves()
            && self
                .ready_since
                .is_some_and(|since| now.saturating_sub(since) >= STEADY_MS);
        let has_failed = self.failures > 0 || matches!(self.stage, Stage::Waiting { .. });
        self.stage != Stage::Ended && has_failed && !is_steady
    }

    pub(crate) fn awaits_engine(&self) -> bool {
        self.engineless_since.is_some()
    }
}

/// Whether a slot must not be filled elsewhere while its engine is down: it is this node's own slot, its data is here,
/// or it is a strict singleton that may still be running here.
fn is_tied(slot: &SlotId, view: &ClusterView) -> bool {
    let SlotId { service: key, slot } = slot;
    let Some(service) = view.desired.services.get(key) else {
        return true;
    };
    let (_, spec) = service.target(*slot);
    matches!(slot, Slot::Node(_))
        || service.is_exclusive()
        || volumes::keeps(&view.cluster, key, spec, *slot, view.me()).is_some()
}

fn could_run_elsewhere(view: &ClusterView) -> bool {
    let cluster = &view.cluster;
    let mut others = cluster.alive().filter(|node| *node != cluster.me());
    others.any(|node| {
        let register = cluster.register(node);
        cluster.health(node) == NodeHealth::Alive
            && register.is_some_and(|r| r.report.runtimes.iter().any(|name| name == "docker"))
    })
}
