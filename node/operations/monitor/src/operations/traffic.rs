//! This node's current routing: the route table, the proxies' observations, and why an existing replica gets no
//! traffic.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_api::{
    CallWay, HttpProxyRoute, PortRoute, Replica, ReplicaRoute, RouteEnd, RouteList, RouteListener,
    RouteUsage, ServiceRoutes, op,
};
use dunlin_base::{Answer, Call, Failure, views};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_lb::PortView;
use dunlin_lb::balance::{Health, TargetView};
use dunlin_lb::publish::Listeners;
use dunlin_runtime::KernelPorts;
use dunlin_state::model::{NodeId, Phase, PortSpec, Protocol, ServiceKey, Slot};
use dunlin_state::route::{Backend, RouteTable, ServiceRoute};
use futures::future::join_all;
use tokio::time::timeout;

use crate::Monitor;

const MAX_PROBES: usize = 32;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The engine's data on the requested services.
struct Known {
    node: NodeId,
    node_name: String,
    replicas: Vec<Replica>,
    health_of_nodes: BTreeMap<NodeId, NodeHealth>,
    names: BTreeMap<NodeId, String>,
}

struct TrafficView<'a> {
    known: &'a Known,
    table: &'a RouteTable,
    ports: &'a [PortView],
    kernel: &'a KernelPorts,
    listeners: &'a Listeners,
    suffix: Option<&'a str>,
}

pub async fn list(context: &Monitor, call: Call<op::Routing>) -> Answer<RouteList> {
    let (caller, query) = (call.caller, call.query);
    let service = query.service.as_ref().map(ServiceKey::namespace);
    for namespace in query.namespace.as_deref().into_iter().chain(service) {
        caller.may_read(namespace)?;
    }
    let traffic = &context.traffic;
    let wanted = views::Wanted {
        namespace: query.namespace.clone(),
        service: query.service.clone(),
        ..views::Wanted::default()
    };
    let known = context.engine.ask(move |e| known(e, &wanted)).await?;
    let table = traffic.routes.borrow().clone();
    if let Some(service) = &query.service
        && !table.services.contains_key(service)
    {
        return Err(Failure::no_such_service(service));
    }
    let suffix = context.info.dns.as_ref().map(|dns| dns.suffix.as_str());
    let (ports, kernel) = ports(context, query.service.as_ref()).await;
    let view = TrafficView {
        known: &known,
        table: &table,
        ports: &ports,
        kernel: &kernel,
        listeners: &traffic.proxies.listeners(),
        suffix,
    };
    let wanted = |key: &ServiceKey| {
        let namespace = query.namespace.as_deref();
        caller.sees(key.namespace())
            && namespace.is_none_or(|n| n == key.namespace())
            && query.service.as_ref().is_none_or(|s| s == key)
    };
    let services = table.services.iter().filter(|(key, _)| wanted(key));
    let mut http_proxy = traffic
        .http_proxy
        .as_ref()
        .and_then(|proxy| proxy.show(&table, wanted));
    if let Some(service) = query.service.as_ref().filter(|_| query.probe) {
        caller.may_write(service.namespace())?;
        let routes = http_proxy.iter_mut().flat_map(|shown| &mut shown.hosts);
        join_all(routes.take(MAX_PROBES).map(|route| probe(context, route))).await;
    }
    Ok(RouteList {
        http_proxy,
        node: known.node,
        node_name: known.node_name.clone(),
        services: services
            .map(|(key, route)| view.service(key, route))
            .collect(),
    })
}

async fn probe(context: &Monitor, route: &mut HttpProxyRoute) {
    if let Some(view) = &context.traffic.http_proxy {
        let asked = view
            .proxy
            .probe(&route.service, Some((&route.host, &route.path)));
        route.probed = timeout(PROBE_TIMEOUT, asked).await.ok().flatten();
    }
}

/// The proxy's view of its ports, with the counts of the calls that stay in the kernel added.
pub(crate) async fn ports(
    context: &Monitor,
    service: Option<&ServiceKey>,
) -> (Vec<PortView>, KernelPorts) {
    let kernel = context.runtimes.kernel_calls().await;
    let mut ports = context.traffic.proxies.ports(service);
    for view in ports
        .iter_mut()
        .filter(|view| view.port.protocol == Protocol::Tcp)
    {
        let Some(calls) = kernel.get(&(view.port.service.clone(), view.port.target)) else {
            continue;
        };
        view.tally.connections += calls.connections;
        view.tally.received += calls.received;
        view.tally.sent += calls.sent;
        view.tally.active += u64::from(calls.open.values().sum::<u32>());
        for one in &mut view.targets {
            let node = Some(one.target.node).filter(|node| *node != context.node);
            one.open += calls.open.get(&(node, one.target.slot)).unwrap_or(&0);
        }
    }
    (ports, kernel)
}

