//! Translates the guards of this host's containers into two tables of nftables.
//!
//! The bridge table judges calls between own addresses, on the host of the called container. It cannot use connection
//! tracking, which many kernels lack for bridges: it judges the first segment of TCP, and remembers UDP flows in a set.
//! It also ties addresses to ports, so that a container cannot pass as another. The inet table judges calls to the
//! outside, which the host routes, and keeps routed calls from containers with callers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::Ipv4Addr;

use dunlin_state::model::route::Presence;
use dunlin_state::model::rules::{Destination, EgressRule, Guard, Ports};
use dunlin_state::model::{Cidr, Networks, ServiceKey, VipRange, share_network};
use dunlin_state::route::RouteTable;

use super::Guest;
use super::interlocks::UPLINKS;
use crate::network::interlock::RULES_MARK;
use crate::network::tools;

const BRIDGE: &str = "bridge dunlin-rules";
pub(super) const INET: &str = "inet dunlin-rules";

const NEIGHBOURS: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } return";
const NO_FIRST_SEGMENT: &str = "tcp flags & (syn | ack) != syn return";
const LOOKUP: &str = "meta l4proto { tcp, udp } th dport 53";

/// The source addresses of other nodes' proxies on the direct path. They have judged their callers.
const PROXIES: &str = "240.0.0.0/8";

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Filter {
    /// By table and name. A load keeps their elements.
    sets: BTreeMap<(&'static str, String), String>,
    /// The type with its hook, and the rules of each chain, by table and name.
    chains: BTreeMap<(&'static str, String), (&'static str, Vec<String>)>,
}

/// The contents of the tables in the kernel.
#[derive(Debug, PartialEq, Eq, Default)]
pub(super) struct Present {
    /// The table, kind and name of each chain and set.
    objects: Vec<(&'static str, String, String)>,
    /// The number of rules in each table that has any.
    rules: BTreeMap<&'static str, usize>,
}

impl Present {
    pub(super) fn rules(&self) -> usize {
        self.rules.values().sum()
    }

    pub(super) fn lacks_a_table(&self) -> bool {
        self.rules.len() < [BRIDGE, INET].len()
    }

    pub(super) fn sets(&self) -> BTreeSet<&str> {
        let sets = self.objects.iter().filter(|(_, kind, _)| kind == "set");
        sets.map(|(_, _, name)| name.as_str()).collect()
    }
}

pub(super) async fn present() -> Result<Present, String> {
    let mut present = Present::default();
    let tables = tools::nft(&["list", "tables"], "").await?;
    for table in [BRIDGE, INET].into_iter().filter(|t| tables.contains(t)) {
        let words = ["--json", "--terse", "list", "table"].into_iter();
        let words = Vec::from_iter(words.chain(table.split(' ')));
        let listed = serde_json::from_str(&tools::nft(&words, "").await?);
        let listed: serde_json::Value = listed.map_err(|error| format!("nft's list: {error}"))?;
        let entries = listed["nftables"].as_array().into_iter().flatten();
        for (kind, entry) in entries.filter_map(|one| one.as_object()?.iter().next()) {
            match (kind.as_str(), entry["name"].as_str()) {
                ("rule", _) => *present.rules.entry(table).or_default() += 1,
                ("chain" | "set", Some(name)) => {
                    present.objects.push((table, kind.clone(), name.to_owned()));
                }
                _ => {}
            }
        }
    }
    Ok(present)
}

/// The set of the addresses that DNS answers have given for a pattern of names.
pub(super) fn set_of_name(pattern: &str, is_ipv6: bool) -> String {
    let (hash, version) = (
        blake3::hash(pattern.as_bytes()),
        if is_ipv6 { 6 } else { 4 },
    );
    format!("name{version}_{:.20}", hash.to_hex().as_str())
}

/// An anonymous set; `None` if it would be empty.
fn set(elements: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let elements = BTreeSet::from_iter(elements.into_iter().map(|one| one.to_string()));
    (!elements.is_empty()).then(|| format!("{{ {} }}", Vec::from_iter(elements).join(", ")))
}

fn matching(ports: Ports) -> String {
    if ports == Ports::ALL {
        return String::new();
    }
    let protocol = ports.protocol.map(|protocol| protocol.to_string());
    let (protocol, first, last) = (protocol.as_deref(), ports.first, ports.last);
    let range = match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    let protocol = protocol.unwrap_or("{ tcp, udp }");
    format!("meta l4proto {protocol} th dport {range} ")
}

fn virtual_ranges(range: VipRange) -> impl Iterator<Item = (&'static str, Cidr)> {
    let v4 = range.v4().map(|ip| ("ip", ip.into(), VipRange::V4_PREFIX));
    let v6 = range.v6().map(|ip| ("ip6", ip.into(), 64));
    (v4.into_iter().chain(v6)).filter_map(|(of, ip, prefix)| Some((of, Cidr::new(ip, prefix)?)))
}

/// Each pair of a port and an address of these containers.
fn ties<'a>(guests: impl Iterator<Item = &'a Guest>) -> Option<String> {
    set(guests.flat_map(|guest| {
        let tie = |ip| (guest.ports.iter()).map(move |port| format!("{} . {ip}", port.index));
        guest.addresses.keys().flat_map(tie)
    }))
}

fn ports<'a>(guests: impl Iterator<Item = &'a Guest>) -> Option<String> {
    set(guests.flat_map(|guest| &guest.ports).map(|port| port.index))
}

