//! The application protocol of a port: `app_protocol` in a Compose file, and `appProtocol` in Kubernetes.

use dunlin_state::model::{HttpProtocol, HttpRoute, HttpStep, Protocol};

use crate::ProjectService;

/// Makes a route speak the named protocol to its service. Other names change nothing. That includes `http`, with which
/// gRPC must still use HTTP/2.
pub fn follow_app_protocol(route: &mut HttpRoute, name: &str) {
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("kubernetes.io/").unwrap_or(&name);
    if ["h2c", "h2", "http2", "grpc", "grpcs"].contains(&name) {
        route.protocol.get_or_insert(HttpProtocol::Http2);
    }
    if ["https", "wss", "grpcs"].contains(&name) && !route.steps.contains(&HttpStep::Secure) {
        route.steps.push(HttpStep::Secure);
    }
}

/// Gives each route of a service the protocol of its port.
pub(super) fn apply(service: &mut ProjectService) {
    let mut ports = service.spec.ports.iter();
    let first = ports.find(|port| port.protocol == Protocol::Tcp);
    let first = first.map(|port| port.target);
    for route in &mut service.spec.traffic.http {
        let port = route.port.or(first);
        if let Some(name) = port.and_then(|port| service.written.app_protocols.get(&port)) {
            follow_app_protocol(route, name);
        }
    }
}
