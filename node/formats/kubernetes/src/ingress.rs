//! Ingresses, which become routes of the HTTP proxy.

use std::collections::BTreeMap;

use dunlin_compose::follow_app_protocol;
use dunlin_state::model::{HttpCondition, HttpProtocol, HttpRoute, HttpStep, MAX_HTTP_ROUTES};

use crate::field::Field;
use crate::items::certificate_name;
use crate::objects::{Object, of_kind};
use crate::support::{self, Treatment};
use crate::traefik;
use crate::workload::Workload;

const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Annotations that no ingress controller reads, or that are read here by their whole names.
const HARMLESS: [&str; 12] = [
    "helm.sh/",
    "kubectl.kubernetes.io/",
    "cert-manager.io/",
    "argoproj.io/",
    "external-dns.",
    "prometheus.io/",
    "gethomepage.dev/",
    "fluxcd.io/",
    "app.kubernetes.io/",
    "kubernetes.io/tls-acme",
    "kubernetes.io/ingress.class",
    "kubernetes.io/ingress.allow-http",
];

pub(crate) fn read_all(objects: &[Object<'_>], workloads: &mut [Workload<'_>]) {
    // TLS belongs to a host, whichever Ingress asks for it.
    let mut certificates = BTreeMap::new();
    for spec in of_kind(objects, "Ingress").map(Object::spec) {
        for tls in spec.get("tls").list() {
            let source = tls
                .get("secretName")
                .text()
                .map(|name| format!("{}{}", HttpRoute::SECRET, certificate_name(&name)));
            let mut hosts = tls.get("hosts").texts();
            if hosts.is_empty() {
                hosts.extend(
                    spec.get("rules")
                        .list()
                        .iter()
                        .filter_map(|rule| rule.get("host").text())
                        .chain([String::new()]),
                );
            }
            certificates.extend(
                hosts
                    .into_iter()
                    .map(|host| (host, source.clone().unwrap_or_default())),
            );
        }
    }
    for object in of_kind(objects, "Ingress") {
        check_annotations(object);
        let (spec, steps) = (object.spec(), steps(object));
        let router = traefik::Router::of(object, objects);
        let of_host = |host: &str| {
            router.apply(HttpRoute {
                steps: steps.clone(),
                ..base(object, host, &certificates)
            })
        };
        for rule in spec.get("rules").list() {
            let base = of_host(rule.get("host").str());
            for path in rule.at("http.paths").list() {
                attach(
                    &path.get("backend").required(),
                    &routes(object, &path, base.clone()),
                    objects,
                    workloads,
                );
            }
        }
        if let Some(backend) = spec.get("defaultBackend").given() {
            let hosts = spec
                .get("rules")
                .list()
                .into_iter()
                .map(|rule| rule.get("host").str())
                .chain([""]);
            let all = Vec::from_iter(
                workloads
                    .iter()
                    .flat_map(|one| &one.service.spec.traffic.http),
            );
            let open = hosts.filter(|host| {
                !all.iter().any(|route| {
                    route.host == *host && route.path.is_empty() && route.when.is_empty()
                })
            });
            let routes = Vec::from_iter(open.map(of_host));
            attach(&backend, &routes, objects, workloads);
        }
    }
}

fn nginx<'a>(object: &Object<'a>, name: &str) -> Field<'a> {
    object.annotation(&format!("{NGINX}{name}"))
}

/// Any annotation that is not known may be a login or a list of clients.
fn check_annotations(object: &Object<'_>) {
    let hint = format!(
        "remove it if the application needs no such protection; {}",
        object.skip_hint()
    );
    for (key, value) in object.root.at("metadata.annotations").pairs() {
        let find = |prefix: &str, section| support::find(section, key.strip_prefix(prefix)?);
        let is_domain = key
            .strip_prefix(traefik::PREFIX)
            .is_some_and(|name| name.starts_with("router.tls.domains."));
        match find(NGINX, "Ingress annotations").or(find(traefik::PREFIX, "Traefik annotations")) {
            // Each host gets a certificate of its own.
            None if is_domain => {}
            Some((row, _)) if row.treatment == Treatment::Named => {
                value.warn(format!("{key} has no effect: {}", row.note))
            }
            Some(_) => {}
            None if !key.contains('/') || HARMLESS.iter().any(|part| key.contains(part)) => {}
            None => value.refuse(
                format!(
                    "the annotation {key:.100} is not supported, and may protect the application"
                ),
                &hint,
            ),
        }
    }
    let class = object
        .spec()
        .get("ingressClassName")
        .or(object.annotation("kubernetes.io/ingress.class"));
    if ["internal", "private", "tailscale", "vpn"]
        .iter()
        .any(|word| class.str().contains(word))
    {
        class.refuse(
            "this class is for a private network, and Dunlin's proxy answers every client",
            &format!("remove it, and name the clients in {NGINX}allowlist-source-range"),
        );
    }
}

