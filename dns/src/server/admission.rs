//! Client admission and rate limits.
//!
//! An answer is larger than its query and a datagram's source can be forged, so an open server enables amplification
//! attacks. This server answers its own host and, at a limited rate, the clients that the caller allows.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Decides whether a client other than this host may query. The result is cached briefly per client, so the function
/// may do a lookup, but it must not block.
pub type Allow = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// How long the decision about a client is cached. A new member or a container's new network is served after at most
/// this long.
const VERDICT: Duration = Duration::from_secs(1);

/// Most clients with a cached decision and rate limit. Beyond this the table is cleared, which costs one lookup per
/// client.
const MAX_CLIENTS: usize = 4_096;

/// Sustained queries per second from one remote address, for UDP and TCP separately. A busy web server that resolves on
/// each request sends a few hundred.
const RATE: u32 = 5_000;

/// Most queries that one remote address can send at once.
pub(super) const BURST: u32 = 2 * RATE;

/// REFUSED answers per second to all unknown clients together. They are no larger than the query, but its source may be
/// forged.
const REFUSALS: u32 = 100;

/// How to treat a client's packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Welcome {
    Served,
    /// The client gets a REFUSED answer.
    Refused,
    Ignored,
}

/// Decides which clients a listener answers.
pub(super) struct ClientFilter {
    bound: IpAddr,
    allow: Option<Allow>,
    /// Whether an address is this host's.
    is_own: fn(IpAddr) -> bool,
    clients: HashMap<IpAddr, Client>,
    refusals: Bucket,
}

#[derive(Debug, Clone, Copy)]
struct Client {
    kind: ClientKind,
    judged: Instant,
    bucket: Bucket,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientKind {
    /// This host.
    Own,
    /// Allowed by the caller's [`Allow`].
    Known,
    Unknown,
}

impl ClientFilter {
    pub(super) fn new(bound: IpAddr, allow: Option<Allow>) -> Self {
        Self {
            bound: bound.to_canonical(),
            allow,
            is_own: is_of_this_host,
            clients: HashMap::new(),
            refusals: Bucket::full(REFUSALS, None),
        }
    }

    /// Decides how to treat a packet from this client.
    pub(super) fn meet(&mut self, client: SocketAddr, now: Instant) -> Welcome {
        // No answer to port 0: the system would reject it.
        if client.port() == 0 {
            return Welcome::Ignored;
        }
        let ip = client.ip().to_canonical();
        if ip.is_loopback() || ip == self.bound {
            return Welcome::Served;
        }
        let client = self.client(ip, now);
        let served = match client.kind {
            ClientKind::Own => true,
            ClientKind::Known => client.bucket.take(RATE, BURST, now),
            ClientKind::Unknown => {
                return match self.refusals.take(REFUSALS, REFUSALS, now) {
                    true => Welcome::Refused,
                    false => Welcome::Ignored,
                };
            }
        };
        match served {
            true => Welcome::Served,
            false => Welcome::Ignored,
        }
    }

    fn client(&mut self, ip: IpAddr, now: Instant) -> &mut Client {
        let full = self.clients.len() >= MAX_CLIENTS && !self.clients.contains_key(&ip);
        if full {
            self.clients.clear();
        }
        let (allow, is_own) = (self.allow.as_ref(), self.is_own);
        let judge = || match () {
            () if is_own(ip) => ClientKind::Own,
            () if allow.is_some_and(|allow| allow(ip)) => ClientKind::Known,
            () => ClientKind::Unknown,
        };
        let client = self.clients.entry(ip).or_insert_with(|| Client {
            kind: judge(),
            judged: now,
            bucket: Bucket::full(BURST, Some(now)),
        });
        if now.saturating_duration_since(client.judged) >= VERDICT {
            client.kind = judge();
            client.judged = now;
        }
        client
    }
}

/// Whether an address belongs to this host, including ranges that a route has made local. Connecting a UDP socket sends
/// nothing but makes the kernel choose a source address, which for a local destination is the destination itself.
pub(crate) fn is_of_this_host(address: IpAddr) -> bool {
    if address.is_loopback() {
        return true;
    }
    let any: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let ask = || -> std::io::Result<IpAddr> {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((address, 9))?;
        Ok(socket.local_addr()?.ip())
    };
    ask().is_ok_and(|source| source == address)
}

/// A token bucket.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    permits: u32,
    filled: Option<Instant>,
}

impl Bucket {
    fn full(permits: u32, filled: Option<Instant>) -> Self {
        Self { permits, filled }
    }

