//! Decides when to probe a replica, and interprets the results.
//!
//! A [`Monitor`] follows one attempt of a replica from start to end. It has up to two checks (one for traffic and one
//! for restarts, or one for both), plus a connect to the traffic port if no check shows that this port is open. It
//! requests probes ([`Ask`]) and turns their results into [`Verdict`]s. Other modules run the probes and act on the
//! verdicts.
//!
//! Rules:
//! - A replica is ready once its check has succeeded `successes` times in a row, and stays ready until the check has
//!   failed `retries` times in a row. Together the thresholds keep an intermittent replica from flapping in and out of
//!   the routes.
//! - Until the first success, probes are frequent, so that a replica is ready as early as possible. Their failures
//!   count only from the time at which Docker's own schedule would have counted `retries` of them: after
//!   `start_period + retries * (interval + the time that a probe takes)`. The reason is reported sooner, so that `deploy`
//!   can show why the replica is not ready.
//! - A failing restart check stops the attempt once, and only if the check has passed before. Otherwise a database that
//!   initialises for minutes would never finish, and would be damaged each time. The restart policy decides what
//!   follows, and with which delay.
//! - A check that comes only from the image, and has not passed by that time, no longer blocks traffic. Such checks are
//!   often broken, which goes unnoticed under Docker.
//! - For a replica that holds data, a `healthcheck` only reports health after its first success. No other replica has
//!   its data, so taking it out of the routes would leave its clients without a backend, and a database that is slow
//!   under load would be killed. `readiness` and `liveness` are always enforced.
//! - A replica with a TCP port is ready only once that port has accepted a connection, regardless of commands or other
//!   ports. An explicit `readiness` overrides this. With several ports the first one decides, and after a while any of
//!   them: some images never open all the ports that they declare.
//! - If the specification declares no port but the image or the predecessor has one, the replica gets a moment to open
//!   it. If it never does, it is treated as having no clients and becomes ready anyway.
//! - A startup check holds the others back until it has passed. It and the checks of Kubernetes' pods begin after their
//!   start period, and restart an attempt that never passes them.
//! - A replica is ready only while all its sidecars are ([`sidecar`]). The main container of a Kubernetes pod with
//!   sidecars is watched and restarted like one of them.
//! - Probes of replicas that started together are jittered by a tenth of the interval.

mod plan;
mod sidecar;
#[cfg(test)]
mod tests;

use dunlin_state::model::{Health, HttpTest};

pub(crate) use plan::Plan;
use plan::{Origin, Pace, Role};

use self::sidecar::Sidecar;
use crate::io::SidecarProbe;

/// Milliseconds beyond a probe's timeout after which its answer counts as lost. The shell may queue a probe until
/// others have finished.
const PATIENCE_MS: u64 = 30_000;

/// Milliseconds before the second probe after a start; the delay then grows by half.
const FIRST_DELAY_MS: u64 = 50;

/// Milliseconds after the start from which a check's failure reason is reported. Most replicas are ready by then, and
/// each reported reason is gossiped to the whole cluster.
const REPORT_AFTER_MS: u64 = 5_000;

/// The test that a probe runs, with the ports as the specification names them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Test {
    /// A connection to this port; to the first one when absent.
    Tcp(Option<u16>),
    /// A connection to any of these ports, which the specification does not name.
    Open(Vec<u16>),
    /// A connection to one of the replica's TCP ports, chosen round-robin by this number.
    InTurn(u32),
    Http(HttpTest),
    Exec(Vec<String>),
    Sidecar(String, SidecarProbe),
}