fn steps(object: &Object<'_>) -> Vec<HttpStep> {
    let mut steps = Vec::new();
    for name in ["whitelist-source-range", "allowlist-source-range"] {
        let networks = nginx(object, name).parsed(
            "networks such as 10.0.0.0/8, separated by commas",
            |text| {
                text.split(',')
                    .map(|network| network.trim().parse().ok())
                    .collect()
            },
        );
        steps.extend(networks.map(|networks| HttpStep::AllowClients { networks }));
    }
    let limit = |name| nginx(object, name).number().filter(|number| *number > 0);
    for (name, period_ms) in [("limit-rps", 1_000), ("limit-rpm", 60_000)] {
        steps.extend(limit(name).map(|average| HttpStep::RateLimit {
            average,
            period_ms,
            burst: average.saturating_mul(5),
        }));
    }
    steps.extend(limit("limit-connections").map(|amount| HttpStep::InFlight {
        amount,
        by_client: true,
    }));
    let size = nginx(object, "proxy-body-size").parsed("a size such as 8m", |text| {
        dunlin_compose::units::bytes(text).ok()
    });
    steps.extend(
        size.filter(|bytes| *bytes > 0)
            .map(|bytes| HttpStep::MaxBody { bytes }),
    );
    if matches!(
        nginx(object, "backend-protocol").choice(["HTTP", "HTTPS", "GRPC", "GRPCS"]),
        "HTTPS" | "GRPCS"
    ) {
        steps.push(HttpStep::Secure);
    }
    steps
}

fn base(object: &Object<'_>, host: &str, certificates: &BTreeMap<String, String>) -> HttpRoute {
    let certificate = certificates
        .get(host)
        .or_else(|| certificates.get(&format!("*.{}", host.split_once('.')?.1)));
    let is_forced = nginx(object, "force-ssl-redirect").is_true()
        || object.annotation("kubernetes.io/ingress.allow-http").flag() == Some(false);
    let https_only =
        is_forced || (certificate.is_some() && nginx(object, "ssl-redirect").flag() != Some(false));
    let sticky = nginx(object, "affinity").text().map(|_| {
        nginx(object, "session-cookie-name")
            .text()
            .unwrap_or_else(|| "INGRESSCOOKIE".to_owned())
    });
    let is_grpc = nginx(object, "backend-protocol").str().starts_with("GRPC");
    HttpRoute {
        host: host.to_owned(),
        certificate: certificate
            .map_or(if is_forced { "" } else { "off" }, String::as_str)
            .to_owned(),
        plain: !https_only,
        https_only,
        sticky: sticky.unwrap_or_default(),
        protocol: is_grpc.then_some(HttpProtocol::Http2),
        ..HttpRoute::default()
    }
}

