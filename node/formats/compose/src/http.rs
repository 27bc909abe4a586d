//! `x-dunlin.http`: the requests that the cluster's HTTP proxy routes to a service. Also translates settings for other
//! proxies: Traefik labels ([`traefik`]) and nginx-proxy variables ([`virtual_host`]).

mod app_protocol;
mod borrowed;
mod order;
mod rule;
mod traefik;
mod virtual_host;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{
    BadHttpRoute, Cidr, HttpProtocol, HttpRoute, HttpStep, MAX_HTTP_ROUTES, PortSpec, Protocol,
    RuntimeKind, ServiceSpec, is_host,
};
use hickory_proto::rr::Name;

pub use self::app_protocol::follow_app_protocol;
pub use self::borrowed::{borrow_middlewares, lacks_middlewares, routes_of};
use self::order::Ranked;
use self::traefik::Middlewares;
pub use self::traefik::limits::is_public as is_public_entry_point;
use super::ProjectService;
use super::deploy::labels;
use super::read::View;
use super::report::Report;
use super::service::Read;
use super::support::HTTP;
use crate::units::bytes;

const PROTOCOLS: &[(&str, HttpProtocol)] = &[
    ("http1", HttpProtocol::Http1),
    ("http2", HttpProtocol::Http2),
];

/// Reads `x-dunlin.http`: one route or several, each as text or as a mapping.
pub(super) fn routes(report: &mut Report, view: &View<'_>) -> Vec<HttpRoute> {
    let entries = match view.is_list() {
        true => report.list(view),
        false => vec![view.clone()],
    };
    if entries.len() > MAX_HTTP_ROUTES {
        let text = format!("a service has at most {MAX_HTTP_ROUTES} routes");
        report.fault(view, text);
        return Vec::new();
    }
    let mut routes = Vec::new();
    for entry in entries {
        let faults = report.faults();
        let route = match entry.is_map() {
            true => Some(route(report, &entry)),
            false => report.parsed(&entry, short),
        };
        let Some(route) = route.filter(|_| report.faults() == faults) else {
            continue;
        };
        match route.check().and_then(|()| route.check_new()) {
            Ok(()) => routes.push(route),
            Err(fault) => report.fault(&entry, fault.to_string()),
        }
    }
    routes
}

/// `HOST[:PORT][/PATH]`, where the port is the service's.
fn short(text: &str) -> Result<HttpRoute, String> {
    if text.contains("://") {
        return Err("write the host without 'http://' or 'https://'".to_owned());
    }
    let (place, path) = match text.find('/') {
        Some(at) => text.split_at(at),
        None => (text, ""),
    };
    let (host, port) = match place.split_once(':') {
        Some((host, port)) => {
            let number = port.parse::<u16>().ok().filter(|port| *port != 0);
            let number =
                number.ok_or_else(|| format!("'{port}' is not a port; ports are 1 to 65535"));
            (host, Some(number?))
        }
        None => (place, None),
    };
    Ok(HttpRoute {
        host: host_name(host)?,
        path: whole(path),
        port,
        ..HttpRoute::default()
    })
}

/// A host name as browsers send it: in lower case, and `bücher.example` as `xn--bcher-kva.example`.
fn as_sent(host: &str) -> String {
    let name = host.trim_end_matches('.').to_lowercase();
    let known = Name::from_utf8(&name).ok().filter(|_| !name.is_ascii());
    known.map_or(name, |known| known.to_ascii())
}

fn host_name(text: &str) -> Result<String, String> {
    let name = as_sent(text);
    match is_host(&name) {
        true => Ok(name),
        false => Err(format!(
            "'{text}' is not a host name; write it as in 'app.example.org', or '*.example.org' for all names one label below"
        )),
    }
}

/// Drops the path `/`, which matches everything.
fn whole(path: &str) -> String {
    match path {
        "/" => String::new(),
        path => path.to_owned(),
    }
}

