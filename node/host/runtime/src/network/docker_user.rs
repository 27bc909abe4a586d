//! Finds the ports that the host's chain `DOCKER-USER` closes when Docker publishes them.
//!
//! The chain is run, on paper, for the first packet of each kind of connection that its rules can tell apart. Where a
//! condition cannot be judged, both ways are followed, so a rule that is not understood counts as filtering.

mod rule;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use dunlin_state::model::{Cidr, PortFilter, Protocol};

use super::iptables::{self, Failure};
use rule::{Packet, Test};
use walk::Table;

const ALL_PORTS: [u16; 2] = [1, u16::MAX];

/// Limit for the rules that are tried in one analysis: about a second's work.
const MAX_STEPS: usize = 50_000_000;

/// A filter table, as `iptables -S` or `iptables-save` prints it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) is_ipv6: bool,
    pub(crate) text: String,
}

/// Lists the tables of both back ends, since Docker may use another one than the command `iptables`. `None` if one of
/// them cannot be listed at the moment.
pub(crate) async fn list() -> Option<Vec<Listing>> {
    let mut listings = Vec::new();
    for (family, is_ipv6) in [("ip", false), ("ip6", true)] {
        let mut programs = Vec::new();
        let nft = format!("{family}tables-nft");
        programs.extend(super::tools::find(&nft));
        // Listing a legacy table that does not exist would create it.
        let legacy = std::fs::read_to_string(format!("/proc/net/{family}_tables_names"));
        if legacy.is_ok_and(|names| names.lines().any(|name| name == "filter")) {
            let program = super::tools::find(&format!("{family}tables-legacy"));
            programs.extend(program.or_else(|_| super::tools::find(&format!("{family}tables"))));
        }
        if programs.is_empty() {
            programs.extend(super::tools::find(&format!("{family}tables")));
        }
        for program in programs {
            let text = list_chains(&program.to_string_lossy()).await?;
            listings.push(Listing { is_ipv6, text });
        }
    }
    Some(listings)
}

/// Lists the whole table only if the chain has rules of its own, because tables can be large.
async fn list_chains(program: &str) -> Option<String> {
    let chain = match iptables::attempt(program, &["-S", walk::START]).await {
        Ok(chain) => chain,
        Err(Failure::Refused) => return Some(String::new()),
        Err(Failure::NotTried) => return None,
    };
    if Table::read(&chain, false).is_self_contained() {
        return Some(chain);
    }
    match iptables::attempt(program, &["-S"]).await {
        Ok(table) => Some(table),
        // The chains that it jumps to are then unknown, and count as filtering.
        Err(Failure::Refused) => Some(chain),
        Err(Failure::NotTried) => None,
    }
}

/// What the tables do to the clients of one port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Closed {
    rule: String,
    admitted: Option<Vec<Cidr>>,
}

/// The filtered ports. `containers` are the subnets of the engine's bridges, whose traffic is outgoing.
pub(crate) fn filters(listings: &[Listing], containers: &[Cidr]) -> Vec<PortFilter> {
    let tables = listings
        .iter()
        .map(|one| Table::read(&one.text, one.is_ipv6));
    let tables: Vec<Table> = tables
        .filter(|table| table.strict_rule().is_some())
        .collect();
    let Some(first) = tables.first().and_then(Table::strict_rule) else {
        return Vec::new();
    };
    let kinds = Kinds::of(&tables, containers);
    let steps: usize = tables.iter().map(Table::size).sum();
    if kinds.count().saturating_mul(steps) > MAX_STEPS {
        return all_ports(first);
    }
    let protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
    let found: Vec<PortFilter> = protocols.flat_map(|one| kinds.filters(one)).collect();
    let is_long = |one: &PortFilter| one.targets.len().max(one.published.len()) > PortFilter::MAX;
    if found.len() > PortFilter::MAX || found.iter().any(is_long) {
        return all_ports(first);
    }
    found
}

/// The answer for rules that are too many to follow.
fn all_ports(rule: &str) -> Vec<PortFilter> {
    let filter = |protocol| PortFilter {
        protocol,
        targets: vec![ALL_PORTS],
        published: vec![ALL_PORTS],
        admitted: None,
        rule: shortened(rule),
    };
    [Protocol::Tcp, Protocol::Udp].map(filter).into()
}

fn shortened(rule: &str) -> String {
    rule[..rule.floor_char_boundary(PortFilter::MAX_RULE)].to_owned()
}

