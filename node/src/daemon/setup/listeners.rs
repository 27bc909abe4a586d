//! Builds the proxies and the node link.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use dunlin_base::events::EventLog;
use dunlin_clients::Transparent;
use dunlin_ingress::Traffic;
use dunlin_ingress::carriers::Carriers;
use dunlin_ingress::http_proxy::{
    self, Certificates, HttpProxyConfig, HttpProxyTask, Setup as CertificateSetup,
};
use dunlin_lb::Publisher;
use dunlin_lb::proxy::node_link::{
    NodeLink, NodeLinkConfig, NodeLinkSetupError, NodeLinkTask, TunnelConfig,
};
use dunlin_runtime::RuntimesHandle;
use dunlin_runtime::secrets::SecretVault;
use dunlin_state::model::NodeId;
use dunlin_state::route::RouteTable;
use dunlin_trust::SecretKey;
use tokio::sync::watch;

use super::Succession;
use crate::daemon::naming::Naming;
use crate::daemon::proxies::BuiltProxies;
use crate::daemon::{UpError, proxy_threads, publishing};

/// Everything through which clients and other nodes reach replicas.
pub(super) struct Listeners {
    pub(super) proxies: BuiltProxies,
    pub(super) certificates: Arc<Certificates>,
    pub(super) traffic: Traffic,
}

pub(super) fn listeners(
    own: (NodeId, [u8; 32], IpAddr),
    (sockets, routes, transparent): (
        (UdpSocket, TunnelConfig),
        &watch::Receiver<Arc<RouteTable>>,
        Transparent,
    ),
    seen: (&EventLog, &RuntimesHandle, Option<&Naming>),
    (config, cluster, dir, vault): (&HttpProxyConfig, String, &Path, &Arc<SecretVault>),
    carriers: &Arc<Carriers>,
    succession: &mut Succession,
) -> Result<Listeners, UpError> {
    let left = http_proxy::succeed(&mut succession.inherited, &succession.handover);
    let threads = proxy_threads::runtimes().map_err(NodeLinkSetupError::from)?;
    let (publisher, node_link, mut traffic) = {
        let _inside = threads.traffic.enter();
        proxies(own, sockets, routes, seen, succession)?
    };
    let publisher = publisher.transparent(transparent.clone());
    let kept = (config, cluster, dir);
    let shown = (seen.0, &mut traffic);
    let (http_proxy, certificates) =
        start_http_proxy(own, kept, (&publisher, left), (vault, carriers), shown)?;
    Ok(Listeners {
        proxies: BuiltProxies {
            publisher,
            node_link: node_link.transparent(transparent),
            http_proxy,
            threads,
        },
        certificates,
        traffic,
    })
}

/// Creates the HTTP proxy, which shares this publisher's backends, and its certificate store.
fn start_http_proxy(
    (node, seed, publish_ip): (NodeId, [u8; 32], IpAddr),
    (config, cluster, dir): (&HttpProxyConfig, String, &Path),
    publisher: (&Publisher, [http_proxy::Succession; 2]),
    (vault, carriers): (&Arc<SecretVault>, &Arc<Carriers>),
    (events, traffic): (&EventLog, &mut Traffic),
) -> Result<(HttpProxyTask, Arc<Certificates>), UpError> {
    let routes = traffic.routes.clone();
    let certificates = Certificates::open(CertificateSetup {
        own: SecretKey::from_seed(seed),
        dir: dir.to_owned(),
        cluster,
        acme: config.acme.clone(),
        acme_dns: config.acme_dns.clone(),
        vault: Arc::clone(vault),
        routes: routes.clone(),
    });
    let certificates = certificates.map_err(UpError::Certificates)?;
    let (place, shown) = ((config, publish_ip), (node, events.clone()));
    let tls = (Arc::clone(&certificates), Arc::clone(carriers));
    let (http_proxy, view) = HttpProxyTask::new(place, publisher, tls, routes, shown);
    traffic.http_proxy = Some(view);
    Ok((http_proxy, certificates))
}

/// Creates this node's proxies and its node link.
fn proxies(
    (node, seed, publish_ip): (NodeId, [u8; 32], IpAddr),
    (socket, tunnel): (UdpSocket, TunnelConfig),
    routes: &watch::Receiver<Arc<RouteTable>>,
    (events, runtimes, names): (&EventLog, &RuntimesHandle, Option<&Naming>),
    succession: &mut Succession,
) -> Result<(Publisher, NodeLinkTask, Traffic), UpError> {
    let places = dunlin_lb::publish::room();
    let config = NodeLinkConfig {
        node,
        seed,
        socket,
        tunnel: Some(tunnel),
    };
    let (node_link, task) = NodeLink::new(config, routes.clone(), Arc::clone(&places))?;
    let publisher = publishing::publisher(publish_ip, node, events.clone());
    let publisher = publisher.node_link(node, Arc::clone(&node_link), places);
    let handover = Arc::clone(&succession.handover);
    let publisher = publisher
        .origins(Arc::new(runtimes.clone()))
        .inherit(std::mem::take(&mut succession.inherited))
        .hand_over(move |sockets| handover.pass(sockets));
    let traffic = Traffic {
        routes: routes.clone(),
        proxies: publisher.views(),
        node_link,
        names: names.map(Naming::counters),
        http_proxy: None,
    };
    Ok((publisher, task.bridges(runtimes.bridges()), traffic))
}
