//! Puts [interlocks](crate::network::interlock) where a packet would break a rule if the tables were gone.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_state::model::{Cidr, VipRange, share_network};
use dunlin_state::route::RouteTable;

use super::Guest;
use super::links::{self, Links};
use crate::network::interlock::{Interlock, RULES_MARK};
use crate::network::tools;

/// The prefixes of the ports that lead to other hosts.
pub(super) const UPLINKS: [&str; 2] = ["tap-", "vx-"];

/// By the index of the device. A bridge checks what it passes to the host, and a port what leaves by it.
type Placed = BTreeMap<u32, Interlock>;

/// The interlocks that the kernel has; `None` until this daemon has looked.
#[derive(Default)]
pub(super) struct Interlocks(Option<Placed>);

fn wanted(guests: &BTreeMap<String, Guest>, table: &RouteTable, host: &Links) -> Placed {
    let mut placed = Placed::new();
    let of_port = |only| Interlock {
        marks: RULES_MARK,
        only,
    };
    // The host may route by the marks of other programs, so the table leaves them as they are, and they count too.
    let of_bridge = |only| Interlock {
        marks: u32::MAX,
        only,
    };
    let proxy = (table.range.v4()).and_then(|ip| Cidr::new(ip.into(), VipRange::V4_PREFIX));
    for guest in guests.values() {
        for port in guest.ports.iter().filter(|port| host.has(port)) {
            if guest.guard.callers.is_some() {
                placed.insert(port.index, of_port(None));
            }
            if !guest.guard.egress.is_empty() {
                placed.insert(port.bridge, of_bridge(None));
            }
            // A container could forge its address towards the proxy, or towards other hosts.
            if proxy.is_some() && !table.guards.networks.is_empty() {
                placed.entry(port.bridge).or_insert(of_bridge(proxy));
            }
            if share_network(&guest.networks, &table.guards.networks) {
                let ipv4 = Cidr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
                let uplinks = host.ports_of(port.bridge, &UPLINKS);
                placed.extend(uplinks.map(|uplink| (uplink, of_port(ipv4))));
            }
        }
    }
    placed
}

impl Interlocks {
    /// Removes those that are no longer needed. Call it before the tables stop marking their packets.
    pub(super) async fn release(
        &mut self,
        guests: &BTreeMap<String, Guest>,
        table: &RouteTable,
    ) -> Result<(), String> {
        let host = links::of_host().await?;
        let wanted = wanted(guests, table, &host);
        let is_there = |index: &u32| self.0.as_ref().is_none_or(|all| all.contains_key(index));
        let unused = host.bridged().into_iter();
        let unused = unused.filter(|(index, _)| is_there(index) && !wanted.contains_key(index));
        let lines = unused.map(|(_, (device, hook))| Interlock::remove(device, hook));
        tools::batch_each("tc", &Vec::from_iter(lines)).await;
        let known = self.0.get_or_insert_default();
        known.retain(|index, _| wanted.contains_key(index));
        Ok(())
    }

    /// Adds the missing ones, or with `all` every one. Call it once the tables mark their packets.
    pub(super) async fn engage(
        &mut self,
        guests: &BTreeMap<String, Guest>,
        table: &RouteTable,
        all: bool,
    ) -> Result<(), String> {
        let host = links::of_host().await?;
        let (wanted, devices) = (wanted(guests, table, &host), host.bridged());
        let known = self.0.get_or_insert_default();
        let missing = wanted.iter();
        let missing = missing.filter(|(index, one)| all || known.get(index) != Some(one));
        let lines = missing.filter_map(|(index, one)| {
            let (device, hook) = devices.get(index)?;
            Some(one.add(device, hook))
        });
        let added = tools::batch("tc", &Vec::from_iter(lines.flatten())).await;
        // After an error, any of them may exist.
        self.0 = added.is_ok().then_some(wanted);
        added
    }
}