    fn take(&mut self, rate: u32, most: u32, now: Instant) -> bool {
        let since = *self.filled.get_or_insert(now);
        let elapsed = now.saturating_duration_since(since).as_micros();
        let new = elapsed.saturating_mul(rate.into()) / 1_000_000;
        if new > 0 {
            let new = u32::try_from(new).unwrap_or(u32::MAX);
            self.permits = self.permits.saturating_add(new).min(most);
            self.filled = Some(now);
        }
        match self.permits.checked_sub(1) {
            Some(left) => {
                self.permits = left;
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The host also has the address 203.0.113.9.
    fn admission(bound: IpAddr, allow: Option<Allow>) -> ClientFilter {
        ClientFilter {
            is_own: |ip| ip == IpAddr::from([203, 0, 113, 9]),
            ..ClientFilter::new(bound, allow)
        }
    }

    #[test]
    fn admits_this_host_and_the_allowed_clients() {
        let member: Allow = Arc::new(|ip| ip == IpAddr::from([198, 51, 100, 7]));
        use Welcome::{Ignored, Refused, Served};
        let cases = [
            ("127.0.0.1:9", Served, Served),
            ("127.8.9.1:9", Served, Served),
            ("[::1]:9", Served, Served),
            ("[::ffff:127.0.0.1]:9", Served, Served),
            ("192.0.2.1:9", Served, Served),
            ("192.0.2.2:9", Refused, Refused),
            ("198.51.100.7:9", Refused, Served),
            ("203.0.113.9:9", Served, Served),
            ("127.0.0.1:0", Ignored, Ignored),
        ];
        let now = Instant::now();
        for (client, alone, with_member) in cases {
            let client = client.parse().unwrap();
            let bound = "192.0.2.1".parse().unwrap();
            assert_eq!(admission(bound, None).meet(client, now), alone, "{client}");
            let mut admission = admission(bound, Some(member.clone()));
            assert_eq!(admission.meet(client, now), with_member, "{client}");
        }
    }

    #[test]
    fn this_host_knows_its_addresses() {
        assert!(is_of_this_host([127, 3, 2, 1].into()));
        assert!(is_of_this_host(Ipv6Addr::LOCALHOST.into()));
        assert!(!is_of_this_host([224, 0, 0, 1].into()));
        // Where there is a default route, the address that it uses is one of this host's.
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        if socket.connect("198.51.100.7:9").is_ok() {
            assert!(is_of_this_host(socket.local_addr().unwrap().ip()));
        } else {
            eprintln!("skipped: this host has no default route");
        }
    }

    #[test]
    fn a_flood_is_cut_to_its_rate_and_this_host_is_not() {
        let mut admission = admission([127, 0, 0, 1].into(), Some(Arc::new(|_anyone| true)));
        let now = Instant::now();
        let served = |admission: &mut ClientFilter, client: &str, at| {
            let client = client.parse().unwrap();
            let packets = 0..3 * BURST;
            packets
                .filter(|_| admission.meet(client, at) == Welcome::Served)
                .count()
        };
        assert_eq!(
            served(&mut admission, "198.51.100.7:9", now),
            BURST as usize
        );
        let later = now + Duration::from_secs(1);
        assert_eq!(
            served(&mut admission, "198.51.100.7:9", later),
            RATE as usize
        );
        assert_eq!(
            served(&mut admission, "198.51.100.8:9", later),
            BURST as usize
        );
        assert_eq!(
            served(&mut admission, "127.0.0.9:9", now),
            3 * BURST as usize
        );
    }

    #[test]
    fn outsiders_hear_few_refusals_and_a_verdict_does_not_last() {
        let open = Arc::new(std::sync::atomic::AtomicBool::new(false));
        let asked = open.clone();
        let allow: Allow = Arc::new(move |_| asked.load(std::sync::atomic::Ordering::Relaxed));
        let mut admission = admission([127, 0, 0, 1].into(), Some(allow));
        let now = Instant::now();
        let mut refused = 0;
        for host in 0..5_000_u32 {
            let client = SocketAddr::from((Ipv4Addr::from(0xc633_6400 + host), 9));
            refused += u32::from(admission.meet(client, now) == Welcome::Refused);
            assert!(admission.clients.len() <= MAX_CLIENTS);
        }
        assert_eq!(refused, REFUSALS);
        let client = "198.51.100.7:9".parse().unwrap();
        assert_ne!(admission.meet(client, now), Welcome::Served);
        open.store(true, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(admission.meet(client, now + VERDICT), Welcome::Served);
    }
}
