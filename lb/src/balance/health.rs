//! Passive health of a target: ejection and probation.

/// Milliseconds for which the first failed connect ejects a replica. Membership takes 1 to 2 s to
/// notice a dead node, so ejection bridges about that time and then the table itself drops it.
pub const EJECTION: u64 = 1_000;

/// Most milliseconds of an ejection. Each further failure doubles it up to here; longer would keep
/// a replica idle long after it has recovered.
pub const MAX_EJECTION: u64 = 30_000;

/// Consecutive connections that may end before the replica sends anything until it is ejected. A client that hangs up
/// early looks the same, so one or two prove nothing.
pub const STRIKES: u8 = 5;

/// Milliseconds of the ejection after this many failures in a row.
pub(super) fn ejection(failures: u32) -> u64 {
    let doubled = EJECTION.saturating_mul(1 << failures.saturating_sub(1).min(16));
    doubled.min(MAX_EJECTION)
}

/// Judged by the outcome of connections, not by health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Good {
        /// Connections in a row that ended without a byte from it.
        strikes: u8,
    },
    Ejected {
        /// When the ejection ends, in monotonic milliseconds.
        until: u64,
        /// Failures in a row.
        failures: u32,
    },
    /// One trial connection decides whether the target recovers.
    Probation {
        /// Failures in a row.
        failures: u32,
    },
}

impl Default for Health {
    fn default() -> Self {
        Self::Good { strikes: 0 }
    }
}

impl Health {
    pub(super) fn admits(self, now: u64) -> bool {
        match self {
            Self::Good { .. } => true,
            Self::Ejected { until, .. } => until <= now,
            Self::Probation { .. } => false,
        }
    }

    pub(super) fn at(self, now: u64) -> Self {
        match self {
            Self::Ejected { until, failures } if until <= now => Self::Probation { failures },
            Self::Good { .. } | Self::Ejected { .. } | Self::Probation { .. } => self,
        }
    }

    /// Starts probation once the ejection has expired. A target chosen earlier, because no other is left, is not on
    /// probation and may get any number of connections.
    pub(super) fn chosen(&mut self, now: u64) {
        if let Self::Ejected { until, failures } = *self
            && until <= now
        {
            *self = Self::Probation { failures };
        }
    }

    pub(super) fn connected(&mut self) {
        match self {
            Self::Good { .. } => {}
            Self::Ejected { .. } | Self::Probation { .. } => *self = Self::default(),
        }
    }

    /// Returns true if this failure ejects the target. Failures of connections that were in flight at the ejection are
    /// ignored, since a burst of them would reach the longest ejection at once.
    pub(super) fn failed(&mut self, entropy: u64, now: u64) -> bool {
        if let Self::Ejected { until, .. } = *self
            && until > now
        {
            return false;
        }
        let failures = self.failures().saturating_add(1);
        let time = ejection(failures);
        let until = now.saturating_add(time - time / 4 + entropy % (time / 2));
        *self = Self::Ejected { until, failures };
        true
    }

    /// Returns true when this failure ejects the target.
    pub(super) fn judged(&mut self, answered: bool, entropy: u64, now: u64) -> bool {
        let Self::Good { strikes } = self else {
            return false;
        };
        if answered {
            *strikes = 0;
            return false;
        }
        *strikes += 1;
        *strikes >= STRIKES && self.failed(entropy, now)
    }

    /// A trial connection that ends without an outcome proves nothing, so the next connection may try.
    pub(super) fn closed(&mut self) {
        if let Self::Probation { failures } = *self {
            *self = Self::Ejected { until: 0, failures };
        }
    }

    fn failures(self) -> u32 {
        match self {
            Self::Good { .. } => 0,
            Self::Ejected { failures, .. } | Self::Probation { failures } => failures,
        }
    }
}