impl Filter {
    pub(crate) fn of(guests: &BTreeMap<String, Guest>, table: &RouteTable) -> Self {
        let mut filter = Self::default();
        let is_watched = |guest: &&Guest| {
            guest.guard.filters() || share_network(&guest.networks, &table.guards.networks)
        };
        if !table.guards.networks.is_empty() {
            filter.tie_callers_of_proxy(guests, table.range);
        }
        let watched = Vec::from_iter(guests.values().filter(is_watched));
        filter.tie_addresses(&watched);
        filter.hold_new_ports(guests, &watched);
        let (mut called, unattended) = (BTreeMap::new(), unattended(guests, table));
        for (id, guest) in guests.iter().chain(&unattended) {
            let id = format!("{id:.12}");
            if let Some(callers) = &guest.guard.callers {
                let callers = addresses_by_port(callers, guests, table);
                filter.refuse_impostors(&id, &callers, guests);
                filter.admit(&id, guest, &callers);
                filter.refuse_routed(guest);
                called.extend(guest.addresses.keys().map(|ip| (*ip, id.clone())));
            }
            if !guest.guard.egress.is_empty() {
                filter.confine(&id, guest, table.range);
            }
        }
        // A container that is starting is known only by its addresses.
        let jumps = called
            .iter()
            .map(|(ip, id)| format!("{ip} : jump dunlin_in_{id}"));
        if let Some(jumps) = set(jumps) {
            filter.add_to_hook("calls", format!("ip daddr vmap {jumps}"));
        }
        if !filter.is_empty() {
            filter.mark_passed(guests);
        }
        filter
    }

    /// Sets the marks without which the interlocks drop a packet.
    fn mark_passed(&mut self, guests: &BTreeMap<String, Guest>) {
        let called = ports(guests.values().filter(|one| one.guard.callers.is_some()));
        let called = called.map(|ports| format!("meta oif {ports}"));
        let uplinks = UPLINKS.map(|prefix| format!("oifname \"{prefix}*\""));
        for port in called.into_iter().chain(uplinks) {
            let rule = format!("{port} meta mark set meta mark | {RULES_MARK}");
            self.add_to_hook("to_ports", rule);
        }
        self.add_to_hook("to_host", format!("meta mark 0 meta mark set {RULES_MARK}"));
        self.add_to_hook("at_host", format!("meta mark {RULES_MARK} meta mark set 0"));
    }

    fn add(&mut self, table: &'static str, chain: &str, rules: impl IntoIterator<Item = String>) {
        let chain = self.chains.entry((table, chain.to_owned())).or_default();
        chain.1.extend(rules);
    }

