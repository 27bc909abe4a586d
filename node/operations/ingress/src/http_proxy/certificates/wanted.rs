//! Determines which certificates this node needs, and which of its current ones are still good.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_api::tls::provider;
use dunlin_lb::http::Router;
use dunlin_state::model::{HttpCertificate, HttpRoute, ItemKey, NodeId, ServiceKey};
use dunlin_state::route::RouteTable;

use super::acme::ACCOUNT;
use super::authority::{self, AUTHORITY, SIGNED, WIDE_AUTHORITY};
use super::bundle::Bundle;
use super::members::{Membership, replaced_from};
use super::{Certificates, State, now};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    Secret(ItemKey),
    /// From ACME, whether or not this node can order it itself.
    Public,
    /// From the cluster's authority, as configured.
    Internal,
    /// From the cluster's authority, because no better certificate is available.
    Fallback,
}

/// Hosts, and where their certificates come from.
pub(super) type Needs = BTreeMap<String, Source>;

pub(super) fn needs(table: &RouteTable) -> Needs {
    let router = Router::new(table);
    let entries = router.entries();
    let needs = entries.filter_map(|entry| {
        let host = entry.route.host.clone();
        let source = source(&entry.service, &entry.route)?;
        (!host.is_empty()).then_some((host, source))
    });
    // If a host has several routes, the first one decides.
    let of_sites = table
        .site_hosts
        .iter()
        .filter(|(_, route)| !route.host.is_empty())
        .filter_map(|(service, route)| match source(service, route)? {
            // A site that lacks the secret falls back on the cluster's authority.
            Source::Secret(_) => Some((route.host.clone(), Source::Internal)),
            source => Some((route.host.clone(), source)),
        });
    let mut all = BTreeMap::new();
    for (host, source) in needs.chain(of_sites) {
        all.entry(host).or_insert(source);
    }
    all
}

fn source(service: &ServiceKey, route: &HttpRoute) -> Option<Source> {
    match route.certificate() {
        HttpCertificate::Off | HttpCertificate::Unknown => None,
        HttpCertificate::Internal => Some(Source::Internal),
        HttpCertificate::Acme => Some(Source::Public),
        HttpCertificate::Auto if is_public(&route.host) => Some(Source::Public),
        HttpCertificate::Auto => Some(Source::Fallback),
        HttpCertificate::Secret(name) => {
            let key = ItemKey::new(service.namespace(), name).ok();
            key.map(Source::Secret)
        }
    }
}

/// Whether a public authority may sign for a host.
fn is_public(host: &str) -> bool {
    let last = host.rsplit('.').next().unwrap_or_default();
    let number = last.bytes().all(|b| b.is_ascii_digit());
    let name = host.trim_start_matches("*.");
    name.contains('.') && !number && !authority::is_local(host)
}

pub(super) fn is_authority(name: &str) -> bool {
    [AUTHORITY, WIDE_AUTHORITY].contains(&name)
}

pub(super) struct Due {
    /// Each name with its index among all names.
    pub(super) names: Vec<(String, usize)>,
    /// Whether other names are due later.
    pub(super) waits: bool,
}

impl Certificates {
    /// Updates the set of hosts and the cluster's membership.
    pub(super) fn follow(&self, hosts: &Arc<Needs>) {
        let membership = self.membership();
        self.with_state(|state| {
            state.needs = Arc::clone(hosts);
            state.follow(membership);
        });
    }
}

impl State {
    pub(super) fn put(&mut self, name: String, bundle: Bundle) {
        match bundle.ready(&provider()) {
            // An authority is never renewed: devices trust it until it is replaced, and most nodes lack its key.
            _ if is_authority(&name) => drop(self.renewals.insert(name.clone(), u64::MAX)),
            Ok(ready) if name.starts_with(SIGNED) => {
                self.renewals.insert(name.clone(), ready.ask_again());
            }
            Ok(ready) => drop(self.renewals.insert(name.clone(), ready.renew())),
            Err(_bad) => {}
        }
        self.superseded.remove(&name);
        self.bundles.insert(name, bundle);
        self.edition += 1;
    }

