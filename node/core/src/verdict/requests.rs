//! Decides from one proxy's counters whether a service's requests fail.
//!
//! Silence proves nothing: a site that failed stays failed until requests succeed. When no client sends any, the meter
//! asks for probes. Probes alone never turn a working service into a failing one, since it may not expect them.

use std::collections::VecDeque;

use dunlin_state::model::Level;

/// The window covers this many milliseconds, and more on a quiet site until it has this many requests.
const WINDOW_MS: u64 = 10_000;
const WINDOW_REQUESTS: u64 = 20;

/// Fewer failures say nothing, and as many answers in a row end an outage.
const ENOUGH: u64 = 5;

/// Percent of failed requests from which a service is down or degraded, and below which it has recovered.
const DOWN: u64 = 90;
const DEGRADED: u64 = 20;
const RECOVERED: u64 = 10;

/// Milliseconds without an answer until a probe is due: while clients wait, and on a failing site without clients.
const HANGS_MS: u64 = 10_000;
const IDLE_MS: u64 = 60_000;

/// Numbers of requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub begun: u64,
    pub answered: u64,
    /// Answered with 5xx.
    pub failed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    Answered,
    Failed,
    TimedOut,
}

/// Each `now` is in milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct Meter {
    totals: Counts,
    /// The time, the requests, and the failed ones among them. Oldest first.
    window: VecDeque<(u64, u64, u64)>,
    /// Requests since the last answer.
    unanswered: u64,
    probe_at: Option<u64>,
    level: Option<Level>,
    /// Whether all requests have failed at some time in this outage.
    was_down: bool,
    hangs: bool,
}

impl Meter {
    /// Takes the proxy's running totals.
    pub fn count(&mut self, totals: Counts, now: u64) {
        let before = std::mem::replace(&mut self.totals, totals);
        let answered = totals.answered.saturating_sub(before.answered);
        if answered > 0 {
            (self.unanswered, self.hangs) = (0, false);
            self.add(
                now,
                answered,
                totals.failed.saturating_sub(before.failed).min(answered),
            );
            self.probe_at = self.level.map(|_| now + IDLE_MS);
        } else if totals.begun > before.begun {
            self.unanswered += totals.begun - before.begun;
            self.probe_at.get_or_insert(now + HANGS_MS);
        }
    }

    /// Forgets requests that went to another revision, or found no replica. A failing service becomes unknown.
    pub fn restart(&mut self, totals: Counts) {
        *self = Self {
            totals,
            level: self.level.map(|_| Level::Unknown),
            ..Self::default()
        };
    }

    pub fn wants_probe(&self, now: u64) -> bool {
        self.level == Some(Level::Unknown) || self.probe_at.is_some_and(|at| at <= now)
    }

    pub fn probed(&mut self, probe: Probe, now: u64) {
        if !self.wants_probe(now) {
            // Clients have got answers meanwhile.
            return;
        }
        let unanswered = std::mem::take(&mut self.unanswered);
        self.hangs = probe == Probe::TimedOut;
        match (probe, self.level) {
            (Probe::TimedOut, _) => self.add(now, unanswered + 1, unanswered + 1),
            (_, None) => {}
            (Probe::Answered, Some(_)) => self.add(now, 1, 0),
            (Probe::Failed, Some(_)) => self.add(now, 1, 1),
        }
        let pause = if probe == Probe::Failed { HANGS_MS } else { 0 };
        self.probe_at = (self.hangs || self.level.is_some()).then_some(now + pause);
    }

