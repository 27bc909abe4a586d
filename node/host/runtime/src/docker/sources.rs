//! Maps an address to its container and to the networks of the container's service.
//!
//! The daemon records the containers that it starts or adopts. A connection may arrive before the record, so an unknown
//! container address is looked up in the engine, once for all waiting connections. Foreign containers are cached
//! briefly, so that they do not keep the engine busy.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bollard::models::{ContainerSummary, EndpointSettings};
use dunlin_state::model::Networks;
use tracing::debug;

use super::Inner;

/// How long an address is cached as belonging to a foreign container. Addresses are assigned in sequence, so it is
/// unlikely to be reassigned to a replica within this time.
const STRANGE: Duration = Duration::from_secs(2);

/// Maximum number of cached addresses of foreign containers.
const MAX_UNKNOWN: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Sources {
    known: Mutex<BTreeMap<IpAddr, Source>>,
    unknown: Mutex<BTreeMap<IpAddr, Instant>>,
    asking: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone)]
struct Source {
    container: String,
    networks: Arc<Networks>,
}

impl Sources {
    /// The networks of the container that has this address.
    pub(super) fn get(&self, address: IpAddr) -> Option<Arc<Networks>> {
        let known = lock(&self.known);
        known.get(&address).map(|s| Arc::clone(&s.networks))
    }

    pub(super) fn note(
        &self,
        container: &str,
        addresses: impl IntoIterator<Item = IpAddr>,
        networks: &Networks,
    ) {
        let networks = Arc::new(networks.clone());
        let mut known = lock(&self.known);
        for address in addresses {
            let source = Source {
                container: container.to_owned(),
                networks: Arc::clone(&networks),
            };
            known.insert(address, source);
        }
    }

    /// Forgets an ended container, because its addresses may be reused.
    pub(super) fn forget(&self, container: &str) {
        lock(&self.known).retain(|_address, source| source.container != container);
    }

    fn is_strange(&self, address: IpAddr, since: Option<Instant>) -> bool {
        let seen = lock(&self.unknown).get(&address).copied();
        seen.is_some_and(|seen| seen.elapsed() < STRANGE && since.is_none_or(|since| seen >= since))
    }

    fn note_unknown(&self, address: IpAddr) {
        let mut unknown = lock(&self.unknown);
        if unknown.len() >= MAX_UNKNOWN {
            unknown.clear();
        }
        unknown.insert(address, Instant::now());
    }
}

impl Inner {
    /// The networks of this node's container with this address. Asks the engine if the address is not recorded.
    pub(super) async fn source(&self, address: IpAddr) -> Option<Arc<Networks>> {
        let sources = &self.sources;
        if let Some(networks) = sources.get(address) {
            return Some(networks);
        }
        if sources.is_strange(address, None) {
            return None;
        }
        let begun = Instant::now();
        let _one = sources.asking.lock().await;
        // Another task may have asked the engine while this one was waiting.
        if let Some(networks) = sources.get(address) {
            return Some(networks);
        }
        if sources.is_strange(address, Some(begun)) {
            return None;
        }
        let engine = self.client()?;
        match engine.list(&self.owner.filter()).await {
            Ok(list) => list.into_iter().for_each(|c| self.note_listed(c)),
            Err(error) => debug!(%error, "containers cannot be listed"),
        }
        let found = sources.get(address);
        if found.is_none() {
            sources.note_unknown(address);
        }
        found
    }

    /// A program may call before the engine lists its container as running, so this waits for the starts under way.
    pub(super) async fn caller(&self, address: IpAddr) -> Option<Arc<Networks>> {
        let starting = self.guarding.being_started();
        while self.sources.get(address).is_none()
            && !starting.is_disjoint(&self.guarding.being_started())
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if !starting.is_empty() {
            lock(&self.sources.unknown).remove(&address);
        }
        self.source(address).await
    }

    fn note_listed(&self, container: ContainerSummary) {
        if !container.state.is_some_and(super::follow::is_alive) {
            return;
        }
        let labels = container.labels.unwrap_or_default();
        let (Some(labelled), Some(id)) = (self.owner.read(&labels, None), container.id) else {
            return;
        };
        let ends = container.network_settings.and_then(|s| s.networks);
        let ends = ends.unwrap_or_default();
        let networks = labelled.service.calls_from(labelled.networks);
        self.sources
            .note(&id, ends.values().flat_map(addresses), &networks);
    }
}

pub(super) fn addresses(end: &EndpointSettings) -> impl Iterator<Item = IpAddr> + use<> {
    let texts = [end.ip_address.clone(), end.global_ipv6_address.clone()];
    texts.into_iter().flatten().filter_map(|t| t.parse().ok())
}

/// Ignores poisoning, because no code panics while it holds the lock.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_a_containers_until_it_ends() {
        let sources = Sources::default();
        let (one, two): (IpAddr, IpAddr) = ([172, 17, 0, 2].into(), [172, 18, 0, 2].into());
        let back = Networks::from(["shop/back".to_owned()]);
        let front = Networks::from(["shop/front".to_owned()]);
        sources.note("a", [one, two], &back);
        assert_eq!(sources.get(two).as_deref(), Some(&back));
        // The engine has reassigned one address before the first container's exit was seen.
        sources.note("b", [one], &front);
        sources.forget("a");
        assert_eq!(sources.get(one).as_deref(), Some(&front));
        assert_eq!(sources.get(two), None);
    }

    #[test]
    fn an_outsider_is_one_for_those_that_came_before_it_was_seen() {
        let sources = Sources::default();
        let address: IpAddr = [172, 17, 0, 9].into();
        let before = Instant::now();
        assert!(!sources.is_strange(address, None));
        sources.note_unknown(address);
        assert!(sources.is_strange(address, None) && sources.is_strange(address, Some(before)));
        let later = Instant::now() + Duration::from_secs(1);
        assert!(!sources.is_strange(address, Some(later)));
    }
}
