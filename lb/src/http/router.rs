//! Chooses the service for a request. Pure: built from the route table alone.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use dunlin_model::route::{RouteTable, ServiceRoute};
use dunlin_model::{HttpCondition, HttpPatterns, HttpRoute, HttpStep, Protocol, ServiceKey};

use super::path;
use crate::proxy::PortKey;

#[derive(Debug, Clone, Copy)]
pub struct Asked<'a> {
    /// The requested host, in lower case and without a port.
    pub host: &'a str,
    /// The path as received, still percent-encoded.
    pub path: &'a str,
    pub query: Option<&'a str>,
    pub method: &'a str,
    pub headers: &'a dyn Headers,
    pub client: IpAddr,
}

pub trait Headers: std::fmt::Debug + Sync {
    /// Whether there is a header of this name with this value.
    fn has(&self, name: &str, value: &str) -> bool;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub service: ServiceKey,
    /// Its port; `None` when it has no TCP port yet.
    pub port: Option<PortKey>,
    pub route: HttpRoute,
    /// Whether this release understands the whole route. If not, the route is not served.
    pub known: bool,
    /// Index of the route's counters.
    pub number: usize,
    /// Its conditions, for paths in their normal form and in their loosest one.
    rules: [Rule; 2],
    patterns: HttpPatterns,
}

/// The conditions that a request must meet.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    /// The required path prefix.
    path: String,
    when: Vec<HttpCondition>,
}

/// A request's route, and the path that the service gets in place of the original.
#[derive(Debug, PartialEq, Eq)]
pub struct Found<'r> {
    pub entry: &'r Arc<Entry>,
    pub path: Option<String>,
}

/// Some programs would interpret this path as one that other rules cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AmbiguousPath;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Router {
    hosts: BTreeMap<String, Host>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Host {
    /// The namespace that owns the host name.
    namespace: String,
    /// In the order in which they are tried.
    entries: Vec<Arc<Entry>>,
}

impl Router {
    /// Builds the routes of a table.
    ///
    /// A change that gives one host to two namespaces is refused, but two sides of a partition may each accept one. The
    /// alphabetically first namespace then owns the host on all nodes.
    pub fn new(table: &RouteTable) -> Self {
        let mut hosts: BTreeMap<String, Host> = BTreeMap::new();
        // Ordered by namespace.
        for (service, route) in &table.services {
            for http in &route.traffic.http {
                let host = hosts.entry(http.host.clone()).or_insert_with(|| Host {
                    namespace: service.namespace().to_owned(),
                    entries: Vec::new(),
                });
                if host.namespace == service.namespace() {
                    let patterns = HttpPatterns::of(&http.when);
                    let entry = Entry {
                        service: service.clone(),
                        port: port(service, route, http.port),
                        known: http.is_known() && patterns.is_some(),
                        rules: [path::of_rule, path::of_rule_loosely]
                            .map(|form| Rule::new(http, form)),
                        patterns: patterns.unwrap_or_default(),
                        route: http.clone(),
                        number: 0,
                    };
                    host.entries.push(Arc::new(entry));
                }
            }
        }
        for host in hosts.values_mut() {
            host.hand_over(table);
            // A stable sort, so that on equal rank the alphabetically first service wins on every node.
            host.entries
                .sort_by_key(|entry| std::cmp::Reverse(entry.route.rank()));
            host.drop_unreachable();
        }
        let all = hosts.values_mut().flat_map(|host| &mut host.entries);
        for (number, entry) in all.enumerate() {
            Arc::make_mut(entry).number = number;
        }
        Self { hosts }
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    /// All routes, ordered by host.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.hosts.values().flat_map(|host| &host.entries)
    }

    /// The routes of the closest matching host: exact, then wildcard, then default.
    pub fn of_host(&self, name: &str) -> &[Arc<Entry>] {
        let below = || name.split_once('.').map(|(_, rest)| ["*.", rest].concat());
        let exact = self.hosts.get(name);
        let found = exact.or_else(|| self.hosts.get(&below()?));
        found
            .or_else(|| self.hosts.get(""))
            .map_or(&[], |host| &host.entries)
    }

    /// Finds the route of a request, however its path is spelled.
    ///
    /// If routes depend on paths, the service gets the original path only when every interpretation of it leads to the
    /// same route. Otherwise it gets the normal form.
    ///
    /// # Errors
    /// If a program could still interpret the path as a better protected one.
    pub fn find(&self, asked: &Asked<'_>) -> Result<Option<Found<'_>>, AmbiguousPath> {
        let entries = self.of_host(asked.host);
        let of = |path, form: usize| {
            let asked = Asked { path, ..*asked };
            entries.iter().find(|entry| entry.fits(&asked, form))
        };
        let as_sent = |entry| Found { entry, path: None };
        if path::is_plain(asked.path) || !entries.iter().any(|entry| entry.depends_on_path()) {
            return Ok(of(asked.path, 0).map(as_sent));
        }
        let (normal, had_dots) = path::normal(asked.path);
        let loosest = path::loosest(&normal).ok_or(AmbiguousPath)?;
        let Some(entry) = of(&normal, 0) else {
            return Ok(None);
        };
        match of(&loosest, 1) {
            Some(other) if other.is_as_open_as(entry) => {}
            Some(_) | None => return Err(AmbiguousPath),
        }
        let is_same = !had_dots && !entry.uses_path() && {
            let as_written = of(asked.path, 0);
            as_written.is_some_and(|other| other.number == entry.number)
        };
        Ok(Some(match is_same {
            true => as_sent(entry),
            false => Found {
                entry,
                path: Some(normal.into_owned()),
            },
        }))
    }
}

impl Host {
    /// Of an outgoing route and its successor, keeps the one that serves now. The successor's turn comes when it has a
    /// ready replica, or when the old service has none.
    fn hand_over(&mut self, table: &RouteTable) {
        let serves = |entry: &Entry| {
            let route = table.services.get(&entry.service);
            let Some((route, port)) = route.zip(entry.port.as_ref()) else {
                return false;
            };
            // A replica without declared ports is ready before it listens.
            let mut ends = route.backends.iter().flat_map(|backend| &backend.endpoints);
            route.wakes || ends.any(|end| end.at(port.protocol, port.target).is_some())
        };
        let precedence = |entry: &Entry| match (serves(entry), entry.route.outgoing) {
            (true, false) => 3,
            (true, true) => 2,
            (false, false) => 1,
            (false, true) => 0,
        };
        if !self.entries.iter().any(|entry| entry.route.outgoing) {
            return;
        }
        let all = self.entries.clone();
        self.entries.retain(|entry| {
            !all.iter().any(|other| {
                (other.route.outgoing || entry.route.outgoing)
                    && other.route.is_same_as(&entry.route)
                    && precedence(other) > precedence(entry)
            })
        });
    }