    fn add_to_hook(&mut self, chain: &str, rule: String) {
        let (table, hook) = match chain {
            "sources" => (BRIDGE, "filter hook prerouting priority -250"),
            "calls" => (BRIDGE, "filter hook forward priority -250"),
            "detours" => (BRIDGE, "filter hook input priority -250"),
            "to_ports" => (BRIDGE, "filter hook postrouting priority 400"),
            "to_host" => (BRIDGE, "filter hook input priority 400"),
            "at_host" => (INET, "filter hook prerouting priority -450"),
            "routed" => (INET, "filter hook forward priority -10"),
            // Before Podman's own translation of the gateway's port 53.
            "lookups" => (INET, "nat hook prerouting priority -110"),
            // After connection tracking, and before an engine translates the address.
            _ => (INET, "filter hook prerouting priority -140"),
        };
        let chain = self
            .chains
            .entry((table, format!("dunlin_{chain}")))
            .or_default();
        chain.0 = hook;
        chain.1.push(rule);
    }

    /// The proxy knows a caller by its address, and takes an unknown one for a program of the host.
    fn tie_callers_of_proxy(&mut self, guests: &BTreeMap<String, Guest>, range: VipRange) {
        let all = ports(guests.values()).zip(ties(guests.values()));
        if let Some(((ports, ties), (_, range))) = all.zip(virtual_ranges(range).next()) {
            let forged = format!("meta iif {ports} meta iif . ip saddr != {ties}");
            self.add_to_hook("sources", format!("ip daddr {range} {forged} drop"));
        }
    }

    fn tie_addresses(&mut self, watched: &[&Guest]) {
        let running = || watched.iter().copied().filter(|g| !g.ports.is_empty());
        let Some((ports, ties)) = ports(running()).zip(ties(running())) else {
            return;
        };
        let addresses = set(running().flat_map(|guest| guest.addresses.keys()));
        let macs = running().flat_map(|guest| &guest.ports);
        let macs = set(macs.map(|port| format!("{} . {}", port.index, port.mac)));
        let (addresses, macs) = addresses.zip(macs).unwrap_or_default();
        for rule in [
            format!("meta iif {ports} ether type != {{ ip, arp, ip6 }} drop"),
            format!("meta iif {ports} meta iif . ether saddr != {macs} drop"),
            format!("meta iif {ports} meta iif . ip saddr != {ties} drop"),
            format!("meta iif {ports} meta iif . arp saddr ip != {ties} drop"),
            format!("iifname \"veth*\" ip saddr {addresses} meta iif . ip saddr != {ties} drop"),
        ] {
            self.add_to_hook("sources", rule);
        }
    }

    /// A container's ports appear only at its start. Until they are known, new ports carry nothing but the addresses
    /// of starting containers, whose rules are loaded.
    fn hold_new_ports(&mut self, guests: &BTreeMap<String, Guest>, watched: &[&Guest]) {
        let Some(above) = watched.iter().filter_map(|one| one.starts_above).min() else {
            return;
        };
        let starting = guests.values().filter(|one| one.starts_above.is_some());
        let expected = set(starting.flat_map(|guest| guest.addresses.keys()));
        for (chain, side, address) in [("sources", "iif", "saddr"), ("calls", "oif", "daddr")] {
            let known = ports(guests.values()).map(|ports| format!("meta {side} != {ports} "));
            let new = format!("{side}name \"veth*\" meta {side} > {above} ");
            let held = format!("dunlin_held_{side}");
            self.add_to_hook(
                chain,
                format!("{new}{}jump {held}", known.unwrap_or_default()),
            );
            let expected = expected
                .iter()
                .map(|all| format!("ip {address} {all} return"));
            let rest = ["ether type arp return", NEIGHBOURS, "drop"].map(str::to_owned);
            self.add(BRIDGE, &held, expected.chain(rest));
        }
    }

    /// A container that Dunlin has not started could take the address of a caller on another host.
    fn refuse_impostors(
        &mut self,
        id: &str,
        callers: &BTreeMap<Ports, BTreeSet<Ipv4Addr>>,
        guests: &BTreeMap<String, Guest>,
    ) {
        let here = BTreeSet::from_iter(guests.values().flat_map(|one| one.addresses.keys()));
        let elsewhere = set(callers.values().flatten().filter(|ip| !here.contains(ip)));
        let rule = elsewhere.map(|all| format!("iifname \"veth*\" ip saddr {all} drop"));
        self.add(BRIDGE, &format!("dunlin_in_{id}"), rule);
    }

