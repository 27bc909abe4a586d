//! Restores the host's address and route on a container's bridges. Docker sets them only when it starts, and a network
//! manager that adopts the device removes them.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use bollard::models::{ContainerInspectResponse, EndpointSettings, Network};
use dunlin_state::model::Cidr;
use rtnetlink::packet_route::route::{RouteProtocol, RouteScope};
use rtnetlink::{LinkUnspec, RouteMessageBuilder};
use tracing::debug;

use super::{Engine, Inner, bridges};
use crate::network::rules::{added, to_io};
use crate::network::tap;

impl Inner {
    pub(super) async fn restore_gateways(&self, engine: &Engine, found: &ContainerInspectResponse) {
        let own = self.bridges(engine).await.unwrap_or_default();
        let ends = found
            .network_settings
            .iter()
            .flat_map(|all| &all.networks)
            .flatten();
        let gateways = Vec::from_iter(ends.filter_map(|(_, end)| Gateway::of(end, &own)));
        for gateway in gateways {
            if let Err(error) = gateway.restore().await {
                debug!(%error, gateway.device, "a bridge could not be set up again");
            }
        }
    }
}

struct Gateway {
    device: String,
    address: Ipv4Addr,
    subnet: Cidr,
}

impl Gateway {
    /// `None` for a network that this daemon did not make.
    fn of(end: &EndpointSettings, own: &[Network]) -> Option<Self> {
        let network = own.iter().find(|network| network.id == end.network_id)?;
        let address: Ipv4Addr = end.gateway.as_ref()?.parse().ok()?;
        Some(Self {
            device: bridges::device_under_docker(network)?,
            address,
            subnet: Cidr::new(address.into(), end.ip_prefix_len?.try_into().ok()?)?,
        })
    }

    async fn restore(&self) -> io::Result<()> {
        let (handle, _connection) = tap::connect()?;
        let index = tap::find(&handle, &self.device).await?.header.index;
        let up = LinkUnspec::new_with_ifindex(index).up().build();
        handle.link().set(up).execute().await.map_err(to_io)?;
        let (IpAddr::V4(first), prefix) = (self.subnet.address(), self.subnet.prefix()) else {
            return Ok(());
        };
        added(
            handle
                .address()
                .add_ip(index, self.address.into(), prefix)
                .execute()
                .await,
        )?;
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(first, prefix)
            .output_interface(index)
            .pref_source(self.address)
            .protocol(RouteProtocol::Kernel)
            .scope(RouteScope::Link);
        added(handle.route().add(route.build()).execute().await)
    }
}
