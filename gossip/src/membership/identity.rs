//! A member's identity on the wire.

use std::net::{SocketAddr, SocketAddrV6};

use dunlin_state::model::NodeId;
use foca::Identity;

use super::MemberId;

/// A [`MemberId`] with extra fields that are private to SWIM.
///
/// In SWIM, "down" is final for an identity. A running process that was declared down cannot raise its boot count, so
/// it raises `bump` and rejoins as the same node in the same boot epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WireId {
    pub(super) member: MemberId,
    /// How often the node has returned from "down" in this boot epoch.
    pub(super) bump: u32,
    /// Marks the last identity, with which the node leaves.
    pub(super) left: bool,
}

impl WireId {
    /// The first identity of a process.
    pub(super) fn new(member: MemberId) -> Self {
        Self {
            member: MemberId {
                address: plain(member.address),
                ..member
            },
            bump: 0,
            left: false,
        }
    }

    /// A wildcard identity for the node at an address. Used for joining, when only the address is known.
    pub(super) fn anyone_at(address: SocketAddr) -> Self {
        Self::new(MemberId {
            node: NodeId::from_bytes([0; 32]),
            boot: 0,
            address,
        })
    }

    /// Whether this is a wildcard identity from [`Self::anyone_at`].
    pub(super) fn is_anyone(&self) -> bool {
        self.member.node.as_bytes() == &[0; 32]
    }

    pub(super) fn leaving(&self) -> Self {
        Self {
            bump: self.bump.saturating_add(1),
            left: true,
            ..*self
        }
    }

    /// Total order over the identities of one node; the highest is current. The address only makes the order total:
    /// within a boot epoch it changes together with `bump`.
    fn rank(&self) -> (u64, u32, bool, SocketAddr) {
        (self.member.boot, self.bump, self.left, self.member.address)
    }

    pub(super) fn supersedes(&self, other: &Self) -> bool {
        self.rank() > other.rank()
    }
}

impl Identity for WireId {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        if self.left {
            return None;
        }
        Some(Self {
            bump: self.bump.checked_add(1)?,
            ..*self
        })
    }

    fn addr(&self) -> NodeId {
        self.member.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.supersedes(adversary)
    }
}

/// The address without IPv6 flow info and scope, which are host-local and not sent.
pub(super) fn plain(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(_) => address,
        SocketAddr::V6(v6) => SocketAddrV6::new(*v6.ip(), v6.port(), 0, 0).into(),
    }
}
