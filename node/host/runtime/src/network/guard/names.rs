//! Opens the addresses of host names that a container's egress lists, before the DNS server sends its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dunlin_state::model::rules::{Destination, matches_name};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

use super::filter::{INET, set_of_name};
use super::{Guest, KernelRules};
use crate::network::tools;

/// The kernel keeps an address for an hour. An answer within this time does not renew it, which saves a run of `nft`.
const FRESH: Duration = Duration::from_secs(600);

const MAX_FRESH: usize = 16_384;

/// Further answers are sent at once, and their addresses stay closed until the next query.
const MAX_WAITING: usize = 256;

/// Addresses taken from one answer.
const MAX_ADDRESSES: usize = 64;

pub(crate) struct Names {
    /// The patterns of each container that has some, by its addresses.
    patterns: Mutex<BTreeMap<IpAddr, BTreeSet<String>>>,
    fresh: Mutex<BTreeMap<(String, IpAddr), Instant>>,
    waiting: Arc<Semaphore>,
}

impl Default for Names {
    fn default() -> Self {
        Self {
            patterns: Mutex::default(),
            fresh: Mutex::default(),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
        }
    }
}

impl Names {
    pub(super) fn follow<'a>(&self, guests: impl Iterator<Item = &'a Guest>) {
        let mut all = BTreeMap::<IpAddr, BTreeSet<String>>::new();
        for guest in guests {
            for rule in guest.guard.egress.iter().flatten() {
                if let Destination::Name(pattern) = &rule.to {
                    for address in guest.addresses.keys() {
                        let patterns = all.entry((*address).into()).or_default();
                        patterns.insert(pattern.clone());
                    }
                }
            }
        }
        *lock(&self.patterns) = all;
    }

    /// Called after a load of the filter, which may have begun with empty sets.
    pub(super) fn forget(&self) {
        lock(&self.fresh).clear();
    }

    /// The sets and addresses that an answer adds.
    pub(crate) fn missing(
        &self,
        client: IpAddr,
        name: &str,
        addresses: &[IpAddr],
    ) -> Vec<(String, IpAddr)> {
        let (patterns, fresh) = (lock(&self.patterns), lock(&self.fresh));
        let patterns = patterns.get(&client).into_iter().flatten();
        patterns
            .filter(|pattern| matches_name(pattern, name))
            .flat_map(|pattern| {
                let addresses = addresses.iter().take(MAX_ADDRESSES);
                addresses.map(|ip| (set_of_name(pattern, ip.is_ipv6()), *ip))
            })
            .filter(|entry| fresh.get(entry).is_none_or(|at| at.elapsed() > FRESH))
            .collect()
    }

    pub(crate) fn has_patterns(&self, client: IpAddr) -> bool {
        lock(&self.patterns).contains_key(&client)
    }

    /// A place among the answers that wait for [`Self::open`]; `None` if all are taken.
    pub(crate) fn enqueue(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.waiting).try_acquire_owned().ok()
    }

    pub(crate) async fn open(
        &self,
        kernel: &KernelRules,
        client: IpAddr,
        name: &str,
        addresses: &[IpAddr],
    ) {
        let missing = self.missing(client, name, addresses);
        let mut script = String::new();
        for (set, address) in &missing {
            // Older kernels do not renew an element that is added again.
            for verb in ["add", "delete", "add"] {
                let _never = writeln!(script, "{verb} element {INET} {set} {{ {address} }}");
            }
        }
        if script.is_empty() {
            return;
        }
        if let Err(why) = tools::nft(&["-f", "-"], &script).await {
            return warn!(name, why, "the addresses of a name stay closed");
        }
        kernel.opened.add(&missing);
        let mut fresh = lock(&self.fresh);
        if fresh.len() >= MAX_FRESH {
            fresh.clear();
        }
        fresh.extend(missing.into_iter().map(|entry| (entry, Instant::now())));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
