//! Routing policy rules on this host (`ip rule`), of two kinds. Both match packets from containers, and come after the
//! rule for the host's own addresses.
//!
//! **Seals** isolate the containers of a bridge from the outside. Docker has internal networks too, but their
//! containers have no route at all, not even to the service addresses, which are local to this host. So sealed
//! containers keep the usual route, and the host forwards nothing from their bridge. A seal stays when the daemon
//! exits, because the containers do, and is removed with its bridge.
//!
//! **Returns** route a replica's replies back to the proxy, which connected to the replica from the client's address
//! ([`dunlin_clients::Transparent`]). They match TCP packets from the replica's port, and UDP packets with a mark
//! ([`marks`]). They are removed when the daemon exits.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rtnetlink::packet_route::route::{RouteProtocol, RouteScope, RouteType};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use rtnetlink::packet_route::{AddressFamily, IpProtocol};
use rtnetlink::{Error, Handle, RouteMessageBuilder, RuleMessageBuilder};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::{marks, tap};
use crate::netlink::dump;

/// Rule priorities. Returns come first, because a container in an internal network must reply to its clients too.
const RETURNS: u32 = 93;
const SEALS: u32 = 94;

/// Marks Dunlin's rules and routes, so that administrators can recognise them (`ip rule show`).
const PROTOCOL: u8 = 93;

/// Routing table in which every address is local to this host.
const TABLE: u32 = 93;

/// Restricts traffic from this device, which need not exist yet, to this host. `has_ipv6` says whether its containers
/// have IPv6 addresses.
pub(crate) async fn seal(device: &str, has_ipv6: bool) -> io::Result<()> {
    let rules = Rules::open()?;
    let new = |family| {
        let mut rule = new_rule(SEALS, RuleAction::Unreachable).input_interface(device);
        rule.get_mut().header.family = family;
        rules.add(rule)
    };
    // A host without IPv6 forwards no IPv6 traffic anyway.
    match new(AddressFamily::Inet6).await {
        Err(error) if has_ipv6 && super::has_ipv6() => return Err(error),
        Err(error) => tracing::debug!(%error, device, "no rule for IPv6"),
        Ok(()) => {}
    }
    new(AddressFamily::Inet).await?;
    for program in &FILTERS[..=usize::from(has_ipv6)] {
        if !filter(program, "-C", device).await {
            filter(program, "-A", device).await;
        }
    }
    Ok(())
}

const FILTERS: [&str; 2] = ["iptables", "ip6tables"];

/// Changes a second seal, which holds while a network manager has removed the first. Returns whether that worked.
async fn filter(program: &str, verb: &str, device: &str) -> bool {
    let rule = [
        "-t", "mangle", verb, "FORWARD", "-i", device, "!", "-o", device, "-j", "DROP",
    ];
    super::iptables::run_with(program, &rule).await.is_some()
}

pub(crate) async fn unseal(device: &str) {
    for program in FILTERS {
        filter(program, "-D", device).await;
    }
    let name = RuleAttribute::IifName(device.to_owned());
    let chosen = |rule: &RuleMessage| rule.attributes.contains(&name);
    let removed = match Rules::open() {
        Ok(rules) => rules.remove(SEALS, chosen).await,
        Err(error) => Err(error),
    };
    if let Err(error) = removed {
        warn!(%error, device, "a rule of a bridge that is gone is left behind");
    }
}

/// Routes a container's TCP packets from this port back to the proxy.
pub(crate) async fn bring_back(container: impl Into<IpAddr>, port: u16) -> io::Result<()> {
    let (container, rules) = (container.into(), Rules::open()?);
    let rule = new_rule(RETURNS, RuleAction::ToTable)
        .table_id(TABLE)
        .ip_protocol(IpProtocol::Tcp)
        .source_port_range(RulePortRange::new(port, port));
    if container.is_ipv4() {
        rules.add_table().await?;
        rules.add(rule.source_prefix(container, 32)).await
    } else {
        rules.add_ipv6_table().await?;
        rules.add(rule.source_prefix(container, 128)).await
    }
}

/// Routes a container's packets that are marked as UDP replies back to the proxy.
pub(crate) async fn bring_back_marked(container: Ipv4Addr) -> io::Result<()> {
    let rules = Rules::open()?;
    rules.add_table().await?;
    let rule = new_rule(RETURNS, RuleAction::ToTable).table_id(TABLE);
    let rule = rule.fw_mark(marks::MARK);
    rules.add(rule.source_prefix(container.into(), 32)).await
}

/// Removes the return rules of all other containers.
pub(crate) async fn keep_returns(containers: &BTreeSet<IpAddr>) -> io::Result<()> {
    let is_kept = |rule: &RuleMessage| {
        let mut attributes = rule.attributes.iter();
        attributes.any(|attribute| match attribute {
            RuleAttribute::Source(address) => containers.contains(address),
            _ => false,
        })
    };
    let rules = Rules::open()?;
    rules.remove(RETURNS, |rule| !is_kept(rule)).await
}

/// The containers and bridges that currently have rules.
#[derive(Debug, Clone, Default)]
pub(crate) struct Installed {
    /// Containers that have their replies routed back.
    pub(crate) returns: BTreeSet<Ipv4Addr>,
    /// Devices of sealed bridges.
    pub(crate) seals: BTreeSet<String>,
}

impl Installed {
    pub(crate) fn is_empty(&self) -> bool {
        self.returns.is_empty() && self.seals.is_empty()
    }
}

