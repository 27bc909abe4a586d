//! Reports where the HTTP proxy serves deployed services.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{
    DeployRequest, DeployService, HttpProxyRoute, HttpProxyStatus, ReplicaRoute, RouteList,
    RouteQuery, RouteUsage,
};
use dunlin_state::model::{HttpCertificate, HttpCondition, HttpRoute, Level, Protocol, ServiceKey};
use tokio::time::sleep;

use crate::context::Context;
use crate::failure::Failure;

/// How many times a deploy checks that its sites answer, and the interval: the proxies learn of a new replica a moment
/// after it is ready.
const LOOKS: u32 = 10;
const BETWEEN_LOOKS: Duration = Duration::from_millis(100);

/// How many times it checks a bad certificate in a secret, which the same deploy may have replaced.
const SECRET_LOOKS: u32 = 30;

/// How many times it asks a route that answers 5xx, and the interval: a program may still be connecting to its database.
const PROBES: u32 = 4;
const BETWEEN_PROBES: Duration = Duration::from_secs(1);

/// Reports the URLs of the deployed services, and any problem that keeps the HTTP proxy from serving them.
/// Returns whether a site is down because of the certificate in its secret.
pub(super) async fn report(
    request: &DeployRequest,
    is_ready: bool,
    is_down: impl Fn(&ServiceKey) -> bool,
    context: &mut Context,
) -> Result<bool, Failure> {
    let mut named = Vec::from_iter(&request.services);
    named.retain(|service| !service.spec.traffic.http.is_empty());
    if named.is_empty() {
        return Ok(false);
    }
    // The deploy has succeeded, so a failure of this report is no error.
    let Some(list) = routes(request, context).await else {
        return Ok(false);
    };
    let mut shown = list.http_proxy.clone().unwrap_or_default();
    if is_ready {
        let is_asked = |route: &HttpProxyRoute| {
            silence(&list, route).is_none()
                && named
                    .iter()
                    .any(|one| is_of(route, one) && !is_down(&one.service))
        };
        probe(&mut shown.hosts, is_asked, context).await;
    }
    let mut warned = BTreeSet::new();
    for service in named {
        let name = context.display(&service.service);
        for route in &service.spec.traffic.http {
            let is_it = |known: &&HttpProxyRoute| {
                is_of(known, service) && (&known.host, &known.path) == (&route.host, &route.path)
            };
            match shown.hosts.iter().find(is_it) {
                Some(known) => {
                    if let Some(url) = url(&shown, known).map(|url| url + &rest_of_path(route)) {
                        let text = outcome(
                            (&name, &url),
                            known,
                            silence(&list, known),
                            is_down(&service.service),
                        );
                        context.out.note(text)?;
                    }
                    if let Some(warning) = known
                        .warning
                        .as_ref()
                        .filter(|_| warned.insert(&known.host))
                    {
                        context
                            .out
                            .note(format!("{}{warning}", label(request, known)))?;
                    }
                }
                None => report_unlisted(&shown, service, route, context)?,
            }
        }
    }
    report_closed_ports(&shown, context)?;
    Ok(shown
        .hosts
        .iter()
        .any(|route| has_bad_secret(request, route)))
}

/// Says why the proxy does not list a route. A stopped orphan has given it away, which needs no word.
fn report_unlisted(
    shown: &HttpProxyStatus,
    service: &DeployService,
    route: &HttpRoute,
    context: &mut Context,
) -> Result<(), Failure> {
    let name = context.display(&service.service);
    let HttpRoute { host, path, .. } = route;
    let text = match owner(shown, service, route) {
        _ if service.stopped => return Ok(()),
        Some(owner) => {
            let owner = context.display(&owner.service);
            format!("{name} does not answer at {host}{path}: its requests go to {owner}")
        }
        None if route.yields => {
            format!("{host} belongs to another namespace; {name} does not answer to it")
        }
        None => return Ok(()),
    };
    context.out.note(text)?;
    Ok(())
}

/// The route of another service of the namespace that gets the requests of a route which the proxy does not list.
fn owner<'a>(
    shown: &'a HttpProxyStatus,
    service: &DeployService,
    route: &HttpRoute,
) -> Option<&'a HttpProxyRoute> {
    let mut covering = (shown.hosts.iter())
        .filter(|known| known.host == route.host && route.path.starts_with(&known.path));
    let is_listed =
        (covering.clone()).any(|known| is_of(known, service) && known.path == route.path);
    let owner = covering.find(|known| !is_of(known, service))?;
    (!is_listed && owner.service.namespace() == service.service.namespace()).then_some(owner)
}