/// A probe that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ask {
    pub(crate) check: u8,
    pub(crate) seq: u32,
    pub(crate) test: Test,
    pub(crate) timeout_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub(crate) enum Verdict {
    Same,
    Ready,
    NotReady(String),
    /// It should get traffic although a check fails, for this reason.
    Unhealthy(String),
    /// The replica has to be restarted, for this reason.
    Dead(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Monitor {
    since: u64,
    checks: Vec<Check>,
    sidecars: Vec<Sidecar>,
    /// The checks with which a main container that restarts alone begins again.
    afresh: Vec<(Role, Pace)>,
    /// Whether time has passed. A check that begins late has sent no probe by then.
    has_begun: bool,
    /// Whether this attempt is known to have been healthy, although no check has passed yet.
    was_well: bool,
    /// Whether the previous specification was healthy on this node.
    follows_well: bool,
    /// Whether the replica has data that no other replica has.
    holds_data: bool,
    /// Whether its port is probed indefinitely, because its exit would not be reported.
    unwatched: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Check {
    role: Role,
    pace: Pace,
    next: Next,
    seq: u32,
    /// True until the first probe succeeds.
    starting: bool,
    delay: u64,
    /// The most milliseconds that a failed probe has taken, up to its timeout.
    slowest: u64,
    successes: u32,
    failures: u32,
    passing: bool,
    failing: bool,
    /// Whether the check has already asked for a restart.
    condemned: bool,
    /// Whether the last probe failed.
    complains: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// When to send the next probe.
    Due(u64),
    /// When the outstanding probe was sent.
    Asked(u64),
    /// No further probe: the check only detects the end of startup, which is over.
    Done,
}

impl Monitor {
    pub(crate) fn new(plan: Plan, since: u64) -> Self {
        let afresh = plan.main.as_ref().map(|_| plan.checks.clone());
        let checks = plan.checks.into_iter();
        Self {
            since,
            afresh: afresh.unwrap_or_default(),
            checks: checks
                .map(|(role, pace)| Check::new(role, pace, since))
                .collect(),
            sidecars: (1..)
                .zip(plan.sidecars)
                .map(|(number, (name, plan))| Sidecar::new(number, name, plan, since))
                .chain(plan.main.map(|name| Sidecar::main(name, since)))
                .collect(),
            has_begun: false,
            was_well: false,
            follows_well: false,
            holds_data: false,
            unwatched: false,
        }
    }

    /// Holds traffic back until the replica opens one of these ports or the time for that runs out.
    pub(crate) fn await_port(&mut self, ports: Vec<u16>) {
        let check = Check::new(Role::Traffic, Pace::awaits(ports), self.since);
        self.checks.push(check);
    }

    pub(crate) fn has_opened(&self) -> bool {
        let mut checks = self.checks.iter();
        checks.any(|check| check.pace.is_guess() && check.passing)
    }

    pub(crate) fn is_new(&self) -> bool {
        !self.has_begun
    }

    /// Records that the attempt was healthy before this monitor began, so it may be restarted without having passed
    /// again.
    pub(crate) fn set_was_well(&mut self) {
        self.was_well = true;
        for check in self
            .checks
            .iter_mut()
            .filter(|check| check.role == Role::Startup)
        {
            check.succeed();
            check.next = Next::Done;
        }
        for sidecar in &mut self.sidecars {
            sidecar.checks.set_was_well();
        }
    }

    /// Records that the attempt began long before this monitor, so any of its ports shows that it listens.
    pub(crate) fn set_taken_over(&mut self) {
        for check in &mut self.checks {
            check.pace.try_any_port();
            if check.role.decides_traffic() && matches!(check.next, Next::Due(_)) {
                check.next = Next::Due(self.since);
            }
        }
        self.sidecars.iter_mut().for_each(Sidecar::set_taken_over);
    }

    /// Records that the attempt was unhealthy before this monitor began. An image check that was being ignored is
    /// ignored again at once; otherwise each restart of the daemon would take the replica out of the routes.
    pub(crate) fn set_was_unwell(&mut self) {
        for check in &mut self.checks {
            check.failing = check.pace.origin == Origin::Image;
        }
    }

    /// Records that the replica replaces a healthy one with another specification.
    pub(crate) fn set_follows_well(&mut self) {
        self.follows_well = true;
    }

    pub(crate) fn set_holds_data(&mut self) {
        self.holds_data = true;
    }

    /// Sets whether the attempt's exit would go unreported. While it would, its port is probed repeatedly, since having
    /// been open once proves nothing.
    pub(crate) fn set_unwatched(&mut self, unwatched: bool, now: u64) {
        self.unwatched = unwatched;
        for check in self.checks.iter_mut().filter(|_| unwatched) {
            if check.next == Next::Done && check.role != Role::Startup {
                check.next = Next::Due(now);
            }
        }
    }

    /// Whether its port was open, and accepts no connections any more.
    pub(crate) fn is_deaf(&self) -> bool {
        let lost = |check: &Check| !check.starting && check.failing;
        let mut checks = self.checks.iter();
        checks.any(|check| lost(check) && check.pace.tries_the_port())
    }

    /// Whether a check that has passed fails now.
    pub(crate) fn has_relapsed(&self) -> bool {
        let mut checks = self.checks.iter();
        checks.any(|check| !check.starting && check.failing)
    }

    /// Whether being ready proves the specification. It does not if a check that the previous specification passed is
    /// now failing and being ignored.
    pub(crate) fn proves(&self) -> bool {
        let passed_over = |check: &Check| check.is_passed_over() && !check.pace.is_guess();
        !(self.follows_well && self.checks.iter().any(passed_over))
    }

    /// Whether the replica should get traffic.
    pub(crate) fn is_ready(&self) -> bool {
        !self.checks.iter().any(Check::keeps_traffic_away)
            && self.sidecars.iter().all(Sidecar::is_ready)
    }

    fn awaits_startup(&self) -> bool {
        self.checks
            .iter()
            .any(|check| check.role == Role::Startup && !check.passing)
    }

    fn all_checks(&self) -> impl Iterator<Item = &Check> {
        let sidecars = self.sidecars.iter();
        let of_sidecars = sidecars.flat_map(|sidecar| &sidecar.checks.checks);
        self.checks.iter().chain(of_sidecars)
    }

    /// The latest time at which a defined check could use up its retries; `None` without one, or if one has done so.
    pub(crate) fn allowed_until(&self) -> Option<u64> {
        let defined = || {
            let all = self.all_checks();
            all.filter(|check| !check.pace.once || check.role == Role::Startup)
        };
        if defined().any(|check| check.failing) {
            return None;
        }
        let longest = defined().map(|check| check.pace.longest_start()).max()?;
        Some(self.since.saturating_add(longest))
    }

    /// The combined result of the explicitly defined checks; `None` if there are none.
    pub(crate) fn health(&self) -> Option<Health> {
        let defined = || self.all_checks().filter(|check| !check.pace.once);
        defined().next()?;
        Some(if defined().any(|check| check.failing) {
            Health::Unhealthy
        } else if defined().all(|check| check.passing) {
            Health::Healthy
        } else {
            Health::Starting
        })
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let held = self.awaits_startup();
        let own = self.checks.iter().filter_map(|check| check.due(held));
        own.chain(self.sidecars.iter().map(Sidecar::due)).min()
    }

    pub(crate) fn handle_timeout(&mut self, now: u64) -> Vec<Ask> {
        self.has_begun = true;
        let held = self.awaits_startup();
        let mut asks: Vec<Ask> = self
            .sidecars
            .iter_mut()
            .flat_map(|sidecar| sidecar.handle_timeout(now))
            .collect();
        for (index, check) in (0_u8..).zip(&mut self.checks) {
            if check.due(held).is_some_and(|at| at <= now) {
                check.seq = check.seq.wrapping_add(1);
                check.next = Next::Asked(now);
                asks.push(Ask {
                    check: index,
                    seq: check.seq,
                    test: check.pace.test.clone(),
                    timeout_ms: check.pace.timeout_ms,
                });
            }
        }
        asks
    }

    /// Resends outstanding probes after a period in which their answers were ignored.
    pub(crate) fn listen_again(&mut self, now: u64) {
        for sidecar in &mut self.sidecars {
            sidecar.listen_again(now);
        }
        for check in &mut self.checks {
            if let Next::Asked(_) = check.next {
                check.next = Next::Due(now);
            }
        }
    }

    /// Handles a probe's answer; `random` jitters the next probe.
    pub(crate) fn handle_probed(
        &mut self,
        check: u8,
        seq: u32,
        result: &Result<(), String>,
        now: u64,
        random: u64,
    ) -> Verdict {
        let was_ready = self.is_ready();
        if let Some(sidecar) = self.sidecars.iter_mut().find(|sidecar| sidecar.owns(check)) {
            let was_down = sidecar.is_main() && sidecar.is_down();
            let verdict = sidecar.handle_probed(check, seq, result, now, random);
            if was_down && !sidecar.is_down() {
                self.begin_again(now);
            }
            return match verdict {
                Some(verdict) => verdict,
                None if !was_ready && self.is_ready() => Verdict::Ready,
                None => Verdict::Same,
            };
        }
        let held = self.awaits_startup();
        let verdict = self.judge(check, seq, result, now, random);
        if held && !self.awaits_startup() {
            // The other checks get all their tries from now on.
            for Check { pace, .. } in &mut self.checks {
                pace.start_period_ms = pace.start_period_ms.max(now.saturating_sub(self.since));
            }
        }
        match (self.sidecars.iter_mut().find(|one| one.is_main()), verdict) {
            (Some(main), _) if main.is_down() => Verdict::Same,
            (Some(main), Verdict::Dead(why)) => {
                main.fail(&format!("is restarted: {why}"), now, random)
            }
            (_, verdict) => verdict,
        }
    }

    /// Resets the checks of a main container that has restarted alone. Their numbers go on, so late answers are ignored.
    fn begin_again(&mut self, now: u64) {
        (self.since, self.was_well) = (now, false);
        for (check, (role, pace)) in self.checks.iter_mut().zip(&self.afresh) {
            *check = Check {
                seq: check.seq,
                ..Check::new(*role, pace.clone(), now)
            };
        }
    }

    /// The most failures in a row of a container that restarts alone.
    pub(crate) fn lone_failures(&self) -> u32 {
        self.sidecars
            .iter()
            .map(Sidecar::failures)
            .max()
            .unwrap_or(0)
    }

    fn judge(
        &mut self,
        check: u8,
        seq: u32,
        result: &Result<(), String>,
        now: u64,
        random: u64,
    ) -> Verdict {
        let (since, was_well, holds_data) = (self.since, self.was_well, self.holds_data);
        let unwatched = self.unwatched;
        let was_ready = self.is_ready();
        let index = usize::from(check);
        let Some(check) = self.checks.get_mut(index) else {
            return Verdict::Same;
        };
        // Ignore the answer to an earlier probe.
        let Some(asked) = check.asked_at().filter(|_| check.seq == seq) else {
            return Verdict::Same;
        };
        let only_reports = holds_data && check.pace.origin != Origin::Named;
        let (unwell, reported) = match result {
            Ok(()) => {
                check.succeed();
                (None, None)
            }
            Err(reason) => {
                let age = now.saturating_sub(since);
                let is_unwell = check.fail(age, now.saturating_sub(asked), only_reports);
                // A guessed port that never opens is not a failure.
                let is_missed = !(check.starting && check.pace.is_guess());
                let unwell = (is_unwell && is_missed).then_some(reason);
                (unwell, unwell.or(check.reports(age).then_some(reason)))
            }
        };
        check.schedule(now, random, unwatched);
        if let Some(reason) = unwell
            && check.role.decides_restart()
            && (was_well || !check.starting || check.pace.is_strict)
            && !only_reports
            && !check.condemned
        {
            check.condemned = true;
            return Verdict::Dead(check.pace.complain(reason));
        }
        check.complains = reported.is_some();
        let complaint = reported.map(|reason| check.complain(reason));
        // Prefer the reason that blocks traffic. Of two checks that fail alternately report only one, or a new message
        // would be gossiped every second.
        let passed_over = check.is_passed_over();
        let complains = |check: &Check| check.complains && !check.is_passed_over();
        let earlier = self.checks.iter().take(index).any(complains);
        let is_ready = self.is_ready();
        let complaint = complaint.filter(|_| !earlier && (is_ready || !passed_over));
        match (was_ready, is_ready, complaint) {
            (_, true, Some(complaint)) => Verdict::Unhealthy(complaint),
            (false, true, None) => Verdict::Ready,
            (true, false, complaint) => Verdict::NotReady(complaint.unwrap_or_default()),
            (true, true, None) | (false, false, None) => Verdict::Same,
            // Repeated while the failure lasts, so that the newest reason is shown.
            (false, false, Some(complaint)) => Verdict::NotReady(complaint),
        }
    }
}

impl Check {
    fn new(role: Role, pace: Pace, since: u64) -> Self {
        let delay = if pace.is_strict {
            pace.start_period_ms
        } else {
            0
        };
        Self {
            role,
            pace,
            next: Next::Due(since.saturating_add(delay)),
            seq: 0,
            starting: true,
            delay: FIRST_DELAY_MS,
            slowest: 0,
            successes: 0,
            failures: 0,
            passing: false,
            failing: false,
            condemned: false,
            complains: false,
        }
    }

    fn due(&self, awaits_startup: bool) -> Option<u64> {
        match self.next {
            _ if awaits_startup && self.role != Role::Startup => None,
            Next::Due(at) => Some(at),
            Next::Asked(at) => Some(
                at.saturating_add(self.pace.timeout_ms)
                    .saturating_add(PATIENCE_MS),
            ),
            Next::Done => None,
        }
    }

    /// Whether the check no longer blocks traffic although it has never passed.
    fn is_passed_over(&self) -> bool {
        self.pace.origin == Origin::Image && self.starting && self.failing
    }

    fn keeps_traffic_away(&self) -> bool {
        self.role.decides_traffic() && !self.passing && !self.is_passed_over()
    }

    /// Whether its failures are reported `age` milliseconds after the start, although they do not count yet.
    fn reports(&self, age: u64) -> bool {
        self.starting && self.role.decides_traffic() && self.pace.speaks() && age >= REPORT_AFTER_MS
    }

    fn succeed(&mut self) {
        self.failures = 0;
        self.starting = false;
        self.successes = self.successes.saturating_add(1);
        self.passing |= self.successes >= self.pace.successes;
        self.failing &= !self.passing;
    }

    fn asked_at(&self) -> Option<u64> {
        match self.next {
            Next::Asked(at) => Some(at),
            Next::Due(_) | Next::Done => None,
        }
    }

    fn complain(&self, reason: &str) -> String {
        if self.failing {
            self.pace.complain(reason)
        } else {
            Pace::not_passed_yet(reason)
        }
    }

    /// Records a failure `age` milliseconds after the start, which may block traffic unless the check `only_reports`.
    /// The probe `took` some milliseconds. Returns whether the replica is unhealthy.
    fn fail(&mut self, age: u64, took: u64, only_reports: bool) -> bool {
        self.successes = 0;
        if self.starting {
            self.pace.try_next_port(age);
            // Kubernetes sets no time by which a pod must be ready, so manifests do not allow for a slow start.
            let may_wait = self.pace.is_strict
                && self.role == Role::Traffic
                && age < super::trial::POD_DEADLINE_MS;
            // Docker begins an interval when a probe ends. Kubernetes does not, and the port's check is Dunlin's own.
            if !self.pace.is_strict && !self.pace.once {
                self.slowest = self.slowest.max(took.min(self.pace.timeout_ms));
            }
            self.failing |= age >= self.pace.start_patience(self.slowest) && !may_wait;
            return self.failing;
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures < self.pace.retries {
            return false;
        }
        self.passing &= only_reports;
        self.failing = true;
        true
    }

    fn schedule(&mut self, now: u64, random: u64, unwatched: bool) {
        let is_over = self.passing || (self.pace.is_guess() && self.failing);
        if is_over && self.pace.once && !unwatched {
            self.next = Next::Done;
            return;
        }
        // Probe frequently while traffic waits for the check, and until it should have passed.
        let wait = if self.keeps_traffic_away() || (self.starting && !self.failing) {
            let wait = self.delay.min(self.pace.start_interval_ms);
            self.delay = wait.saturating_add(wait / 2).max(1);
            wait
        } else {
            self.delay = FIRST_DELAY_MS;
            self.pace.interval_ms
        };
        let spread = wait / 10;
        let at = now
            .saturating_add(wait - spread)
            .saturating_add(random % (spread * 2).max(1));
        self.next = Next::Due(at);
    }
}
