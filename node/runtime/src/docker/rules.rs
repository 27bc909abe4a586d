//! Rules for the choice of routes on this host (`ip rule`), of two kinds. Both are for packets that come from
//! containers, and stand after the one for the host's own addresses.
//!
//! **Seals** keep the containers of a bridge from the outside. Docker has internal networks too, but their
//! containers have no route at all, also none to the addresses of services, which are this host's. So they
//! have the usual route, and the host forwards nothing of what comes from their bridge. A seal stays when
//! the daemon ends, since the containers do, and goes with its bridge.
//!
//! **Returns** bring what a replica answers to its clients back to the proxy, which has connected to it from
//! the client's address ([`dunlin_clients::Transparent`]): by TCP what comes from the replica's port, by UDP what has
//! a mark ([`marks`]). They go when the daemon ends.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use futures::TryStreamExt as _;
use rtnetlink::packet_route::IpProtocol;
use rtnetlink::packet_route::route::{RouteProtocol, RouteScope, RouteType};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use rtnetlink::{Error, Handle, IpVersion, RouteMessageBuilder};
use tokio::task::JoinHandle;
use tracing::warn;

use super::marks;

/// Where the rules stand: a container in an internal network answers its clients too.
const RETURNS: u32 = 93;
const SEALS: u32 = 94;

/// Marks our rules and routes, for people who look at them (`ip rule show`).
const PROTOCOL: u8 = 93;

/// Routing table in which every address is local to this host.
const TABLE: u32 = 93;

/// Lets nothing of what comes from this device, which need not be there yet, go anywhere but to this host.
/// `has_ipv6` says whether its containers have addresses of IPv6.
pub(super) async fn seal(device: &str, has_ipv6: bool) -> io::Result<()> {
    let rules = Rules::open()?;
    let new = || {
        let rule = rules.new_rule(SEALS, RuleAction::Unreachable);
        rule.input_interface(device.to_owned())
    };
    // A host without IPv6 leads nothing of it anywhere.
    match added(new().v6().execute().await) {
        Err(error) if has_ipv6 && super::subnets::has_ipv6() => return Err(error),
        Err(error) => tracing::debug!(%error, device, "no rule for IPv6"),
        Ok(()) => {}
    }
    added(new().v4().execute().await)
}

pub(super) async fn unseal(device: &str) {
    let name = RuleAttribute::Iifname(device.to_owned());
    let chosen = |rule: &RuleMessage| rule.attributes.contains(&name);
    let removed = match Rules::open() {
        Ok(rules) => rules.remove(SEALS, chosen).await,
        Err(error) => Err(error),
    };
    if let Err(error) = removed {
        warn!(%error, device, "a rule of a bridge that is gone is left behind");
    }
}

/// Brings back what a container sends from this port by TCP.
pub(super) async fn bring_back(container: Ipv4Addr, port: u16) -> io::Result<()> {
    let rules = Rules::open()?;
    rules.add_table().await?;
    let mut rule = rules.new_rule(RETURNS, RuleAction::ToTable).table_id(TABLE);
    let range = RulePortRange {
        start: port,
        end: port,
    };
    let attributes = &mut rule.message_mut().attributes;
    attributes.push(RuleAttribute::IpProtocol(IpProtocol::Tcp));
    attributes.push(RuleAttribute::SourcePortRange(range));
    added(rule.v4().source_prefix(container, 32).execute().await)
}

/// Brings back what a container sends that has the mark of an answer by UDP.
pub(super) async fn bring_back_marked(container: Ipv4Addr) -> io::Result<()> {
    let rules = Rules::open()?;
    rules.add_table().await?;
    let rule = rules.new_rule(RETURNS, RuleAction::ToTable).table_id(TABLE);
    let rule = rule.fw_mark(marks::MARK).v4();
    added(rule.source_prefix(container, 32).execute().await)
}

/// Removes the return rules of all other containers.
pub(super) async fn keep_returns(containers: &BTreeSet<Ipv4Addr>) -> io::Result<()> {
    let is_kept = |rule: &RuleMessage| {
        let mut attributes = rule.attributes.iter();
        attributes.any(|attribute| match attribute {
            RuleAttribute::Source(IpAddr::V4(address)) => containers.contains(address),
            _ => false,
        })
    };
    let rules = Rules::open()?;
    rules.remove(RETURNS, |rule| !is_kept(rule)).await
}

/// What the rules that stand are for.
#[derive(Debug, Clone, Default)]
pub(super) struct Installed {
    /// Containers whose answers come back.
    pub(super) returns: BTreeSet<Ipv4Addr>,
    /// Devices of sealed bridges.
    pub(super) seals: BTreeSet<String>,
}

