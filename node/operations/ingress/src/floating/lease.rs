//! A floating address on an interface. The kernel removes it unless the daemon renews it.
//!
//! It has the full prefix length and is deprecated from the start, so neither the kernel nor the daemon chooses it as
//! the source of a connection or as the node's own address.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_base::host::subnets::{Subnet, with_netlink};
use dunlin_runtime::netlink::{dump, own_address};
use rtnetlink::packet_route::address::{AddressFlags, AddressHeaderFlags, AddressMessage};
use rtnetlink::{AddressMessageBuilder, Handle};

const SECONDS: u32 = 3;
pub(super) const LIFETIME: Duration = Duration::from_secs(SECONDS as u64);

pub(super) async fn renew(subnet: &Subnet, address: IpAddr) -> io::Result<()> {
    let lease = AddressMessageBuilder::<IpAddr>::new()
        .ifindex(subnet.interface)
        .address(address, if address.is_ipv4() { 32 } else { 128 })
        .lifetimes(0, SECONDS)
        // The probe has been made, and the kernel's own would take another second.
        .flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute);
    with_netlink(async |handle| handle.address().replace(lease.build()).execute().await).await
}

async fn find(
    handle: &Handle,
    subnet: &Subnet,
    address: IpAddr,
) -> Result<Option<AddressMessage>, rtnetlink::Error> {
    let request = || handle.address().dump().match_ifindex(subnet.interface);
    let found = dump(|| request().execute()).await?;
    Ok(found.into_iter().find(|message| {
        let flags = message.header.flags;
        own_address(message) == Some(address) && flags.contains(AddressHeaderFlags::Deprecated)
    }))
}

pub(super) async fn exists(subnet: &Subnet, address: IpAddr) -> bool {
    matches!(
        with_netlink(async |handle| find(&handle, subnet, address).await).await,
        Ok(Some(_))
    )
}

pub(super) async fn end(subnet: &Subnet, address: IpAddr) {
    let ended = with_netlink(async |handle| match find(&handle, subnet, address).await? {
        Some(message) => handle.address().del(message).execute().await,
        None => Ok(()),
    });
    if let Err(error) = ended.await {
        tracing::debug!(%error, %address, "the address is left to expire");
    }
}
