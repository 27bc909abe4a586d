//! The current routes of a node's proxies and DNS server.

use std::net::{IpAddr, SocketAddr};

use dunlin_model::{Networks, NodeId, Phase, PortSpec, Protocol, ServiceKey, Slot, TrafficPolicy};
use serde::{Deserialize, Serialize};

use crate::HttpProxyStatus;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct RouteQuery {
    /// Only this namespace; all when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Only this service, as `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(value_type = Option<String>))]
    pub service: Option<ServiceKey>,
    /// Sends `GET` for the path of each HTTP route of `service`. It needs the right to deploy that service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub probe: bool,
}

/// The current routes of one node's proxies and DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RouteList {
    /// The answering node, to which these routes belong.
    pub node: NodeId,
    /// Its name.
    pub node_name: String,
    /// Ordered by namespace and name.
    pub services: Vec<ServiceRoutes>,
    /// The HTTP proxy, if one of these services declares a host.
    #[serde(rename = "front", default, skip_serializing_if = "Option::is_none")]
    pub http_proxy: Option<HttpProxyStatus>,
}

/// The routes of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServiceRoutes {
    /// Which service.
    pub service: ServiceKey,
    /// The service's DNS name; absent if the node has no DNS server.
    pub name: Option<String>,
    /// The service's virtual addresses on this node; empty if the node has no address range for them.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub addresses: Vec<IpAddr>,
    /// Full names of the service's networks. Services that share a network can reach each other.
    pub networks: Networks,
    /// The service's traffic policy.
    pub policy: TrafficPolicy,
    /// Its ports.
    pub ports: Vec<PortRoute>,
    /// Its replicas, ordered by slot, used or not.
    pub replicas: Vec<ReplicaRoute>,
}

/// A port of a service on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PortRoute {
    /// The port's specification.
    pub port: PortSpec,
    /// The addresses on which this node should listen for the port.
    pub listeners: Vec<RouteListener>,
    /// Why it is not published on this node, when it should be.
    pub refused: Option<String>,
    /// Connections that wait for a replica.
    pub waiting: u32,
    /// The way of calls from this node's containers to the virtual address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<CallWay>,
}

/// The way that a container's call of a virtual address takes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CallWay {
    /// Whether the kernel takes it straight to a replica. Otherwise it passes the daemon's proxy.
    pub in_kernel: bool,
    /// Why calls take this way.
    pub reason: String,
}

/// An address on which a node listens, or should listen, for a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RouteListener {
    /// The address.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub address: SocketAddr,
    /// Whether it is a virtual address, and not a published port.
    pub is_virtual: bool,
    /// Why the node is not listening there.
    pub failure: Option<String>,
}

/// A replica as this node's proxies and DNS server treat it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaRoute {
    /// Its slot.
    pub slot: Slot,
    /// The node that runs it.
    pub node: NodeId,
    /// That node's name.
    pub node_name: String,
    /// The replica's own virtual addresses on this node, which DNS returns for it. Empty if the replica is not used, or
    /// if there are too many.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub addresses: Vec<IpAddr>,
    /// The replica's lifecycle phase; absent if its node no longer reports it.
    pub phase: Option<Phase>,
    /// Whether the replica's node reports it as ready for traffic.
    pub ready: bool,
    /// Whether the replica gets connections and appears in DNS, or why not.
    pub usage: RouteUsage,
    /// The replica's ports. Each can be ejected separately.
    pub ends: Vec<RouteEnd>,
}

/// A port of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RouteEnd {
    /// The target port from the specification.
    pub target: u16,
    /// Its protocol.
    pub protocol: Protocol,
    /// The port's address, as seen from the replica's node.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub address: SocketAddr,
    /// Whether this node's proxy sends new connections to the port, or why not.
    pub usage: RouteUsage,
    /// Open connections from this node's proxy.
    pub open: u32,
    /// Smoothed connect time in microseconds; absent if no connection was attempted.
    pub connect_us: Option<u32>,
    /// If the port is ejected, milliseconds until the next trial connection.
    pub ejected_for_ms: Option<u64>,
}

/// Whether a replica is used, or why it is not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RouteUsage {
    /// The replica gets connections.
    Used,
    /// Connections to the replica failed, and one trial connection is testing it now.
    Trial,
    /// Connections to the replica failed. It gets none for a while, as long as other replicas are available.
    Ejected,
    /// The replica has reached its connection limit.
    Full,
    /// The replica is not ready.
    NotReady,
    /// The replica is stopping and is draining its connections.
    Leaving,
    /// Its service is stopped, or its slot is not one of the service's.
    NotWanted,
    /// Its node misses probes.
    NodeSuspect,
    /// Its node is down, or has left.
    NodeGone,
    /// Its node has not reported since it last started.
    NodeUnconfirmed,
}

impl RouteUsage {
    /// A description for users. For an unused replica it follows "not used: ".
    pub fn words(self) -> &'static str {
        match self {
            Self::Used => "used",
            Self::Trial => "on trial after failures",
            Self::Ejected => "ejected after failures",
            Self::Full => "is at its connection limit",
            Self::NotReady => "not ready",
            Self::Leaving => "draining",
            Self::NotWanted => "not wanted any more",
            Self::NodeSuspect => "its node is suspected",
            Self::NodeGone => "its node is gone",
            Self::NodeUnconfirmed => "its node has not reported yet",
        }
    }
}
