//! Sends packets on the membership socket or on a carrier. It never waits: what does not fit is dropped.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use dunlin_state::model::NodeId;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::Shared;
use super::packet::{HEADER, Header, Lane, Step};
use crate::paths::{Hop, Wire, short};

/// Bytes of the socket's buffers, as far as the system allows, for the bursts of a fast connection.
const BUFFER: usize = 4 << 20;

/// The membership socket, with segmentation offload where the host has it.
#[derive(Debug)]
pub(in crate::net) struct Udp {
    socket: UdpSocket,
    state: UdpSocketState,
    local: SocketAddr,
}

impl Udp {
    pub(in crate::net) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        // Smaller buffers only lose more packets.
        let _granted = state.set_recv_buffer_size((&socket).into(), BUFFER);
        let _granted = state.set_send_buffer_size((&socket).into(), BUFFER);
        Ok(Self {
            local: socket.local_addr()?,
            socket: UdpSocket::from_std(socket)?,
            state,
        })
    }

    /// Receives packets of one sender. Returns their source, their bytes together, and the size of each but the last.
    pub(in crate::net) async fn receive(
        &self,
        buffer: &mut [u8],
    ) -> io::Result<(SocketAddr, usize, usize)> {
        let mut meta = [RecvMeta::default()];
        let receive = || {
            let buffers = &mut [IoSliceMut::new(buffer)];
            self.state.recv((&self.socket).into(), buffers, &mut meta)
        };
        self.socket.async_io(Interest::READABLE, receive).await?;
        let [
            RecvMeta {
                addr, len, stride, ..
            },
        ] = meta;
        let from = SocketAddr::new(addr.ip().to_canonical(), addr.port());
        Ok((from, len, stride.max(1)))
    }

    fn send(&self, to: SocketAddr, packets: &[u8], stride: usize) -> io::Result<()> {
        let destination = match to.ip() {
            IpAddr::V4(ip) if self.local.is_ipv6() => (ip.to_ipv6_mapped(), to.port()).into(),
            IpAddr::V4(_) | IpAddr::V6(_) => to,
        };
        for contents in packets.chunks(stride * self.state.max_gso_segments()) {
            let transmit = Transmit {
                destination,
                ecn: None,
                contents,
                segment_size: (contents.len() > stride).then_some(stride),
                src_ip: None,
            };
            let send = || self.state.try_send((&self.socket).into(), &transmit);
            // Linux reports an earlier datagram's ICMP error on the next call, even for another destination.
            match send() {
                Err(error) if is_icmp(&error) => send()?,
                sent => sent?,
            }
        }
        Ok(())
    }

    /// The addresses from which this socket sends to the internet. A firewall opens for answers to these, which with
    /// IPv6 may be temporary ones.
    pub(in crate::net) fn sources(&self) -> Vec<SocketAddr> {
        // Connecting sends nothing. These addresses are reserved for documentation.
        let v4 = (
            Ipv4Addr::UNSPECIFIED.into(),
            Ipv4Addr::new(192, 0, 2, 1).into(),
        );
        let v6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
        let v6 = (Ipv6Addr::UNSPECIFIED.into(), v6.into());
        let source = |(any, outside): (IpAddr, IpAddr)| {
            let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
            socket.connect((outside, 9)).ok()?;
            let ip = socket.local_addr().ok()?.ip();
            Some(SocketAddr::new(ip, self.local.port()))
        };
        let families = match self.local.ip() {
            ip if !ip.is_unspecified() => vec![],
            IpAddr::V4(_) => vec![v4],
            IpAddr::V6(_) => vec![v4, v6],
        };
        families.into_iter().filter_map(source).collect()
    }
}

fn is_icmp(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset
    )
}

impl Shared {
    /// Sends packets that are `stride` bytes long each, except the last.
    pub(in crate::net) fn transmit(
        &self,
        wire: Wire,
        packets: &[u8],
        stride: usize,
    ) -> io::Result<()> {
        let gone = || io::Error::from(io::ErrorKind::NotConnected);
        match wire {
            Wire::Udp(to) => self
                .udp
                .upgrade()
                .ok_or_else(gone)?
                .send(to, packets, stride),
            Wire::Tcp(carrier) => {
                let queue = self.lock().carriers.get(&carrier).cloned();
                queue.ok_or_else(gone)?.send(packets, stride)
            }
        }
    }

    /// Sends payloads from this node to a member, by way of `hop`.
    pub(in crate::net) fn send(
        &self,
        (to, hop): (NodeId, Hop),
        lane: Lane,
        payloads: &[&[u8]],
    ) -> io::Result<()> {
        let step = match hop.node == to {
            true => Step::Direct,
            false => Step::ToRelay,
        };
        self.pass(hop, (step, lane, short(&to)), payloads)
    }

    /// Sends payloads of one size, of which the last may be shorter, one step further.
    pub(in crate::net) fn pass(
        &self,
        hop: Hop,
        (step, lane, far): (Step, Lane, u64),
        payloads: &[&[u8]],
    ) -> io::Result<()> {
        let key = self.lock().keys.of(hop.node);
        let key = key.ok_or(io::ErrorKind::InvalidInput)?;
        let header = Header {
            step,
            lane,
            sender: self.me,
            far,
        };
        let stride = HEADER + payloads.first().map_or(0, |first| first.len());
        let mut packets = Vec::with_capacity(stride * payloads.len());
        for payload in payloads {
            header.write(&key, payload, &mut packets);
        }
        self.transmit(hop.wire, &packets, stride)
    }
}
