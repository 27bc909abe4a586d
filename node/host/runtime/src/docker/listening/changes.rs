//! Decides when to report a change in a container's ports. Each report is sent to every node.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dunlin_state::model::Protocol;

/// Socket addresses, keyed by protocol and port number.
pub(super) type Ports = BTreeMap<(Protocol, u16), SocketAddr>;

/// Maximum ports per container; the lowest numbers are kept.
pub(super) const MAX_PORTS: usize = 64;

/// How long a UDP socket must exist before it is reported, because a client socket also holds a port briefly.
const ASKING: Duration = Duration::from_millis(200);

/// How long a port is still reported after it was closed. A program that restarts inside its container closes and
/// reopens its port.
const LINGER: Duration = Duration::from_secs(1);

/// Maximum number of reports per [`PERIOD`], which limits a program that constantly opens and closes ports.
const MAX_REPORTS: usize = 16;
const PERIOD: Duration = Duration::from_secs(60);

/// Compares open ports with the ports already reported.
#[derive(Debug, Default)]
pub(super) struct Changes {
    reported: Ports,
    seen: BTreeMap<(Protocol, u16), Seen>,
    /// Whether a report is pending until some time has passed.
    unsettled: bool,
    reports: VecDeque<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Seen {
    address: SocketAddr,
    since: Instant,
    closed: Option<Instant>,
}

impl Changes {
    /// Takes the currently open ports, and returns all ports if they differ from the last report.
    pub(super) fn see(&mut self, open: Ports, now: Instant) -> Option<Ports> {
        for (port, seen) in &mut self.seen {
            if !open.contains_key(port) {
                seen.closed.get_or_insert(now);
            }
        }
        for (port, address) in open {
            let since = self.seen.get(&port).map_or(now, |seen| seen.since);
            let seen = Seen {
                address,
                since,
                closed: None,
            };
            self.seen.insert(port, seen);
        }
        let reported = &self.reported;
        self.seen.retain(|port, seen| {
            // A port that was never reported need not linger.
            let lingers = |at| reported.contains_key(port) && now.duration_since(at) < LINGER;
            seen.closed.is_none_or(lingers)
        });
        let wanted = self.wanted(now);
        let report = wanted != self.reported && self.may_report(now);
        if report {
            self.reported.clone_from(&wanted);
        }
        let all = self.seen.len().min(MAX_PORTS);
        let closing = self.seen.values().any(|seen| seen.closed.is_some());
        self.unsettled = closing || self.reported != wanted || wanted.len() != all;
        report.then_some(wanted)
    }

    /// Whether nothing is left to be reported if nothing opens or closes.
    pub(super) fn is_settled(&self) -> bool {
        !self.unsettled
    }

    fn wanted(&self, now: Instant) -> Ports {
        let known = self.seen.iter().filter(|(port, seen)| {
            let asks = port.0 == Protocol::Udp && now.duration_since(seen.since) < ASKING;
            !asks || self.reported.contains_key(port)
        });
        let ports = known.map(|(port, seen)| (*port, seen.address));
        ports.take(MAX_PORTS).collect()
    }

    fn may_report(&mut self, now: Instant) -> bool {
        let over = |at: &Instant| now.duration_since(*at) >= PERIOD;
        while self.reports.front().is_some_and(over) {
            self.reports.pop_front();
        }
        let may = self.reports.len() < MAX_REPORTS;
        if may {
            self.reports.push_back(now);
        }
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(300);

    fn ports(all: &[(Protocol, u16)]) -> Ports {
        let ports = all.iter();
        ports
            .map(|port| (*port, ([172, 17, 0, 2], port.1).into()))
            .collect()
    }

    fn tcp(numbers: &[u16]) -> Ports {
        let all: Vec<_> = numbers.iter().map(|n| (Protocol::Tcp, *n)).collect();
        ports(&all)
    }

    #[test]
    fn reports_open_ports_at_once_and_closed_ones_after_a_second() {
        let (mut changes, start) = (Changes::default(), Instant::now());
        assert_eq!(changes.see(tcp(&[]), start), None);
        assert!(changes.is_settled());
        assert_eq!(changes.see(tcp(&[5432]), start), Some(tcp(&[5432])));
        assert_eq!(changes.see(tcp(&[5432]), start + TICK), None);
        assert!(changes.is_settled());
        // The program restarts.
        assert_eq!(changes.see(tcp(&[]), start + TICK * 2), None);
        assert!(!changes.is_settled());
        assert_eq!(changes.see(tcp(&[5432]), start + TICK * 3), None);
        assert!(changes.is_settled());
        assert_eq!(changes.see(tcp(&[]), start + TICK * 5), None);
        assert_eq!(changes.see(tcp(&[]), start + TICK * 7), None);
        assert_eq!(changes.see(tcp(&[]), start + TICK * 9), Some(tcp(&[])));
        assert!(changes.is_settled());
    }

    #[test]
    fn a_udp_socket_that_only_asks_is_no_server() {
        let (mut changes, start) = (Changes::default(), Instant::now());
        let server = ports(&[(Protocol::Udp, 53)]);
        let both = ports(&[(Protocol::Udp, 53), (Protocol::Udp, 7777)]);
        assert_eq!(changes.see(both, start), None);
        assert!(!changes.is_settled());
        let reported = changes.see(server.clone(), start + TICK);
        assert_eq!(reported, Some(server));
        assert!(changes.is_settled());
    }

    #[test]
    fn reports_a_port_that_changes_all_the_time_now_and_then() {
        let (mut changes, start) = (Changes::default(), Instant::now());
        let mut reported = 0;
        for turn in 0..400 {
            let port = 1_000 + u16::try_from(turn).unwrap();
            reported += usize::from(changes.see(tcp(&[port]), start + TICK * turn).is_some());
        }
        assert!(
            (MAX_REPORTS..=3 * MAX_REPORTS).contains(&reported),
            "{reported}"
        );
        // Once the changes stop, the current state is reported.
        let later = start + TICK * 400;
        let mut last = None;
        for turn in 0..400 {
            last = changes.see(tcp(&[80]), later + TICK * turn).or(last);
        }
        assert_eq!(last, Some(tcp(&[80])));
        assert!(changes.is_settled());
    }

    #[test]
    fn reports_the_smallest_numbers_of_too_many() {
        let (mut changes, start) = (Changes::default(), Instant::now());
        let all: Vec<u16> = (1..=100).collect();
        let reported = changes.see(tcp(&all), start).unwrap();
        assert_eq!(reported, tcp(&all[..MAX_PORTS]));
        assert!(changes.is_settled());
        assert_eq!(changes.see(tcp(&all), start + TICK), None);
    }
}