impl Installed {
    pub(super) fn is_empty(&self) -> bool {
        self.returns.is_empty() && self.seals.is_empty()
    }
}

pub(super) async fn installed() -> io::Result<Installed> {
    let rules = Rules::open()?;
    let found = rules.handle.rule().get(IpVersion::V4).execute();
    let found: Vec<RuleMessage> = found.try_collect().await.map_err(to_io)?;
    let mut installed = Installed::default();
    for rule in found {
        let has = |priority| rule.attributes.contains(&RuleAttribute::Priority(priority));
        let (returns, seals) = (has(RETURNS), has(SEALS));
        for attribute in rule.attributes {
            match attribute {
                RuleAttribute::Source(IpAddr::V4(container)) if returns => {
                    installed.returns.insert(container);
                }
                RuleAttribute::Iifname(device) if seals => drop(installed.seals.insert(device)),
                _ => {}
            }
        }
    }
    Ok(installed)
}

struct Rules {
    handle: Handle,
    connection: JoinHandle<()>,
}

impl Drop for Rules {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Rules {
    fn open() -> io::Result<Self> {
        let (connection, handle, _messages) = rtnetlink::new_connection()?;
        Ok(Self {
            handle,
            connection: tokio::spawn(connection),
        })
    }

    fn new_rule(&self, priority: u32, action: RuleAction) -> rtnetlink::RuleAddRequest {
        let mut rule = self.handle.rule().add();
        let attributes = &mut rule.message_mut().attributes;
        attributes.push(RuleAttribute::Protocol(RouteProtocol::Other(PROTOCOL)));
        rule.action(action).table_id(0).priority(priority)
    }

    async fn add_table(&self) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(Ipv4Addr::UNSPECIFIED, 0)
            .output_interface(loopback())
            .table_id(TABLE)
            .protocol(RouteProtocol::Other(PROTOCOL))
            .scope(RouteScope::Host)
            .kind(RouteType::Local);
        let added = self.handle.route().add(route.build()).replace();
        added.execute().await.map_err(to_io)
    }

    /// Removes those rules of ours with this priority that are chosen.
    async fn remove(&self, priority: u32, chosen: impl Fn(&RuleMessage) -> bool) -> io::Result<()> {
        let ours = [
            RuleAttribute::Priority(priority),
            RuleAttribute::Protocol(RouteProtocol::Other(PROTOCOL)),
        ];
        for family in [IpVersion::V4, IpVersion::V6] {
            let found = self.handle.rule().get(family).execute();
            let found: Vec<RuleMessage> = found.try_collect().await.map_err(to_io)?;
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
fn added(result: Result<(), Error>) -> io::Result<()> {
    match result.map_err(to_io) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

fn to_io(error: Error) -> io::Error {
    match error {
        Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use tokio::sync::Mutex;

    use super::*;

    /// Held by tests of returns, since each removes those of others.
    pub(crate) static ALONE: Mutex<()> = Mutex::const_new(());

    /// How many rules bring back what a container answers.
    pub(crate) async fn returns(container: Ipv4Addr) -> usize {
        count(RETURNS, RuleAttribute::Source(container.into())).await
    }

    /// How many rules keep the containers of this bridge from the outside.
    pub(crate) async fn seals(device: &str) -> usize {
        count(SEALS, RuleAttribute::Iifname(device.to_owned())).await
    }

    async fn count(priority: u32, attribute: RuleAttribute) -> usize {
        let rules = Rules::open().unwrap();
        let found = rules.handle.rule().get(IpVersion::V4).execute();
        let found: Vec<RuleMessage> = found.try_collect().await.unwrap();
        let wanted = [RuleAttribute::Priority(priority), attribute];
        let has_all = |rule: &&RuleMessage| wanted.iter().all(|a| rule.attributes.contains(a));
        found.iter().filter(has_all).count()
    }

    /// Needs the right to change routes; without it there is nothing to test.
    #[tokio::test]
    async fn a_bridge_is_sealed_once_and_unsealed() {
        let device = "dltest00000";
        if seal(device, false).await.is_err() {
            return;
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
            return;
        }
        bring_back(one, 80).await.unwrap();
        bring_back(other, 80).await.unwrap();
        assert_eq!(returns(one).await, 1);
        keep_returns(&BTreeSet::from([other])).await.unwrap();
        assert_eq!(returns(one).await, 0);
        assert_eq!(returns(other).await, 1);
        keep_returns(&BTreeSet::new()).await.unwrap();
        assert_eq!(returns(other).await, 0);
    }
}
