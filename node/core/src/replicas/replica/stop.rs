//! Carries out the decision for a replica: keep, hand over, halt, replace or stop it.

use dunlin_state::desired::Service;
use dunlin_state::model::{Phase, Phrase, ServiceKey, ServiceSpec};

use super::decision::Decision;
use super::{LocalReplica, Next, Stage, Surroundings, Then};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::commitments::lease::FENCE_GRACE_MS;
use crate::io::RuntimeCommand;

/// Milliseconds before rechecking an update that waits for offers to expire.
pub(crate) const REPLACE_SOON_MS: u64 = 200;

/// Milliseconds between two checks of a draining replica's connections.
const LOOK_MS: u64 = 250;

/// Milliseconds after which this node's proxies certainly send no new connections to a replica that has left the
/// routes.
const HEARD_MS: u64 = 50;

/// Like `HEARD_MS`, for the proxies of other nodes. Undeclared ports get only this minimum, since most of them belong
/// to databases, and clients wait until the next replica has started.
const ROUTES_SPREAD_MS: u64 = 500;

/// Milliseconds from the stop signal until the proxies reset the remaining connections. The program can close them in
/// that time, so that clients see a clean close and not a reset.
const CLOSING_MS: u64 = 2_000;

pub(super) const SHUTS_DOWN: &str = "its host shuts down";

impl LocalReplica {
    pub(crate) fn carry_out(&mut self, decision: Decision, around: &mut Surroundings<'_>) -> Next {
        let view = around.view;
        let service = view.desired.services.get(&self.claim.slot.service);

        self.say_of_quorum(&decision, around);
        let hold = match decision {
            Decision::Defer(hold) => Some(hold),
            _ => None,
        };
        self.note_hold(hold, around);
        match (decision, service) {
            (Decision::Defer(hold), Some(service)) => {
                self.keep(around);
                self.defer(hold, service, around);
            }
            (Decision::AwaitQuorum(_), _) => {
                around.revisit(&self.claim.slot, around.now.mono + LOOK_MS)
            }
            (Decision::Keep, _) => self.keep(around),
            (Decision::Leave(why), _) => self.leave(&why, around),
            (Decision::Halt(why, urgent), _) => self.halt(&why, urgent, around),
            (Decision::Stop(why), service) => {
                self.note_given_up(&why, around);
                // Do not drain if the service is stopped or the node is leaving: no successor takes over the
                // connections.
                let drain = service.is_some_and(|s| s.running) && !view.leaving;
                return self.end(&why, drain, around);
            }
            (Decision::Replace, Some(service)) => self.replace(service, around),
            (Decision::ReplaceSoon, _) => {
                around.revisit(&self.claim.slot, around.now.mono + REPLACE_SOON_MS);
            }
            // Only a service that exists can want a replacement.
            (Decision::Replace | Decision::Defer(_), None) => {}
        }
        Next::Nothing
    }

    /// Applies changes in its surroundings before the next decision.
    pub(crate) fn follow(&mut self, around: &mut Surroundings<'_>) -> Next {
        self.find_spec_late(around);
        if self.follow_settings(around) == Next::Release || self.needs_new_epoch(around.view) {
            return Next::Release;
        }
        if !self.may_run() && self.address_conflict(around.view).is_some() {
            self.claim_addresses(around);
            around.save();
        }
        self.follow_round(around);
        self.follow_gang(around);
        self.follow_update(around);
        self.note_recorded(around.view);
        self.look_at_move(around);
        self.mind_engine(around);
        self.mind_stranded(around);
        if let Some(why) = self.gives_up_engine(around) {
            let slot = &self.claim.slot;
            around.event(slot, true, format!("{slot} goes to another node: {why}"));
            return Next::Release;
        }
        Next::Nothing
    }

    fn say_of_quorum(&mut self, decision: &Decision, around: &mut Surroundings<'_>) {
        let said = self.claim.message.as_deref().unwrap_or_default();
        match decision {
            Decision::AwaitQuorum(why) if said == why => return,
            Decision::AwaitQuorum(why) => self.say(why),
            _ if Phrase::AwaitsQuorum.is_in(said) => self.claim.message = None,
            _ => return,
        }
        around.report();
    }

    fn keep(&mut self, around: &mut Surroundings<'_>) {
        self.undrain(around);
        // An unhealthy replica is left to the restart policy.
        if let Stage::Stopping { then, .. } = &mut self.stage
            && *then == Then::Release
        {
            *then = Then::Restart;
        }
        if self.claim.leaving {
            self.claim.leaving = false;
            // The message explained why the replica was leaving.
            self.claim.message = None;
            around.save();
        }
    }

    fn leave(&mut self, why: &str, around: &mut Surroundings<'_>) {
        if self.claim.leaving {
            return;
        }
        self.claim.leaving = true;
        self.say(why);
        around.save();
        let slot = &self.claim.slot;
        around.event(slot, false, format!("{slot} looks for another node: {why}"));
    }