    fn add(&mut self, now: u64, requests: u64, failed: u64) {
        self.window.push_back((now, requests, failed));
        while self.window.front().is_some_and(|(at, oldest, _)| {
            at + WINDOW_MS < now && self.sums().0 - oldest >= WINDOW_REQUESTS
        }) {
            self.window.pop_front();
        }
        let (all, failures) = self.sums();
        let percent = failures.saturating_mul(100) / all;
        let is_quiet = self
            .window
            .iter()
            .all(|(at, all, failed)| failed == all || at + 2 * WINDOW_MS <= now);
        let in_a_row = if is_quiet { ENOUGH } else { 2 * ENOUGH };
        let level = match self.level {
            Some(Level::Unknown) if failures == 0 => None,
            Some(Level::Unknown) if all < ENOUGH => self.level,
            Some(_) if percent < RECOVERED || self.was_down && self.streak(false) >= ENOUGH => None,
            _ if failures >= ENOUGH && percent >= DOWN || self.streak(true) >= in_a_row => {
                Some(Level::Down)
            }
            None if failures < ENOUGH || percent < DEGRADED => return,
            _ => Some(Level::Degraded),
        };
        self.was_down = level.is_some_and(|level| self.was_down || level == Level::Down);
        self.level = level;
        if level.is_none() {
            self.window.clear();
        }
    }

    fn sums(&self) -> (u64, u64) {
        self.window.iter().fold((0, 0), |sums, (_, all, failed)| {
            (sums.0 + all, sums.1 + failed)
        })
    }

    /// The number of newest requests that all failed, or all succeeded.
    fn streak(&self, failing: bool) -> u64 {
        let same = self
            .window
            .iter()
            .rev()
            .take_while(|(_, all, failed)| *failed == if failing { *all } else { 0 });
        same.map(|(_, all, _)| all).sum()
    }

    /// `None` while requests succeed.
    pub fn fault(&self) -> Option<(Level, String)> {
        let (level, (all, failed), streak) = (self.level?, self.sums(), self.streak(true));
        let how = if self.hangs {
            "got no answer"
        } else {
            "failed with status 5xx"
        };
        Some((
            level,
            match level {
                Level::Unknown => {
                    "its requests failed before it changed, and none has succeeded since".to_owned()
                }
                Level::Down if streak >= ENOUGH => format!("the last {streak} requests {how}"),
                _ => format!("{failed} of the last {all} requests {how}"),
            },
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is two seconds. Clients: `.` succeeds, `x` fails, `?` gets no answer, `_` is a minute of silence.
    /// Probes, if one is due: `A`, `F`, `T`. `R` is a new revision.
    fn after(story: &str) -> Option<Level> {
        let (mut meter, mut totals, mut now) = (Meter::default(), Counts::default(), 0);
        for letter in story.chars() {
            now += if letter == '_' { IDLE_MS } else { 2_000 };
            totals.begun += u64::from(".x?".contains(letter));
            totals.answered += u64::from(".x".contains(letter));
            totals.failed += u64::from(letter == 'x');
            meter.count(totals, now);
            match letter {
                'A' => meter.probed(Probe::Answered, now),
                'F' => meter.probed(Probe::Failed, now),
                'T' => meter.probed(Probe::TimedOut, now),
                'R' => meter.restart(totals),
                _ => {}
            }
        }
        meter.fault().map(|(level, _)| level)
    }

    #[test]
    fn requests_decide_and_silence_does_not() {
        for (story, level) in [
            ("....x.........x........x.........x.........x", None),
            ("xxxx", None),
            ("........_xxxxx", Some(Level::Down)),
            ("x_x_x_x_x", Some(Level::Down)),
            ("....................xxxxxxxxxx", Some(Level::Down)),
            ("..x..x..x..x..x", Some(Level::Degraded)),
            ("..x..x..x..x..x.....", Some(Level::Degraded)),
            ("xxxxx_____", Some(Level::Down)),
            ("xxxxx.....", None),
            ("xxxxxAAAAA", Some(Level::Down)),
            ("xxxxx_AAAAA", None),
            ("xxxxxR__", Some(Level::Unknown)),
            ("xxxxxRA", None),
            ("xxxxxRFFFFF", Some(Level::Down)),
            ("xxxxRx", None),
            ("??????T", Some(Level::Down)),
            ("??????A??????A", None),
            ("?_F?_F?_F?_F?_F?_F", None),
        ] {
            assert_eq!(after(story), level, "{story}");
        }
    }
}
