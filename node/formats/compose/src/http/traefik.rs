//! Translates Traefik labels: routers, the ports of their services, and middlewares.
//!
//! If an unsupported middleware may restrict access, its route is left out too, because the service would otherwise be
//! open. No other route of the same host may receive those requests either. Any other unsupported middleware is dropped
//! and its route is kept. Both cases produce a note.

mod hosts;
pub(super) mod limits;
mod middleware;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use dunlin_state::model::{
    HttpCondition, HttpPatterns, HttpProtocol, HttpRoute, HttpStep, is_host,
};

use self::hosts::{names_of, of_template, whole_name};
use self::limits::flag;
use self::middleware::Meaning;
pub(super) use self::middleware::Middlewares;
use super::order::{Ranked, narrower};
use super::rule::{Literal, ways};
use super::{Said, as_sent, whole};

const PREFIX: &str = "traefik.http.";

/// Part of the note about a router that cannot be translated.
const LEFT_OUT: &str = "its route was left out";

/// The options of one router, service or middleware, with their names in lower case.
type Options = BTreeMap<String, String>;

/// Labels `traefik.http.KIND.NAME.OPTION`, by name.
fn options_of(labels: &BTreeMap<String, String>, kind: &str) -> BTreeMap<String, Options> {
    let mut all: BTreeMap<String, Options> = BTreeMap::new();
    for (key, value) in labels {
        let start = key.get(..PREFIX.len());
        if !start.is_some_and(|start| start.eq_ignore_ascii_case(PREFIX)) {
            continue;
        }
        let mut parts = key[PREFIX.len()..].splitn(3, '.');
        let (Some(of), Some(name), Some(option)) = (parts.next(), parts.next(), parts.next())
        else {
            continue;
        };
        if of.eq_ignore_ascii_case(kind) {
            let options = all.entry(name.to_owned()).or_default();
            options.insert(option.to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    all
}

/// Reads a list, written either as comma-separated text or as one option per item: `prefixes`, `prefixes[0]`.
fn list(options: &Options, name: &str) -> Vec<String> {
    let is_it = |key: &str| key == name || key.starts_with(&format!("{name}["));
    let texts = options.iter().filter(|(key, _)| is_it(key));
    let items = texts.flat_map(|(_, value)| value.split(','));
    let items = items.map(str::trim).filter(|item| !item.is_empty());
    items.map(str::to_owned).collect()
}

struct Router {
    routes: Vec<HttpRoute>,
    /// The router's explicit priority, and the length of its rule.
    priority: (Option<i64>, i64),
    secure: bool,
    to_https: bool,
    /// Whether Traefik would pass requests without TLS to the service.
    serves_plain: bool,
    /// Whether the router never serves the service: it listens on ports without TLS and only redirects to HTTPS.
    only_redirects: bool,
    /// Whether the router was left out, so that its routes only stop other routes from receiving its requests.
    is_closed: bool,
}

/// Whether Traefik would read these labels. Adds a note for kinds of label that are not supported at all.
fn is_enabled(labels: &BTreeMap<String, String>, notes: &mut Vec<String>) -> bool {
    let mut all = labels.iter();
    let enabled = all.find(|(key, _)| key.eq_ignore_ascii_case("traefik.enable"));
    if let Some((_, word)) = enabled {
        match flag(word) {
            Some(true) => {}
            Some(false) => return false,
            None => {
                notes.push(format!(
                    "the labels for Traefik were ignored: traefik.enable is neither true nor false: '{word}'"
                ));
                return false;
            }
        }
    }
    let is_other = |key: &&String| {
        let key = key.to_ascii_lowercase();
        key.starts_with("traefik.tcp.") || key.starts_with("traefik.udp.")
    };
    if let Some(key) = labels.keys().find(is_other) {
        notes.push(format!(
            "the label {key} was ignored: only HTTP is routed by name; publish the port with `ports`"
        ));
    }
    true
}

pub(super) fn routes(labels: &BTreeMap<String, String>, middlewares: &Middlewares) -> Said {
    let mut said = Said::default();
    if !is_enabled(labels, &mut said.notes) {
        return said;
    }
    let services = options_of(labels, "services");
    let mut routers = Vec::new();
    for (name, options) in options_of(labels, "routers") {
        // Traefik's own dashboard.
        if options
            .get("service")
            .is_some_and(|of| of.ends_with("@internal"))
        {
            continue;
        }
        let mut notes = Vec::new();
        match router(&options, &services, middlewares, &mut notes) {
            Ok(router) => routers.push(router),
            Err(reason) => notes.push(format!("{LEFT_OUT}: {reason}")),
        }
        said.lacks_middlewares |= middlewares.lacks(list(&options, "middlewares"));
        said.has_faulty_router |= !notes.is_empty();
        let notes = notes.into_iter();
        let notes = notes.map(|note| format!("the label for Traefik's router '{name}': {note}"));
        said.notes.extend(notes);
    }
    said.routes = ranked(routers);
    said
}

/// The names that a route matches: its host, and the patterns that they must match.
fn names(route: &HttpRoute) -> (String, Vec<(String, bool)>) {
    let patterns = route.when.iter().filter_map(|condition| match condition {
        HttpCondition::HostMatches { value, not } => Some((value.clone(), *not)),
        _ => None,
    });
    (route.host.clone(), patterns.collect())
}

fn ranked(routers: Vec<Router>) -> Vec<Ranked> {
    let hosts_of = |is_meant: fn(&Router) -> bool| -> BTreeSet<_> {
        let routers = routers.iter().filter(|router| is_meant(router));
        routers
            .flat_map(|router| &router.routes)
            .map(names)
            .collect()
    };
    let secure = hosts_of(|router| router.secure);
    let redirected = hosts_of(|router| router.only_redirects);
    let open = routers
        .iter()
        .filter(|router| router.serves_plain)
        .flat_map(|router| &router.routes);
    let open: BTreeSet<_> = open
        .map(|route| (names(route), route.path.clone()))
        .collect();
    let mut all = Vec::new();
    for router in routers.into_iter().filter(|router| !router.only_redirects) {
        for mut route in router.routes {
            let names = names(&route);
            // The HTTP proxy itself redirects to HTTPS if these names have a router with TLS.
            if !router.secure && secure.contains(&names) {
                continue;
            }
            route.plain = !router.secure && !router.to_https && !redirected.contains(&names);
            route.https_only = !route.plain && !open.contains(&(names, route.path.clone()));
            let (wanted, length) = router.priority;
            all.push(Ranked {
                patterns: HttpPatterns::of(&route.when).unwrap_or_default(),
                route,
                wanted,
                // In Traefik, a router that only redirects to HTTPS listens on another port, so it is not ranked.
                length: (!router.to_https).then_some(length),
                is_closed: router.is_closed,
            });
        }
    }
    all
}

fn router(
    options: &Options,
    services: &BTreeMap<String, Options>,
    middlewares: &Middlewares,
    notes: &mut Vec<String>,
) -> Result<Router, String> {
    let rule = options.get("rule").map_or("", String::as_str);
    if rule.is_empty() {
        return Err("it has no rule".to_owned());
    }
    limits::check_ports(options)?;
    // Traefik treats 0 as no priority.
    let priority = options.get("priority");
    let priority = priority.and_then(|text| text.parse::<i64>().ok());
    let priority = priority.filter(|priority| *priority != 0);
    let template = template(options, services, middlewares, notes);
    let mut is_closed = template.is_err();
    let (template, to_https) = template.unwrap_or_else(|reason| {
        notes.push(format!("{LEFT_OUT}: {reason}"));
        (closed(), false)
    });
    let ways = ways(rule).map_err(|reason| format!("its rule cannot be read: {reason}"))?;
    let (mut routes, reason) = all_routes(&template, &ways);
    if let Some(reason) = reason {
        // If this route were dropped, another route would receive its requests.
        if !template.steps.iter().any(HttpStep::keeps_out) {
            return Err(reason);
        }
        if !is_closed {
            notes.push(format!("{LEFT_OUT}: {reason}"));
        }
        is_closed = true;
        for route in &mut routes {
            close(route);
        }
    }
    // A redirect for all hosts is not needed: every name that has a certificate is redirected to HTTPS.
    routes.retain(|route| !to_https || !route.host.is_empty());
    let entries = list(options, "entrypoints");
    let by_name = |name: &String| {
        let name = name.to_ascii_lowercase();
        name.contains("secure") || name.contains("https") || name.contains("443")
    };
    let has_tls = |key: &String| key.starts_with("tls.");
    let with_tls = options
        .get("tls")
        .is_some_and(|word| flag(word) != Some(false))
        || options.keys().any(has_tls);
    let secure = with_tls || entries.iter().any(by_name);
    Ok(Router {
        routes,
        priority: (priority, i64::try_from(rule.len()).unwrap_or(i64::MAX)),
        secure,
        to_https,
        serves_plain: !with_tls
            && !to_https
            && (entries.is_empty() || !entries.iter().all(by_name)),
        only_redirects: to_https && !secure && !entries.is_empty(),
        is_closed,
    })
}

/// Returns the settings that all routes of a router share, and whether the router only redirects to HTTPS. Fails if the
/// router may restrict access in an unsupported way.
fn template(
    options: &Options,
    services: &BTreeMap<String, Options>,
    middlewares: &Middlewares,
    notes: &mut Vec<String>,
) -> Result<(HttpRoute, bool), String> {
    limits::check(options)?;
    let backend = backend(options, services, notes)?;
    let mut template = HttpRoute {
        port: backend.port,
        sticky: backend.sticky,
        protocol: backend.protocol,
        yields: true,
        ..HttpRoute::default()
    };
    if backend.secure {
        template.steps.push(HttpStep::Secure);
    }
    let mut to_https = false;
    for name in list(options, "middlewares") {
        for meaning in middlewares.meaning(&name)? {
            match meaning {
                Meaning::Step(step) => template.steps.push(step),
                Meaning::ToHttps => to_https = true,
                Meaning::Compress => template.compress = true,
                Meaning::Nothing(text) => notes.push(text),
            }
        }
    }
    Ok((template, to_https))
}

/// A route that refuses all requests. It replaces a route that is left out, where another route would receive its
/// requests.
fn closed() -> HttpRoute {
    let networks = Vec::new();
    HttpRoute {
        steps: vec![HttpStep::AllowClients { networks }],
        yields: true,
        ..HttpRoute::default()
    }
}

/// Makes a route refuse the requests that it matches.
fn close(route: &mut HttpRoute) {
    let HttpRoute {
        host, path, when, ..
    } = mem::take(route);
    *route = HttpRoute {
        host,
        path,
        when,
        ..closed()
    };
}

/// How the proxy connects to the service of a router.
#[derive(Debug, Default)]
struct Backend {
    port: Option<u16>,
    sticky: String,
    secure: bool,
    protocol: Option<HttpProtocol>,
}

fn backend(
    router: &Options,
    services: &BTreeMap<String, Options>,
    notes: &mut Vec<String>,
) -> Result<Backend, String> {
    let named = router
        .get("service")
        .map(|name| name.split('@').next().unwrap_or(name));
    let service = match named {
        Some(name) => services.get(name),
        None => services.values().next().filter(|_| services.len() == 1),
    };
    let mut backend = Backend::default();
    let Some(service) = service else {
        return Ok(backend);
    };
    for (option, value) in service {
        match option.strip_prefix("loadbalancer.").unwrap_or(option) {
            "server.port" => match value.parse::<u16>().ok().filter(|port| *port != 0) {
                Some(port) => backend.port = Some(port),
                None => return Err(format!("'{value}' is not a port")),
            },
            "server.scheme" => match value.as_str() {
                "https" => backend.secure = true,
                "h2c" => backend.protocol = Some(HttpProtocol::Http2),
                "http" => {}
                other => return Err(format!("its service uses the scheme '{other}'")),
            },
            "server.url" => return Err("its service is given as a URL".to_owned()),
            "passhostheader" if flag(value) != Some(false) => {}
            // The proxy never buffers responses, and does not verify a replica's certificate.
            "responseforwarding.flushinterval" | "serverstransport" => {}
            other if other.starts_with("sticky") => {}
            other => notes.push(format!("{other} was ignored: it has no meaning here")),
        }
    }
    backend.sticky = sticky(service);
    Ok(backend)
}

/// The cookie that pins a client to its replica. An empty string means no cookie.
fn sticky(service: &Options) -> String {
    const STICKY: &str = "loadbalancer.sticky";
    let option = |name: &str| service.get(&format!("{STICKY}{name}")).map(String::as_str);
    let any = service
        .iter()
        .any(|(key, value)| key.starts_with(STICKY) && value != "false");
    if !any || option("") == Some("false") || option(".cookie") == Some("false") {
        return String::new();
    }
    let mut cookie = option(".cookie.name").unwrap_or("lb").to_owned();
    for (name, flag) in [("secure", "Secure"), ("httponly", "HttpOnly")] {
        if option(&format!(".cookie.{name}")) == Some("true") {
            cookie.push_str(&format!("; {flag}"));
        }
    }
    for (name, attribute) in [
        ("samesite", "SameSite"),
        ("maxage", "Max-Age"),
        ("path", "Path"),
        ("domain", "Domain"),
    ] {
        if let Some(value) = option(&format!(".cookie.{name}")).filter(|v| !v.is_empty()) {
            cookie.push_str(&format!("; {attribute}={value}"));
        }
    }
    cookie
}

/// Returns the routes for these alternatives, and the reason if they differ from the rule.
fn all_routes(template: &HttpRoute, ways: &[Vec<Literal>]) -> (Vec<HttpRoute>, Option<String>) {
    let (mut routes, mut reason) = (Vec::new(), None);
    for way in ways {
        let (more, fault) = way_routes(template, way);
        routes.extend(more);
        reason = reason.or(fault);
    }
    let mut all = routes.iter();
    let fault = all.find_map(|route| route.check().and_then(|()| route.check_new()).err());
    (routes, reason.or(fault.map(|fault| fault.to_string())))
}

/// Returns the routes that match when all these conditions hold. An unsupported condition is returned as the reason,
/// and the routes then match more requests than the rule.
fn way_routes(template: &HttpRoute, way: &[Literal]) -> (Vec<HttpRoute>, Option<String>) {
    let mut hosts = vec![String::new()];
    let mut route = template.clone();
    let (mut reason, mut scattered) = (None, None);
    for literal in way {
        let shown = || literal.arguments.join(", ");
        let Some((names, condition)) = meaning(literal) else {
            reason = Some(format!(
                "{}({}) is not supported",
                literal.function,
                shown()
            ));
            continue;
        };
        route.when.extend(condition);
        match names {
            Some(names) if names.is_empty() => scattered = Some(shown()),
            Some(names) => {
                let pairs = hosts.iter().flat_map(|a| names.iter().map(move |b| (a, b)));
                hosts = pairs.filter_map(|(a, b)| narrower(a, b)).cloned().collect();
                hosts.sort();
                hosts.dedup();
            }
            None => {}
        }
    }
    if let Some(shown) = scattered.filter(|_| hosts == [""]) {
        reason = Some(format!(
            "the names of HostRegexp({shown}) are not below one domain; write `x-dunlin.http`"
        ));
    }
    let is_prefix = |c: &HttpCondition| matches!(c, HttpCondition::PathPrefix { not: false, .. });
    if let Some(prefix) = route.when.iter().position(is_prefix)
        && let HttpCondition::PathPrefix { value, .. } = route.when.remove(prefix)
    {
        route.path = whole(&value);
    }
    let with = |host| HttpRoute {
        host,
        ..route.clone()
    };
    (hosts.into_iter().map(with).collect(), reason)
}

/// Translates a condition into the hosts that it can match, if it names any, and the condition to check on those hosts.
/// Returns `None` if the condition is not supported.
fn meaning(literal: &Literal) -> Option<(Option<Vec<String>>, Option<HttpCondition>)> {
    let not = literal.not;
    let names = |value| HttpCondition::HostMatches { value, not };
    let arguments: Vec<&str> = literal.arguments.iter().map(String::as_str).collect();
    match (
        literal.function.to_ascii_lowercase().as_str(),
        arguments.as_slice(),
    ) {
        ("host" | "hostheader", hosts) => {
            let hosts: Vec<String> = hosts.iter().map(|host| as_sent(host)).collect();
            let are_hosts = hosts.iter().all(|host| is_host(host));
            let texts: Vec<String> = hosts
                .iter()
                .map(|host| regex_syntax::escape(host))
                .collect();
            are_hosts.then(|| match not {
                true => (None, Some(names(whole_name(&texts.join("|"))))),
                false => (Some(hosts), None),
            })
        }
        ("hostregexp", [text]) => {
            let found = names_of(text)?;
            let condition = names(found.pattern);
            Some(match not {
                true => (None, Some(condition)),
                false => (Some(found.hosts), (!found.are_exact).then_some(condition)),
            })
        }
        _ => condition(literal).map(|condition| (None, Some(condition))),
    }
}

fn condition(literal: &Literal) -> Option<HttpCondition> {
    let not = literal.not;
    let arguments: Vec<&str> = literal.arguments.iter().map(String::as_str).collect();
    let function = literal.function.to_ascii_lowercase();
    Some(match (function.as_str(), arguments.as_slice()) {
        ("path", [value]) if value.contains('{') => HttpCondition::PathMatches {
            value: format!("^{}$", of_template(value, "[^/]+")?),
            not,
        },
        ("pathprefix", [value]) if value.contains('{') => HttpCondition::PathMatches {
            value: format!("^{}", of_template(value, "[^/]+")?),
            not,
        },
        ("pathregexp", [value]) => HttpCondition::PathMatches {
            value: (*value).to_owned(),
            not,
        },
        ("path", [value]) => HttpCondition::Path {
            value: (*value).to_owned(),
            not,
        },
        ("pathprefix", [value]) => HttpCondition::PathPrefix {
            value: (*value).to_owned(),
            not,
        },
        ("method", [value]) => HttpCondition::Method {
            value: value.to_ascii_uppercase(),
            not,
        },
        ("header" | "headers", [name, value]) => HttpCondition::Header {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
            not,
        },
        ("query", [name, value]) => HttpCondition::Query {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
            not,
        },
        ("query", [pair]) => {
            let (name, value) = pair
                .split_once('=')
                .map_or((*pair, None), |(n, v)| (n, Some(v)));
            HttpCondition::Query {
                name: name.to_owned(),
                value: value.map(str::to_owned),
                not,
            }
        }
        ("clientip", [network]) => HttpCondition::Client {
            value: network.parse().ok()?,
            not,
        },
        _ => return None,
    })
}
