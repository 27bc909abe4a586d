//! The daemon's port in one bridge.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Mutex;
use std::time::Duration;

use dunlin_clients::{Bridges, mac_of};
use dunlin_model::route::segments::Addresses;
use dunlin_model::{NodeId, Segment};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tracing::warn;

use super::datagram::{Outgoing, SegmentId};
use super::frame::{self, Frame, Mac};
use super::{Outbox, ip, lock};

/// The bridge is made just before its first container, whose first packet should pass.
const ATTACH_SOON: Duration = Duration::from_millis(20);
const ATTACH_LATEST: Duration = Duration::from_secs(5);
/// A network manager may take the device down, or out of its bridge.
const RECHECK: Duration = Duration::from_secs(10);
/// Bytes after which the connection gets its turn to send them.
const BURST: usize = 32 << 10;

thread_local! {
    static FRAME: RefCell<Box<[u8]>> = RefCell::new(vec![0; frame::HEAD + ip::MAX_PACKET].into_boxed_slice());
}

pub(super) struct Port {
    device: AsyncFd<OwnedFd>,
    addresses: watch::Receiver<Addresses>,
    /// The hardware addresses that local containers have answered with, since a file may set them.
    macs: Mutex<BTreeMap<Ipv4Addr, Mac>>,
}

impl Port {
    pub(super) fn new(device: OwnedFd, addresses: watch::Receiver<Addresses>) -> io::Result<Self> {
        // SAFETY: an `OwnedFd` keeps one and the same descriptor open, and only the port owns it.
        #[allow(unsafe_code)]
        let device = unsafe { AsyncFd::register_with_interest(device, Interest::READABLE) }?;
        Ok(Self {
            device,
            addresses,
            macs: Mutex::default(),
        })
    }

    /// The hardware address of a packet's destination, if the packet may pass.
    pub(super) fn admit(
        &self,
        from: NodeId,
        source: Ipv4Addr,
        destination: Ipv4Addr,
    ) -> Option<Mac> {
        let admits = self.addresses.borrow().admits(from, source, destination);
        admits.then(|| {
            lock(&self.macs)
                .get(&destination)
                .copied()
                .unwrap_or(mac_of(destination))
        })
    }

    pub(super) fn write(&self, frame: &[IoSlice<'_>]) {
        let _lost = rustix::io::writev(&self.device, frame);
    }

    /// Sends the bridge's packets to their nodes, until the device fails.
    pub(super) async fn forward(&self, segment: SegmentId, outbox: &mut Outbox) -> io::Result<()> {
        let mut burst = 0;
        loop {
            let read = self
                .device
                .async_io(Interest::READABLE | Interest::ERROR, |device| {
                    FRAME.with_borrow_mut(|buffer| {
                        let count = rustix::io::read(device, &mut **buffer)?;
                        if let Some(frame) = buffer.get_mut(..count).and_then(Frame::read) {
                            self.handle(frame, segment, outbox);
                        }
                        Ok(count)
                    })
                });
            burst += match read.await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => count,
            };
            while burst >= BURST {
                burst -= BURST;
                tokio::task::yield_now().await;
            }
        }
    }

    fn handle(&self, frame: Frame<'_>, segment: SegmentId, outbox: &mut Outbox) {
        let addresses = self.addresses.borrow();
        match frame {
            Frame::Ip {
                packet,
                segment_size,
            } => {
                if let Some(node) =
                    ip::ends(packet).and_then(|(from, to)| addresses.route(from, to))
                {
                    outbox.send(
                        node,
                        Outgoing {
                            segment,
                            packet,
                            segment_size,
                        },
                    );
                }
            }
            Frame::Arp {
                sender: (mac, ip),
                asks,
            } if addresses.local.contains_key(&ip) => {
                lock(&self.macs).insert(ip, mac);
                if let Some(asked) = asks.filter(|asked| addresses.remote.contains_key(asked)) {
                    self.write(&[IoSlice::new(&frame::arp_reply(asked, (mac, ip)))]);
                }
            }
            Frame::Arp { .. } => {}
        }
    }

    /// Keeps the device in its bridge, which the engine may make anew for any container that it starts. Returns when
    /// the port is no longer needed.
    pub(super) async fn stay_attached(&self, segment: &Segment, bridges: &dyn Bridges) {
        let (mut addresses, mut known, mut pause) =
            (self.addresses.clone(), BTreeMap::new(), ATTACH_SOON);
        loop {
            let local = addresses.borrow().local.clone();
            let retry = match bridges.attach(segment).await {
                Ok(()) => {
                    lock(&self.macs).retain(|ip, _| local.get(ip) == known.get(ip));
                    // The answer also shows the bridge where an address is that has moved here.
                    for (ip, _) in local
                        .iter()
                        .filter(|(ip, container)| known.get(*ip) != Some(*container))
                    {
                        self.write(&[IoSlice::new(&frame::arp_probe(*ip))]);
                    }
                    known.clone_from(&local);
                    pause = ATTACH_SOON;
                    RECHECK
                }
                Err(error) => {
                    if error.kind() != io::ErrorKind::NotFound && pause == ATTACH_LATEST {
                        warn!(network = segment.network(), %error, "its packets do not reach other hosts");
                    }
                    pause = ATTACH_LATEST.min(pause * 3 / 2);
                    pause
                }
            };
            let changed = addresses.wait_for(|now| now.local != local);
            if let Ok(Err(_closed)) = tokio::time::timeout(retry, changed).await {
                return;
            }
        }
    }
}