fn known(engine: &Engine, wanted: &views::Wanted) -> Known {
    let replicas = views::replicas(engine, wanted).replicas;
    let me = engine.me().node;
    let mut health_of_nodes: BTreeMap<NodeId, NodeHealth> = engine
        .members()
        .iter()
        .map(|member| (member.id.node, member.health))
        .collect();
    health_of_nodes.insert(me, NodeHealth::Alive);
    let names = engine.observed().map(|r| (r.node, r.report.name.clone()));
    Known {
        node: me,
        node_name: engine.config().name.clone(),
        replicas,
        health_of_nodes,
        names: names.collect(),
    }
}

impl TrafficView<'_> {
    fn service(&self, key: &ServiceKey, route: &ServiceRoute) -> ServiceRoutes {
        let (name, namespace) = (key.name(), key.namespace());
        ServiceRoutes {
            service: key.clone(),
            name: self.suffix.map(|s| format!("{name}.{namespace}.{s}")),
            addresses: route.vip.addresses().collect(),
            networks: route.networks.clone(),
            policy: route.traffic.clone(),
            ports: route.ports.iter().map(|p| self.port(key, p)).collect(),
            replicas: self.replicas(key, route),
        }
    }

    fn port(&self, key: &ServiceKey, port: &PortSpec) -> PortRoute {
        let listeners = self.listeners.all.iter().filter(|listener| {
            let of = &listener.port;
            let is_it =
                of.service == *key && (of.target, of.protocol) == (port.target, port.protocol);
            // A listener for a single replica is shown with that replica, unless it has failed.
            is_it && (listener.only.is_none() || listener.failure.is_some())
        });
        let refused = self.listeners.refused.iter();
        let mut refused =
            refused.filter(|r| r.service == *key && Some(r.published) == port.published);
        let view = self.ports.iter().find(|view| {
            let of = &view.port;
            of.service == *key && (of.target, of.protocol) == (port.target, port.protocol)
        });
        PortRoute {
            port: port.clone(),
            listeners: listeners
                .map(|listener| RouteListener {
                    address: listener.place.address,
                    is_virtual: listener.virtual_address,
                    failure: listener.failure.clone(),
                })
                .collect(),
            refused: refused.next().map(|refusal| refusal.reason.to_string()),
            waiting: view.map_or(0, |view| view.pending),
            calls: Some(self.way(key, port)),
        }
    }

    fn way(&self, key: &ServiceKey, port: &PortSpec) -> CallWay {
        let detour = match (port.protocol, self.kernel.get(&(key.clone(), port.target))) {
            (Protocol::Udp, _) => Some("the kernel takes only TCP".to_owned()),
            (Protocol::Tcp, None) => Some("this node has no container engine".to_owned()),
            (Protocol::Tcp, Some(calls)) => calls.detour.as_ref().map(ToString::to_string),
        };
        CallWay {
            in_kernel: detour.is_none(),
            reason: detour
                .unwrap_or_else(|| "new calls can reach the replicas' own addresses".to_owned()),
        }
    }

    /// The replicas that nodes report, and removed replicas that still have open connections.
    fn replicas(&self, key: &ServiceKey, route: &ServiceRoute) -> Vec<ReplicaRoute> {
        let mut views: Vec<(&PortView, &TargetView)> = Vec::new();
        for view in self.ports.iter().filter(|view| view.port.service == *key) {
            views.extend(view.targets.iter().map(|target| (view, target)));
        }
        if key.name().contains("--")
            && self
                .table
                .endpoints
                .keys()
                .any(|name| name.of_endpoint() == *key)
        {
            return route
                .backends
                .iter()
                .map(|backend| self.member(backend, route, &views))
                .collect();
        }
        let mut all = Vec::new();
        let reported = self.known.replicas.iter().filter(|r| r.service == *key);
        for replica in reported {
            let id = (replica.slot, replica.node, replica.epoch);
            let of = |t: &TargetView| (t.target.slot, t.target.node, t.target.epoch) == id;
            let (own, others): (Vec<_>, Vec<_>) = views.into_iter().partition(|(_, t)| of(t));
            views = others;
            all.push(self.reported(replica, route, &own));
        }
        for (view, target) in views {
            // The proxies may lag slightly behind the engine.
            if target.open > 0 {
                all.push(self.left(view, target));
            }
        }
        all.sort_by_key(|replica| (replica.slot, replica.node));
        all
    }

    /// A backend of a named endpoint. Nodes report its replica under the name of its service.
    fn member(
        &self,
        backend: &Backend,
        route: &ServiceRoute,
        views: &[(&PortView, &TargetView)],
    ) -> ReplicaRoute {
        let ends = backend.endpoints.iter().map(|end| {
            let mut shown = RouteEnd {
                target: end.target,
                protocol: end.protocol,
                address: end.address,
                usage: RouteUsage::Used,
                open: 0,
                connect_us: None,
                ejected_for_ms: None,
            };
            for (view, target) in views {
                if (
                    view.port.target,
                    view.port.protocol,
                    target.target.node,
                    target.target.address,
                ) == (end.target, end.protocol, backend.node, end.address)
                {
                    self.add_load(&mut shown, view, target, route);
                }
            }
            shown
        });
        let name = self.known.names.get(&backend.node).cloned();
        ReplicaRoute {
            slot: backend.slot,
            node: backend.node,
            node_name: name.unwrap_or_else(|| backend.node.short()),
            addresses: Vec::new(),
            phase: Some(Phase::Running),
            ready: true,
            usage: RouteUsage::Used,
            ends: ends.collect(),
        }
    }

    fn reported(
        &self,
        replica: &Replica,
        route: &ServiceRoute,
        views: &[(&PortView, &TargetView)],
    ) -> ReplicaRoute {
        let is_it =
            |b: &&Backend| (b.slot, b.node, b.epoch) == (replica.slot, replica.node, replica.epoch);
        let backend = route.backends.iter().find(is_it);
        let usage = match backend {
            Some(_) => RouteUsage::Used,
            None => self.obstacle(replica),
        };
        let ends = replica.endpoints.iter().map(|end| {
            let view = views.iter().find(|(view, target)| {
                (view.port.target, view.port.protocol) == (end.target, end.protocol)
                    && target.target.address == end.address
            });
            let mut shown = RouteEnd {
                target: end.target,
                protocol: end.protocol,
                address: end.address,
                usage,
                open: 0,
                connect_us: None,
                ejected_for_ms: None,
            };
            if let Some((view, target)) = view {
                self.add_load(&mut shown, view, target, route);
            }
            shown
        });
        ReplicaRoute {
            slot: replica.slot,
            node: replica.node,
            node_name: replica.node_name.clone(),
            addresses: of_slot(route, backend.map(|b| b.slot)),
            phase: Some(replica.phase),
            ready: replica.ready,
            usage,
            ends: ends.collect(),
        }
    }

    /// Adds connection counts and health from the proxies.
    fn add_load(
        &self,
        end: &mut RouteEnd,
        view: &PortView,
        target: &TargetView,
        route: &ServiceRoute,
    ) {
        end.open = target.open;
        end.connect_us = (target.latency > 0).then_some(target.latency);
        if end.usage != RouteUsage::Used {
            return;
        }
        let most = route.traffic.max_connections.unwrap_or(u32::MAX);
        end.usage = match target.health {
            Health::Ejected { until, .. } => {
                end.ejected_for_ms = Some(until.saturating_sub(view.now));
                RouteUsage::Ejected
            }
            Health::Probation { .. } => RouteUsage::Trial,
            Health::Good { .. } if target.open >= most => RouteUsage::Full,
            Health::Good { .. } => RouteUsage::Used,
        };
    }

    /// A removed replica that still has open connections.
    fn left(&self, view: &PortView, target: &TargetView) -> ReplicaRoute {
        let of = &target.target;
        let name = self.known.names.get(&of.node).cloned();
        ReplicaRoute {
            slot: of.slot,
            node: of.node,
            node_name: name.unwrap_or_else(|| of.node.short()),
            addresses: Vec::new(),
            phase: None,
            ready: false,
            usage: RouteUsage::Leaving,
            ends: vec![RouteEnd {
                target: view.port.target,
                protocol: view.port.protocol,
                address: of.address,
                usage: RouteUsage::Leaving,
                open: target.open,
                connect_us: (target.latency > 0).then_some(target.latency),
                ejected_for_ms: None,
            }],
        }
    }

    /// Why a replica is missing from the route table.
    fn obstacle(&self, replica: &Replica) -> RouteUsage {
        let health = self.known.health_of_nodes.get(&replica.node);
        match health.copied().unwrap_or(NodeHealth::Gone) {
            NodeHealth::Gone | NodeHealth::Left => return RouteUsage::NodeGone,
            NodeHealth::Suspect => return RouteUsage::NodeSuspect,
            NodeHealth::Alive => {}
        }
        let serving = self.table.nodes.get(&replica.node).map(|n| n.serving);
        match (replica.phase, replica.ready) {
            (Phase::Stopping, _) => RouteUsage::Leaving,
            _ if replica.leaving => RouteUsage::Leaving,
            (Phase::Running, true) if serving == Some(false) => RouteUsage::NodeUnconfirmed,
            (Phase::Running, true) => RouteUsage::NotWanted,
            (_, _) => RouteUsage::NotReady,
        }
    }
}

fn of_slot(route: &ServiceRoute, slot: Option<Slot>) -> Vec<IpAddr> {
    let vip = slot.and_then(|slot| route.replicas.get(&slot));
    vip.into_iter().flat_map(|vip| vip.addresses()).collect()
}

#[cfg(test)]
mod tests;
