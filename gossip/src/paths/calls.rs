//! Decides when to open a carrier: a TCP connection for packets, where UDP does not pass.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use dunlin_state::model::NodeId;

use super::message::{Kind, Message};
use super::own::is_private;
use super::peer::{Backoff, SILENCE};
use super::search::SILENT;
use super::{Carrier, Effect, Path, Paths, Way, Wire};

/// Most hosts to dial. Nodes remember fewer addresses.
const MAX_HOSTS: usize = 256;

/// Time that UDP gets before a host is dialed.
const HEAD_START: u64 = 700;

/// Age from which a carrier shows that UDP does not pass. One that was opened in vain is closed sooner.
const NEEDED: u64 = 1_500;

/// Bounds of the time between two dials of one host.
const REDIAL: (u64, u64) = (1_000, 30_000);

#[derive(Debug, Default)]
pub(super) struct Calls {
    hosts: BTreeMap<IpAddr, Call>,
    /// When a member last came in over UDP: from anywhere, and from a public address.
    heard: Option<u64>,
    heard_public: Option<u64>,
}

#[derive(Debug, Default)]
struct Call {
    next: Backoff,
    carrier: Option<Carrier>,
    /// When the carrier was opened.
    since: u64,
}

impl Calls {
    pub(super) fn heard(&mut self, source: IpAddr, now: u64) {
        self.heard = Some(now);
        if !is_private(source) {
            self.heard_public = Some(now);
        }
    }

    pub(super) fn lacks_udp(&self, now: u64) -> bool {
        let mut calls = self.hosts.values();
        calls.any(|call| call.carrier.is_some() && now >= call.since + NEEDED)
    }

    /// Ends the pauses, since this host is on another network.
    pub(super) fn hurry(&mut self) {
        self.hosts.retain(|_, call| call.carrier.is_some());
        (self.heard, self.heard_public) = (None, None);
    }

    /// Whether UDP has lately come from the kind of network that `ip` is in.
    fn udp_passes(&self, ip: IpAddr, now: u64) -> bool {
        let heard = match is_private(ip) {
            true => self.heard,
            false => self.heard_public,
        };
        heard.is_some_and(|at| now < at + SILENCE)
    }
}

impl Paths {
    /// The wire for a membership datagram to whichever member is at `address`.
    pub fn call(&mut self, address: SocketAddr, now: u64) -> Wire {
        let ip = address.ip();
        if !self.calls.udp_passes(ip, now) {
            self.dial(ip, now + HEAD_START, now);
        }
        let carrier = self.calls.hosts.get(&ip).and_then(|call| call.carrier);
        carrier.map_or(Wire::Udp(address), Wire::Tcp)
    }

    /// Dials the host of a member that answers on no path.
    pub(super) fn dial_silent(&mut self, ip: IpAddr, now: u64) {
        if !is_private(ip) || !self.calls.udp_passes(ip, now) {
            self.dial(ip, now, now);
        }
    }

    /// Dials the host of a member that answers through a relay, so that it can take that relay's place.
    pub(super) fn dial_relayed(&mut self, ip: IpAddr, now: u64) {
        if !is_private(ip) && !self.calls.udp_passes(ip, now) {
            self.dial(ip, now, now);
        }
    }

    fn dial(&mut self, ip: IpAddr, first: u64, now: u64) {
        let hosts = &mut self.calls.hosts;
        if hosts.len() >= MAX_HOSTS {
            hosts.retain(|_, call| call.carrier.is_some());
        }
        let call = hosts.entry(ip).or_insert(Call {
            next: Backoff::at(first),
            ..Call::default()
        });
        if call.carrier.is_none() && call.next.until <= now {
            call.next.wait(REDIAL, now);
            self.effects.push(Effect::Dial(ip));
        }
    }

    /// An [`Effect::Dial`] has succeeded.
    pub fn carrier_up(&mut self, ip: IpAddr, carrier: Carrier, now: u64) {
        let call = self.calls.hosts.entry(ip).or_default();
        if call.carrier.is_some() {
            return self.effects.push(Effect::HangUp(carrier));
        }
        (call.carrier, call.since) = (Some(carrier), now);
        let hello = Message {
            to: None,
            nonce: 0,
            kind: Kind::Hello,
            card: self.own.card(false),
        };
        let way = Way::Direct(Wire::Tcp(carrier));
        let hello = hello.encode().map(|bytes| Effect::Send { way, bytes });
        self.effects.extend(hello);
    }

    /// A carrier has closed, whichever side had opened it.
    pub fn carrier_down(&mut self, carrier: Carrier, now: u64) {
        let wire = Wire::Tcp(carrier);
        let mut users: Vec<NodeId> = Vec::new();
        for (node, peer) in &mut self.peers {
            peer.carrier.take_if(|known| *known == carrier);
            if peer.path() == Some(Path::Direct(wire)) {
                peer.misses = peer.misses.max(SILENT);
                peer.check = Some(now);
                users.push(*node);
            }
        }
        for call in self.calls.hosts.values_mut() {
            let closed = call.carrier.take_if(|known| *known == carrier);
            if closed.is_some() && !users.is_empty() {
                call.next = Backoff::default();
            }
        }
        for node in users {
            self.reschedule(node);
        }
    }
}
