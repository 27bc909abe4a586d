//! Sends probes through the VXLAN devices. The peer's kernel returns them, so they tell whether the path works and
//! not whether the peer's daemon runs.
#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use dunlin_state::model::Segment;

use super::devices::{Device, mac_of_host};
use super::plan::{Plan, Probing};

/// IEEE 802 leaves this type to local use.
pub(super) const ETHER_TYPE: u16 = 0x88b5;
const SMALL: usize = 64;
/// More answers than a round has, so that a flood cannot keep the reader busy.
const MAX_READ: usize = 256;

pub(super) struct Prober(OwnedFd);

impl Prober {
    pub(super) fn open() -> io::Result<Self> {
        let kind = libc::SOCK_DGRAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
        // SAFETY: the call takes only numbers.
        let socket = unsafe { libc::socket(libc::AF_PACKET, kind, ETHER_TYPE.to_be().into()) };
        if socket < 0 {
            let error = io::Error::last_os_error();
            let text = format!("it cannot send probes, which needs CAP_NET_RAW: {error}");
            return Err(io::Error::other(text));
        }
        // SAFETY: the descriptor is new, and nothing else owns it.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(socket) }))
    }

    /// Reads the answers that have arrived, and sends the probes that are due.
    pub(super) fn exchange(
        &self,
        probing: &mut Probing,
        (plan, devices): (&Plan, &BTreeMap<Segment, Device>),
        now: u64,
    ) {
        let mut answer = [0_u8; SMALL + 1];
        for _ in 0..MAX_READ {
            let Ok(length) = rustix::io::read(&self.0, &mut answer) else {
                break;
            };
            if let Some(token) = answer[..length].first_chunk() {
                probing.returned(u64::from_be_bytes(*token), length > SMALL);
            }
        }
        for probe in probing.due(now) {
            let (segment, node) = &probe.pair;
            let peer = plan.get(segment).and_then(|shared| shared.peers.get(node));
            let (Some(peer), Some(device)) = (peer, devices.get(segment)) else {
                continue;
            };
            // The large probe is the largest frame that a container can send.
            let small = probe.also_small.then_some(SMALL);
            for length in small.into_iter().chain([device.mtu as usize]) {
                let mut payload = probe.token.to_be_bytes().to_vec();
                payload.resize(length, 0);
                self.send(device.index, mac_of_host(peer.host), &payload);
            }
        }
    }

    /// A probe that cannot be sent counts as lost.
    fn send(&self, device: u32, [a, b, c, d, e, f]: [u8; 6], payload: &[u8]) {
        let to = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as libc::c_ushort,
            sll_protocol: ETHER_TYPE.to_be(),
            sll_ifindex: device.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [a, b, c, d, e, f, 0, 0],
        };
        // SAFETY: the pointers and lengths describe `payload` and `to`, which outlive the call.
        unsafe {
            libc::sendto(
                self.0.as_raw_fd(),
                payload.as_ptr().cast(),
                payload.len(),
                0,
                (&raw const to).cast(),
                size_of_val(&to) as _,
            );
        }
    }
}
