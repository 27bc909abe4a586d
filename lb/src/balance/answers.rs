//! Judges a target by its answers to HTTP requests. A program that hangs or fails still accepts connections.

use super::health::{STRIKES, ejection};

/// Milliseconds after which a target that has answered none of [`STRIKES`] requests counts as hung.
pub const SILENCE: u64 = 5_000;

/// What has happened since the target's last good answer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Answers {
    asked: u8,
    first_asked: u64,
    /// Answers with a status of 5xx.
    errors: u8,
    /// Requests that have tested it since it began to fail, and the time of the next one.
    trials: u32,
    next_trial: u64,
}

impl Answers {
    fn is_failing(&self, now: u64) -> bool {
        let is_hung = self.asked >= STRIKES && now >= self.first_asked.saturating_add(SILENCE);
        is_hung || self.errors >= STRIKES
    }

    /// Until when the target gets requests only if no other one is well.
    pub(super) fn aside_until(&self, now: u64) -> Option<u64> {
        (now < self.next_trial).then_some(self.next_trial)
    }

    /// Returns whether this is the last request before the target is set aside.
    pub(super) fn asked(&mut self, now: u64) -> bool {
        if self.asked == 0 {
            self.first_asked = now;
        }
        self.asked = self.asked.saturating_add(1);
        let is_trial = self.is_failing(now) && now >= self.next_trial;
        if is_trial {
            self.trials = self.trials.saturating_add(1);
            self.next_trial = now.saturating_add(ejection(self.trials));
        }
        is_trial
    }

    pub(super) fn answered(&mut self, is_good: bool) {
        match is_good {
            true => *self = Self::default(),
            false => self.errors = self.errors.saturating_add(1),
        }
    }
}
