//! A floating address on an interface. The kernel removes it unless the daemon renews it.
//!
//! It has the full prefix length and is deprecated from the start, so neither the kernel nor the daemon chooses it as
//! the source of a connection or as the node's own address.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_base::host::subnets::{Subnet, with_netlink};
use futures::TryStreamExt;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, CacheInfo,
};
use rtnetlink::{AddressAddRequest, Handle};

const SECONDS: u32 = 3;
pub(super) const LIFETIME: Duration = Duration::from_secs(SECONDS as u64);

fn request(handle: &Handle, subnet: &Subnet, address: IpAddr) -> AddressAddRequest {
    let mut request = handle.address().add(
        subnet.interface,
        address,
        if address.is_ipv4() { 32 } else { 128 },
    );
    let mut lifetime = CacheInfo::default();
    lifetime.ifa_valid = SECONDS;
    let attributes = &mut request.message_mut().attributes;
    attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
    // The probe has been made, and the kernel's own would take another second.
    attributes.extend([
        AddressAttribute::CacheInfo(lifetime),
        AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute),
    ]);
    request.replace()
}

pub(super) async fn renew(subnet: &Subnet, address: IpAddr) -> io::Result<()> {
    with_netlink(async |handle| request(&handle, subnet, address).execute().await).await
}

async fn find(
    handle: &Handle,
    subnet: &Subnet,
    address: IpAddr,
) -> Result<Option<AddressMessage>, rtnetlink::Error> {
    let asked = handle
        .address()
        .get()
        .set_link_index_filter(subnet.interface)
        .set_address_filter(address);
    let found: Vec<_> = asked.execute().try_collect().await?;
    Ok(found.into_iter().find(|message| {
        message
            .header
            .flags
            .contains(AddressHeaderFlags::Deprecated)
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
