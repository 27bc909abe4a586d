//! Loads the guards of containers into the packet filter and into token buckets.

mod filter;
mod interlocks;
pub(crate) mod links;
mod names;
mod opened;
mod shaping;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Instant;

use dunlin_state::model::rules::Guard;
use dunlin_state::model::{Cidr, Networks, ServiceKey};
use dunlin_state::route::RouteTable;
use tracing::warn;

pub(crate) use self::filter::Filter;
use self::links::Port;
pub(crate) use self::names::Names;
use super::tools;

/// A container with a network of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Guest {
    pub(crate) service: ServiceKey,
    pub(crate) networks: Networks,
    /// Its IPv4 addresses with their subnets. Before the start, only own addresses are known.
    pub(crate) addresses: BTreeMap<Ipv4Addr, Cidr>,
    /// Its IPv6 addresses with their subnets, once it runs.
    pub(crate) ipv6: BTreeMap<Ipv6Addr, Cidr>,
    /// Its interfaces, once it runs.
    pub(crate) ports: Vec<Port>,
    /// While it starts: the highest interface index from before. Its own interfaces get higher ones.
    pub(crate) starts_above: Option<u32>,
    pub(crate) name_server: Option<NameServer>,
    pub(crate) guard: Guard,
}

/// The cluster's DNS server, as a container reaches it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NameServer {
    pub(crate) address: IpAddr,
    /// Whether the container may send its queries to its gateway instead.
    pub(crate) is_asked_at_gateway: bool,
}

impl Guest {
    /// A container that outlives its service keeps its last rules.
    pub(crate) fn follow(&mut self, table: &RouteTable) {
        match table.guards.services.get(&self.service) {
            Some(guard) if *guard != self.guard => self.guard = guard.clone(),
            None if table.services.contains_key(&self.service) => self.guard = Guard::default(),
            _ => {}
        }
    }
}

/// How much a pass reads from the engine and the kernel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Depth {
    Table,
    Containers,
    Kernel,
}

/// What the kernel is known to enforce.
pub(crate) struct KernelRules {
    /// The loaded filter, and the number of its rules in the kernel.
    loaded: Option<(Filter, usize)>,
    shaped: shaping::Shaped,
    interlocks: interlocks::Interlocks,
    opened: opened::Opened,
    /// The guard with which each container is known to run.
    pub(crate) enforced: BTreeMap<String, Guard>,
    pub(crate) failing_since: Option<Instant>,
}

impl KernelRules {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            loaded: None,
            shaped: shaping::Shaped::default(),
            interlocks: interlocks::Interlocks::default(),
            opened: opened::Opened::new(data_dir.join("rules-names")),
            enforced: BTreeMap::new(),
            failing_since: None,
        }
    }

    pub(crate) async fn install(
        &mut self,
        names: &Names,
        filter: Filter,
        (guests, table): (&BTreeMap<String, Guest>, &RouteTable),
        depth: Depth,
    ) -> Result<(), String> {
        let is_same = (self.loaded.as_ref()).is_some_and(|(known, _)| *known == filter);
        let may_differ = !is_same || depth > Depth::Table || self.failing_since.is_some();
        if may_differ {
            self.interlocks.release(guests, table).await?;
        }
        self.load(names, filter, depth).await?;
        names.follow(guests.values());
        if depth == Depth::Kernel {
            self.shaped.review().await;
        }
        let shaped = self.shaped.follow(guests).await;
        let all = shaped != Ok(false);
        // A device may have gone while `tc` ran.
        if (may_differ || all) && self.interlocks.engage(guests, table, all).await.is_err() {
            self.interlocks.engage(guests, table, true).await?;
        }
        if depth == Depth::Kernel {
            self.opened.renew().await;
        }
        shaped.map(drop)
    }

    async fn load(&mut self, names: &Names, filter: Filter, depth: Depth) -> Result<(), String> {
        let same = self.loaded.as_ref().filter(|(known, _)| *known == filter);
        let rules = same.map(|(_, rules)| *rules);
        if rules.is_some() && depth < Depth::Kernel {
            return Ok(());
        }
        let present = filter::present().await?;
        match rules {
            Some(rules) if rules == present.rules() => return Ok(()),
            Some(_) => {
                warn!("another program has removed the rules of containers; they are restored");
                self.enforced.clear();
            }
            None => {}
        }
        let mut script = filter.script(&present);
        if !filter.is_empty() && (rules.is_some() || present.lacks_a_table()) {
            tools::nft(&["-f", "-"], &filter.script_without_marks(&present)).await?;
            script = filter.script(&filter::present().await?);
        }
        tools::nft(&["-f", "-"], &script).await?;
        names.forget();
        self.opened.restore(&filter.sets(), &present.sets()).await;
        let rules = filter.rules();
        self.loaded = Some((filter, rules));
        Ok(())
    }
}
