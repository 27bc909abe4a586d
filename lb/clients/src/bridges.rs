//! The proxy's way into the bridges of this host's containers.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::pin::Pin;

use dunlin_model::Segment;

pub trait Bridges: Send + Sync {
    /// Creates a non-blocking TAP device for a segment. Its frames begin with a `virtio_net_hdr`, and may be TCP
    /// segments of 64 kB or lack their checksum. The device disappears when it is closed. Both may block.
    ///
    /// # Errors
    /// When the kernel refuses.
    fn open(&self, segment: &Segment) -> io::Result<OwnedFd>;

    /// Makes that device a port of the segment's bridge, unless it is one. Fails while there is no bridge.
    fn attach<'a>(
        &'a self,
        segment: &'a Segment,
    ) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + 'a>>;
}

/// The hardware address that goes with an own address on every host, so that ARP caches stay right when it moves.
/// Docker before 28 derives the same one, and ignores requests for another.
pub fn mac_of(ip: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = ip.octets();
    [0x02, 0x42, a, b, c, d]
}
