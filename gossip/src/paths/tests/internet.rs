//! Hosts behind routers of several kinds. Each host probes the others, as membership does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use dunlin_state::model::NodeId;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::paths::{Effect, Hop, Load, Path, Paths, Reach, Way, Wire, short};

const PORT: u16 = 7_400;
const PROBE_EVERY: u64 = 400;
/// Time after which a router forgets a flow.
const FLOW: u64 = 30_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nat {
    /// No router: the host has a public address.
    None,
    FullCone,
    PortRestricted,
    Symmetric,
    /// The host has a public address behind a firewall that admits only answers.
    Firewall,
    /// Only outgoing TCP passes.
    Closed,
}

pub(super) struct Router {
    pub(super) kind: Nat,
    pub(super) ip: IpAddr,
    /// The outside port for a source and, on a symmetric router, a destination.
    ports: BTreeMap<(SocketAddr, Option<SocketAddr>), u16>,
    flows: BTreeMap<(u16, SocketAddr), u64>,
    pub(super) forwarded: BTreeMap<u16, SocketAddr>,
}

pub(super) struct Host {
    pub(super) id: NodeId,
    site: usize,
    pub(super) address: SocketAddr,
    /// The address that it sends from within its network.
    pub(super) source: SocketAddr,
    /// Its address in each further network, which no router translates.
    further: Vec<SocketAddr>,
    pub(super) paths: Paths,
    pub(super) is_up: bool,
    /// When each other host last answered a probe.
    pub(super) answered: BTreeMap<usize, u64>,
    /// Where each other host's last datagram came from. Membership sends there.
    pub(super) sources: BTreeMap<usize, SocketAddr>,
}

#[derive(Clone)]
enum Body {
    Probe,
    Answer,
    Message(Bytes),
    KeepAlive,
}

#[derive(Clone)]
struct Packet {
    /// The hosts at the ends, and the one that has sent this step.
    origin: usize,
    target: usize,
    sender: usize,
    via: Option<usize>,
    body: Body,
}

pub(super) struct Internet {
    rng: ChaCha8Rng,
    pub(super) now: u64,
    pub(super) loss: f64,
    pub(super) probes: bool,
    pub(super) routers: Vec<Router>,
    pub(super) hosts: Vec<Host>,
    /// By arrival and order: the host that gets it, and where it comes from.
    flying: BTreeMap<(u64, u64), (usize, Wire, Packet)>,
    sent: u64,
    carriers: Vec<(usize, usize)>,
    /// Messages and keep-alives that the paths have sent.
    pub(super) overhead: u64,
    pub(super) needs_mapping: BTreeSet<usize>,
    /// Pairs of hosts between which UDP over IPv4 does not pass, the smaller number first.
    pub(super) severed: BTreeSet<(usize, usize)>,
    /// Each reach that a host has reported for another one, oldest first.
    pub(super) reaches: Vec<(usize, usize, Reach)>,
}