/// The kinds of connections that the rules can tell apart.
struct Kinds<'a> {
    tables: &'a [Table],
    containers: &'a [Cidr],
    targets: Vec<[u16; 2]>,
    published: Vec<[u16; 2]>,
    /// Each stands for its addresses that lie in no smaller one.
    clients: BTreeSet<Cidr>,
    /// The empty name stands for the devices that no rule names.
    devices: BTreeSet<&'a str>,
}

impl<'a> Kinds<'a> {
    fn of(tables: &'a [Table], containers: &'a [Cidr]) -> Self {
        let mut targets = Vec::new();
        let mut published = Vec::new();
        let mut devices = BTreeSet::from([""]);
        let mut clients = BTreeSet::new();
        clients.extend(Cidr::new(Ipv4Addr::UNSPECIFIED.into(), 0));
        if tables.iter().any(|table| table.is_ipv6) {
            clients.extend(Cidr::new(Ipv6Addr::UNSPECIFIED.into(), 0));
        }
        for test in tables.iter().flat_map(Table::tests) {
            match test {
                Test::Target(ranges) => targets.extend(ranges),
                Test::Published(ranges) => published.extend(ranges),
                Test::Client(network) => drop(clients.insert(*network)),
                Test::Input(name) if !rule::is_bridge(name) => drop(devices.insert(name)),
                _ => {}
            }
        }
        Self {
            tables,
            containers,
            targets: pieces(&targets),
            published: pieces(&published),
            clients,
            devices,
        }
    }

    fn count(&self) -> usize {
        let ports = self.targets.len().saturating_mul(self.published.len());
        ports.saturating_mul(self.clients.len() * self.devices.len())
    }

    fn filters(&self, protocol: Protocol) -> Vec<PortFilter> {
        let mut filters: Vec<PortFilter> = Vec::new();
        for target in &self.targets {
            let mut row: BTreeMap<Closed, Vec<[u16; 2]>> = BTreeMap::new();
            for published in &self.published {
                if let Some(closed) = self.judge(protocol, target[0], published[0]) {
                    append(row.entry(closed).or_default(), *published);
                }
            }
            for (Closed { rule, admitted }, published) in row {
                let mut known = filters.iter_mut();
                let same = known.find(|one| {
                    one.rule == rule && one.admitted == admitted && one.published == published
                });
                match same {
                    Some(same) => append(&mut same.targets, *target),
                    None => filters.push(PortFilter {
                        protocol,
                        targets: vec![*target],
                        published,
                        admitted,
                        rule,
                    }),
                }
            }
        }
        filters
    }

    /// `None` if every client from outside passes.
    fn judge(&self, protocol: Protocol, target: u16, published: u16) -> Option<Closed> {
        let mut rule = None;
        let mut is_exact = true;
        let mut passed = Vec::new();
        let mut dropped = Vec::new();
        for &client in &self.clients {
            let mut passes = true;
            let is_outgoing = rule::is_of_containers(client, self.containers);
            let tables = self.tables.iter();
            for table in tables.filter(|table| table.is_ipv6 == client.address().is_ipv6()) {
                for &device in &self.devices {
                    let fate = table.fate(&Packet {
                        protocol,
                        target,
                        published,
                        client,
                        device,
                    });
                    passes &= fate.dropped_by.is_none();
                    if let Some(by) = fate.dropped_by.filter(|_| !is_outgoing) {
                        rule.get_or_insert(by);
                        is_exact &= !fate.may_pass;
                    }
                }
            }
            if passes {
                passed.push(client);
            } else if !is_outgoing {
                dropped.push(client);
            }
        }
        let has_hole = |wide: &Cidr| dropped.iter().any(|narrow| wide.includes(narrow));
        is_exact &= !passed.iter().any(has_hole);
        Some(Closed {
            rule: shortened(rule?),
            admitted: Some(Cidr::joined(passed))
                .filter(|list| is_exact && list.len() <= PortFilter::MAX),
        })
    }
}

/// Cuts all ports into pieces, each of which lies wholly inside or outside of each range.
fn pieces(ranges: &[[u16; 2]]) -> Vec<[u16; 2]> {
    let mut firsts = BTreeSet::from([1]);
    for [first, last] in ranges {
        firsts.insert(*first.max(&1));
        firsts.extend(last.checked_add(1));
    }
    let lasts = firsts.iter().skip(1).map(|next| next - 1).chain([u16::MAX]);
    let pieces = firsts.iter().zip(lasts);
    pieces.map(|(first, last)| [*first, last]).collect()
}

/// Adds a range that lies above all others.
fn append(ranges: &mut Vec<[u16; 2]>, next: [u16; 2]) {
    match ranges.last_mut() {
        Some([_, last]) if *last + 1 == next[0] => *last = next[1],
        Some(_) | None => ranges.push(next),
    }
}