    /// Calls from other bridges and hosts pass no chain of the bridge table, and an engine's own rules may let them
    /// through. Ports that the engine publishes stay open.
    fn refuse_routed(&mut self, guest: &Guest) {
        // With br_netfilter, bridged packets pass here as well.
        let ipv4 = guest.addresses.iter();
        let ipv4 =
            ipv4.map(|(ip, net)| format!("ip daddr {ip} ip saddr != {{ {net}, {PROXIES} }}"));
        for call in ipv4.chain(guest.ipv6.keys().map(|ip| format!("ip6 daddr {ip}"))) {
            let rule = format!("{call} ct state new ct status & dnat == 0 drop");
            self.add_to_hook("routed", rule);
        }
    }

    fn admit(&mut self, id: &str, guest: &Guest, callers: &BTreeMap<Ports, BTreeSet<Ipv4Addr>>) {
        let chain = format!("dunlin_in_{id}");
        let flows = format!("flows_{id}");
        let ends = "ipv4_addr . inet_service . ipv4_addr . inet_service";
        let declared = format!("type {ends}; flags dynamic, timeout; timeout 2m; size 65535;");
        self.sets.insert((BRIDGE, flows.clone()), declared);
        if let Some(own) = set(guest.addresses.keys()) {
            let flow = "ip saddr . udp sport . ip daddr . udp dport";
            let rule = format!("ip saddr {own} meta l4proto udp update @{flows} {{ {flow} }}");
            self.add_to_hook("calls", rule);
        }
        if let Some(ports) = ports([guest].into_iter()) {
            self.add_to_hook("calls", format!("meta oif {ports} jump {chain}"));
        }
        // The host would route a packet that a neighbour sends to the gateway's hardware address.
        for (ip, subnet) in &guest.addresses {
            let rule = format!("ip saddr {{ {subnet}, {PROXIES} }} ip daddr {ip} jump {chain}");
            self.add_to_hook("detours", rule);
        }
        let replies = [
            NO_FIRST_SEGMENT.to_owned(),
            "ether type arp return".to_owned(),
            NEIGHBOURS.to_owned(),
            "ip frag-off & 0x1fff != 0 return".to_owned(),
            "icmp type { echo-reply, destination-unreachable, time-exceeded } return".to_owned(),
            format!("ip daddr . udp dport . ip saddr . udp sport @{flows} return"),
            format!("iifname \"vx-*\" ip saddr {PROXIES} return"),
        ];
        let calls = callers.iter().filter_map(|(ports, addresses)| {
            let (addresses, ports) = (set(addresses)?, matching(*ports));
            Some(format!("ip saddr {addresses} {ports}return"))
        });
        let rules = replies.into_iter().chain(calls);
        self.add(BRIDGE, &chain, rules.chain(["drop".to_owned()]));
    }

    fn confine(&mut self, id: &str, guest: &Guest, range: VipRange) {
        let chain = format!("dunlin_out_{id}");
        let by_address = set(guest.addresses.keys()).map(|own| format!("ip saddr {own}"));
        let by_port = guest.ports.iter().map(|port| {
            let (bridge, mac) = (port.bridge, &port.mac);
            format!("meta nfproto ipv6 meta iif {bridge} ether saddr {mac}")
        });
        for own in by_address.into_iter().chain(by_port) {
            self.add_to_hook("outside", format!("{own} jump {chain}"));
        }
        let mut rules = vec![
            "ct state established,related return".to_owned(),
            NEIGHBOURS.to_owned(),
            format!("ip daddr {PROXIES} {NO_FIRST_SEGMENT}"),
        ];
        rules.extend(self.allow_lookups(guest));
        for (of, range) in virtual_ranges(range) {
            // Programs of the host that listen on every address answer at virtual ones too.
            rules.push(format!("{of} daddr {range} socket wildcard 1 drop"));
            rules.push(format!("{of} daddr {range} return"));
        }
        // With br_netfilter, bridged packets pass here as well.
        for subnet in guest.addresses.values() {
            rules.push(format!("ip daddr {subnet} fib daddr type unicast return"));
        }
        for subnet in guest.ipv6.values() {
            rules.push(format!("ip6 daddr {subnet} fib daddr type unicast return"));
        }
        for (number, list) in guest.guard.egress.iter().enumerate() {
            let of_list = format!("{chain}_{number}");
            rules.push(format!("jump {of_list}"));
            let allowed = Vec::from_iter(list.iter().flat_map(|rule| self.allow(rule)));
            self.add(INET, &of_list, allowed.into_iter().chain(["drop".into()]));
        }
        self.add(INET, &chain, rules);
    }

