//! Measures packet loss to and from each peer, and chooses how many copies of a datagram to send.
//!
//! Every transmission to a peer carries a sequence number, so the receiver sees gaps (as RTP receivers do, RFC 3550
//! section 6.4) and reports its loss rate in its next message. This measures each direction separately, which counting
//! pings against acknowledgements cannot. In a large cluster two nodes talk too rarely to measure their path, so the
//! estimate is weighted towards this node's average over all paths.

/// Above this loss in 1/255 (3 %) a message is sent twice. foca tolerates 4 %.
const TWO_COPIES: u8 = 8;
/// Above this loss (14 %; squared it is 2 %) it is sent three times.
const THREE_COPIES: u8 = 36;
/// The number of copies drops again only below this fraction of the threshold, so that an estimate at the threshold
/// does not flap.
const BACK_NUMERATOR: u16 = 2;
const BACK_DENOMINATOR: u16 = 3;
/// A gap counts as at most this many losses: a longer one was an outage, which copies do not help.
const MAX_GAP: u16 = 6;
/// A jump in sequence numbers larger than this means that the sender restarted its count.
const WINDOW: u16 = 64;
/// A path's counts are halved at this many transmissions, so that old samples fade.
const PATH_MEMORY: u32 = 64;
/// Like [`PATH_MEMORY`], for the counts over all paths.
const NODE_MEMORY: u32 = 512;
/// The average over all paths weighs as much as this many transmissions on the path itself.
const PRIOR: u32 = 12;

/// Transmissions expected and missed; older ones weigh less.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Count {
    expected: u32,
    missed: u32,
}

impl Count {
    fn add(&mut self, expected: u32, missed: u32, memory: u32) {
        self.expected += expected;
        self.missed += missed;
        if self.expected >= memory {
            self.expected /= 2;
            self.missed /= 2;
        }
    }

    fn found(&mut self) {
        self.missed = self.missed.saturating_sub(1);
    }
}

/// Loss over all paths of this node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Overall {
    inbound: Count,
    /// Moving average of the loss that peers report, in 1/255 of 1/16.
    outbound: u16,
}

impl Overall {
    pub(super) fn forgive(&mut self) {
        *self = Self::default();
    }

    /// Number of copies for a peer without measurements.
    pub(super) fn copies(&self) -> u8 {
        copies_for((self.outbound / 16) as u8, 1)
    }

    fn reported(&mut self, loss: u8) {
        let sample = u16::from(loss) * 16;
        self.outbound = self.outbound - self.outbound / 16 + sample / 16;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    Fresh,
    Duplicate,
}

/// Loss on the path to one peer, in both directions.
#[derive(Debug, Clone, Copy)]
pub(super) struct Path {
    next: u16,
    copies: u8,
    highest: Option<u16>,
    /// Bit `i`: the transmission `i` below `highest` has arrived.
    arrived: u64,
    inbound: Count,
}

impl Path {
    /// A path without measurements. `first` should be random, so that a restarted count does not look like old
    /// transmissions.
    pub(super) fn new(first: u16, overall: &Overall) -> Self {
        Self {
            next: first,
            copies: overall.copies(),
            highest: None,
            arrived: 0,
            inbound: Count::default(),
        }
    }

    pub(super) fn copies(&self) -> u8 {
        self.copies
    }

    /// Allocates sequence numbers for that many copies and returns the first.
    pub(super) fn take_numbers(&mut self, copies: u8) -> u16 {
        let first = self.next;
        self.next = self.next.wrapping_add(u16::from(copies));
        first
    }

    /// Records the loss that the peer reports.
    pub(super) fn reported(&mut self, loss: u8, overall: &mut Overall) {
        overall.reported(loss);
        self.copies = copies_for(loss, self.copies);
    }

    /// The loss to report to the peer, in 1/255.
    pub(super) fn report(&self, overall: &Overall) -> u8 {
        let prior = &overall.inbound;
        let missed = self.inbound.missed * 255
            + (PRIOR * 255 * prior.missed)
                .checked_div(prior.expected)
                .unwrap_or(0);
        u8::try_from(missed / (self.inbound.expected + PRIOR)).unwrap_or(u8::MAX)
    }

    /// Resets the count, since the peer has restarted.
    pub(super) fn restart(&mut self) {
        self.highest = None;
        self.arrived = 0;
    }

    /// Discards the loss measurements.
    pub(super) fn forgive(&mut self) {
        self.restart();
        self.inbound = Count::default();
        self.copies = 1;
    }

    pub(super) fn arrived(
        &mut self,
        number: u16,
        copy: u8,
        copies: u8,
        overall: &mut Overall,
    ) -> Arrival {
        let first = number.wrapping_sub(u16::from(copy));
        let duplicate = (0..u16::from(copies)).any(|i| self.has(first.wrapping_add(i)));
        self.note(number, overall);
        if duplicate {
            Arrival::Duplicate
        } else {
            Arrival::Fresh
        }
    }

    fn has(&self, number: u16) -> bool {
        let Some(highest) = self.highest else {
            return false;
        };
        let below = highest.wrapping_sub(number);
        below < WINDOW && self.arrived & (1 << below) != 0
    }

    fn note(&mut self, number: u16, overall: &mut Overall) {
        let Some(highest) = self.highest else {
            self.begin(number);
            return;
        };
        let ahead = number.wrapping_sub(highest);
        let below = highest.wrapping_sub(number);
        if ahead == 0 {
            return;
        }
        if ahead < WINDOW {
            self.highest = Some(number);
            self.arrived = (self.arrived << ahead) | 1;
            let missed = u32::from((ahead - 1).min(MAX_GAP));
            self.inbound.add(missed + 1, missed, PATH_MEMORY);
            overall.inbound.add(missed + 1, missed, NODE_MEMORY);
        } else if below < WINDOW {
            if self.arrived & (1 << below) == 0 {
                self.arrived |= 1 << below;
                self.inbound.found();
                overall.inbound.found();
            }
        } else {
            self.begin(number);
        }
    }

    fn begin(&mut self, number: u16) {
        self.highest = Some(number);
        self.arrived = 1;
    }
}

fn copies_for(loss: u8, now: u8) -> u8 {
    let stays =
        |threshold: u8| u16::from(loss) * BACK_DENOMINATOR >= u16::from(threshold) * BACK_NUMERATOR;
    if loss >= THREE_COPIES || (now >= 3 && stays(THREE_COPIES)) {
        3
    } else if loss >= TWO_COPIES || (now >= 2 && stays(TWO_COPIES)) {
        2
    } else {
        1
    }
}
