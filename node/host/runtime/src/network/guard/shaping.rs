//! Token buckets for the bandwidth of containers.
//!
//! Each limited direction of a container has an IFB device with a bucket, and all of the container's ports pass their
//! packets through it. So its networks share the limit, and proxied, bridged and outside traffic all count.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use dunlin_state::model::rules::Bandwidth;
use serde_json::Value;
use tracing::warn;

use super::Guest;
use super::links::{self, Port};
use crate::network::CHECK_PORTS;
use crate::network::tools;

const PREFIX: &str = "dlbw";

/// The bucket holds the bytes of 20 ms, and at least a few packets.
const BURSTS_PER_SECOND: u64 = 50;
const MIN_BURST: u64 = 8 * 1024;

/// A queue must take the largest segment that a container's kernel sends at once.
const MIN_QUEUE: u64 = 128 * 1024;

/// The limits that the kernel has; `None` until this daemon has set them.
#[derive(Default)]
pub(super) struct Shaped(Option<BTreeMap<String, (Bandwidth, Vec<Port>)>>);

impl Shaped {
    /// Forgets the limits that another program has removed or changed, so that [`Self::follow`] sets them again.
    pub(super) async fn review(&mut self) {
        let Some(known) = self.0.as_mut().filter(|known| !known.is_empty()) else {
            return;
        };
        let mut lines = Vec::new();
        for (id, (limits, ports)) in known.iter() {
            for (hook, ..) in directions(id, *limits).filter(|(.., rate)| rate.is_some()) {
                let show = |port: &Port| format!("filter show dev {} {hook}\n", port.name);
                lines.extend(ports.iter().map(show));
            }
        }
        let qdiscs = tools::tc(&["-json", "qdisc", "show"], "").await;
        let qdiscs = qdiscs
            .ok()
            .and_then(|all| serde_json::from_str::<Vec<Value>>(&all).ok());
        let filters = tools::tc(&["-batch", "-"], &lines.concat()).await.ok();
        // A container may have ended meanwhile. The next review looks again.
        let Some((qdiscs, filters)) = qdiscs.zip(filters) else {
            return;
        };
        let mut replaced = Vec::new();
        known.retain(|id, (limits, ports)| {
            let mut is_whole = true;
            for (_, device, rate) in directions(id, *limits) {
                let Some(rate) = rate else { continue };
                let has_bucket = qdiscs.iter().any(|qdisc| is_bucket(qdisc, &device, rate));
                is_whole &= has_bucket && redirects(&filters, &device) == ports.len();
                // `tc` cannot replace a qdisc of another kind that has the same handle.
                replaced.extend((!has_bucket).then(|| format!("qdisc del dev {device} root")));
            }
            if !is_whole {
                warn!(
                    container = id,
                    "another program has removed a limit of bandwidth; it is restored"
                );
            }
            is_whole
        });
        tools::batch_each("tc", &replaced).await;
    }

    /// Returns whether it has replaced the filters of some ports.
    pub(super) async fn follow(
        &mut self,
        guests: &BTreeMap<String, Guest>,
    ) -> Result<bool, String> {
        let limited = guests
            .iter()
            .filter(|(_, guest)| !guest.guard.bandwidth.is_unlimited());
        let wanted = BTreeMap::from_iter(
            limited.map(|(id, guest)| (id.clone(), (guest.guard.bandwidth, guest.ports.clone()))),
        );
        if self.0.as_ref() == Some(&wanted) {
            return Ok(false);
        }
        let (known, host) = (self.0.take().unwrap_or_default(), links::of_host().await?);
        let present = BTreeSet::from_iter(host.names().filter(|name| name.starts_with(PREFIX)));
        let mut unused = present.clone();
        let (mut devices, mut buckets) = (Vec::new(), Vec::new());
        for (id, guest) in guests {
            let is_current = wanted.contains_key(id) && known.get(id) == wanted.get(id);
            for (hook, device, rate) in directions(id, guest.guard.bandwidth) {
                let ports = guest.ports.iter().filter(|port| host.has(port));
                let exists = present.contains(&*device);
                if let Some(rate) = rate {
                    unused.remove(&*device);
                    if !is_current {
                        devices.push(match exists {
                            true => format!("link set {device} up"),
                            false => format!("link add {device} up type ifb"),
                        });
                        buckets.push(bucket(&device, rate));
                        buckets.extend(ports.flat_map(|port| redirect(port, hook, &device)));
                        buckets.extend(bypasses(guest, &host, hook));
                    }
                } else if exists {
                    // A redirect to a deleted device would drop every packet.
                    for Port { name, .. } in ports {
                        buckets.push(format!("qdisc replace dev {name} clsact"));
                        buckets.push(format!("filter del dev {name} {hook}"));
                    }
                }
            }
        }
        tools::batch("ip", &devices).await?;
        tools::batch("tc", &buckets).await?;
        let unused = unused.iter().map(|device| format!("link del {device}"));
        tools::batch("ip", &Vec::from_iter(unused)).await?;
        self.0 = Some(wanted);
        Ok(!buckets.is_empty())
    }
}

