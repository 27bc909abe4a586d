//! Rate-limits the disk writes and network traffic for other nodes' volume reports.

/// Even a flood of invented reports takes only a fiftieth of a 100 Mbit/s uplink.
pub(in crate::engine) const BYTES_PER_SECOND: usize = 256 * 1024;

/// The shortest round in milliseconds.
const ROUND_MS: u64 = 1_000;

/// Allows a fixed number of bytes per round. If a large last item exceeds that, the round is lengthened in proportion.
#[derive(Debug, Default)]
pub(super) struct Pace {
    begun: u64,
    spent: usize,
}

impl Pace {
    pub(super) fn allows(&self, now: u64) -> bool {
        self.spent < BYTES_PER_SECOND || self.until() <= now
    }

    pub(super) fn until(&self) -> u64 {
        let took = (self.spent as u64 * 1_000).div_ceil(BYTES_PER_SECOND as u64);
        self.begun.saturating_add(took.max(ROUND_MS))
    }

    pub(super) fn spend(&mut self, bytes: usize, now: u64) {
        if self.until() <= now {
            *self = Self {
                begun: now,
                spent: 0,
            };
        }
        self.spent += bytes;
    }
}