impl Internet {
    /// Each site has a router and so many hosts. All private networks have the same addresses.
    pub(super) fn new(sites: &[(Nat, u8)], seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut routers, mut hosts) = (Vec::new(), Vec::new());
        for (site, (kind, count)) in sites.iter().copied().enumerate() {
            let ip = IpAddr::from([198, 51, 100, site as u8 + 1]);
            routers.push(Router {
                kind,
                ip,
                ports: BTreeMap::new(),
                flows: BTreeMap::new(),
                forwarded: BTreeMap::new(),
            });
            for number in 0..count {
                let inside = IpAddr::from([192, 168, 1, 10 + number]);
                let address = SocketAddr::new(
                    if matches!(kind, Nat::None | Nat::Firewall) {
                        ip
                    } else {
                        inside
                    },
                    PORT,
                );
                let id = NodeId::from_bytes(rng.random());
                let mut paths = Paths::new(id, 1 << 20, rng.random());
                paths.set_addresses(vec![address], 0);
                hosts.push(Host {
                    id,
                    site,
                    address,
                    source: address,
                    further: Vec::new(),
                    paths,
                    is_up: true,
                    answered: BTreeMap::new(),
                    sources: BTreeMap::new(),
                });
            }
        }
        Self {
            rng,
            now: 1,
            loss: 0.0,
            probes: true,
            routers,
            hosts,
            flying: BTreeMap::new(),
            sent: 0,
            carriers: Vec::new(),
            overhead: 0,
            needs_mapping: BTreeSet::new(),
            severed: BTreeSet::new(),
            reaches: Vec::new(),
        }
    }

    pub(super) fn path(&self, from: usize, to: usize) -> Option<Path> {
        let view = self.hosts[from].paths.view(self.hosts[to].id, self.now);
        view.map(|(path, _)| path)
    }

    pub(super) fn is_direct(&self, a: usize, b: usize) -> bool {
        let is_udp = |path| matches!(path, Some(Path::Direct(Wire::Udp(_))));
        is_udp(self.path(a, b)) && is_udp(self.path(b, a))
    }

    /// Whether both hosts have had an answer from the other since then.
    pub(super) fn talk(&self, (a, b): (usize, usize), since: u64) -> bool {
        let has = |from: usize, to| self.hosts[from].answered.get(&to) > Some(&since);
        has(a, b) && has(b, a)
    }

    pub(super) fn index(&self, node: NodeId) -> usize {
        self.hosts.iter().position(|host| host.id == node).unwrap()
    }

    /// Runs until the condition holds, at most for so many milliseconds. Returns whether it does.
    pub(super) fn run(&mut self, most: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + most;
        while self.now < end && !holds(self) {
            self.now += 5;
            while let Some(entry) = self.flying.first_entry().filter(|e| e.key().0 <= self.now) {
                let (host, wire, packet) = entry.remove();
                self.arrive(host, wire, packet);
                self.perform(host);
            }
            for host in 0..self.hosts.len() {
                self.tick(host);
            }
        }
        holds(self)
    }

    pub(super) fn restart(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        host.paths = Paths::new(host.id, 1 << 20, self.rng.random());
        host.paths.set_addresses(vec![host.address], self.now);
    }

    /// Connects all hosts by a further IPv6 network.
    pub(super) fn add_network(&mut self) {
        for (number, host) in (1..).zip(&mut self.hosts) {
            let network = host.further.len() as u16;
            let ip = [0x2001, 0xdb8, network, 0, 0, 0, 0, number];
            host.further.push((ip, PORT).into());
            let all = [&[host.address][..], &host.further].concat();
            host.paths.set_addresses(all, self.now);
        }
    }

    /// Sends a packet in the tunnel, as a connection does.
    pub(super) fn packet(&mut self, host: usize, other: usize) {
        let to = short(&self.hosts[other].id);
        let (_, hop) = self.hosts[host].paths.packets(to, 1, self.now).unwrap();
        self.send_by(host, other, Way::Direct(hop.wire), Body::KeepAlive);
    }

    /// Makes a router forget its flows and use another outside address.
    pub(super) fn renumber(&mut self, site: usize) {
        let router = &mut self.routers[site];
        router.ip = IpAddr::from([203, 0, 113, site as u8 + 1]);
        router.ports.clear();
        router.flows.clear();
    }

    fn tick(&mut self, host: usize) {
        if !self.hosts[host].is_up {
            return;
        }
        if self.probes && (self.now / 5 + host as u64 * 7).is_multiple_of(PROBE_EVERY / 5) {
            for other in (0..self.hosts.len()).filter(|other| *other != host) {
                let source = self.hosts[host].sources.get(&other).copied();
                let to = source.unwrap_or(self.hosts[other].address);
                self.datagram(host, other, to, Body::Probe);
            }
        }
        self.hosts[host].paths.handle_timeout(self.now);
        self.perform(host);
    }

    fn datagram(&mut self, host: usize, other: usize, to: SocketAddr, body: Body) {
        let member = (self.hosts[other].id, self.hosts[other].address);
        let asks = matches!(body, Body::Probe);
        let way = self.hosts[host].paths.datagram(member, to, asks, self.now);
        self.send_by(host, other, way, body);
    }

    fn perform(&mut self, host: usize) {
        for effect in self.hosts[host].paths.effects() {
            match effect {
                Effect::Send { way, bytes } => {
                    self.overhead += 1;
                    self.send_by(host, host, way, Body::Message(bytes));
                }
                Effect::KeepAlive(hop) => {
                    self.overhead += 1;
                    self.send_by(
                        host,
                        self.index(hop.node),
                        Way::Direct(hop.wire),
                        Body::KeepAlive,
                    );
                }
                Effect::Dial(ip) => {
                    let is_it = |other: &Host| other.address.ip() == ip && other.is_up;
                    let found = self.hosts.iter().position(is_it);
                    if let Some(server) = found.filter(|_| !crate::paths::is_private(ip)) {
                        self.carriers.push((host, server));
                        self.hosts[host].paths.carrier_up(
                            ip,
                            self.carriers.len() as u64 - 1,
                            self.now,
                        );
                    }
                }
                Effect::NeedsMapping => _ = self.needs_mapping.insert(host),
                Effect::Changed(node, reach) => self.reaches.push((host, self.index(node), reach)),
                Effect::HangUp(_) | Effect::NeedsTcp => {}
            }
        }
    }

    fn send_by(&mut self, host: usize, target: usize, way: Way, body: Body) {
        let (wire, via, target) = match way {
            Way::Direct(wire) => (wire, None, target),
            Way::Relayed { relay, to } => {
                (relay.wire, Some(self.index(relay.node)), self.index(to))
            }
        };
        let packet = Packet {
            origin: host,
            target,
            sender: host,
            via,
            body,
        };
        self.send(host, wire, packet);
    }

    fn send(&mut self, host: usize, wire: Wire, packet: Packet) {
        let arrival = match wire {
            Wire::Tcp(carrier) => {
                let (a, b) = self.carriers[carrier as usize];
                Some((if a == host { b } else { a }, wire))
            }
            Wire::Udp(_) if self.rng.random_bool(self.loss) => None,
            Wire::Udp(to) => self.route(host, to),
        };
        if let Some((next, from)) = arrival {
            self.sent += 1;
            let is_near = self.hosts[host].site == self.hosts[next].site;
            let delay = if is_near {
                1
            } else {
                self.rng.random_range(10..40)
            };
            self.flying
                .insert((self.now + delay, self.sent), (next, from, packet));
        }
    }

    /// The host that gets a UDP packet, and the source that it sees.
    fn route(&mut self, host: usize, to: SocketAddr) -> Option<(usize, Wire)> {
        let (site, source, now) = (self.hosts[host].site, self.hosts[host].address, self.now);
        let at = |hosts: &[Host], site, to| {
            hosts
                .iter()
                .position(|h| h.site == site && [h.address, h.source].contains(&to))
        };
        if to.is_ipv6() {
            let other = self.hosts.iter().position(|h| h.further.contains(&to))?;
            let network = self.hosts[other].further.iter().position(|at| *at == to)?;
            return Some((other, Wire::Udp(self.hosts[host].further[network])));
        }
        if crate::paths::is_private(to.ip()) {
            let other = at(&self.hosts, site, to)?;
            let from = Wire::Udp(self.hosts[host].source);
            return self.passes(host, other).then_some((other, from));
        }
        let from = self.routers[site].leave(source, to, now)?;
        let there = self
            .routers
            .iter()
            .position(|router| router.ip == to.ip())?;
        let inside = self.routers[there]
            .enter(from, to, now)
            .filter(|_| there != site)?;
        let other = at(&self.hosts, there, inside)?;
        self.passes(host, other).then_some((other, Wire::Udp(from)))
    }

    fn passes(&self, a: usize, b: usize) -> bool {
        !self.severed.contains(&(a.min(b), a.max(b)))
    }

    fn arrive(&mut self, host: usize, wire: Wire, packet: Packet) {
        if !self.hosts[host].is_up {
            return;
        }
        let (now, sender) = (self.now, self.hosts[packet.sender].id);
        let (origin, target) = (&self.hosts[packet.origin], self.hosts[packet.target].id);
        let member = (origin.id, origin.address);
        let paths = &mut self.hosts[host].paths;
        if packet.via.is_some() || matches!(packet.body, Body::KeepAlive) {
            if paths.member(short(&sender)).is_none() {
                return;
            }
            paths.on_packets(sender, Path::Direct(wire), now);
        }
        if packet.via == Some(host) {
            let from = Hop { node: sender, wire };
            if let Ok(next) = paths.forward(from, short(&target), Load::Datagram, now) {
                self.send(
                    host,
                    next.wire,
                    Packet {
                        sender: host,
                        ..packet
                    },
                );
            }
            return;
        }
        let by = packet
            .via
            .map_or(Path::Direct(wire), |_| Path::Relay(sender));
        let back = match by {
            Path::Direct(Wire::Udp(from)) => from,
            Path::Direct(Wire::Tcp(_)) | Path::Relay(_) => member.1,
        };
        match (packet.body, by) {
            (Body::Message(bytes), _) => paths.on_message(member.0, by, &bytes, now),
            (Body::KeepAlive, _) => {}
            _ if packet.target != host => {}
            (Body::Answer, _) => {
                paths.on_datagram(member, by, now);
                self.hosts[host].answered.insert(packet.origin, now);
                self.hosts[host].sources.insert(packet.origin, back);
            }
            (Body::Probe, _) => {
                paths.on_datagram(member, by, now);
                self.hosts[host].sources.insert(packet.origin, back);
                self.datagram(host, packet.origin, back, Body::Answer);
            }
        }
    }
}

