//! What this node knows about its paths to one member, and when it must act on them.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::message::Card;
use super::own::is_private;
use super::search::DOUBTED;
use super::{Carrier, Path, Reach, Wire};

/// Least time for an answer before the path is tested. Two of these pass before another path is taken.
const PATIENCE: u64 = 250;

/// The same for a member that has answered at its address. On one network silence means a stall or a death, and a
/// search would find nothing.
const PLAIN_PATIENCE: u64 = 1_000;

/// Most time for an answer, however slow the path was.
const MAX_PATIENCE: u64 = 2_000;

/// Silence on a direct path after which an empty packet is sent. Routers drop a mapping after 30 s at the earliest.
pub(super) const KEEP_ALIVE: u64 = 25_000;

/// Silence of the member after which its path is tested: it has missed two keep-alives.
pub(super) const SILENCE: u64 = 3 * KEEP_ALIVE;

/// Time on a detour after which a member counts as remote. Six attempts to return fit into it.
const DETOUR: u64 = 10_000;

/// Pings that may wait for their answers: those of three rounds.
const MAX_PINGS: usize = 48;

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) announced: Option<SocketAddr>,
    /// Another address that membership has used for it.
    pub(super) rumoured: Option<SocketAddr>,
    pub(super) card: Card,
    /// When it last answered from the address that it announces, while no other path was needed.
    pub(super) plain: Option<u64>,
    /// Where the answer came from that showed it to be plain. A host with several addresses may send from another one.
    pub(super) confirmed: Option<Path>,
    pub(super) past: Past,
    pub(super) chosen: Option<Chosen>,
    /// As reported last.
    pub(super) reach: Reach,
    /// The source of its last sealed datagram over UDP. Unlike packets, these cannot be replayed.
    pub(super) source: Option<SocketAddr>,
    pub(super) carrier: Option<Carrier>,
    /// The address at which it last saw this node.
    pub(super) sees_us_at: Option<SocketAddr>,
    /// When the path is tested, unless the member answers before.
    pub(super) check: Option<u64>,
    /// Tests in a row without an answer.
    pub(super) misses: u8,
    /// QUIC transmissions since its last answer.
    pub(super) unanswered: u8,
    /// The pause after searches that found nothing.
    pub(super) pause: Backoff,
    /// The next attempt to replace a relay, a carrier or a detour.
    pub(super) upgrade: Option<Backoff>,
    /// When a connection last gave up on its address.
    pub(super) insisted: Option<u64>,
    /// From when an unexpected source may be pinged again.
    pub(super) follow_at: u64,
    pub(super) pings: VecDeque<Ping>,
    /// When something was last sent on its direct path.
    pub(super) sent: u64,
    /// When a connection last used the path, or asked for it.
    pub(super) used: u64,
    /// When it last answered on the path in use; 0 if it never has.
    pub(super) heard: u64,
    /// Its entry among the timers.
    pub(super) scheduled: Option<u64>,
}

/// Whether a member has been plain at the addresses that both nodes announce now.
///
/// When a partition heals, any path may answer first: ARP can take a second longer than a relay or IPv6. Such a detour
/// does not show that the member has left the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    NeverPlain,
    Plain,
    /// It stays at this node's site until then.
    OnDetour {
        until: u64,
    },
    /// It was plain, but its address has answered through a router, or the detour has lasted.
    Parted,
}