fn route(report: &mut Report, view: &View<'_>) -> HttpRoute {
    let mut route = HttpRoute::default();
    let mut strips = false;
    for (key, field) in report.section(view, &HTTP) {
        match key {
            "host" => route.host = report.parsed(&field, host_name).unwrap_or_default(),
            "path" => route.path = report.text(&field).map(whole).unwrap_or_default(),
            "port" => route.port = report.number(&field, 1, u16::MAX),
            "strip_path" => strips = report.flag(&field).unwrap_or_default(),
            "sticky" => {
                let cookie = report.filled(&field).unwrap_or_default();
                route.sticky = match cookie {
                    "false" => String::new(),
                    "true" => "lb; HttpOnly; SameSite=Lax".to_owned(),
                    cookie => cookie.to_owned(),
                };
            }
            "protocol" => route.protocol = report.choice(&field, PROTOCOLS),
            "compress" => route.compress = report.flag(&field).unwrap_or_default(),
            "certificate" => {
                let source = report.filled(&field).unwrap_or_default();
                route.certificate = match source {
                    "" | "acme" | "internal" | "off" => source.to_owned(),
                    secret => format!("{}{secret}", HttpRoute::SECRET),
                };
            }
            "plain" => {
                route.plain = report.flag(&field).unwrap_or_default();
                route.https_only = !route.plain;
            }
            // Read together with `auth`, the address that these headers belong to.
            "auth_headers" => {}
            _ => route.steps.extend(step(report, key, (view, &field))),
        }
    }
    if strips && !route.path.is_empty() {
        let prefixes = vec![route.path.clone()];
        route.steps.push(HttpStep::StripPrefix { prefixes });
    }
    route
}

/// Returns the request-processing step for one key, or `None` if the key adds no step.
fn step(
    report: &mut Report,
    key: &str,
    (route, field): (&View<'_>, &View<'_>),
) -> Option<HttpStep> {
    match key {
        "users" => Some(HttpStep::BasicAuth {
            users: report.texts(field),
            realm: None,
            remove_header: false,
        }),
        "auth" => {
            let headers = route
                .pairs()
                .into_iter()
                .find(|(key, _)| *key == "auth_headers");
            Some(HttpStep::ForwardAuth {
                address: report.filled(field)?.to_owned(),
                request_headers: Vec::new(),
                response_headers: headers.map_or_else(Vec::new, |(_, all)| report.texts(&all)),
                response_headers_regex: None,
            })
        }
        "allow" => {
            let items = report.list(field);
            let network = |text: &str| text.parse::<Cidr>().map_err(|error| error.to_string());
            let networks = items.iter().filter_map(|item| report.parsed(item, network));
            let networks = networks.collect();
            Some(HttpStep::AllowClients { networks })
        }
        "headers" => Some(HttpStep::Headers {
            request: BTreeMap::new(),
            response: labels(report, field),
        }),
        "max_body" => Some(HttpStep::MaxBody {
            bytes: report.parsed(field, bytes)?,
        }),
        "scheme" => {
            let secure = report.choice(field, &[("http", false), ("https", true)]);
            secure.filter(|secure| *secure).map(|_| HttpStep::Secure)
        }
        _ => {
            report.unhandled(field);
            None
        }
    }
}

/// Declares the ports that routes name, so that a replica is ready when it answers there and a request wakes a sleeping
/// service. A host process is assigned a port in place of the declared one.
pub(super) fn declare_ports(spec: &mut ServiceSpec) {
    let named: Vec<u16> = spec
        .traffic
        .http
        .iter()
        .filter_map(|route| route.port)
        .collect();
    for target in named {
        let known = |port: &PortSpec| (port.target, port.protocol) == (target, Protocol::Tcp);
        if !spec.ports.iter().any(known) {
            spec.ports.push(PortSpec {
                target,
                ..PortSpec::default()
            });
        }
    }
}

