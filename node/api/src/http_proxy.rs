//! The HTTP proxy of a node: where it answers HTTP, and what it leads where.

use std::net::SocketAddr;

use dunlin_model::ServiceKey;
use serde::{Deserialize, Serialize};

/// The HTTP proxy of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct HttpProxyStatus {
    /// Its ports.
    pub ports: Vec<HttpPort>,
    /// What it leads to services, ordered by host.
    pub hosts: Vec<HttpProxyRoute>,
    /// The certificate of the cluster's own authority, in PEM.
    pub authority: Option<String>,
}

/// A port of the HTTP proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HttpPort {
    /// `http` or `https`.
    pub scheme: String,
    /// Where it is, or should be.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub address: SocketAddr,
    /// Whether it answers there.
    pub open: bool,
    /// Why it does not, although services name hosts.
    pub failure: Option<String>,
}

/// Requests for a host that a service gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HttpProxyRoute {
    /// The host; any when empty.
    pub host: String,
    /// What the path begins with; any when empty.
    pub path: String,
    /// The service.
    pub service: ServiceKey,
    /// Its port; absent while no replica listens on one.
    pub port: Option<u16>,
    /// The certificate that is shown for the host.
    pub certificate: Option<HttpCertificate>,
    /// Why there is no new certificate.
    pub problem: Option<String>,
    /// Answers since the daemon started, by the first digit of their status from 1 to 5.
    pub answers: Vec<u64>,
}

/// A certificate of the HTTP proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HttpCertificate {
    /// Who has signed it: `acme`, `internal` or `secret`.
    pub by: String,
    /// When it ends.
    pub until: u64,
}
