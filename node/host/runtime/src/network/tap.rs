//! The TAP device through which a bridge's packets for other hosts reach the daemon.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use dunlin_state::model::Segment;
use futures::{FutureExt as _, TryStreamExt};
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::{Handle, LinkUnspec};
use rustix::fs::{Mode, OFlags};
use tokio_util::task::AbortOnDropHandle;

use super::rules::to_io;

/// A bridge without an address of its own takes the lowest one of its ports, and this one must never be that.
const MAC: [u8; 6] = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff];

/// Linux allows 15 bytes.
fn name(segment: &Segment) -> String {
    let hash = blake3::hash(format!("{} {}", segment.name, segment.subnet).as_bytes());
    format!("tap-{}", &hash.to_hex()[..11])
}

pub(crate) fn driver() -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(
        "/dev/net/tun",
        OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

pub(crate) fn open(segment: &Segment) -> io::Result<OwnedFd> {
    let (device, name) = (driver()?, name(segment));
    // SAFETY: zeros are valid for all fields of the request.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *place = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags =
        (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as libc::c_short;
    let offloads = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO4);
    let raw = device.as_raw_fd();
    // SAFETY: the first call reads and writes one `ifreq`, and the second takes a number.
    let failed = unsafe {
        libc::ioctl(raw, libc::TUNSETIFF, &raw mut request) < 0
            || libc::ioctl(raw, libc::TUNSETOFFLOAD, offloads) < 0
    };
    if failed {
        return Err(io::Error::last_os_error());
    }
    // With an address of IPv6 the device would solicit routers for ever.
    let _no_ipv6 = std::fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "1");
    Ok(device)
}

pub(crate) async fn attach(segment: &Segment, bridge: &str) -> io::Result<()> {
    let (handle, _connection) = connect()?;
    let (tap, bridge) = (
        find(&handle, &name(segment)).await?,
        find(&handle, bridge).await?,
    );
    if tap
        .attributes
        .contains(&LinkAttribute::Controller(bridge.header.index))
        && tap
            .header
            .flags
            .contains(rtnetlink::packet_route::link::LinkFlags::Up)
    {
        return Ok(());
    }
    let mut change = LinkUnspec::new_with_ifindex(tap.header.index)
        .address(MAC.to_vec())
        .controller(bridge.header.index)
        .up()
        .build();
    // A bridge has the smallest MTU of its ports.
    change.attributes.extend(
        bridge
            .attributes
            .into_iter()
            .filter(|attribute| matches!(attribute, LinkAttribute::Mtu(_))),
    );
    handle.link().set(change).execute().await.map_err(to_io)
}

pub(crate) async fn delete(device: &str) -> io::Result<()> {
    let (handle, _connection) = connect()?;
    let index = find(&handle, device).await?.header.index;
    handle
        .link()
        .del_ifindex(index)
        .execute()
        .await
        .map_err(to_io)
}

pub(crate) fn connect() -> io::Result<(Handle, AbortOnDropHandle<()>)> {
    let (connection, handle, _messages) = rtnetlink::new_connection()?;
    // If the connection fails, so do its requests.
    let connection = tokio::spawn(connection.map(drop));
    Ok((handle, AbortOnDropHandle::new(connection)))
}

pub(crate) async fn find(handle: &Handle, name: &str) -> io::Result<LinkMessage> {
    let mut found = handle.link().dump().match_name(name).execute();
    Ok(found
        .try_next()
        .await
        .map_err(to_io)?
        .ok_or(io::ErrorKind::NotFound)?)
}
