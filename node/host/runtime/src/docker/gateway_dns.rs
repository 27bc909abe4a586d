//! Lets a VPN container reach the DNS server at its gateway.
//!
//! Such a container lets packets out only to its own subnets, and the server's address lies outside of them. A rule of
//! the host translates the gateway's port 53, so the server needs no further socket and still sees which container asks.
//! The rule stays while the daemon is down, and goes with the gateway's bridge.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use bollard::models::{ContainerCreateBody, ContainerSummary};
use dunlin_workloads::Workload;
use tracing::warn;

use super::bridges::AttachedBridges;
use super::follow::is_alive;
use super::{Engine, Inner};
use crate::network::iptables;

/// Names the gateway of a container that needs the rule.
pub(super) const LABEL: &str = "io.dunlin.gateway-dns";

const TABLE: &str = "nat";
const CHAIN: &str = "PREROUTING";

impl Inner {
    /// The gateway at which this replica asks for names, if it needs one. Its rule is in place then.
    pub(super) async fn gateway_dns(
        &self,
        engine: &Engine,
        workload: &Workload,
        attached: Option<&AttachedBridges>,
    ) -> Option<Ipv4Addr> {
        let options = workload.spec.container.as_ref()?;
        let is_needed = options.manages_its_network() && options.network_mode.is_none();
        if !is_needed || engine.remote || engine.rootless || self.resolver.is_none() {
            return None;
        }
        let usual = AttachedBridges::default_bridge();
        let bridge = &attached.unwrap_or(&usual).first;
        let network = engine.client.inspect_network(bridge, None).await.ok()?;
        let gateway = network.ipam?.config?.into_iter().find_map(|config| {
            // Docker lists only a gateway that was asked for, and otherwise takes the first address.
            let first = || {
                let (address, _) = config
                    .ip_range
                    .as_ref()
                    .or(config.subnet.as_ref())?
                    .split_once('/')?;
                Some(Ipv4Addr::from_bits(
                    address.parse::<Ipv4Addr>().ok()?.to_bits() | 1,
                ))
            };
            config
                .gateway
                .as_ref()
                .and_then(|text| text.parse().ok())
                .or_else(first)
        })?;
        self.add_gateway_rules(gateway).await;
        Some(gateway)
    }

    /// Restores the rules of these containers, and removes those whose bridge or server is gone.
    pub(super) async fn keep_gateway_dns(&self, containers: &[ContainerSummary]) {
        let Some(resolver) = &self.resolver else {
            return;
        };
        let server = format!(" --to-destination {}", resolver.address);
        for rule in iptables::list(TABLE, CHAIN, &self.gateway_comment()).await {
            let gateway = rule
                .split_once(" -d ")
                .and_then(|(_, rest)| rest.split('/').next()?.parse().ok());
            if !rule.ends_with(&server) || !gateway.is_some_and(|ip| self.networks.contain(ip)) {
                iptables::remove(TABLE, &rule).await;
            }
        }
        let running = containers
            .iter()
            .filter(|one| one.state.is_some_and(is_alive));
        let gateways = running.filter_map(|one| one.labels.as_ref()?.get(LABEL)?.parse().ok());
        for gateway in BTreeSet::from_iter(gateways) {
            self.add_gateway_rules(gateway).await;
        }
    }

    async fn add_gateway_rules(&self, gateway: Ipv4Addr) {
        let Some(resolver) = &self.resolver else {
            return;
        };
        let comment = self.gateway_comment();
        for protocol in ["udp", "tcp"] {
            let rule = format!(
                "-d {gateway} -p {protocol} --dport 53 -j DNAT --to-destination {}",
                resolver.address
            );
            let run = async |verb| {
                let head = [
                    "-t",
                    TABLE,
                    verb,
                    CHAIN,
                    "-m",
                    "comment",
                    "--comment",
                    &comment,
                ];
                iptables::run(&Vec::from_iter(head.into_iter().chain(rule.split(' ')))).await
            };
            // First in the chain, since the engine may publish a container's port 53 on all addresses.
            if run("-C").await.is_none() && run("-I").await.is_none() {
                return warn!(%gateway, "iptables refuses the rule by which VPN containers resolve names");
            }
        }
    }

    /// Several daemons may share a host.
    fn gateway_comment(&self) -> String {
        format!("dunlin: names at the gateway, {}", self.owner.node_part())
    }
}

/// Puts the gateway before the container's other DNS servers. Podman's containers ask their gateway anyway.
pub(super) fn apply(gateway: Ipv4Addr, engine: &Engine, body: &mut ContainerCreateBody) {
    body.labels
        .get_or_insert_default()
        .insert(LABEL.to_owned(), gateway.to_string());
    if !engine.is_podman {
        let host = body.host_config.get_or_insert_default();
        host.dns
            .get_or_insert_default()
            .insert(0, gateway.to_string());
    }
}
