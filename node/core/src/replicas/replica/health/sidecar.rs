//! Keeps a sidecar running. It restarts alone, and its replica gets no traffic meanwhile.

use super::super::restart::delay;
use super::{Ask, Monitor, PATIENCE_MS, Plan, Test, Verdict};
use crate::io::SidecarProbe;

/// Each container has this many numbers for its probes. A sidecar's last one is for watching and restarting it.
const NUMBERS: u8 = 8;
const OWN: u8 = NUMBERS - 1;

/// The number of a main container's watch, beyond those of all sidecars.
const MAIN: u8 = 30;

/// Milliseconds that a sidecar must run to count as started. One that fails at once never brings traffic.
const SETTLE_MS: u64 = 500;

/// Milliseconds that a watch lasts, or a restart may take. A sidecar that outlasts a watch has recovered.
const WATCH_MS: u64 = 60_000;

const FIRST_DELAY_MS: u64 = 500;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sidecar {
    number: u8,
    name: String,
    plan: Plan,
    pub(super) checks: Monitor,
    state: State,
    /// When the probe of this state is sent, or sent again.
    next: u64,
    seq: u32,
    failures: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// It must run for this many milliseconds.
    Settling(u64),
    Up,
    Down,
}

impl Sidecar {
    pub(super) fn new(number: u8, name: String, plan: Plan, since: u64) -> Self {
        let checks = Monitor::new(plan.clone(), since);
        Self {
            number,
            name,
            plan,
            checks,
            state: State::Settling(SETTLE_MS),
            next: since,
            seq: 0,
            failures: 0,
        }
    }

    /// Watches and restarts the main container, whose checks are those of the replica.
    pub(super) fn main(name: String, since: u64) -> Self {
        let plan = Plan {
            checks: Vec::new(),
            sidecars: Vec::new(),
            main: None,
        };
        Self::new(MAIN, name, plan, since)
    }

    pub(super) fn is_main(&self) -> bool {
        self.number == MAIN
    }

    pub(super) fn is_down(&self) -> bool {
        self.state == State::Down
    }

    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    pub(super) fn owns(&self, check: u8) -> bool {
        check / NUMBERS == self.number
    }

    pub(super) fn is_ready(&self) -> bool {
        self.state == State::Up && self.checks.is_ready()
    }

    pub(super) fn set_taken_over(&mut self) {
        self.state = State::Settling(0);
        self.checks.set_taken_over();
    }

    pub(super) fn listen_again(&mut self, now: u64) {
        self.next = now;
        self.checks.listen_again(now);
    }

    pub(super) fn due(&self) -> u64 {
        let of_checks = self
            .checks
            .poll_timeout()
            .filter(|_| self.state != State::Down);
        of_checks.map_or(self.next, |at| at.min(self.next))
    }

    pub(super) fn handle_timeout(&mut self, now: u64) -> Vec<Ask> {
        let (mut asks, probe, timeout_ms) = match self.state {
            State::Settling(time) => (self.checks.handle_timeout(now), SidecarProbe::Watch, time),
            State::Up => (
                self.checks.handle_timeout(now),
                SidecarProbe::Watch,
                WATCH_MS,
            ),
            State::Down => (Vec::new(), SidecarProbe::Restart, WATCH_MS),
        };
        if self.next <= now {
            self.seq = self.seq.wrapping_add(1);
            self.next = now.saturating_add(timeout_ms + PATIENCE_MS);
            let name = if self.is_main() { "" } else { &self.name };
            asks.push(Ask {
                check: OWN,
                seq: self.seq,
                test: Test::Sidecar(name.to_owned(), probe),
                timeout_ms,
            });
        }
        for ask in &mut asks {
            ask.check += self.number * NUMBERS;
            if let Test::Exec(words) = &ask.test {
                ask.test = Test::Sidecar(self.name.clone(), SidecarProbe::Exec(words.clone()));
            }
        }
        asks
    }

    /// Returns what follows for the replica if the sidecar has a fault.
    pub(super) fn handle_probed(
        &mut self,
        check: u8,
        seq: u32,
        result: &Result<(), String>,
        now: u64,
        random: u64,
    ) -> Option<Verdict> {
        if check % NUMBERS != OWN {
            return match self
                .checks
                .handle_probed(check % NUMBERS, seq, result, now, random)
            {
                _ if self.state == State::Down => None,
                Verdict::Dead(why) => Some(self.fail(&format!("is restarted: {why}"), now, random)),
                Verdict::NotReady(why) => Some(Verdict::NotReady(format!(
                    "container '{}': {why}",
                    self.name
                ))),
                Verdict::Same | Verdict::Ready | Verdict::Unhealthy(_) => None,
            };
        }
        if seq != self.seq {
            return None;
        }
        match (self.state, result) {
            (State::Down, Err(why)) => {
                return Some(Verdict::Dead(format!(
                    "container '{}' cannot be started again: {why}",
                    self.name
                )));
            }
            (State::Settling(_) | State::Up, Err(why)) => return Some(self.fail(why, now, random)),
            (State::Down, Ok(())) => {
                self.checks = Monitor::new(self.plan.clone(), now);
                self.state = State::Settling(SETTLE_MS);
            }
            (State::Settling(_), Ok(())) => self.state = State::Up,
            (State::Up, Ok(())) => self.failures = 0,
        }
        self.next = now;
        None
    }

