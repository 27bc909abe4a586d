//! Determines which addresses belong to containers on this host: those in the engine's bridge networks. Other kinds of
//! networks extend beyond the host, so their addresses may belong to any machine.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bollard::models::Network;
use bollard::query_parameters::ListNetworksOptions;
use dunlin_state::model::Cidr;
use tokio::sync::{Notify, watch};
use tracing::debug;

use super::{Engine, segments};

/// Minimum interval between network listings, however many unknown peers send requests.
const PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of cached subnets: more than a host has room for.
const MAX_SUBNETS: usize = 4_096;

/// Subnets of the engine's networks, as last listed.
#[derive(Debug, Default)]
pub(super) struct Networks {
    newest: Mutex<Listing>,
    /// Whether a listing has ever succeeded.
    are_known: AtomicBool,
    listed: Mutex<Option<Instant>>,
    wanted: Notify,
    /// The subnets that no network of the cluster should get, since this host uses them otherwise.
    pub(super) taken: watch::Sender<Vec<Cidr>>,
}

#[derive(Debug, Default)]
struct Listing {
    begun: Option<Instant>,
    subnets: Vec<Cidr>,
}

impl Networks {
    fn newest(&self) -> MutexGuard<'_, Listing> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Listings overlap. One that began before a bridge was made may end last, and must not make strangers of the
    /// bridge's first containers.
    fn note(&self, begun: Instant, subnets: Vec<Cidr>) {
        let begun = Some(begun);
        let mut newest = self.newest();
        if begun >= newest.begun {
            *newest = Listing { begun, subnets };
        }
        self.are_known.store(true, Ordering::Release);
    }

    /// Whether an address is in one of the networks. A miss requests a refresh, because the list may be stale.
    pub(super) fn contain(&self, address: IpAddr) -> bool {
        let newest = self.newest();
        let found = newest.subnets.iter().any(|subnet| subnet.contains(address));
        if !found {
            self.wanted.notify_one();
        }
        found
    }

    pub(super) fn all(&self) -> Vec<Cidr> {
        Cidr::joined(self.newest().subnets.iter().copied())
    }

    pub(super) fn are_known(&self) -> bool {
        self.are_known.load(Ordering::Acquire)
    }

    /// Completes when a refresh has been requested and the rate limit allows it.
    pub(super) async fn wanted(&self) {
        self.wanted.notified().await;
        let listed = *self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(listed) = listed {
            tokio::time::sleep_until((listed + PAUSE).into()).await;
        }
    }

    /// Updates the subnets from the engine's networks.
    pub(super) async fn list(&self, engine: &Engine) {
        let begun = Instant::now();
        *self.listed.lock().unwrap_or_else(PoisonError::into_inner) = Some(begun);
        // Before the list, so that a new bridge does not count as a route of the host.
        let of_host = super::subnets::of_host();
        match engine
            .client
            .list_networks(None::<ListNetworksOptions>)
            .await
        {
            Ok(networks) => {
                let taken = segments::taken(
                    engine,
                    &networks,
                    of_host.into_iter().map(|(subnet, _)| subnet),
                );
                if *self.taken.borrow() != taken {
                    self.taken.send_replace(taken);
                }
                let found = networks
                    .iter()
                    .flat_map(subnets)
                    .take(MAX_SUBNETS)
                    .collect();
                self.note(begun, found);
            }
            Err(error) => debug!(%error, "the engine's networks cannot be listed"),
        }
    }
}

fn subnets(network: &Network) -> Vec<Cidr> {
    if network.driver.as_deref() != Some("bridge") {
        return Vec::new();
    }
    let configs = network
        .ipam
        .iter()
        .flat_map(|ipam| ipam.config.iter().flatten());
    let texts = configs.filter_map(|config| config.subnet.as_deref());
    let subnets = texts.filter_map(|text| text.parse::<Cidr>().ok());
    // Prefix 0 would cover all addresses.
    subnets.filter(|subnet| subnet.prefix() > 0).collect()
}

#[cfg(test)]
mod tests {
    use bollard::models::{Ipam, IpamConfig};

    use super::*;

    fn network(driver: &str, subnet: &str) -> Network {
        let config = IpamConfig {
            subnet: Some(subnet.to_owned()),
            ..IpamConfig::default()
        };
        Network {
            driver: Some(driver.to_owned()),
            ipam: Some(Ipam {
                config: Some(vec![config]),
                ..Ipam::default()
            }),
            ..Network::default()
        }
    }

    #[test]
    fn a_slow_listing_does_not_undo_a_later_one() {
        let networks = Networks::default();
        let address = [10, 94, 0, 9].into();
        let first = Instant::now();
        networks.note(first + PAUSE, subnets(&network("bridge", "10.94.0.0/24")));
        networks.note(first, Vec::new());
        assert!(networks.contain(address));
        networks.note(first + 2 * PAUSE, Vec::new());
        assert!(!networks.contain(address));
    }

    #[test]
    fn bridges_hold_containers_and_other_networks_may_hold_anyone() {
        let networks = Networks::default();
        let lists = [
            network("bridge", "172.17.0.0/16"),
            network("bridge", "fd00:1::/64"),
            network("macvlan", "192.168.1.0/24"),
            network("bridge", "0.0.0.0/0"),
            network("bridge", "nonsense"),
        ];
        networks.note(Instant::now(), lists.iter().flat_map(subnets).collect());
        for (address, inside) in [
            ("172.17.255.1", true),
            ("::ffff:172.17.0.9", true),
            ("172.18.0.1", false),
            ("fd00:1::9", true),
            ("fd00:2::9", false),
            ("192.168.1.7", false),
            ("1.1.1.1", false),
        ] {
            assert_eq!(
                networks.contain(address.parse().unwrap()),
                inside,
                "{address}"
            );
        }
    }
}