/// The hook, the device and the rate of each direction. What leaves the host's port enters the container.
fn directions(
    id: &str,
    limits: Bandwidth,
) -> impl Iterator<Item = (&'static str, String, Option<u64>)> {
    let both = [("egress", limits.inbound), ("ingress", limits.outbound)];
    (both.into_iter()).map(move |(hook, rate)| (hook, format!("{PREFIX}{hook:.1}{id:.10}"), rate))
}

/// Counts by the index of the action, because `tc` lists a port's filters of both directions under each hook.
fn redirects(filters: &str, device: &str) -> usize {
    let pattern = format!("to device {device})");
    let actions = filters.split(&pattern).skip(1);
    let indexes = actions.filter_map(|rest| rest.split_once("index ")?.1.split(' ').next());
    BTreeSet::from_iter(indexes).len()
}

/// The kernel keeps a rate in whole bytes.
fn is_bucket(qdisc: &Value, device: &str, rate: u64) -> bool {
    let bytes = qdisc["options"]["rate"].as_u64();
    qdisc["dev"] == device
        && qdisc["kind"] == "tbf"
        && bytes.is_some_and(|bytes| bytes.abs_diff(rate / 8) <= 1)
}

fn bucket(device: &str, rate: u64) -> String {
    let burst = (rate / 8 / BURSTS_PER_SECOND).max(MIN_BURST);
    let queue = (3 * burst).clamp(MIN_QUEUE, u32::MAX.into());
    format!(
        "qdisc replace dev {device} root handle 1: tbf rate {rate}bit burst {burst} limit {queue}"
    )
}

/// Lets the node's health checks pass the bucket. In its queue they would wait behind a download until they time out.
fn bypasses(guest: &Guest, host: &links::Links, hook: &str) -> Vec<String> {
    let (address, port) = if hook == "egress" {
        ("src", "sport")
    } else {
        ("dst", "dport")
    };
    let gateways = guest
        .addresses
        .values()
        .filter_map(|subnet| match subnet.address() {
            IpAddr::V4(first) => Some(Ipv4Addr::from_bits(first.to_bits() + 1)),
            IpAddr::V6(_) => None,
        });
    let lines = gateways.flat_map(|gateway| {
        let ports = guest.ports.iter().filter(|port| host.has(port));
        ports.map(move |Port { name, .. }| {
            let check = format!("match ip {address} {gateway}/32 match ip protocol 6 0xff match ip {port} {CHECK_PORTS} 0xff00");
            format!("filter add dev {name} {hook} prio 2 protocol ip u32 {check} classid 1:1")
        })
    });
    lines.collect()
}

/// The first priority is the interlock's, and the second that of [`bypasses`].
fn redirect(Port { name, .. }: &Port, hook: &str, device: &str) -> [String; 3] {
    [
        format!("qdisc replace dev {name} clsact"),
        format!("filter del dev {name} {hook}"),
        format!(
            "filter add dev {name} {hook} prio 3 protocol all u32 match u32 0 0 action mirred egress redirect dev {device}"
        ),
    ]
}
