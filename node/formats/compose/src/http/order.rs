//! Reproduces Traefik's route order where it differs from that of the HTTP proxy.
//!
//! Traefik considers all routers at once and picks the one with the highest priority: the value of its label, or else
//! the length of its rule. The proxy considers the routes of the most specific host and picks the longest path. Where a
//! label changes the outcome, the routes of a host get explicit priorities, and routes that also match other hosts are
//! copied to that host. The stored routes therefore mean the same on every node.

use std::collections::BTreeSet;

use dunlin_state::model::{HttpCondition, HttpPatterns, HttpRoute};

/// A route from a label, with the values that determine Traefik's order.
#[derive(Debug, Clone)]
pub(super) struct Ranked {
    pub(super) route: HttpRoute,
    /// The priority set by a label.
    pub(super) wanted: Option<i64>,
    /// The length of the rule. `None` if the route was written for another proxy.
    pub(super) length: Option<i64>,
    /// Whether the route refuses all requests, as a placeholder for a route that was left out.
    pub(super) is_closed: bool,
    /// Patterns that host names must match.
    pub(super) patterns: HttpPatterns,
}

impl Ranked {
    /// A route that does not take part in Traefik's order.
    pub(super) fn unordered(route: HttpRoute) -> Self {
        Self {
            route,
            wanted: None,
            length: None,
            is_closed: false,
            patterns: HttpPatterns::default(),
        }
    }

    fn priority(&self) -> i64 {
        self.wanted.or(self.length).unwrap_or_default()
    }

    /// Whether the route matches all requests to its host.
    fn is_for_all(&self) -> bool {
        self.route.path.is_empty() && self.route.when.is_empty()
    }

    /// Whether the route also matches requests to this host.
    fn covers(&self, host: &str) -> bool {
        let fits = host.starts_with("*.") || self.patterns.fit_host(host);
        fits && covers(&self.route.host, host)
    }

    /// Whether the route matches requests with a regular expression.
    fn has_patterns(&self) -> bool {
        let mut when = self.route.when.iter();
        when.any(|condition| {
            matches!(
                condition,
                HttpCondition::HostMatches { .. } | HttpCondition::PathMatches { .. }
            )
        })
    }
}

/// Whether `wide` matches all names that `host` matches, and more.
fn covers(wide: &str, host: &str) -> bool {
    let below = host.split_once('.').map_or("", |(_, below)| below);
    wide != host
        && match wide.strip_prefix("*.") {
            Some(rest) => rest == below,
            None => wide.is_empty(),
        }
}

/// Of two hosts, returns the one that the other covers or equals.
pub(super) fn narrower<'h>(one: &'h String, other: &'h String) -> Option<&'h String> {
    match one == other || covers(other, one) {
        true => Some(one),
        false => covers(one, other).then_some(other),
    }
}

/// Orders the routes of a file, one list per service, as Traefik would.
pub(super) fn settle(services: &mut [&mut Vec<Ranked>]) {
    let all = services.iter().flat_map(|routes| routes.iter());
    let all = all.filter(|ranked| ranked.length.is_some());
    let hosts: BTreeSet<String> = all.map(|ranked| ranked.route.host.clone()).collect();
    // Handle `*.a.org` last, so that the routes it inherits from the empty host are not copied on to `x.a.org`.
    let (wide, single): (Vec<&String>, Vec<&String>) =
        hosts.iter().partition(|host| host.starts_with("*."));
    for host in single
        .into_iter()
        .chain(wide)
        .filter(|host| !host.is_empty())
    {
        repeat(services, host);
    }
    close(services);
    for host in &hosts {
        rank(services, host);
    }
}

/// Removes open routes that would get the requests of closed ones, and closed ones without any open route beside them.
fn close(services: &mut [&mut Vec<Ranked>]) {
    let all = services.iter().flat_map(|routes| routes.iter());
    let closed = all.filter(|ranked| ranked.is_closed);
    let closed: Vec<HttpRoute> = closed.map(|ranked| ranked.route.clone()).collect();
    if closed.is_empty() {
        return;
    }
    let is_same =
        |a: &HttpRoute, b: &HttpRoute| (&a.host, &a.path, &a.when) == (&b.host, &b.path, &b.when);
    for routes in services.iter_mut() {
        routes.retain(|ranked| {
            ranked.is_closed || !closed.iter().any(|closed| is_same(closed, &ranked.route))
        });
    }
    let all = services.iter().flat_map(|routes| routes.iter());
    let open: Vec<Ranked> = all.filter(|ranked| !ranked.is_closed).cloned().collect();
    for routes in services.iter_mut() {
        routes.retain(|ranked| {
            let host = &ranked.route.host;
            let mut open = open.iter();
            !ranked.is_closed || open.any(|open| open.route.host == *host || open.covers(host))
        });
    }
}

/// Copies to one host the routes of wider hosts that cover it: routes for paths, and the catch-all route if the host
/// has none of its own.
fn repeat(services: &mut [&mut Vec<Ranked>], host: &str) {
    let all = services.iter().flat_map(|routes| routes.iter());
    let for_all = all.filter(|ranked| ranked.is_for_all());
    let is_nearest = |ranked: &&Ranked| ranked.route.host == host || ranked.covers(host);
    let nearest = for_all.filter(is_nearest).map(|ranked| &ranked.route.host);
    let nearest = nearest
        .max_by_key(|name| (*name == host, name.len()))
        .cloned();
    let is_missing = |ranked: &Ranked| {
        ranked.length.is_some()
            && ranked.covers(host)
            && (!ranked.is_for_all() || nearest.as_ref() == Some(&ranked.route.host))
    };
    for routes in services {
        let missing = routes.iter().filter(|ranked| is_missing(ranked));
        let missing: Vec<Ranked> = missing.cloned().collect();
        routes.extend(missing.into_iter().map(|mut ranked| {
            host.clone_into(&mut ranked.route.host);
            ranked
        }));
    }
}