    /// Drops the routes whose requests all go to another service, so that no list shows them as served.
    fn drop_unreachable(&mut self) {
        let mut kept: Vec<Arc<Entry>> = Vec::new();
        for entry in self.entries.drain(..) {
            let takes_all = |earlier: &Arc<Entry>| {
                earlier.service != entry.service && earlier.route.covers(&entry.route)
            };
            if !kept.iter().any(takes_all) {
                kept.push(entry);
            }
        }
        self.entries = kept;
    }
}

impl Entry {
    /// Whether the route matches the request. `form` says whether the path is in normal form (0) or loosest form (1).
    fn fits(&self, asked: &Asked<'_>, form: usize) -> bool {
        self.rules[form].fits(asked)
            && self.patterns.fit_host(asked.host)
            && self.patterns.fit_path(asked.path)
    }

    /// Whether the route's steps rewrite the path or pass it to an auth service.
    fn uses_path(&self) -> bool {
        let mut steps = self.route.steps.iter();
        steps.any(|step| {
            matches!(
                step,
                HttpStep::ReplacePath { .. }
                    | HttpStep::StripPrefix { .. }
                    | HttpStep::AddPrefix { .. }
                    | HttpStep::ForwardAuth { .. }
            )
        })
    }

    fn depends_on_path(&self) -> bool {
        let is_path = |condition: &HttpCondition| {
            matches!(
                condition,
                HttpCondition::Path { .. }
                    | HttpCondition::PathPrefix { .. }
                    | HttpCondition::PathMatches { .. }
            )
        };
        !self.route.path.is_empty() || self.route.when.iter().any(is_path) || self.uses_path()
    }

    /// Whether this route admits every request that `other` admits.
    fn is_as_open_as(&self, other: &Self) -> bool {
        let is_open = self.known && self.route.steps.is_empty() && self.route.when.is_empty();
        is_open
            || self.number == other.number
            || self.service == other.service && self.route.steps == other.route.steps
    }
}

impl Rule {
    fn new(route: &HttpRoute, form: impl Fn(&str) -> String) -> Self {
        let mut when = route.when.clone();
        for condition in &mut when {
            if let HttpCondition::Path { value, .. } | HttpCondition::PathPrefix { value, .. } =
                condition
            {
                *value = form(value);
            }
        }
        Self {
            path: form(&route.path),
            when,
        }
    }

    fn fits(&self, asked: &Asked<'_>) -> bool {
        asked.path.starts_with(&self.path)
            && self.when.iter().all(|condition| holds(condition, asked))
    }
}

/// A route's port: the one that it names, or else the first TCP port. Declared ports come before discovered ones.
fn port(service: &ServiceKey, route: &ServiceRoute, named: Option<u16>) -> Option<PortKey> {
    let mut ports = route.ports.iter().filter(|p| p.protocol == Protocol::Tcp);
    let target = named.or_else(|| ports.next().map(|port| port.target))?;
    Some(PortKey {
        service: service.clone(),
        target,
        protocol: Protocol::Tcp,
    })
}

fn holds(condition: &HttpCondition, asked: &Asked<'_>) -> bool {
    match condition {
        HttpCondition::Path { value, not } => (asked.path == value) != *not,
        HttpCondition::PathPrefix { value, not } => asked.path.starts_with(value) != *not,
        HttpCondition::Method { value, not } => (asked.method == value) != *not,
        HttpCondition::Header { name, value, not } => asked.headers.has(name, value) != *not,
        HttpCondition::Query { name, value, not } => {
            has_parameter(asked.query, name, value.as_deref()) != *not
        }
        HttpCondition::Client { value, not } => value.contains(asked.client) != *not,
        // These are checked separately.
        HttpCondition::HostMatches { .. } | HttpCondition::PathMatches { .. } => true,
        // Matches, so that the request is refused. Another route might be less restricted.
        HttpCondition::Unknown => true,
    }
}

fn has_parameter(query: Option<&str>, name: &str, value: Option<&str>) -> bool {
    let mut pairs = query.into_iter().flat_map(|query| query.split('&'));
    pairs.any(|pair| {
        let (key, given) = pair.split_once('=').unwrap_or((pair, ""));
        key == name && value.is_none_or(|value| value == given)
    })
}

#[cfg(test)]
mod tests;