/// Translates settings for other proxies into routes, for each service that has no `x-dunlin.http` routes. Host
/// processes are skipped.
pub(super) fn of_other_proxies(report: &mut Report, services: &mut [Read]) {
    let all = services.iter().map(|read| &read.service);
    let middlewares = Middlewares::of(all.map(|service| (&service.key, &service.spec)));
    let specs = services.iter().map(|read| &read.service.spec);
    let specs = specs.map(|spec| Some(spec).filter(|spec| spec.traffic.http.is_empty()));
    let all = meaning(specs, &middlewares);
    for (read, said) in services.iter_mut().zip(all) {
        let Some(said) = said else {
            app_protocol::apply(&mut read.service);
            let spec = &read.service.spec;
            if spec.traffic.http.is_empty() && !self::said(spec, &middlewares).routes.is_empty() {
                let text = "VIRTUAL_HOST and Traefik's labels make no route for a process; name the host in `x-dunlin.http`";
                report.warn(read.at, &read.path, text.to_owned());
            }
            continue;
        };
        for note in said.apply(&mut read.service) {
            report.warn(read.at, &read.path, note);
        }
    }
}

/// Returns, for each service, the routes that its labels and variables define, and notes about them.
fn meaning<'s>(
    specs: impl Iterator<Item = Option<&'s ServiceSpec>>,
    middlewares: &Middlewares,
) -> Vec<Option<Checked>> {
    let specs = specs.map(|spec| spec.filter(|spec| spec.runtime != RuntimeKind::Process));
    let all = specs.map(|spec| spec.map(|spec| said(spec, middlewares)));
    let mut all: Vec<Option<Said>> = all.collect();
    let routes = all.iter_mut().flatten().map(|said| &mut said.routes);
    order::settle(&mut routes.collect::<Vec<_>>());
    all.into_iter()
        .map(|said| said.map(Said::checked))
        .collect()
}

fn said(spec: &ServiceSpec, middlewares: &Middlewares) -> Said {
    // If a service has several ports and names none, each proxy picks a different default.
    let ports = spec.ports.iter().filter(|p| p.protocol == Protocol::Tcp);
    let ports: BTreeSet<u16> = ports.map(|port| port.target).collect();
    let lowest = ports.first().copied().filter(|_| ports.len() > 1);
    let mut said = traefik::routes(&spec.labels, middlewares);
    said.choose(lowest);
    // A route that is private in one proxy's settings must not become public through another proxy's settings.
    if said.routes.is_empty() && !said.has_faulty_router {
        let mut variables = virtual_host::routes(&spec.environment, &spec.labels);
        variables.choose(lowest.map(|_| 80));
        said.routes = variables.routes;
        said.notes.extend(variables.notes);
    }
    said
}

/// The routes translated from another proxy's settings, and notes on the settings that could not be translated.
#[derive(Debug, Default)]
struct Said {
    routes: Vec<Ranked>,
    notes: Vec<String>,
    /// Whether a router of Traefik was left out, in whole or in part.
    has_faulty_router: bool,
    lacks_middlewares: bool,
}

/// The part of [`Said`] that can be served, and notes about the rest.
#[derive(Debug, Default)]
struct Checked {
    routes: Vec<HttpRoute>,
    notes: Vec<String>,
    lacks_middlewares: bool,
}

impl Checked {
    /// Gives the service its routes, and returns the notes.
    fn apply(self, service: &mut ProjectService) -> Vec<String> {
        service.spec.traffic.http = self.routes;
        app_protocol::apply(service);
        service.written.without_middlewares = self.lacks_middlewares.then(|| self.notes.clone());
        self.notes
    }
}

impl Said {
    /// Sets this port on the routes that name none.
    fn choose(&mut self, port: Option<u16>) {
        for Ranked { route, .. } in &mut self.routes {
            route.port = route.port.or(port);
        }
    }

    fn checked(self) -> Checked {
        let (mut routes, mut notes) = (Vec::new(), self.notes);
        for Ranked { route, .. } in self.routes {
            let fault = match routes.len() < MAX_HTTP_ROUTES {
                true => route.check().and_then(|()| route.check_new()).err(),
                false => Some(BadHttpRoute::TooMuch {
                    what: "routes of a service",
                    max: MAX_HTTP_ROUTES,
                }),
            };
            match fault {
                Some(fault) => {
                    let (host, path) = (&route.host, &route.path);
                    notes.push(format!(
                        "the route for '{host}{path}' was left out: {fault}"
                    ));
                }
                None => routes.push(route),
            }
        }
        Checked {
            routes,
            notes,
            lacks_middlewares: self.lacks_middlewares,
        }
    }
}
