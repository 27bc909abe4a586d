//! ACME Renewal Information (ARI, RFC 9773): the authority says when to renew a certificate. That is usually the normal
//! renewal time, but immediately if the authority has to revoke it.
//!
//! Only the nodes that would order the new certificate ask, and they all choose the same moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::bundle::Bundle;
use super::{Certificates, acme, now, plan};

/// Interval between checks for due queries.
const LOOK: Duration = Duration::from_secs(600);

/// Bounds on the seconds until a certificate's window is queried again, whatever the authority suggests, and the delay
/// after a failure.
const SOONEST: u64 = 3_600;
const LATEST: u64 = 86_400;
const AFTER_FAILURE: u64 = 21_600;

pub(super) async fn run(certificates: Arc<Certificates>, stop: CancellationToken) {
    // Keyed by name and the certificate's creation time.
    let mut next: BTreeMap<(String, u64), u64> = BTreeMap::new();
    loop {
        let ordered = certificates.ordered();
        next.retain(|(name, made), _| ordered.get(name).is_some_and(|b| b.made == *made));
        for (name, bundle) in ordered {
            let key = (name, bundle.made);
            if next.get(&key).is_some_and(|at| now() < *at) {
                continue;
            }
            let wait = certificates.ask_for_renewal(&key.0, &bundle).await;
            next.insert(key, now() + wait);
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(LOOK) => {}
        }
    }
}

impl Certificates {
    /// The ACME certificates that this node would renew.
    fn ordered(&self) -> BTreeMap<String, Bundle> {
        let all = self.with_state(|state| state.bundles.clone());
        let mine = |name: &str| {
            let order = plan::order(name, self.members(), 0);
            order
                .iter()
                .take(plan::TURNS)
                .any(|node| *node == self.me())
        };
        let ordered = all.into_iter();
        ordered
            .filter(|(name, bundle)| bundle.by == acme::BY && mine(name))
            .collect()
    }

    /// Queries and records a certificate's renewal time. Returns the seconds until the next query.
    async fn ask_for_renewal(&self, name: &str, bundle: &Bundle) -> u64 {
        let Some((config, account)) = self.account() else {
            return AFTER_FAILURE;
        };
        match acme::window(&config, account, bundle).await {
            Ok((window, again)) => {
                let at = moment(name, window);
                self.with_state(|state| {
                    // A newer certificate may have arrived in the meantime.
                    if state.bundles.get(name) == Some(bundle) {
                        state.renewals.insert(name.to_owned(), at);
                    }
                });
                again.clamp(SOONEST, LATEST)
            }
            Err(reason) => {
                tracing::debug!(reason, name, "the authority does not say when to renew");
                AFTER_FAILURE
            }
        }
    }
}

/// Picks a moment in the window. It is the same on all nodes and differs between names.
fn moment(name: &str, (from, until): (u64, u64)) -> u64 {
    let hash = blake3::hash(name.as_bytes());
    let [a, b, c, d, ..] = *hash.as_bytes();
    let drawn = u64::from(u32::from_le_bytes([a, b, c, d]));
    from + until.saturating_sub(from) * drawn / (u64::from(u32::MAX) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_choose_one_moment_of_the_window() {
        let window = (1_000, 2_000);
        let moments = ["a.org", "b.org", "c.org"].map(|name| moment(name, window));
        assert!(moments.iter().all(|at| (1_000..2_000).contains(at)));
        assert!(moments[0] != moments[1] || moments[1] != moments[2]);
        assert_eq!(moment("a.org", window), moments[0]);
        assert_eq!(moment("a.org", (5, 5)), 5, "at once");
    }
}