    pub(super) fn fail(&mut self, how: &str, now: u64, random: u64) -> Verdict {
        self.state = State::Down;
        // The answer to a watch that is under way must not pass for that of the restart.
        self.seq = self.seq.wrapping_add(1);
        self.failures = self.failures.saturating_add(1);
        self.next = now.saturating_add(delay(FIRST_DELAY_MS, self.failures, random));
        Verdict::NotReady(format!("container '{}' {how}", self.name))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{Companion, CompanionRole, HealthCheck, HealthTest, ServiceSpec};

    use super::*;

    fn container(name: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.pod_mut(name).kubernetes = true;
        spec
    }

    fn check(port: u16, start_period_ms: u64) -> Option<HealthCheck> {
        Some(HealthCheck {
            test: HealthTest::Tcp(Some(port)),
            interval_ms: 1_000,
            retries: 3,
            start_period_ms,
            ..HealthCheck::default()
        })
    }

    /// Answers the next probe. Returns its time, its test and the verdict.
    fn answer(monitor: &mut Monitor, is_well: bool) -> (u64, Test, Verdict) {
        let now = monitor.poll_timeout().unwrap();
        let [ask] = &monitor.handle_timeout(now)[..] else {
            panic!("one probe is due")
        };
        let result = is_well.then_some(()).ok_or_else(|| "exited".to_owned());
        (
            now,
            ask.test.clone(),
            monitor.handle_probed(ask.check, ask.seq, &result, now, 0),
        )
    }

    #[test]
    fn sidecar_restarts_alone_and_holds_traffic_back() {
        let mut spec = ServiceSpec::default();
        spec.absorb(
            "web",
            vec![Companion {
                role: CompanionRole::Sidecar,
                spec: container("log"),
            }],
        );
        let mut monitor = Monitor::new(Plan::of(Some(&spec), None, false), 0);
        assert!(!monitor.is_ready());
        assert_eq!(answer(&mut monitor, true).2, Verdict::Ready);
        assert_eq!(
            answer(&mut monitor, false).2,
            Verdict::NotReady("container 'log' exited".to_owned())
        );
        let (at, test, verdict) = answer(&mut monitor, true);
        assert!(at > 0);
        assert_eq!(
            (test, verdict),
            (
                Test::Sidecar("log".to_owned(), SidecarProbe::Restart),
                Verdict::Same
            )
        );
        assert_eq!(answer(&mut monitor, true).2, Verdict::Ready);
        assert_ne!(answer(&mut monitor, false).2, Verdict::Same);
        assert!(matches!(answer(&mut monitor, false).2, Verdict::Dead(_)));
    }

    #[test]
    fn main_container_restarts_alone_and_its_checks_begin_again() {
        let mut spec = container("web");
        spec.liveness = check(1, 5_000);
        let (role, log) = (CompanionRole::Sidecar, container("log"));
        spec.absorb("web", vec![Companion { role, spec: log }]);
        let mut monitor = Monitor::new(Plan::of(Some(&spec), None, false), 0);
        let (mut restarts, mut probed) = (Vec::new(), Vec::new());
        while restarts.len() < 2 {
            let now = monitor.poll_timeout().unwrap();
            assert!(now < 60_000, "the main container is never restarted");
            for ask in monitor.handle_timeout(now) {
                let result = match &ask.test {
                    // Both containers keep running.
                    Test::Sidecar(_, SidecarProbe::Watch) if ask.timeout_ms == WATCH_MS => continue,
                    Test::Sidecar(name, probe) => {
                        restarts
                            .extend((*probe == SidecarProbe::Restart).then(|| (name.clone(), now)));
                        Ok(())
                    }
                    _ => {
                        probed.push(now);
                        Err("refused".to_owned())
                    }
                };
                let verdict = monitor.handle_probed(ask.check, ask.seq, &result, now, 0);
                assert!(!matches!(verdict, Verdict::Dead(_)), "{verdict:?}");
            }
        }
        assert!(
            restarts.iter().all(|(name, _)| name.is_empty()),
            "{restarts:?}"
        );
        let delay = restarts[0].1 + 1..restarts[0].1 + 5_000;
        assert!(!probed.iter().any(|at| delay.contains(at)), "{probed:?}");
        assert_eq!(monitor.lone_failures(), 2);
    }

    #[test]
    fn liveness_waits_for_startup_and_then_restarts_without_a_success() {
        let mut spec = container("db");
        spec.liveness = check(2, 0);
        spec.pod_mut("db").startup = check(1, 20_000);
        let mut monitor = Monitor::new(Plan::of(Some(&spec), None, false), 0);
        assert_eq!(
            answer(&mut monitor, true),
            (20_000, Test::Tcp(Some(1)), Verdict::Ready)
        );
        let mut failures = (0..100).map(|_| answer(&mut monitor, false));
        let (at, test, _) = failures
            .find(|(.., verdict)| matches!(verdict, Verdict::Dead(_)))
            .unwrap();
        assert!(
            (23_000..25_000).contains(&at) && test == Test::Tcp(Some(2)),
            "{at}"
        );
    }

    #[test]
    fn adopted_pod_is_checked_without_its_initial_delay() {
        let mut spec = container("db");
        spec.readiness = check(2, 30_000);
        spec.pod_mut("db").startup = check(1, 20_000);
        let mut monitor = Monitor::new(Plan::of(Some(&spec), None, false), 0);
        monitor.set_taken_over();
        monitor.set_was_well();
        assert_eq!(
            answer(&mut monitor, true),
            (0, Test::Tcp(Some(2)), Verdict::Ready)
        );
    }
}