fn report_closed_ports(shown: &HttpProxyStatus, context: &mut Context) -> Result<(), Failure> {
    for port in shown.ports.iter().filter(|port| !port.open) {
        if let Some(reason) = &port.failure {
            let scheme = port.scheme.to_ascii_uppercase();
            let text = format!(
                "the HTTP proxy does not answer {scheme} at {}: {reason}",
                port.address
            );
            context.out.note(text)?;
        }
    }
    Ok(())
}

fn outcome(
    (name, url): (&str, &str),
    route: &HttpProxyRoute,
    silence: Option<&str>,
    is_down: bool,
) -> String {
    let is_refused = route.level == Some(Level::Down) && url.starts_with("https:");
    match (silence, route.probed) {
        (Some(why), _) => format!("{name} does not answer at {url} yet: {why}"),
        _ if is_refused => format!("{name} runs, but browsers refuse its certificate at {url}"),
        _ if is_down => format!("{name} fails at {url}"),
        (None, Some(status)) if is_failed_probe(status) => format!(
            "warning: {name} fails at {url} with status {status}; read `dunlin logs {name}`"
        ),
        (None, _) => format!("{name} answers at {url}"),
    }
}

/// With 501, a service says that it takes only other methods than the probe's `GET`.
fn is_failed_probe(status: u16) -> bool {
    status >= 500 && status != 501
}

/// Has the node request these routes, and notes the answers.
async fn probe(
    routes: &mut [HttpProxyRoute],
    is_asked: impl Fn(&HttpProxyRoute) -> bool,
    context: &Context,
) {
    let asked = routes.iter().filter(|route| is_asked(route));
    let mut services = BTreeSet::from_iter(asked.map(|route| route.service.clone()));
    for round in 1..=PROBES {
        for service in std::mem::take(&mut services) {
            let query = RouteQuery {
                namespace: None,
                service: Some(service),
                probe: true,
            };
            let list = context.client.routes(&query).await.ok();
            for answered in list
                .and_then(|list| list.http_proxy)
                .unwrap_or_default()
                .hosts
            {
                let is_it = |route: &&mut HttpProxyRoute| {
                    (&route.service, &route.host, &route.path)
                        == (&answered.service, &answered.host, &answered.path)
                };
                routes
                    .iter_mut()
                    .filter(is_it)
                    .for_each(|route| route.probed = answered.probed);
                services.extend(
                    answered
                        .probed
                        .filter(|status| is_failed_probe(*status))
                        .map(|_| answered.service),
                );
            }
        }
        if services.is_empty() || round == PROBES {
            return;
        }
        sleep(BETWEEN_PROBES).await;
    }
}

/// Whether a route leads to the service, be it through a named endpoint with several members.
fn is_of(route: &HttpProxyRoute, one: &DeployService) -> bool {
    let is_it = |name: &String| {
        ServiceKey::new(one.service.namespace(), name)
            .is_ok_and(|key| key.of_endpoint() == route.service)
    };
    route.service == one.service || one.spec.traffic.endpoints.keys().any(is_it)
}

/// What a route of an Ingress asks of a path beyond its prefix.
pub(super) fn rest_of_path(route: &HttpRoute) -> String {
    match route.when.first().filter(|_| !route.endpoint.is_empty()) {
        Some(HttpCondition::Path { value, .. }) => format!("{value} (exactly)"),
        Some(HttpCondition::PathMatches { value, .. }) => format!(" (paths that match {value})"),
        _ => String::new(),
    }
}

fn label(request: &DeployRequest, route: &HttpProxyRoute) -> &'static str {
    match route.level {
        _ if has_bad_secret(request, route) => "error: ",
        Some(level) if level.is_wrong() => "warning: ",
        _ => "",
    }
}

/// Other bad certificates do not fail a deploy: DNS may not be ready yet, or clients may trust the cluster's authority.
fn has_bad_secret(request: &DeployRequest, known: &HttpProxyRoute) -> bool {
    let deployed = request
        .services
        .iter()
        .filter(|one| is_of(known, one) && !one.stopped);
    let mut routes = deployed.flat_map(|one| &one.spec.traffic.http);
    known.level == Some(Level::Down)
        && routes.any(|route| {
            route.host == known.host && matches!(route.certificate(), HttpCertificate::Secret(_))
        })
}