/// Assigns priorities to the routes of a host, if they would otherwise be tried in a different order.
fn rank(services: &mut [&mut Vec<Ranked>], host: &str) {
    let all = services.iter().flat_map(|routes| routes.iter());
    let here: Vec<&Ranked> = all.filter(|ranked| ranked.route.host == host).collect();
    let is_wrong = |first: &Ranked, second: &Ranked| {
        let (a, b) = (&first.route, &second.route);
        let meet = a.path.starts_with(&b.path) || b.path.starts_with(&a.path);
        meet && first.priority() > second.priority() && a.rank() < b.rank()
    };
    // Without a label, the longest path goes first, also before a long rule for several hosts.
    let is_ordered = |ranked: &&Ranked| ranked.wanted.is_some() || ranked.has_patterns();
    let differs = here.iter().any(is_ordered)
        && here
            .iter()
            .any(|first| here.iter().any(|second| is_wrong(first, second)));
    let all = services.iter_mut().flat_map(|routes| routes.iter_mut());
    for ranked in all.filter(|ranked| ranked.route.host == host) {
        let is_raised = ranked.wanted > ranked.length;
        let priority = (differs || is_raised).then_some(ranked.priority());
        ranked.route.priority = priority.and_then(|priority| u32::try_from(priority).ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranked(host: &str, path: &str, wanted: Option<i64>, length: i64) -> Ranked {
        let route = HttpRoute {
            host: host.to_owned(),
            path: path.to_owned(),
            ..HttpRoute::default()
        };
        Ranked {
            route,
            wanted,
            length: Some(length),
            is_closed: false,
            patterns: HttpPatterns::default(),
        }
    }

    /// The routes of a host in the order in which the proxy tries them.
    fn order(mut routes: Vec<Ranked>, host: &str) -> Vec<(String, Option<u32>)> {
        settle(&mut [&mut routes]);
        let mut routes: Vec<HttpRoute> = routes.into_iter().map(|ranked| ranked.route).collect();
        routes.retain(|route| route.host == host);
        routes.sort_by_key(|route| std::cmp::Reverse(route.rank()));
        let routes = routes.into_iter();
        routes.map(|route| (route.path, route.priority)).collect()
    }

    #[test]
    fn priorities_are_kept_where_they_make_a_difference() {
        for (web, api, expected) in [
            // A catch-all route goes last without a priority.
            (Some(1), None, [("/api", None), ("", None)]),
            (None, None, [("/api", None), ("", None)]),
            (None, Some(100), [("/api", Some(100)), ("", None)]),
            (Some(100), None, [("", Some(100)), ("/api", Some(33))]),
            (None, Some(1), [("", Some(13)), ("/api", Some(1))]),
            (None, Some(-1), [("", Some(13)), ("/api", None)]),
        ] {
            let routes = vec![
                ranked("a.org", "", web, 13),
                ranked("a.org", "/api", api, 33),
            ];
            let expected = expected.map(|(path, priority)| (path.to_owned(), priority));
            assert_eq!(order(routes, "a.org"), expected, "{web:?} {api:?}");
        }
    }

    // docs/operate/security.md: private sites made public
    #[test]
    fn another_route_does_not_open_what_was_left_out() {
        let closed = |host: &str, path: &str| Ranked {
            is_closed: true,
            ..ranked(host, path, None, 40)
        };
        let left = |mut routes: Vec<Ranked>| {
            settle(&mut [&mut routes]);
            let routes = routes.into_iter();
            let shown = routes.map(|r| format!("{}{} {}", r.route.host, r.route.path, r.is_closed));
            shown.collect::<Vec<_>>()
        };
        let web = || ranked("a.org", "", None, 13);
        assert_eq!(left(vec![closed("a.org", "/admin")]), Vec::<String>::new());
        assert_eq!(left(vec![web(), closed("a.org", "")]), Vec::<String>::new());
        let both = left(vec![web(), closed("a.org", "/admin")]);
        assert_eq!(both, ["a.org false", "a.org/admin true"]);
        let below = left(vec![ranked("*.org", "", None, 40), closed("a.org", "")]);
        assert_eq!(below, ["*.org false", "a.org true"]);
    }

    #[test]
    fn what_is_for_all_names_is_also_for_those_with_routes() {
        let below = ranked("*.a.org", "/login", None, 60);
        let web = ranked("x.a.org", "", None, 15);
        let got = order(vec![below.clone(), web.clone()], "x.a.org");
        assert_eq!(got, [("/login".to_owned(), None), (String::new(), None)]);
        let got = order(
            vec![below.clone(), ranked("x.b.org", "", None, 15)],
            "x.b.org",
        );
        assert_eq!(got, [(String::new(), None)]);
        // Unmatched requests go to the most specific host.
        let rest = [ranked("*.a.org", "", None, 40), ranked("", "", None, 5)];
        let one = ranked("x.a.org", "/one", None, 40);
        let got = order([vec![one], rest.to_vec()].concat(), "x.a.org");
        assert_eq!(got, [("/one".to_owned(), None), (String::new(), None)]);
        let got = order([vec![web], rest.to_vec()].concat(), "x.a.org");
        assert_eq!(got, [(String::new(), None)]);
    }
}