impl Router {
    fn leave(&mut self, source: SocketAddr, to: SocketAddr, now: u64) -> Option<SocketAddr> {
        let (key, first) = match self.kind {
            Nat::None => return Some(source),
            Nat::Closed => return None,
            Nat::FullCone | Nat::PortRestricted | Nat::Firewall => ((source, None), PORT),
            Nat::Symmetric => ((source, Some(to)), 40_000),
        };
        let next = first + self.ports.len() as u16;
        let mut answers = self.forwarded.keys().copied();
        let answered = answers.find(|port| self.flows.contains_key(&(*port, to)));
        let port = answered.unwrap_or_else(|| *self.ports.entry(key).or_insert(next));
        self.flows.insert((port, to), now);
        Some(SocketAddr::new(self.ip, port))
    }

    fn enter(&mut self, from: SocketAddr, to: SocketAddr, now: u64) -> Option<SocketAddr> {
        if let Some(inside) = self.forwarded.get(&to.port()) {
            self.flows.insert((to.port(), from), now);
            return Some(*inside);
        }
        let is_open = self
            .flows
            .get(&(to.port(), from))
            .is_some_and(|at| now < at + FLOW);
        let mapped = self.ports.iter().find(|(_, port)| **port == to.port());
        let inside = mapped.map(|((inside, _), _)| *inside);
        match self.kind {
            Nat::None => Some(to),
            Nat::FullCone => inside,
            Nat::PortRestricted | Nat::Symmetric | Nat::Firewall => inside.filter(|_| is_open),
            Nat::Closed => None,
        }
    }
}