    /// Lets a container ask the cluster's DNS server, and no other. Queries to its gateway are led to that server,
    /// which then sees the container's own address and can open the names of its `egress`.
    fn allow_lookups(&mut self, guest: &Guest) -> Vec<String> {
        let Some(server) = guest.name_server else {
            return Vec::new();
        };
        let family = if server.address.is_ipv4() {
            "ip"
        } else {
            "ip6"
        };
        let mut rules = vec![format!("{family} daddr {} {LOOKUP} return", server.address)];
        if server.is_asked_at_gateway
            && server.address.is_ipv4()
            && let Some(own) = set(guest.addresses.keys())
        {
            for subnet in guest.addresses.values() {
                // The engine names the gateway only after the start, but the host has no other address in the subnet.
                let query = format!("ip daddr {subnet} fib daddr type local {LOOKUP}");
                let translation = format!("ip saddr {own} {query} dnat ip to {}", server.address);
                self.add_to_hook("lookups", translation);
                rules.push(format!("{query} return"));
            }
        }
        rules
    }

    fn allow(&mut self, rule: &EgressRule) -> Vec<String> {
        let ports = matching(rule.ports);
        let families = [("ip", "ipv4_addr", false), ("ip6", "ipv6_addr", true)];
        let rules = families.into_iter().filter_map(|(of, kind, is_ipv6)| {
            Some(match &rule.to {
                Destination::Range(range) if range.address().is_ipv6() != is_ipv6 => return None,
                Destination::Range(range) => format!("{of} daddr {range} {ports}return"),
                Destination::Public => {
                    let ranges = Destination::NOT_PUBLIC.iter();
                    let ranges = set(ranges.filter(|range| range.contains(':') == is_ipv6))?;
                    format!("{of} daddr != {ranges} fib daddr type unicast {ports}return")
                }
                Destination::Name(pattern) => {
                    let name = set_of_name(pattern, is_ipv6);
                    let declared = "flags dynamic, timeout; timeout 1h; size 65535;";
                    (self.sets).insert((INET, name.clone()), format!("type {kind}; {declared}"));
                    // Some programs ask only once, so each call renews the address.
                    format!("{of} daddr @{name} {ports}update @{name} {{ {of} daddr }} return")
                }
            })
        });
        rules.collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chains.is_empty()
    }

    pub(super) fn sets(&self) -> BTreeSet<&str> {
        self.sets.keys().map(|(_, name)| name.as_str()).collect()
    }

    pub(super) fn rules(&self) -> usize {
        self.chains.values().map(|(_, rules)| rules.len()).sum()
    }

    /// One transaction that creates the tables with rules that set no mark. Load it first when they are missing: a packet
    /// could otherwise pass the hook of a check before the load, and get its mark after it.
    pub(super) fn script_without_marks(&self, present: &Present) -> String {
        let script = self.script(present);
        format!("add table {BRIDGE}\nadd table {INET}\n{script}")
            .replace(&format!("meta mark | {RULES_MARK}"), "meta mark | 0")
            .replace(&format!("meta mark set {RULES_MARK}"), "meta mark set 0")
    }

