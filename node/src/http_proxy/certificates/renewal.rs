//! When an authority wants its certificates renewed (ARI, RFC 9773): mostly when the time comes anyway, but at once if
//! it has to revoke them.
//!
//! Only nodes ask that would order the new certificate, and all of them choose the same moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::bundle::Bundle;
use super::{Certificates, acme, now, plan};

/// Pause between two looks at what should be asked.
const LOOK: Duration = Duration::from_secs(600);

/// Seconds until an authority is asked about a certificate again, whatever it says; and after a failure.
const SOONEST: u64 = 3_600;
const LATEST: u64 = 86_400;
const AFTER_FAILURE: u64 = 21_600;

pub(super) async fn run(certificates: Arc<Certificates>, stop: CancellationToken) {
    // By name and by when the certificate was made.
    let mut next: BTreeMap<(String, u64), u64> = BTreeMap::new();
    while certificates.setup.acme.is_some() {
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
    /// The certificates of an authority that this node would renew.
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

    /// Notes when a certificate is to be renewed. Returns after how many seconds to ask again.
    async fn ask_for_renewal(&self, name: &str, bundle: &Bundle) -> u64 {
        let Some((config, account)) = self.account() else {
            return AFTER_FAILURE;
        };
        match acme::window(config, account, bundle).await {
            Ok((window, again)) => {
                let at = moment(name, window);
                self.with_state(|state| {
                    // A newer one may have come meanwhile.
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

/// A moment of the window, the same on all nodes and another one for each name.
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
