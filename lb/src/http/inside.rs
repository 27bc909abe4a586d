//! The HTTP proxy's own requests to services in the cluster, for authorization, error pages and probes.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dunlin_model::{HttpAddress, HttpStep, Protocol, ServiceKey, share_network};
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use hyper::{Request, Response, StatusCode, Uri};
use tracing::debug;

use super::body::{Answer, Upload};
use super::router::Asked;
use super::serve::unanswered;
use super::steps::ClientRequest;
use super::upstream::{Call, Choice, Ends};
use super::{HttpProxy, headers, say};
use crate::proxy::{Pool, PortKey};

impl HttpProxy {
    /// Sends `GET` for a route's own path to its service, past the middlewares and counters. Returns the status, or
    /// `None` if no replica answers. Without a host and a path, it takes the service's first route.
    pub async fn probe(
        self: &Arc<Self>,
        service: &ServiceKey,
        at: Option<(&str, &str)>,
    ) -> Option<u16> {
        let table = self.table();
        let entry = table.router.entries().find(|entry| {
            entry.service == *service
                && at.is_none_or(|at| at == (&*entry.route.host, &*entry.route.path))
        })?;
        let pool = self.views.pools().get(entry.port.as_ref()?)?.clone();
        let pool = pool.share(rand::random());
        let host = match entry.route.host.trim_start_matches("*.") {
            "" => "localhost",
            host => host,
        };
        let request = Request::get(entry.route.path.parse::<Uri>().unwrap_or_default());
        let request = request
            .header(HOST, host)
            .header(USER_AGENT, "dunlin-probe");
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let call = Call {
            pool: &pool,
            ends: Ends {
                from: local,
                to: local,
            },
            choice: Choice::of_route(entry.route.protocol),
            trailers: false,
            secure: table.states.get(entry.number)?.steps.secure,
            slot: None,
            identity: None,
        };
        let mut request = request.body(Upload::Nothing).ok()?;
        let (response, _) = self.upstreams.send(&call, &mut request).await.ok()?;
        Some(response.status().as_u16())
    }

    /// Sends a request to a service at an address that a route names.
    pub(super) async fn ask_service(
        self: &Arc<Self>,
        address: &str,
        mut request: Request<Upload>,
        incoming: ClientRequest<'_>,
    ) -> Result<Response<Answer>, Box<Response<Answer>>> {
        let parsed = HttpAddress::parse(address);
        let found = parsed.and_then(|parsed| Some((parsed, self.service_at(&parsed, incoming)?)));
        let Some((parsed, (pool, secure))) = found else {
            let service = incoming.service;
            debug!(address, %service, "no service of the cluster has an address that a route names");
            let text = "this needs another service, which is not available";
            return Err(say(StatusCode::BAD_GATEWAY, text));
        };
        let path = parsed.path.parse::<Uri>();
        *request.uri_mut() = path.map_err(|_bad| say(StatusCode::BAD_GATEWAY, "no such path"))?;
        let host = match (parsed.secure, parsed.port) {
            (false, 80) | (true, 443) => parsed.host.to_owned(),
            (_, port) => format!("{}:{port}", parsed.host),
        };
        if let Ok(host) = HeaderValue::try_from(host) {
            request.headers_mut().insert(HOST, host);
        }
        let call = Call {
            pool: &pool,
            ends: Ends {
                from: incoming.arrival.from,
                to: incoming.arrival.to,
            },
            choice: Choice::PreferOne,
            trailers: false,
            secure,
            slot: None,
            identity: None,
        };
        let sent = self.upstreams.send(&call, &mut request).await;
        let (mut response, _) = sent.map_err(|error| unanswered(&error, &pool))?;
        headers::strip(response.headers_mut());
        Ok(response)
    }

    /// Finds a service's replicas by one of its names, and whether they need TLS. A service in another namespace must
    /// share a network with the route's service, or have a host on this proxy that this client may reach too.
    fn service_at(
        &self,
        address: &HttpAddress<'_>,
        incoming: ClientRequest<'_>,
    ) -> Option<(Arc<Pool>, bool)> {
        let table = self.routes();
        let own = table.services.get(incoming.service)?;
        let name = address.host.to_ascii_lowercase();
        let (label, namespace) = name.split_once('.').unwrap_or((&name, ""));
        let has = |service: &ServiceKey, name: &str| {
            let route = table.services.get(service);
            service.name() == name || route.is_some_and(|r| r.traffic.names.contains(name))
        };
        let is_it = |service: &&ServiceKey| {
            let route = table.services.get(*service);
            let near = service.namespace() == incoming.service.namespace()
                || route.is_some_and(|route| share_network(&route.networks, &own.networks));
            let by_rules = table.admits(incoming.service, service, (Protocol::Tcp, address.port));
            by_rules.unwrap_or(near)
                && (has(service, &name) || service.namespace() == namespace && has(service, label))
        };
        let mut found: Vec<&ServiceKey> = table.services.keys().filter(is_it).collect();
        found.sort_by_key(|service| service.namespace() != incoming.service.namespace());
        if let Some(service) = found.first() {
            let key = PortKey {
                service: (*service).clone(),
                target: address.port,
                protocol: Protocol::Tcp,
            };
            return Some((self.views.pools().get(&key)?.clone(), address.secure));
        }
        let router = self.table();
        let found = router.router.find(&Asked {
            host: &name,
            path: address.path,
            query: None,
            method: "GET",
            headers: &hyper::HeaderMap::new(),
            client: incoming.arrival.from.ip(),
        });
        let entry = found.ok()??.entry;
        let is_own = entry.service.namespace() == incoming.service.namespace();
        if !is_own && entry.route.steps.iter().any(HttpStep::keeps_out) {
            return None;
        }
        let secure = router.states.get(entry.number)?.steps.secure;
        let pool = self.views.pools().get(entry.port.as_ref()?)?.clone();
        let is_let_in = is_own || pool.admit(incoming.arrival.from.ip()).is_ok();
        is_let_in.then_some((pool, secure))
    }

    /// Replaces the body of an error by a page of another service, where the route names one.
    pub(super) async fn with_page(
        self: &Arc<Self>,
        address: &str,
        mut answer: Response<Answer>,
        incoming: ClientRequest<'_>,
    ) -> Response<Answer> {
        let question = Request::new(Upload::Nothing);
        let page = self.ask_service(address, question, incoming).await;
        let Some(page) = page.ok().filter(|page| page.status().is_success()) else {
            return answer;
        };
        let status = answer.status();
        for name in [
            "content-length",
            "content-encoding",
            "etag",
            "last-modified",
        ] {
            answer.headers_mut().remove(name);
        }
        let kept = [CONTENT_TYPE, hyper::header::CONTENT_LENGTH];
        for name in kept {
            if let Some(value) = page.headers().get(&name) {
                answer.headers_mut().insert(name, value.clone());
            }
        }
        let mut answer = answer.map(|_error| page.into_body());
        *answer.status_mut() = status;
        answer
    }
}