    /// Updates the membership, and the removal records of this node's keys.
    pub(super) fn follow(&mut self, membership: Membership) {
        if !membership.is_known() {
            return;
        }
        if membership.removals() != self.membership.removals() {
            self.removal_heard = now();
        }
        self.membership = membership;
        let mut changed = false;
        for bundle in self.bundles.values_mut() {
            changed |= self.membership.note(bundle);
        }
        self.edition += u64::from(changed);
    }

    /// The name of the authority that signs for a host.
    pub(super) fn authority_of(&self, host: &str) -> &'static str {
        let first = self.bundles.get(AUTHORITY);
        let is_covered = first.is_none_or(|first| !first.is_local) || authority::is_local(host);
        if is_covered {
            AUTHORITY
        } else {
            WIDE_AUTHORITY
        }
    }

    /// The authority that signs for a host, if this node has its key.
    pub(super) fn signer(&self, host: &str) -> Option<&Bundle> {
        let authority = self.bundles.get(self.authority_of(host));
        authority.filter(|authority| !authority.key.is_empty())
    }

    /// Whether a host depends on the cluster's own authority for its certificate.
    fn is_internal(&self, host: &str, source: &Source) -> bool {
        match source {
            Source::Internal | Source::Fallback => true,
            Source::Public | Source::Secret(_) => {
                let shown = self.shown.get(host);
                shown.is_none_or(|shown| shown.by == authority::BY)
            }
        }
    }

    /// The names of the certificates that this node must fetch or create.
    fn wanted(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (host, source) in &*self.needs {
            // Every host can at least get a certificate from this authority.
            names.insert(AUTHORITY.to_owned());
            if *source == Source::Public {
                names.insert(host.clone());
            }
            if self.is_internal(host, source) {
                names.insert(self.authority_of(host).to_owned());
                if self.signer(host).is_none() {
                    names.insert(format!("{SIGNED}{host}"));
                }
            }
        }
        names
    }

    /// Whether a certificate needs no replacement. `place` is the name's index among all names.
    pub(super) fn is_fresh(&self, name: &str, place: usize, me: NodeId) -> bool {
        let Some(bundle) = self.bundles.get(name) else {
            return false;
        };
        let is_lost = self.membership.has_lost(bundle);
        if is_authority(name) {
            return !is_lost && (!bundle.key.is_empty() || !self.membership.admins.contains(&me));
        }
        if let Some(host) = name.strip_prefix(SIGNED) {
            let authority = self.bundles.get(self.authority_of(host));
            if is_lost || authority.is_some_and(|a| !authority::has_signed(a, bundle)) {
                return false;
            }
        }
        let is_due = is_lost && replaced_from(bundle.made, self.removal_heard, place) <= now();
        !is_due
            && !self.superseded.contains(name)
            && self.renewals.get(name).is_some_and(|at| now() < *at)
    }

    pub(super) fn due(&mut self, refresh: bool, me: NodeId) -> Due {
        let (names, now) = (self.wanted(), now());
        self.troubles.retain(|name, _| names.contains(name));
        self.unorderable.retain(|name| names.contains(name));
        self.superseded.retain(|name| names.contains(name));
        // Keep unused certificates until their renewal time, because the host may come back.
        let renewals = &self.renewals;
        self.bundles.retain(|name, _| {
            let is_kept = names.contains(name) || is_authority(name) || name.starts_with(ACCOUNT);
            is_kept || renewals.get(name).is_some_and(|at| now < *at)
        });
        let bundles = &self.bundles;
        self.renewals.retain(|name, _| bundles.contains_key(name));
        let mut due = Vec::new();
        for (place, name) in names.into_iter().enumerate() {
            let is_fresh = self.is_fresh(&name, place, me);
            if is_fresh {
                self.troubles.remove(&name);
            }
            let waits = self.troubles.get(&name).is_some_and(|t| now < t.again);
            if (!is_fresh && !waits) || (is_fresh && refresh) {
                due.push((name, place));
            }
        }
        let waits = !self.troubles.is_empty();
        Due { names: due, waits }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_the_internet_are_ordered() {
        for (host, public) in [
            ("app.example.org", true),
            ("example.org", true),
            ("app.lan", false),
            ("app", false),
            ("192.168.1.1", false),
            ("*.example.org", true),
            ("*.lan", false),
            ("shop.test", false),
            ("a.home.arpa", false),
        ] {
            assert_eq!(is_public(host), public, "{host}");
        }
    }
}
