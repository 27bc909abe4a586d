//! How traffic enters a node: the HTTP proxy and its certificates, virtual addresses, and sockets that outlive a daemon.

pub mod carriers;
pub mod floating;
pub mod handover;
pub mod http_proxy;
pub mod identities;
pub mod vips;

use std::sync::Arc;

use dunlin_dns::Counters;
use dunlin_lb::proxy::node_link::NodeLink;
use dunlin_lb::publish::Views;
use dunlin_state::route::RouteTable;
use tokio::sync::watch;

use crate::http_proxy::HttpProxyView;

/// Read-only views of the parts of the node that carry traffic.
#[derive(Clone)]
pub struct Traffic {
    pub routes: watch::Receiver<Arc<RouteTable>>,
    pub proxies: Views,
    pub node_link: Arc<NodeLink>,
    pub names: Option<Counters>,
    pub http_proxy: Option<HttpProxyView>,
}