fn routes(object: &Object<'_>, field: &Field<'_>, mut base: HttpRoute) -> Vec<HttpRoute> {
    let (path, kind) = (
        field.get("path").str(),
        field
            .get("pathType")
            .choice(["ImplementationSpecific", "Prefix", "Exact"]),
    );
    let rewrite = nginx(object, "rewrite-target")
        .text()
        .filter(|target| target != path);
    if rewrite.is_some() || nginx(object, "use-regex").is_true() {
        let regex = format!("^(?:{path}){}", if kind == "Exact" { "$" } else { ".*" });
        // Longer paths win, so the expression's fixed beginning counts as its path.
        let fixed = path
            .find(|c| "^$.*+?()[]{}|\\".contains(c))
            .map_or(path, |at| {
                &path[..path.floor_char_boundary(at.saturating_sub(1))]
            });
        fixed.clone_into(&mut base.path);
        base.when.push(HttpCondition::PathMatches {
            value: regex.clone(),
            not: false,
        });
        let braced = rewrite.map(|target| {
            (1..=9).fold(target, |text, group| {
                text.replace(&format!("${group}"), &format!("${{{group}}}"))
            })
        });
        base.steps
            .extend(braced.map(|replacement| HttpStep::ReplacePath { regex, replacement }));
        return vec![base];
    }
    let exact = |path: &str| HttpRoute {
        when: vec![HttpCondition::Path {
            value: path.to_owned(),
            not: false,
        }],
        ..base.clone()
    };
    let below = |path: &str| HttpRoute {
        path: path.to_owned(),
        ..base.clone()
    };
    match (kind, path.trim_end_matches(['/', '*'])) {
        // One more condition puts it before a prefix of the same path.
        ("Exact", _) => vec![HttpRoute {
            when: [exact(path).when, exact(path).when].concat(),
            ..base.clone()
        }],
        (_, "") => vec![below("")],
        ("Prefix", stem) => vec![exact(stem), below(&format!("{stem}/"))],
        _ => vec![below(path.trim_end_matches('*'))],
    }
}

/// Gives the routes to every member of a Service.
/// How the annotations of a Service, for GKE or Traefik, say that its port is spoken to.
fn annotated_scheme<'a>(service: &Object<'a>, port: &str) -> &'a str {
    let protocols = service
        .annotation("cloud.google.com/app-protocols")
        .or(service.annotation("service.alpha.kubernetes.io/app-protocols"));
    let protocols = serde_json::from_str::<BTreeMap<String, String>>(protocols.str());
    match protocols.unwrap_or_default().get(port).map(String::as_str) {
        // GKE speaks HTTP/2 only with TLS.
        Some("HTTP2") => "grpcs",
        Some("HTTP") | None => {
            let name = format!("{}service.serversscheme", traefik::PREFIX);
            service.annotation(&name).str()
        }
        Some(_) => "https",
    }
}

fn attach(
    backend: &Field<'_>,
    routes: &[HttpRoute],
    objects: &[Object<'_>],
    workloads: &mut [Workload<'_>],
) {
    let name = backend.at("service.name").required().str();
    let (number, label) = (
        backend.at("service.port.number").port(),
        backend.at("service.port.name").text(),
    );
    let service = of_kind(objects, "Service").find(|service| service.name == name);
    let ports = service
        .map(|service| service.spec().get("ports").list())
        .unwrap_or_default();
    let label = label.or_else(|| {
        Some(
            ports
                .iter()
                .find(|port| port.get("port").port() == number)?
                .get("name")
                .str()
                .to_owned(),
        )
    });
    let members = workloads
        .iter_mut()
        .map(|workload| &mut workload.service)
        .filter_map(|member| {
            let ports = &member.spec.traffic.endpoints.get(name)?.ports;
            Some((
                ports
                    .iter()
                    .find(|port| Some(&port.name) == label.as_ref())?
                    .target,
                member,
            ))
        });
    let members = Vec::from_iter(members);
    if members.is_empty() {
        return backend.lacks(
            format!("no pod of these manifests is behind this port of Service '{name:.64}'"),
            "check the name and the port, and deploy all files of the application together",
        );
    }
    let label = label.unwrap_or_default();
    let port = ports.iter().find(|port| port.get("name").str() == label);
    let app_protocol = port.map_or("", |port| port.get("appProtocol").str());
    let scheme = service.map_or("", |service| annotated_scheme(service, &label));
    for (target, member) in members {
        let known = &mut member.spec.traffic.http;
        let room = (MAX_HTTP_ROUTES + 1).saturating_sub(known.len());
        for mut route in routes.iter().take(room).cloned() {
            (route.port, route.endpoint) = (Some(target), name.to_owned());
            follow_app_protocol(&mut route, scheme);
            follow_app_protocol(&mut route, app_protocol);
            if let Err(fault) = route.check() {
                return backend.refuse(fault, "");
            }
            known.push(route);
        }
    }
}
