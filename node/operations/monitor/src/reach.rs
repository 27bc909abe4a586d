//! Where the receivers of alerts and logs may connect.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use dunlin_lb::publish::ListenerView;
use dunlin_outbound::{AddressFilter, Ceiling, Reach};
use dunlin_state::model::{ItemKey, NodeId, Protocol};
use dunlin_state::route::RouteTable;

use crate::Monitor;
use crate::post::Undelivered;

impl Monitor {
    /// A stored receiver does not record its writer's role. Outside the namespace `unconfined`, it therefore counts as
    /// written by an operator of its namespace.
    pub(crate) async fn reach(
        &self,
        receiver: &ItemKey,
        unconfined: &str,
        protocol: Protocol,
    ) -> Result<Reach, Undelivered> {
        let namespace = receiver.namespace();
        if namespace == unconfined {
            return Ok(Reach::Anywhere);
        }
        let known = self
            .engine
            .ask(|engine| (engine.members(), engine.desired().clone()));
        let known = known.await;
        let (members, desired) =
            known.map_err(|error| Undelivered::transient(error.to_string()))?;
        let rules = desired.trust.settings.rights(namespace).rules().clone();
        let members = members.iter().map(|member| member.id);
        let members = members.flat_map(|id| [Some(id.address), self.info.sources.of(id.node)]);
        let (table, listeners) = (
            self.traffic.routes.borrow(),
            self.traffic.proxies.listeners(),
        );
        let listeners = listeners
            .all
            .iter()
            .filter(|one| one.place.protocol == protocol);
        let mut filter = filter(namespace, self.node, &table, members.flatten(), listeners);
        filter.ceiling = Some(Ceiling(Arc::new(move |host, to| {
            rules.lets_call(host, to.ip(), (protocol, to.port()))
        })));
        Ok(Reach::Filtered(filter))
    }
}

fn filter<'a>(
    namespace: &str,
    node: NodeId,
    table: &RouteTable,
    members: impl Iterator<Item = SocketAddr>,
    listeners: impl Iterator<Item = &'a ListenerView>,
) -> AddressFilter {
    let replicas = table
        .services
        .iter()
        .filter(|(service, _)| service.namespace() != namespace)
        .flat_map(|(_, route)| &route.backends)
        .filter(|backend| backend.node == node)
        .flat_map(|backend| backend.endpoints.iter().map(|endpoint| endpoint.address));
    let reported = table.nodes.values().filter_map(|node| node.address);
    let single = members.chain(reported).chain(replicas);
    let single = single.map(|address| address.ip().to_canonical());
    let virtual_ranges = table.range.at(0).addresses().map(|first| match first {
        IpAddr::V4(ip) => first..=IpAddr::V4((ip.to_bits() | u32::from(u16::MAX)).into()),
        IpAddr::V6(ip) => first..=IpAddr::V6((ip.to_bits() | u128::from(u64::MAX)).into()),
    });
    // Any other port of a virtual address leads to programs of the host that listen on all addresses.
    let open = listeners.filter(|one| one.virtual_address && one.failure.is_none());
    let own = open.filter(|one| one.port.service.namespace() == namespace);
    AddressFilter {
        denied: single.map(|ip| ip..=ip).chain(virtual_ranges).collect(),
        allowed: own.map(|one| one.place.address).collect(),
        ceiling: None,
    }
}

#[cfg(test)]
mod tests {
    use dunlin_lb::PortKey;
    use dunlin_lb::publish::Place;
    use dunlin_state::model::{ServiceKey, VipRange};

    use super::*;

    fn listener(namespace: &str, address: &str) -> ListenerView {
        let (protocol, address) = (Protocol::Tcp, address.parse().unwrap());
        let service = ServiceKey::new(namespace, "web").unwrap();
        ListenerView {
            place: Place { protocol, address },
            port: PortKey {
                service,
                target: 80,
                protocol,
            },
            virtual_address: true,
            only: None,
            failure: None,
        }
    }

    #[test]
    fn a_namespace_reaches_only_its_own_open_ports_in_the_cluster() {
        let table = RouteTable {
            range: VipRange::new("10.93.0.0".parse().ok(), "fd12::".parse().ok()),
            ..RouteTable::default()
        };
        let mut blocked = listener("blog", "10.93.1.1:81");
        blocked.failure = Some("in use".to_owned());
        let listeners = [
            listener("blog", "10.93.1.1:80"),
            listener("shop", "10.93.1.2:80"),
            blocked,
        ];
        let members = ["[::ffff:192.0.2.2]:7946".parse().unwrap()].into_iter();
        let filter = filter(
            "blog",
            NodeId::from_bytes([1; 32]),
            &table,
            members,
            listeners.iter(),
        );
        let allowed = "10.93.1.1:80 10.94.0.0:80 192.0.2.3:80 [fd12:0:0:1::]:80";
        let denied = "10.93.1.1:81 10.93.1.1:22 10.93.1.2:80 [::ffff:10.93.1.2]:80 [fd12::f:0:0:1]:80 192.0.2.2:80";
        for (all, expected) in [(allowed, true), (denied, false)] {
            for to in all.split(' ') {
                assert_eq!(
                    filter.allows(to.parse().unwrap(), |_| false),
                    expected,
                    "{to}"
                );
            }
        }
    }
}
