//! Detects routing rules that other programs on the host have removed.
//!
//! Each sweep restores them. Until then, published ports hang for remote clients and containers in internal networks
//! can reach the internet, so users should learn which host needs different settings.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bollard::models::Network;
use tracing::{debug, warn};

use super::bridges::device_of;
use super::{Engine, Inner};
use crate::network::rules;
use crate::network::rules::Installed;

/// How long the loss of rules is reported to users.
const MEMORY: Duration = Duration::from_secs(24 * 3_600);

#[derive(Debug, Default)]
pub(super) struct LostRules(Mutex<State>);

#[derive(Debug, Clone, Default)]
struct State {
    /// The rules that existed after the last sweep. Not every host lets the daemon create them.
    left: Installed,
    /// When rules were last found missing.
    lost: Option<Instant>,
}

impl LostRules {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of [`Inner::rules`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RoutingRules {
    /// A description of each rule that is currently missing.
    pub missing: Vec<String>,
    /// How long ago rules were found missing that have since been restored.
    pub lost: Option<Duration>,
}

impl Inner {
    /// Checks whether the routing rules that this host's containers need are in place.
    pub(super) async fn rules(&self) -> RoutingRules {
        let Some(engine) = self.client().filter(|engine| !engine.remote) else {
            return RoutingRules::default();
        };
        let lost = self.lost.state().lost;
        RoutingRules {
            missing: self.missing(&engine).await,
            lost: lost.map(|at| at.elapsed()).filter(|ago| *ago < MEMORY),
        }
    }

    /// Whether any rule of the last sweep is gone. Unlike a sweep, this asks only the kernel.
    pub(super) async fn lacks_rules(&self) -> bool {
        let left = self.lost.state().left.clone();
        !left.is_empty()
            && rules::installed().await.is_ok_and(|now| {
                !now.returns.is_superset(&left.returns) || !now.seals.is_superset(&left.seals)
            })
    }

    /// Records whether rules are missing, just before they are restored.
    pub(super) async fn note_missing(&self, engine: &Engine) {
        let missing = self.missing(engine).await;
        if !missing.is_empty() {
            let missing = missing.join("; ");
            warn!(
                missing,
                "another program has removed routing rules; they are put back"
            );
            self.lost.state().lost = Some(Instant::now());
        }
    }

    /// Records which rules exist, after all have been restored.
    pub(super) async fn note_installed(&self, engine: &Engine) {
        if engine.remote {
            return;
        }
        if let Ok(installed) = rules::installed().await {
            self.lost.state().left = installed;
        }
    }

    async fn missing(&self, engine: &Engine) -> Vec<String> {
        let left = self.lost.state().left.clone();
        if engine.remote || left.is_empty() {
            return Vec::new();
        }
        let installed = match rules::installed().await {
            Ok(installed) => installed,
            Err(error) => {
                debug!(%error, "routing rules cannot be read");
                return Vec::new();
            }
        };
        let networks = self.bridges(engine).await.unwrap_or_default();
        gone((&left, &installed), &self.clients.returning(), &networks)
    }
}

/// Describes the containers and networks that need a rule and have lost it since the last sweep.
fn gone(
    (left, installed): (&Installed, &Installed),
    returning: &BTreeSet<Ipv4Addr>,
    networks: &[Network],
) -> Vec<String> {
    let returns = returning.iter().filter(|container| {
        left.returns.contains(*container) && !installed.returns.contains(*container)
    });
    let returns = returns.map(|container| {
        format!("answers of {container} to clients of other hosts do not come back")
    });
    let open = networks.iter().filter(|network| {
        let device = device_of(network);
        device.is_some_and(|d| left.seals.contains(&d) && !installed.seals.contains(&d))
    });
    let open = open.map(|network| {
        let name = network.name.as_deref().unwrap_or_default();
        format!("the internal network {name} is open to the outside")
    });
    returns.chain(open).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_that_were_there_are_missed() {
        let containers = [1, 2, 3].map(|n| Ipv4Addr::new(172, 30, 0, n));
        let network = |name: &str, device: &str| -> Network {
            let network = serde_json::json!({
                "Name": name, "Options": {"com.docker.network.bridge.name": device}
            });
            serde_json::from_value(network).unwrap()
        };
        let left = Installed {
            returns: containers[..2].iter().copied().collect(),
            seals: ["dl1".to_owned(), "dl2".to_owned()].into(),
        };
        let networks = [network("back", "dl1"), network("never", "dl3")];
        // The third was refused its rule, and the first has ended.
        let needed = containers[1..].iter().copied().collect();
        assert!(gone((&left, &left), &needed, &networks).is_empty());
        let missing = gone((&left, &Installed::default()), &needed, &networks);
        assert_eq!(missing.len(), 2, "{missing:?}");
        assert!(missing[0].contains("172.30.0.2") && missing[1].contains("back"));
    }
}