    /// Stops a replica that may no longer run ([`Self::bar`]). Its claim waits until it may run again.
    fn halt(&mut self, why: &str, urgent: bool, around: &mut Surroundings<'_>) {
        match &mut self.stage {
            Stage::Starting { .. } | Stage::Running { .. } => {
                self.say(why);
                let slot = &self.claim.slot;
                around.event(slot, true, format!("stopping {slot}: {why}"));
                if urgent {
                    self.stop_within(FENCE_GRACE_MS, Then::Restart, around);
                } else {
                    self.drain(Then::Restart, around);
                }
            }
            Stage::Draining { then, .. } if urgent => {
                // A replica that was being released anyway is not restarted.
                let then = match then {
                    Then::Release => Then::Release,
                    Then::Restart | Then::Recover => Then::Restart,
                };
                self.stop_within(FENCE_GRACE_MS, then, around);
            }
            Stage::Draining { then, .. } | Stage::Stopping { then, .. } => {
                if *then == Then::Recover {
                    *then = Then::Restart;
                }
            }
            Stage::Recovering | Stage::Parked | Stage::Waiting { .. } | Stage::Ended => {}
        }
    }

    /// Ends the claim: at once when nothing runs, else after its replica has stopped.
    fn end(&mut self, why: &str, drain: bool, around: &mut Surroundings<'_>) -> Next {
        match &mut self.stage {
            // A replica cannot be stopped until the runtime has reported whether it runs.
            Stage::Recovering => {}
            Stage::Parked | Stage::Waiting { .. } | Stage::Ended => return Next::Release,
            Stage::Draining { .. } if !drain => self.stop(Then::Release, around),
            Stage::Stopping { then, .. } | Stage::Draining { then, .. } => {
                *then = Then::Release;
                if !self.claim.leaving {
                    self.claim.leaving = true;
                    around.report();
                }
            }
            Stage::Starting { .. } | Stage::Running { .. } => {
                self.claim.leaving = true;
                self.say(why);
                let slot = &self.claim.slot;
                around.event(slot, false, format!("stopping {slot}: {why}"));
                if drain {
                    self.drain(Then::Release, around);
                } else {
                    self.stop(Then::Release, around);
                }
            }
        }
        Next::Nothing
    }

    fn replace(&mut self, service: &Service, around: &mut Surroundings<'_>) {
        if self.may_resize(service) {
            self.resize(service, around);
            return self.keep(around);
        }
        if !self.is_prepared(service, around) {
            // The replica keeps running until the update is prepared.
            return self.keep(around);
        }

        let (revision, spec) = service.target(self.claim.slot.slot);

        self.claim.leaving = false;
        around.save();
        match &mut self.stage {
            Stage::Recovering => {}
            Stage::Parked if !around.shared.gate_open => self.adopt_spec(service),
            Stage::Parked | Stage::Waiting { .. } | Stage::Ended => {
                // Use a new attempt number: the runtime remembers how the previous attempt ended.
                self.attempt += u32::from(self.stage == Stage::Ended);
                self.adopt_spec(service);
                self.stage = Stage::Waiting {
                    at: around.now.mono,
                };
                self.run_due(around);
            }
            Stage::Stopping { then, .. } | Stage::Draining { then, .. } => {
                *then = Then::Restart;
                self.reserve_also(spec);
            }
            Stage::Starting { .. } | Stage::Running { .. } => {
                self.reserve_also(spec);
                let slot = &self.claim.slot;
                around.event(slot, false, format!("updating {slot} to {revision}"));
                self.drain(Then::Restart, around);
                self.hurry(around);
            }
        }
    }

    /// Takes it out of the routes, and stops it when its connections had time to end.
    fn drain(&mut self, then: Then, around: &mut Surroundings<'_>) {
        let wait = self.drain_ms();
        let Stage::Running { since, health } = &self.stage else {
            return self.stop(then, around);
        };
        if wait == 0 || !self.claim.ready {
            return self.stop(then, around);
        }
        self.stage = Stage::Draining {
            since: *since,
            health: health.clone(),
            then,
            left: around.now.mono,
            until: around.now.mono.saturating_add(wait),
        };
        self.claim.phase = Phase::Stopping;
        self.claim.ready = false;
        self.say("draining connections");
        around.report();
        self.set_timer(around);
    }

    /// Cancels draining: the replica is wanted after all, and has not been asked to stop yet.
    fn undrain(&mut self, around: &mut Surroundings<'_>) {
        if let Stage::Draining { since, health, .. } = &mut self.stage {
            health.listen_again(around.now.mono);
            self.claim.phase = Phase::Running;
            self.claim.ready = health.is_ready();
            self.claim.message = None;
            self.stage = Stage::Running {
                since: *since,
                health: health.clone(),
            };
            around.report();
            self.set_timer(around);
        }
    }

    pub(super) fn stop(&mut self, then: Then, around: &mut Surroundings<'_>) {
        self.stop_within(u64::MAX, then, around);
    }

