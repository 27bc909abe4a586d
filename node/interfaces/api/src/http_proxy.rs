//! Status of a node's HTTP proxy: its ports and routes.

use std::net::SocketAddr;

use dunlin_model::{Level, ServiceKey};
use serde::{Deserialize, Serialize};

/// The HTTP proxy of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct HttpProxyStatus {
    /// Its ports.
    pub ports: Vec<HttpPort>,
    /// Routes to services, ordered by host.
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
    /// The configured listen address.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub address: SocketAddr,
    /// Whether the proxy listens on the address.
    pub open: bool,
    /// Why the port is closed although services declare hosts.
    pub failure: Option<String>,
}

/// A route from a host and path to a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HttpProxyRoute {
    /// The host; any when empty.
    pub host: String,
    /// The path prefix; any path when empty.
    pub path: String,
    /// The service.
    pub service: ServiceKey,
    /// The service's port; absent while no replica listens on one.
    pub port: Option<u16>,
    /// The certificate served for the host.
    pub certificate: Option<HttpCertificate>,
    /// Why a new certificate could not be obtained.
    pub problem: Option<String>,
    /// Response counts since the daemon started, by status class from 1xx to 5xx.
    pub answers: Vec<u64>,
    /// Whether requests without TLS never reach the service.
    #[serde(default)]
    pub https_only: bool,
    /// Why browsers refuse the certificate or soon will, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// What the warning means for visitors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<Level>,
    /// The status with which the service has answered the probe that the request asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probed: Option<u16>,
}

/// A certificate of the HTTP proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HttpCertificate {
    /// The certificate's source: `acme`, `internal` or `secret`.
    pub by: String,
    /// When the certificate expires.
    pub until: u64,
}
