//! What a project runs, in the terms of its user, and which changes of that are risky.

use std::collections::BTreeMap;

pub(super) const DB: &str = "db";
pub(super) const WEB: &str = "web";
pub(super) const API: &str = "api";
/// The user adds this service to the file, and drops it again.
pub(super) const MAILER: &str = "mailer";
/// The service of a profile.
pub(super) const TOOLS: &str = "tools";
pub(super) const MIGRATE: &str = "migrate";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) number: u16,
    pub(super) is_public: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Service {
    pub(super) version: String,
    pub(super) crashes: bool,
    /// The database's password, in a variable of its own or in a URL.
    pub(super) password: Option<String>,
    pub(super) greeting: Option<String>,
    /// Whether the override file has taken effect.
    pub(super) is_production: bool,
    pub(super) port: Option<Port>,
    pub(super) has_route: bool,
    pub(super) volume: Option<String>,
}

pub(super) type Release = BTreeMap<String, Service>;

/// Whether a command must be refused until the user accepts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Consent {
    Needless,
    /// A user could expect either.
    Open,
    Needed,
}

impl Consent {
    pub(super) fn when(self, holds: bool) -> Self {
        if holds { self } else { Self::Needless }
    }
}

impl Service {
    pub(super) fn widens_to(&self, next: &Self) -> bool {
        let ports = self.port.zip(next.port);
        ports.is_some_and(|(now, next)| !now.is_public && next.is_public)
    }

    fn closes_in(&self, next: &Self) -> bool {
        (self.port.is_some() && next.port.is_none()) || (self.has_route && !next.has_route)
    }

    fn consent_to(&self, next: &Self) -> Consent {
        let is_emptied =
            |now: &Option<String>, next: &Option<String>| now != next && is_empty(next);
        let is_risky = is_emptied(&self.password, &next.password)
            || is_emptied(&self.greeting, &next.greeting)
            || self.widens_to(next)
            || self.volume != next.volume;
        // A client alone may get the password that its database has had all along.
        let of_password = if self.volume.is_some() {
            Consent::Needed
        } else {
            Consent::Open
        };
        let of_password = of_password.when(self.password != next.password);
        Consent::Needed.when(is_risky).max(of_password)
    }
}

fn is_empty(value: &Option<String>) -> bool {
    value.as_deref() == Some("")
}

pub(super) fn consent(now: &Release, next: &Release) -> Consent {
    // A new service may be meant to replace a port or route.
    let may_replace = next
        .iter()
        .any(|(name, next)| !now.contains_key(name) && (next.has_route || next.port.is_some()));
    let each = next.iter().map(|(name, next)| match now.get(name) {
        Some(now) if now.closes_in(next) && !may_replace => Consent::Needed,
        Some(now) if now.closes_in(next) => now.consent_to(next).max(Consent::Open),
        Some(now) => now.consent_to(next),
        None if now.is_empty() => Consent::Needed.when(is_empty(&next.password)),
        None => Consent::Open.when(is_empty(&next.password)),
    });
    each.max().unwrap_or(Consent::Needless)
}

pub(super) fn is_healthy(release: &Release) -> bool {
    release.values().all(|service| !service.crashes)
}

/// The release with the passwords of `present`.
pub(super) fn with_passwords(release: &Release, present: &Release) -> Release {
    let mut release = release.clone();
    for (name, service) in &mut release {
        if let Some(present) = present.get(name) {
            service.password.clone_from(&present.password);
        }
    }
    release
}

pub(super) fn differences(wanted: &Release, found: &Release) -> Vec<String> {
    let surplus = found.keys().filter(|name| !wanted.contains_key(*name));
    let wrong = wanted
        .iter()
        .filter(|(name, service)| found.get(*name) != Some(service))
        .map(|(name, service)| format!("{name} is {:?} in place of {service:?}", found.get(name)));
    wrong
        .chain(surplus.map(|name| format!("{name} exists")))
        .collect()
}