/// The path that the tunnel uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Chosen {
    pub(super) path: Path,
    /// Where the member's packets come from. A host with several addresses may answer from another one.
    pub(super) back: Path,
    pub(super) round_trip: u64,
    /// Whether the path shows that the member is at this node's site.
    pub(super) is_local: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Ping {
    pub(super) nonce: u64,
    pub(super) path: Path,
    pub(super) at: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Backoff {
    pub(super) until: u64,
    gap: u64,
}

impl Backoff {
    pub(super) fn at(until: u64) -> Self {
        Self { until, gap: 0 }
    }

    /// Lengthens the gap within these bounds, and waits for it. Once the first seconds have not helped, little will.
    pub(super) fn wait(&mut self, (least, most): (u64, u64), now: u64) {
        let factor = if self.gap < 4_000 { 2 } else { 8 };
        self.gap = (self.gap * factor).clamp(least, most);
        self.until = now + self.gap;
    }
}

impl Peer {
    pub(super) fn new(now: u64) -> Self {
        Self {
            announced: None,
            rumoured: None,
            card: Card::default(),
            plain: None,
            confirmed: None,
            past: Past::NeverPlain,
            chosen: None,
            reach: Reach::Plain,
            source: None,
            carrier: None,
            sees_us_at: None,
            check: None,
            misses: 0,
            unanswered: 0,
            pause: Backoff::default(),
            upgrade: None,
            insisted: None,
            follow_at: 0,
            pings: VecDeque::new(),
            sent: now,
            used: now,
            heard: 0,
            scheduled: None,
        }
    }

    pub(super) fn announces(&mut self, address: SocketAddr) {
        if self.announced.replace(address) != Some(address) {
            (self.plain, self.confirmed, self.past) = (None, None, Past::NeverPlain);
        }
    }

    /// Whether something has come from the member's own address.
    pub(super) fn is_at_home(&self, by: Path) -> bool {
        let announced = self.announced.map(|at| Path::Direct(Wire::Udp(at)));
        [announced, self.confirmed].contains(&Some(by))
    }

    pub(super) fn path(&self) -> Option<Path> {
        self.chosen.map(|chosen| chosen.path)
    }

    /// Membership sends to the source of a member's last datagram. After a detour, two plain members would keep each
    /// other there, so the source of the answer from its own address comes first.
    pub(super) fn datagram_path(&self) -> Option<Path> {
        let is_sure = self.rumoured.is_none() && self.misses < DOUBTED;
        self.path().or(self.confirmed.filter(|_| is_sure))
    }

    /// Takes the path of an answered ping.
    pub(super) fn choose(&mut self, chosen: Chosen, now: u64) {
        let is_announced = self.rank(chosen.path) == 0;
        self.past = match self.past {
            Past::NeverPlain => Past::NeverPlain,
            _ if is_announced && chosen.is_local => Past::Plain,
            _ if is_announced => Past::Parted,
            Past::Plain => Past::OnDetour {
                until: now + DETOUR,
            },
            past @ (Past::OnDetour { .. } | Past::Parted) => past,
        };
        self.chosen = Some(chosen);
        (self.plain, self.confirmed) = (None, None);
        let is_detour = self.past != Past::NeverPlain && !is_announced;
        self.upgrade = match chosen.path {
            Path::Direct(Wire::Udp(_)) if !is_detour => None,
            Path::Direct(_) | Path::Relay(_) => self.upgrade.or(Some(Backoff::at(now))),
        };
        self.answered(now);
    }

    /// The reach of a member that has a path in the tunnel.
    pub(super) fn tunnelled_reach(&self) -> Reach {
        match self.detour_ends().is_some() || self.chosen.is_some_and(|chosen| chosen.is_local) {
            true => Reach::Local,
            false => Reach::Remote,
        }
    }

    pub(super) fn detour_ends(&self) -> Option<u64> {
        match self.past {
            Past::OnDetour { until } => Some(until),
            Past::NeverPlain | Past::Plain | Past::Parted => None,
        }
    }

    /// The wire that leads to the member without a relay, if one is known.
    pub(super) fn wire(&self) -> Option<Wire> {
        match self.path() {
            Some(Path::Direct(wire)) => Some(wire),
            Some(Path::Relay(_)) => None,
            None => self.plain.and(self.announced).map(Wire::Udp),
        }
    }

    /// Every wire that might lead to the member, starting with the best.
    pub(super) fn candidates(&self) -> Vec<Wire> {
        let offered = self.card.local.iter().chain(&self.card.public).copied();
        let known = [self.announced, self.rumoured, self.source].into_iter();
        let udp = known.flatten().chain(offered).map(Wire::Udp);
        let mut all = Vec::new();
        for wire in udp.chain(self.wire()).chain(self.carrier.map(Wire::Tcp)) {
            if !all.contains(&wire) {
                all.push(wire);
            }
        }
        all
    }

    /// Smaller is better.
    pub(super) fn rank(&self, path: Path) -> u8 {
        match path {
            Path::Direct(Wire::Udp(to)) if Some(to) == self.announced => 0,
            Path::Direct(Wire::Udp(to)) if self.is_local(to) => 1,
            Path::Direct(Wire::Udp(_)) => 2,
            Path::Direct(Wire::Tcp(_)) => 3,
            Path::Relay(_) => 4,
        }
    }

    /// Whether this is the member's address in its own network.
    pub(super) fn is_local(&self, address: SocketAddr) -> bool {
        is_private(address.ip()) && self.card.local.contains(&address)
    }

    pub(super) fn patience(&self) -> u64 {
        let round_trip = self.chosen.map_or(0, |chosen| chosen.round_trip);
        (2 * round_trip).clamp(PATIENCE, MAX_PATIENCE)
    }

    /// Notes that something was sent which the member will answer.
    pub(super) fn ask(&mut self, now: u64) {
        let patience = match self.plain {
            Some(_) => PLAIN_PATIENCE,
            None => self.patience(),
        };
        let due = (now + patience).max(self.pause.until);
        self.check.get_or_insert(due);
    }

    pub(super) fn answered(&mut self, now: u64) {
        self.check = None;
        self.misses = 0;
        self.unanswered = 0;
        self.pause = Backoff::default();
        self.heard = now;
    }

    /// Tests all paths, since this node's network has changed.
    pub(super) fn doubt(&mut self, now: u64) {
        (self.plain, self.confirmed, self.past) = (None, None, Past::NeverPlain);
        self.pause = Backoff::default();
        if self.chosen.is_some() || self.check.is_some() {
            self.misses = 1;
            self.check = Some(now);
        }
    }

    pub(super) fn pinged(&mut self, ping: Ping) {
        if self.pings.len() >= MAX_PINGS {
            self.pings.pop_front();
        }
        self.pings.push_back(ping);
    }

    pub(super) fn is_pinging(&self, path: Path, now: u64) -> bool {
        let mut pings = self.pings.iter();
        pings.any(|ping| ping.path == path && now < ping.at + PATIENCE / 2)
    }

    pub(super) fn due(&self) -> Option<u64> {
        let is_direct = matches!(self.path(), Some(Path::Direct(_)));
        let quiet = (self.sent + KEEP_ALIVE).min(self.heard + SILENCE);
        let quiet = (is_direct && self.check.is_none()).then_some(quiet);
        let upgrade = self.upgrade.map(|upgrade| upgrade.until);
        [self.check, upgrade, quiet, self.detour_ends()]
            .into_iter()
            .flatten()
            .min()
    }
}
