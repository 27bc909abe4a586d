//! Holds an update back until its window is open, its node is in contact, and the application agrees. The next
//! specification is prepared meanwhile.

use dunlin_state::Now;
use dunlin_state::desired::{Extent, Fallback, Service};
use dunlin_state::model::Trial;
use dunlin_state::windows::{in_words, window_times};

use super::{LocalReplica, Stage, Surroundings, reach};
use crate::cluster::ClusterView;
use crate::io::{Probe, ProbeId, ProbeOrder, RuntimeCommand};
use crate::services::rollout::sites;

/// The number of the probe that asks the application. Health checks count from zero.
pub(super) const CHECK: u8 = u8::MAX;

/// Milliseconds between two questions to a busy application, and the time that it has for its answer.
const ASK_MS: u64 = 3_000;
const ANSWER_MS: u64 = 10_000;

/// Milliseconds until the wall clock is read again, since it may be set.
const CLOCK_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// With its next opening, in milliseconds since the Unix epoch.
    Window(u64),
    Contact,
    Application,
}

#[derive(Debug, Default)]
pub(super) struct Deferral {
    pub(super) hold: Option<Hold>,
    pub(super) look_at: Option<u64>,
    ask_at: u64,
    seq: u32,
    /// The application's consent, which is good for one decision.
    agrees: bool,
}

impl LocalReplica {
    /// A replica that has never worked has nothing to lose, and an update that has begun is finished.
    fn may_defer(&self) -> bool {
        self.claim.trial == Trial::Proven
            && self.spec.is_some()
            && !self.claim.leaving
            && (self.deferral.hold.is_some()
                || !matches!(self.stage, Stage::Draining { .. } | Stage::Stopping { .. }))
    }

    /// What holds the update back before the slot's turn.
    pub(super) fn hold(&self, service: &Service, view: &ClusterView, now: Now) -> Option<Hold> {
        let goes_back = service.rollout.is_rollback
            || service.target(self.claim.slot.slot).0 != service.revision;
        if goes_back || !self.may_defer() {
            return None;
        }
        if let Some(window) = &service.spec.policy.update_window {
            let times = window_times(std::slice::from_ref(window), now.wall);
            if times.until.is_none() {
                return Some(Hold::Window(times.next.unwrap_or(u64::MAX)));
            }
        }
        // Alone, the node would take its turn at once, and would not hear that the update has failed elsewhere.
        (!view.isolation.is_over()
            && !view.is_leaf()
            && (view.lacks_manager() || self.deferral.hold == Some(Hold::Contact))
            && reach::is_guarded(service, view))
        .then_some(Hold::Contact)
    }

    pub(super) fn needs_consent(&self, service: &Service, view: &ClusterView) -> bool {
        // The command comes from the new specification, whose author may have no right to enter the old replica.
        let old = || {
            self.spec.as_ref().map_or(Extent::Host, |spec| {
                view.desired.extent(&self.claim.slot.service, spec)
            })
        };
        !service.spec.policy.update_when.is_empty()
            && self.may_defer()
            && self.is_up()
            && !self.deferral.agrees
            && old() <= view.desired.extent(&self.claim.slot.service, &service.spec)
    }

    pub(super) fn note_hold(&mut self, hold: Option<Hold>, around: &mut Surroundings<'_>) {
        self.deferral.agrees = false;
        if std::mem::replace(&mut self.deferral.hold, hold)
            .is_some_and(|before| Some(before) != hold && !self.claim.busy)
        {
            self.forget_said();
            around.report();
        }
        if self.claim.busy && (self.successor.is_none() || !self.claim.ready && hold.is_none()) {
            self.claim.busy = false;
            around.report();
        }
    }

    pub(super) fn defer(&mut self, hold: Hold, service: &Service, around: &mut Surroundings<'_>) {
        let now = around.now;
        let is_prepared = hold == Hold::Contact || self.is_prepared(service, around);
        let (text, look_at) = match hold {
            Hold::Window(next) => (
                Some(format!(
                    "its update waits for the window at {}",
                    in_words(next)
                )),
                now.mono + next.saturating_sub(now.wall).clamp(1, CLOCK_MS),
            ),
            Hold::Contact => (None, now.mono + ASK_MS),
            Hold::Application => {
                if is_prepared && self.deferral.ask_at <= now.mono {
                    self.ask_application(service, around);
                }
                (None, self.deferral.ask_at.max(now.mono + ASK_MS / 3))
            }
        };
        if let Some(text) = text.filter(|text| {
            is_prepared && self.claim.ready && self.claim.message.as_ref() != Some(text)
        }) {
            self.say_of_update(&text);
            around.report();
        }
        self.deferral.look_at = Some(self.deferral.look_at.map_or(look_at, |at| at.min(look_at)));
        self.set_timer(around);
    }

    fn ask_application(&mut self, service: &Service, around: &mut Surroundings<'_>) {
        self.deferral.seq = self.deferral.seq.wrapping_add(1);
        self.deferral.ask_at = around.now.mono + ANSWER_MS + ASK_MS;
        let id = ProbeId {
            workload: self.id(),
            check: CHECK,
            seq: self.deferral.seq,
        };
        let probe = Probe::Exec(service.spec.policy.update_when.clone());
        around.order(RuntimeCommand::Probe(Box::new(ProbeOrder {
            id,
            probe,
            timeout_ms: ANSWER_MS,
        })));
    }

    pub(super) fn on_answer(
        &mut self,
        id: &ProbeId,
        result: &Result<(), String>,
        around: &mut Surroundings<'_>,
    ) {
        if id.seq != self.deferral.seq || self.successor.is_none() {
            return;
        }
        // Other slots may be passing this one. They must learn that it is back in line before it changes.
        let was_busy = std::mem::replace(&mut self.claim.busy, result.is_err());
        self.deferral.agrees = result.is_ok() && !was_busy;
        self.deferral.ask_at = around.now.mono + ASK_MS;
        match result {
            Err(why) => self.say_of_update(&format!(
                "its update waits until the application agrees: {why}"
            )),
            Ok(()) => self.forget_said(),
        }
        around.report();
        around.look(&self.claim.slot, around.now.mono);
    }

    /// Whether the replica has a version that has worked, and has to start with it again.
    pub(super) fn awaits_site_turn(&self, service: &Service, view: &ClusterView) -> bool {
        let rollout = &service.rollout;
        let is_sites_own = matches!(rollout.fallback, Some(Fallback::BeforeTurn(_)))
            && rollout
                .previous
                .as_ref()
                .is_some_and(|previous| previous.revision == self.claim.revision);
        (is_sites_own || self.claim.trial == Trial::Proven) && !self.has_turn(service, view)
    }

    /// Whether the rest of the fleet lets this replica change. A restart at one site, and going back, need no turn.
    pub(super) fn has_turn(&self, service: &Service, view: &ClusterView) -> bool {
        sites::may_begin(&self.claim.slot.service, service, view)
            || self.spec.as_ref() == Some(&service.spec)
            || service.target(self.claim.slot.slot).0 != service.revision
    }
}