pub(crate) async fn installed() -> io::Result<Installed> {
    let found = Rules::open()?.list(AddressFamily::Inet).await?;
    let mut installed = Installed::default();
    for rule in found {
        let has = |priority| rule.attributes.contains(&RuleAttribute::Priority(priority));
        let (returns, seals) = (has(RETURNS), has(SEALS));
        for attribute in rule.attributes {
            match attribute {
                RuleAttribute::Source(IpAddr::V4(container)) if returns => {
                    installed.returns.insert(container);
                }
                RuleAttribute::IifName(device) if seals => drop(installed.seals.insert(device)),
                _ => {}
            }
        }
    }
    Ok(installed)
}

fn new_rule(priority: u32, action: RuleAction) -> RuleMessageBuilder<IpAddr> {
    RuleMessageBuilder::<IpAddr>::new()
        .protocol(RouteProtocol::Other(PROTOCOL))
        .action(action)
        .table_id(0)
        .priority(priority)
}

struct Rules {
    handle: Handle,
    _connection: AbortOnDropHandle<()>,
}

impl Rules {
    fn open() -> io::Result<Self> {
        let (handle, _connection) = tap::connect()?;
        Ok(Self {
            handle,
            _connection,
        })
    }

    async fn list(&self, family: AddressFamily) -> io::Result<Vec<RuleMessage>> {
        let found = dump(|| self.handle.rule().dump().match_family(family).execute());
        found.await.map_err(to_io)
    }

    async fn add(&self, rule: RuleMessageBuilder<IpAddr>) -> io::Result<()> {
        added(self.handle.rule().add(rule.build()).execute().await)
    }

    async fn add_table(&self) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(Ipv4Addr::UNSPECIFIED, 0)
            .output_interface(loopback())
            .table_id(TABLE)
            .protocol(RouteProtocol::Other(PROTOCOL))
            .scope(RouteScope::Host)
            .kind(RouteType::Local);
        let added = self.handle.route().replace(route.build());
        added.execute().await.map_err(to_io)
    }

    async fn add_ipv6_table(&self) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv6Addr>::new_static()
            .destination_prefix(Ipv6Addr::UNSPECIFIED, 0)
            .output_interface(loopback())
            .table_id(TABLE)
            .protocol(RouteProtocol::Other(PROTOCOL))
            .kind(RouteType::Local);
        let added = self.handle.route().replace(route.build());
        added.execute().await.map_err(to_io)
    }

    /// Removes Dunlin's rules with this priority for which `chosen` returns true.
    async fn remove(&self, priority: u32, chosen: impl Fn(&RuleMessage) -> bool) -> io::Result<()> {
        let ours = [
            RuleAttribute::Priority(priority),
            RuleAttribute::Protocol(RouteProtocol::Other(PROTOCOL)),
        ];
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let found = self.list(family).await?;
            let is_ours = |rule: &RuleMessage| ours.iter().all(|a| rule.attributes.contains(a));
            for rule in found.into_iter().filter(|r| is_ours(r) && chosen(r)) {
                let removed = self.handle.rule().del(rule).execute();
                removed.await.map_err(to_io)?;
            }
        }
        Ok(())
    }
}

/// Interface index of the loopback device, usually 1.
fn loopback() -> u32 {
    let index = std::fs::read_to_string("/sys/class/net/lo/ifindex").unwrap_or_default();
    index.trim().parse().unwrap_or(1)
}

/// Treats an already existing rule as success.
pub(crate) fn added(result: Result<(), Error>) -> io::Result<()> {
    match result.map_err(to_io) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

pub(crate) fn to_io(error: Error) -> io::Error {
    match error {
        Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tokio::sync::Mutex;

    use super::*;

    /// Held by tests of return rules, because each test removes the others' rules.
    pub(crate) static ALONE: Mutex<()> = Mutex::const_new(());

    /// Counts the return rules of a container.
    pub(crate) async fn returns(container: Ipv4Addr) -> usize {
        count(RETURNS, RuleAttribute::Source(container.into())).await
    }

    /// Counts the seal rules of a bridge.
    pub(crate) async fn seals(device: &str) -> usize {
        count(SEALS, RuleAttribute::IifName(device.to_owned())).await
    }

    async fn count(priority: u32, attribute: RuleAttribute) -> usize {
        let rules = Rules::open().unwrap();
        let found = rules.list(AddressFamily::Inet).await.unwrap();
        let wanted = [RuleAttribute::Priority(priority), attribute];
        let has_all = |rule: &&RuleMessage| wanted.iter().all(|a| rule.attributes.contains(a));
        found.iter().filter(has_all).count()
    }

    /// Needs permission to change routes, and tests nothing without it.
    #[tokio::test]
    async fn a_bridge_is_sealed_once_and_unsealed() {
        let device = "dltest00000";
        if seal(device, false).await.is_err() {
            return eprintln!("skipped: needs the right to add routing rules");
        }
        seal(device, false).await.unwrap();
        assert_eq!(seals(device).await, 1);
        unseal(device).await;
        assert_eq!(seals(device).await, 0);
    }

    #[tokio::test]
    async fn answers_are_brought_back_as_long_as_their_container_is_there() {
        let (one, other) = (Ipv4Addr::new(192, 0, 2, 81), Ipv4Addr::new(192, 0, 2, 82));
        let _alone = ALONE.lock().await;
        if bring_back(one, 80).await.is_err() {
            return eprintln!("skipped: needs the right to add routing rules");
        }
        bring_back(one, 80).await.unwrap();
        bring_back(other, 80).await.unwrap();
        assert_eq!(returns(one).await, 1);
        keep_returns(&BTreeSet::from([other.into()])).await.unwrap();
        assert_eq!(returns(one).await, 0);
        assert_eq!(returns(other).await, 1);
        keep_returns(&BTreeSet::new()).await.unwrap();
        assert_eq!(returns(other).await, 0);
    }
}
