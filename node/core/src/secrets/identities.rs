//! Decides which node gets a certificate for which service, which authorities count, and when a certificate is renewed.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Issuer, Service};
use dunlin_state::model::{NodeId, ServiceIdentity, ServiceKey, ServiceSpec};
use dunlin_trust::{PublicKey, Role};

use super::View;
use super::entitled::holds_slot_with;
use crate::cluster::Cluster;
pub use crate::io::secrets::{IdentityState, IdentityStates};

/// The age at which even a long-lived certificate is renewed, so that most of its time is left when a link fails.
const LATEST_RENEWAL_MS: u64 = 7 * 86_400_000;

/// The service that a replica's certificate names: the runs of a job share the job's.
pub fn subject<'a>(key: &'a ServiceKey, desired: &'a Desired) -> &'a ServiceKey {
    let run = desired
        .services
        .get(key)
        .and_then(|service| service.jobs.run.as_ref());
    run.map_or(key, |run| &run.job)
}

/// A service's request. During a rollout, that of the previous revision still counts.
pub fn request_of(service: &Service) -> Option<ServiceIdentity> {
    let mut previous = service.rollout.previous.iter();
    service
        .spec
        .identity
        .or_else(|| previous.find_map(|previous| previous.spec.identity))
}

fn is_revoked(node: NodeId, desired: &Desired) -> bool {
    desired
        .trust
        .revoked
        .contains_key(&PublicKey(*node.as_bytes()))
}

/// The subjects for which a node may have a certificate, each with its lifetime in milliseconds. The node must be in
/// the namespace's pools. It must also hold a slot, or belong to the site of an instance, where it may have to take
/// over without a link.
pub(crate) fn grants(
    node: NodeId,
    cluster: &Cluster,
    desired: &Desired,
) -> BTreeMap<ServiceKey, u64> {
    if is_revoked(node, desired) {
        return BTreeMap::new();
    }
    let used = &BTreeSet::new();
    let view = View {
        cluster,
        desired,
        used,
    };
    let claims = cluster
        .register(node)
        .into_iter()
        .flat_map(|register| &register.report.claims);
    let claimed = BTreeSet::from_iter(claims.map(|claim| &claim.slot.service));
    let asks = |spec: &ServiceSpec| spec.identity.is_some();
    let held = claimed
        .into_iter()
        .filter_map(|key| desired.services.get_key_value(key))
        .filter(|(key, service)| {
            request_of(service).is_some() && holds_slot_with(node, key, asks, view)
        });
    let is_leaf = desired.fleet.host(node).is_some_and(|host| host.is_leaf);
    held.chain(desired.instances_on(node))
        .filter(|(key, _)| desired.trust.may_run(node, key.namespace()))
        .filter_map(|(key, service)| {
            let lifetime = request_of(service)?.lifetime_ms(is_leaf || key.is_instance());
            Some((subject(key, desired).clone(), lifetime))
        })
        .collect()
}

/// The authorities of the trust bundle, oldest first: replicas are most likely to have loaded that one. A leaf does not
/// know the roles of other nodes, and relies on an admin's node to withdraw the authority of a former admin.
pub fn issuers(desired: &Desired, is_leaf: bool) -> Vec<(NodeId, Issuer)> {
    let counts = |node: NodeId| {
        !is_revoked(node, desired) && (is_leaf || *desired.trust.role_of(node) == Role::Admin)
    };
    let all = desired
        .trust
        .settings
        .issuers()
        .filter(|(node, _)| counts(*node));
    let mut all = Vec::from_iter(all.map(|(node, issuer)| (node, issuer.clone())));
    all.sort_by_key(|(node, issuer)| (issuer.since, *node));
    all
}

/// The DNS names of a certificate. They all lie below the service's own full name. Aliases, host names and short
/// names are left out, since a service of any namespace can choose them.
pub fn dns_names(service: &ServiceKey, suffix: &str) -> [String; 2] {
    let full = format!("{}.{}.{suffix}", service.name(), service.namespace());
    let below = format!("*.{full}");
    [full, below]
}

/// The times of a certificate, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Validity {
    /// By this node's clock, so that a wrong clock causes no flood of renewals.
    pub received: u64,
    pub until: u64,
    pub lifetime: u64,
}

impl Validity {
    /// Whether to ask for a new certificate, if the service now wants this lifetime.
    pub fn is_due(self, lifetime: u64, now: u64) -> bool {
        let renewal = (self.lifetime / 3).min(LATEST_RENEWAL_MS);
        // A clock that was set back says nothing about the age.
        lifetime != self.lifetime
            || now
                .checked_sub(self.received)
                .is_none_or(|age| age >= renewal)
    }

    pub fn is_ending(self, now: u64) -> bool {
        self.until.saturating_sub(now) < self.lifetime / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn a_certificate_is_renewed_long_before_a_warning() {
        for (lifetime, renewal, warning) in [(6, 2, 4), (90, 7, 60)] {
            let (received, lifetime) = (100 * DAY, lifetime * DAY);
            let validity = Validity {
                received,
                until: received + lifetime,
                lifetime,
            };
            let (renewal, warning) = (received + renewal * DAY, received + warning * DAY);
            assert!(!validity.is_due(lifetime, renewal - 1) && validity.is_due(lifetime, renewal));
            assert!(!validity.is_ending(warning) && validity.is_ending(warning + 1));
            assert!(
                validity.is_due(DAY, received),
                "the service wants another lifetime"
            );
            assert!(
                validity.is_due(lifetime, received - 1),
                "the clock was set back"
            );
        }
    }
}