/// Fetches the node's routes as soon as the deployed services answer by host name, or as they are after a short wait.
async fn routes(request: &DeployRequest, context: &Context) -> Option<RouteList> {
    let mut looks = 1;
    loop {
        let list = context.client.routes(&RouteQuery::default()).await.ok()?;
        let mut hosts = list.http_proxy.iter().flat_map(|shown| &shown.hosts);
        let waits = hosts.any(|route| {
            let is_deployed = request.services.iter().any(|one| is_of(route, one));
            let is_pending = silence(&list, route).is_some()
                || route.https_only && route.level == Some(Level::Changing);
            looks < LOOKS && is_deployed && is_pending
                || looks < SECRET_LOOKS && has_bad_secret(request, route)
        });
        let is_handing_over = |one: &DeployService| {
            let mut routes = one.spec.traffic.http.iter();
            let shown = list.http_proxy.as_ref().filter(|_| !one.stopped);
            shown.is_some_and(|shown| routes.any(|route| owner(shown, one, route).is_some()))
        };
        if !(waits || looks < LOOKS && request.services.iter().any(is_handing_over)) {
            return Some(list);
        }
        looks += 1;
        sleep(BETWEEN_LOOKS).await;
    }
}

/// Why a route's requests get no answer from its service, if they get none.
pub(super) fn silence(list: &RouteList, route: &HttpProxyRoute) -> Option<&'static str> {
    let mut services = list.services.iter();
    let service = services.find(|known| known.service == route.service)?;
    let used = |replica: &&ReplicaRoute| replica.usage == RouteUsage::Used;
    let mut used = service.replicas.iter().filter(used).peekable();
    if used.peek().is_none() {
        return Some("no replica is ready");
    }
    let listens = |replica: &ReplicaRoute| {
        let mut ends = replica.ends.iter();
        ends.any(|end| end.protocol == Protocol::Tcp && Some(end.target) == route.port)
    };
    (!used.any(listens)).then_some("no replica listens on its port")
}

/// One line per route: how the service is reached by host name, and any problem with that.
pub(super) async fn explain(
    service: &ServiceKey,
    is_down: bool,
    context: &mut Context,
) -> Vec<String> {
    // These details are optional: failing to get them must not fail the explanation.
    let query = RouteQuery {
        service: Some(service.clone()),
        ..RouteQuery::default()
    };
    let list = context.client.routes(&query).await.ok();
    let http_proxy = list.as_ref().and_then(|list| list.http_proxy.clone());
    let shown = http_proxy.unwrap_or_default();
    let shut = shown.ports.iter().filter(|port| !port.open);
    let shut = shut.filter_map(|port| {
        let reason = port.failure.as_ref()?;
        let scheme = port.scheme.to_ascii_uppercase();
        Some(format!(
            "{scheme} is not answered at {}: {reason}",
            port.address
        ))
    });
    let routes = shown.hosts.iter().filter(|route| route.service == *service);
    let routes = routes.map(|route| {
        let name = format!("{}{}", route.host, route.path);
        match (&route.problem, &route.certificate) {
            (Some(problem), Some(old)) if old.by != "internal" => {
                format!("{name}: its certificate is not renewed yet: {problem}")
            }
            (Some(problem), _) => format!("{name}: no certificate yet: {problem}"),
            (None, _) => match url(&shown, route) {
                Some(url) => match list.as_ref().and_then(|list| silence(list, route)) {
                    None if is_down => format!("fails at {url}"),
                    None => format!("answers at {url}"),
                    Some(why) => format!("does not answer at {url} yet: {why}"),
                },
                None => format!("{name}: no port is open"),
            },
        }
    });
    routes.chain(shut).collect()
}

/// The route's URL for a browser; `None` while neither port is open.
fn url(shown: &HttpProxyStatus, route: &HttpProxyRoute) -> Option<String> {
    let port = |scheme: &str| {
        let mut open = shown.ports.iter().filter(|port| port.open);
        open.find(|port| port.scheme == scheme)
            .map(|port| port.address.port())
    };
    let trusted = route
        .certificate
        .as_ref()
        .is_some_and(|c| c.by != "internal");
    let https = port("https")
        .filter(|_| trusted || route.https_only)
        .map(|port| ("https", port, 443));
    let (scheme, port, usual) = https.or_else(|| Some(("http", port("http")?, 80)))?;
    let host = if route.host.is_empty() {
        "*"
    } else {
        &route.host
    };
    let port = match port == usual {
        true => String::new(),
        false => format!(":{port}"),
    };
    Some(format!("{scheme}://{host}{port}{}", route.path))
}
