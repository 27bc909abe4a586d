//! Measures how fast answers arrive, and stretches timeouts to match.
//!
//! One late member has its own problem. When hardly any member answers in time, this node or the whole cluster is
//! overloaded. A node that does not wait longer then suspects live members and adds to the overload.

use std::collections::VecDeque;

/// Number of recent answers to consider. The second fastest counts, since one may come from the only idle member.
const ANSWERS: usize = 4;
/// Number of unanswered probes to track. It covers the last few seconds, since late answers count too.
const ASKED: usize = 24;
/// Upper limit of the slowdown factor. A higher limit protects a cluster with even slower processors, but detects real
/// failures later.
const MOST: u64 = 8;

/// Each timely answer reduces the allowed answer time by one part in this many. After an overload many nodes are still
/// working off their backlog, and the others would suspect them.
const CALM: u64 = 4;

#[derive(Debug, Clone)]
pub(super) struct Pace {
    /// The longest time to an answer while no node is overloaded, ms.
    prompt: u64,
    /// Numbers and send times (mono ms) of unanswered probes.
    asked: VecDeque<(u8, u64)>,
    /// Send time of the latest probe that was answered, mono ms.
    answered: u64,
    /// How long the last answers took, ms.
    took: VecDeque<u64>,
    /// How long an answer takes now, from `prompt` to [`MOST`] times as much, ms.
    takes: u64,
    /// Like `takes`, but decays slowly.
    took_lately: u64,
}

impl Pace {
    pub(super) fn new(prompt: u64) -> Self {
        Self {
            prompt,
            asked: VecDeque::with_capacity(ASKED),
            answered: 0,
            took: VecDeque::with_capacity(ANSWERS),
            takes: prompt,
            took_lately: prompt,
        }
    }

    pub(super) fn asked(&mut self, number: u8, now: u64) {
        if self.asked.len() >= ASKED {
            self.asked.pop_front();
        }
        self.asked.push_back((number, now));
    }

    /// Returns the time that the answer took. `path` ms of that are no sign of load.
    pub(super) fn answered(&mut self, number: u8, path: u64, now: u64) -> Option<u64> {
        let at = self.asked.iter().position(|(asked, _)| *asked == number);
        let (_, since) = self.asked.remove(at?)?;
        self.answered = self.answered.max(since);
        let took = now.saturating_sub(since);
        self.note(took.saturating_sub(path));
        Some(took)
    }

    /// Whether a probe sent after `then` was answered. If not, this node may be failing to read its answers.
    pub(super) fn has_heard_since(&self, then: u64) -> bool {
        self.answered > then
    }

    fn note(&mut self, took: u64) {
        if self.took.len() >= ANSWERS {
            self.took.pop_front();
        }
        self.took.push_back(took);
        let mut took: Vec<u64> = self.took.iter().copied().collect();
        took.sort_unstable();
        if let [_, second, _, _] = took[..] {
            self.takes = second.clamp(self.prompt, MOST * self.prompt);
            let calmer = self.took_lately - self.took_lately / CALM;
            self.took_lately = self.takes.max(calmer);
        }
    }

    /// Whether answers are so slow that apparent loss is only delay.
    pub(super) fn is_slow(&self) -> bool {
        self.took_lately > self.prompt
    }

    /// Stretches a timeout in proportion to recent answer times.
    pub(super) fn stretch(&self, ms: u64) -> u64 {
        ms * self.took_lately / self.prompt
    }

    /// Stretches an interval in proportion to the current answer time, so that work delayed by an overload resumes as
    /// soon as the overload ends.
    pub(super) fn spread(&self, ms: u64) -> u64 {
        ms * self.takes / self.prompt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(answers: [u64; 5]) -> u64 {
        let mut pace = Pace::new(50);
        for (number, ms) in (0..).zip(answers) {
            pace.asked(number, 1_000);
            pace.answered(number, 0, 1_000 + ms);
        }
        pace.stretch(100)
    }

    #[test]
    fn only_when_hardly_any_answers_in_time_everything_takes_longer() {
        assert_eq!(after([900, 10, 20, 900, 900]), 100);
        assert_eq!(after([10, 10, 100, 900, 900]), 200);
        assert_eq!(after([900, 900, 900, 900, 900]), 100 * MOST);
    }

    #[test]
    fn after_an_overload_work_goes_on_at_once_and_patience_lasts() {
        let mut pace = Pace::new(50);
        for number in 20..24 {
            pace.asked(number, 0);
            pace.answered(number, 0, 900);
        }
        assert_eq!((pace.spread(100), pace.stretch(100)), (800, 800));
        for number in 0..2 {
            pace.asked(number, 1_000);
            pace.answered(number, 0, 1_010);
        }
        assert_eq!(pace.spread(100), 100);
        assert!(pace.stretch(100) > 400);
        for number in 2..12 {
            pace.asked(number, 1_000);
            pace.answered(number, 0, 1_010);
        }
        assert_eq!(pace.stretch(100), 100);
    }

    #[test]
    fn an_answer_counts_once() {
        let mut pace = Pace::new(50);
        pace.asked(7, 0);
        (0..9).for_each(|_| _ = pace.answered(7, 0, 900));
        assert!(!pace.is_slow());
    }
}