    /// Asks the replica to stop, with a grace period of at most `most_ms`.
    fn stop_within(&mut self, most_ms: u64, then: Then, around: &mut Surroundings<'_>) {
        self.stage = Stage::Stopping {
            then,
            asked: around.now.mono,
        };
        self.claim.phase = Phase::Stopping;
        self.claim.ready = false;
        self.ready_since = None;
        let mut command = self.stop_command();
        if let RuntimeCommand::Stop { grace_ms, .. } = &mut command {
            *grace_ms = most_ms.min(*grace_ms);
        }
        around.order(command);
        around.report();
        self.set_timer(around);
    }

    pub(super) fn stop_command(&self) -> RuntimeCommand {
        let spec = self.spec.as_deref();
        let default = ServiceSpec::DEFAULT_STOP_GRACE_MS;
        RuntimeCommand::Stop {
            id: self.id(),
            signal: spec.and_then(|s| s.stop_signal.clone()),
            grace_ms: spec.map_or(default, |s| s.stop_grace_ms()),
        }
    }

    pub(crate) fn can_be_stopped(&self) -> bool {
        self.is_up() || matches!(self.stage, Stage::Starting { .. })
    }

    pub(crate) fn is_stopping(&self) -> bool {
        matches!(self.stage, Stage::Stopping { .. })
    }

    pub(crate) fn shut_down(&mut self, around: &mut Surroundings<'_>) {
        let then = match self.stage {
            Stage::Draining {
                then: Then::Release,
                ..
            } => Then::Release,
            _ => Then::Restart,
        };
        self.say(SHUTS_DOWN);
        let slot = &self.claim.slot;
        around.event(slot, false, format!("stopping {slot}: {SHUTS_DOWN}"));
        self.stop(then, around);
    }

    pub(crate) fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining { .. })
    }

    /// Milliseconds between leaving the routes and the stop signal, if it has no connections then.
    fn drain_ms(&self) -> u64 {
        let Some(spec) = &self.spec else {
            return 0;
        };
        let serves = spec.ports.is_empty() && !self.claim.endpoints.is_empty();
        match spec.drain_ms {
            None if serves => ROUTES_SPREAD_MS,
            Some(_) | None => spec.drain_ms(),
        }
    }

    /// On a lone node no other proxy needs the route change, so the replica is stopped as soon as its connections have
    /// ended, unless the specification sets a drain time.
    fn hurry(&mut self, around: &mut Surroundings<'_>) {
        let alone = around.view.cluster.nodes().count() <= 1;
        if alone
            && self.spec.iter().any(|spec| spec.drain_ms.is_none())
            && let Stage::Draining { until, .. } = &mut self.stage
        {
            *until = around.now.mono.saturating_add(HEARD_MS).min(*until);
            self.set_timer(around);
        }
    }

    /// Whether a replica that is due to stop keeps running for its connections; it is then rechecked soon. The shell
    /// reports connections ([`crate::io::Input::InUse`]); without a report there are none.
    pub(super) fn lingers(&mut self, around: &Surroundings<'_>) -> bool {
        let look_at = self.next_look(around);
        if let Some(at) = look_at
            && let Stage::Draining { until, .. } = &mut self.stage
        {
            *until = at;
        }
        look_at.is_some()
    }

    fn next_look(&self, around: &Surroundings<'_>) -> Option<u64> {
        let (view, now) = (around.view, around.now.mono);
        let slot = &self.claim.slot;
        let Stage::Draining { left, .. } = &self.stage else {
            return None;
        };
        let is_in_use = around.shared.in_use.contains(slot);
        let usual = ServiceSpec::DEFAULT_DRAIN_MS;
        let drain = self.spec.as_ref().and_then(|spec| spec.drain_ms);
        let least = left.saturating_add(drain.unwrap_or(usual));
        if now < least {
            let look = least.min(now.saturating_add(LOOK_MS));
            return is_in_use.then_some(look);
        }
        let service = view.desired.services.get(&slot.service)?;
        let drain = service.spec.traffic.drain_ms();
        let latest = left.saturating_add(drain.saturating_sub(CLOSING_MS));
        if !is_in_use || latest <= now {
            return None;
        }
        // In these cases stopping the replica is more urgent than letting its connections finish.
        let urgent = service.is_single()
            || around.evictions.of_victim(slot, now).is_some()
            || self.bar(&around.shared.votes, view, around.now).is_some();
        let is_asked = service.spec.traffic.drain_ms.is_some();
        let waits = !urgent && (is_asked || is_served(&slot.service, view));
        waits.then(|| latest.min(now.saturating_add(LOOK_MS)))
    }
}

/// Whether any replica accepts new connections. If none does, new clients wait for the draining replica's successor,
/// and they outnumber its remaining clients.
fn is_served(service: &ServiceKey, view: &ClusterView) -> bool {
    let cluster = &view.cluster;
    let mut slots = cluster.watch(service).into_iter().flat_map(|w| w.slots());
    slots.any(|(slot, _)| {
        let mut claims = cluster.claims_of(service, slot);
        claims.any(|(node, claim)| {
            let current = node == cluster.me()
                || (cluster.health(node) == NodeHealth::Alive && cluster.is_trusted(node));
            current && claim.ready && claim.phase == Phase::Running
        })
    })
}