    /// One transaction that turns the present tables into this filter. It creates no table, so that it fails if a flush
    /// has just removed the checks.
    pub(super) fn script(&self, present: &Present) -> String {
        let mut script = String::new();
        let mut line = |text: String| script.extend([&text, "\n"]);
        let is_used = |table| self.chains.keys().any(|(of, _)| *of == table);
        for table in [BRIDGE, INET] {
            line(match is_used(table) {
                true => format!("flush table {table}"),
                false => format!("add table {table}\ndelete table {table}"),
            });
        }
        for (table, kind, name) in present.objects.iter().filter(|one| is_used(one.0)) {
            let key = (*table, name.clone());
            if !self.chains.contains_key(&key) && !self.sets.contains_key(&key) {
                line(format!("delete {kind} {table} {name}"));
            }
        }
        for ((table, name), declared) in &self.sets {
            line(format!("add set {table} {name} {{ {declared} }}"));
        }
        for ((table, name), (hook, _)) in &self.chains {
            line(match hook.is_empty() {
                true => format!("add chain {table} {name}"),
                false => format!("add chain {table} {name} {{ type {hook}; }}"),
            });
        }
        for ((table, name), (_, rules)) in &self.chains {
            for rule in rules {
                line(format!("add rule {table} {name} {rule}"));
            }
        }
        script
    }
}

/// Stand-ins for the replicas with callers whose daemon does not answer. The direct path still reaches them, and their
/// own filter no longer learns who has a caller's address. So the calling host judges too.
fn unattended(guests: &BTreeMap<String, Guest>, table: &RouteTable) -> BTreeMap<String, Guest> {
    let mut found = BTreeMap::new();
    if table.private.networks.is_empty() {
        return found;
    }
    let here = || guests.values().flat_map(|guest| &guest.addresses);
    for (service, guard) in &table.guards.services {
        let replicas = table.replicas.get(service).into_iter().flat_map(|r| &r.all);
        let away = replicas.filter(|one| {
            guard.callers.is_some()
                && !one.is_local
                && matches!(one.presence, Presence::Doubtful | Presence::Lost)
        });
        for ip in away.flat_map(|one| &one.addresses).map(|own| own.ip) {
            let subnet = here()
                .map(|(_, subnet)| *subnet)
                .find(|subnet| subnet.contains(ip.into()));
            let is_taken = || is_disputed(table, service, ip) || here().any(|(own, _)| *own == ip);
            let Some(subnet) = subnet.filter(|_| !is_taken()) else {
                continue;
            };
            let stand_in = Guest {
                service: service.clone(),
                networks: Networks::new(),
                addresses: BTreeMap::from([(ip, subnet)]),
                ipv6: BTreeMap::new(),
                ports: Vec::new(),
                starts_above: None,
                name_server: None,
                guard: Guard {
                    callers: guard.callers.clone(),
                    ..Guard::default()
                },
            };
            found.insert(format!("away{:08x}", u32::from(ip)), stand_in);
        }
    }
    found
}

/// A lost node's containers may still run, but their addresses may also have gone to those of another service.
fn is_disputed(table: &RouteTable, service: &ServiceKey, ip: Ipv4Addr) -> bool {
    let others = table.replicas.iter().filter(|(key, _)| *key != service);
    let mut addresses = others.flat_map(|(_, r)| &r.all).flat_map(|r| &r.addresses);
    addresses.any(|other| other.ip == ip)
}

/// The addresses of the callers' replicas, by the ports that they may call.
fn addresses_by_port(
    callers: &BTreeMap<ServiceKey, Vec<Ports>>,
    guests: &BTreeMap<String, Guest>,
    table: &RouteTable,
) -> BTreeMap<Ports, BTreeSet<Ipv4Addr>> {
    let mut all = BTreeMap::<Ports, BTreeSet<Ipv4Addr>>::new();
    for (caller, ports) in callers {
        let here = guests.values().filter(|guest| guest.service == *caller);
        let here = here.flat_map(|guest| guest.addresses.keys().copied());
        let replicas = table.replicas.get(caller).into_iter().flat_map(|r| &r.all);
        let elsewhere = replicas
            .filter(|replica| !replica.is_local)
            .flat_map(|replica| {
                replica
                    .addresses
                    .iter()
                    .map(|own| (replica.presence, own.ip))
            })
            .filter(|(presence, ip)| {
                *presence != Presence::Lost || !is_disputed(table, caller, *ip)
            })
            .map(|(_, ip)| ip)
            .filter(|ip| {
                !guests
                    .values()
                    .any(|guest| guest.addresses.contains_key(ip))
            });
        for address in here.chain(elsewhere) {
            for ports in ports {
                all.entry(*ports).or_default().insert(address);
            }
        }
    }
    all
}
