//! Timing presets, with the unit and trade-off of each constant.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Config, PeriodicParams};

use super::Profile;
use super::codec::MAX_BODY;

/// Most members a node keeps. Bounds memory (about 300 bytes each) against a peer that invents
/// members; far above the sizes this design is meant for.
pub(super) const MAX_MEMBERS: usize = 8192;

/// The constants of a preset. All times in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timing {
    /// In each period a node probes one random member and its neighbour. A shorter period detects failures faster and
    /// costs proportionally more datagrams.
    pub(super) probe_period: u64,
    /// Wait this long for a direct answer before asking others to probe, and as long for theirs
    /// before the neighbour is a suspect. Should be above nearly all round trips, and below half
    /// of `probe_period`.
    pub(super) probe_rtt: u64,
    /// The longest answer time while neither node is overloaded. A higher value suspects more live members in a
    /// cluster-wide overload; a lower value delays failure detection on slow networks.
    pub(super) prompt: u64,
    /// Delay before a probe is repeated over the reliable path. A lower value avoids suspicions on lossy paths; a
    /// higher value avoids needless messages on slow paths.
    pub(super) fallback_after: u64,
    /// How long a suspect may take to answer before it is marked down. A longer timeout tolerates longer stalls, but
    /// delays every detection. The core's hold (2 s of silence) comes after it.
    pub(super) suspicion: u64,
    /// The longest suspicion, for members which are known to stall.
    pub(super) suspicion_max: u64,
    /// Interval between gossip messages while there are updates to send.
    pub(super) gossip_period: u64,
    /// Members that receive each gossip round. More spreads updates faster and survives more loss.
    pub(super) gossip_fanout: usize,
    /// How many members are asked for an indirect probe, and receive urgent updates at once.
    pub(super) indirect_probes: usize,
    /// Interval between calls to down members and to seeds that are not members. It sets how fast a partition heals.
    /// Each round costs a datagram or two, and only while there are addresses to call.
    pub(super) contact_period: u64,
    /// Interval between requests for a random member's list, which repair views after lost updates.
    pub(super) exchange_period: u64,
    /// How long the member list must be unchanged before a digest mismatch counts, and the minimum interval between two
    /// lists that a node sends. Must be well above the time that gossip takes; a longer value repairs gaps later.
    pub(super) view_gap: u64,
    /// How long members that are down stay listed. They are called for as long. Longer survives
    /// longer partitions, shorter forgets replaced machines sooner.
    pub(super) forget_after: u64,
    /// Time between the copies of a datagram. Longer escapes longer bursts of loss.
    pub(super) copy_gap: u64,
    /// A timer this late means that this process (or its host) stalled. Must be above the scheduling delay of a busy
    /// host and below the shortest stall that could get a member declared down.
    pub(super) stall_after: u64,
    /// How long a stall counts as typical of a node. Longer forgives rare stalls too, at the
    /// price of slower detection of that one node.
    pub(super) stall_memory: u64,
}

const LAN: Timing = Timing {
    probe_period: 400,
    probe_rtt: 150,
    prompt: 50,
    fallback_after: 75,
    suspicion: 750,
    suspicion_max: 2_200,
    gossip_period: 100,
    gossip_fanout: 3,
    indirect_probes: 3,
    contact_period: 1_000,
    exchange_period: 30_000,
    view_gap: 1_000,
    forget_after: 3_600_000,
    copy_gap: 5,
    stall_after: 200,
    stall_memory: 1_800_000,
};

const WAN: Timing = Timing {
    probe_period: 1_500,
    probe_rtt: 600,
    prompt: 400,
    fallback_after: 350,
    suspicion: 3_000,
    suspicion_max: 6_000,
    gossip_period: 250,
    gossip_fanout: 4,
    indirect_probes: 4,
    contact_period: 3_000,
    exchange_period: 60_000,
    view_gap: 4_000,
    forget_after: 6 * 3_600_000,
    copy_gap: 15,
    stall_after: 500,
    stall_memory: 1_800_000,
};

const LOCAL: Timing = Timing {
    probe_period: 250,
    probe_rtt: 80,
    prompt: 25,
    fallback_after: 40,
    suspicion: 600,
    suspicion_max: 2_200,
    gossip_period: 60,
    gossip_fanout: 3,
    indirect_probes: 3,
    contact_period: 500,
    exchange_period: 15_000,
    view_gap: 600,
    forget_after: 600_000,
    copy_gap: 2,
    stall_after: 200,
    stall_memory: 600_000,
};

impl Profile {
    /// Milliseconds that a probe stays unanswered, at least, before any node suspects its target.
    pub const fn unanswered_ms(self) -> u64 {
        2 * Timing::of(self).probe_rtt
    }
}

impl Timing {
    pub(super) const fn of(profile: Profile) -> Self {
        match profile {
            Profile::Lan => LAN,
            Profile::Wan => WAN,
            Profile::Local => LOCAL,
        }
    }

    /// The suspicion timeout for a member that reports a recent stall of `stall` ms. Such a stall, starting just before
    /// the failed probe, must not get it declared down. Half is added, since the longest stall so far is seldom the
    /// longest to come.
    pub(super) fn suspicion_of(&self, stall: u64) -> u64 {
        if stall == 0 {
            return self.suspicion;
        }
        let needed = (stall + stall / 2).saturating_sub(self.probe_rtt);
        needed.clamp(self.suspicion, self.suspicion_max)
    }

    /// foca's configuration for a cluster of `members`. Probe times cannot change while foca runs, and need not,
    /// because this crate's timer queue stretches them.
    pub(super) fn foca_config(&self, members: usize) -> Config {
        Config {
            probe_period: Duration::from_millis(self.probe_period),
            probe_rtt: Duration::from_millis(self.probe_rtt),
            num_indirect_probes: at_least_one(self.indirect_probes),
            max_transmissions: transmissions(members),
            suspect_to_down_after: Duration::from_millis(self.suspicion),
            remove_down_after: Some(Duration::from_millis(self.forget_after)),
            max_packet_size: at_least_one(MAX_BODY),
            notify_down_members: true,
            // This crate's tasks do both: the first without scanning all members, the second including the seeds.
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(PeriodicParams {
                frequency: Duration::from_millis(self.gossip_period),
                num_members: at_least_one(self.gossip_fanout),
            }),
        }
    }
}

/// The size class of a cluster: the configuration is computed again when it changes.
pub(super) fn size_class(members: usize) -> u32 {
    members.max(1).ilog2()
}

/// How often each node retransmits an update; SWIM needs a multiple of log(n). With fewer, some nodes miss the update;
/// more costs bandwidth while there are updates.
fn transmissions(members: usize) -> NonZeroU8 {
    let count = 6 + size_class(members);
    u8::try_from(count)
        .ok()
        .and_then(NonZeroU8::new)
        .unwrap_or(NonZeroU8::MAX)
}

fn at_least_one(count: usize) -> NonZeroUsize {
    NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN)
}
