//! Inputs and effects of the membership state machine.

use std::net::SocketAddr;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use serde::{Deserialize, Serialize};

use super::Distances;

/// A member as SWIM knows it. `node` identifies it, and a higher `boot` supersedes earlier boot epochs of the same
/// node. `address` receives its membership datagrams; the control plane listens on the next port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberId {
    pub node: NodeId,
    /// The boot epoch, which grows with each start of the node.
    pub boot: u64,
    /// The address that receives its membership datagrams.
    pub address: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// Hosts on one network, round trips under 50 ms.
    #[default]
    Lan,
    /// Hosts across the internet, round trips up to 500 ms.
    Wan,
    /// Daemons on one host, for demos and tests.
    Local,
}

#[derive(Debug, Clone)]
pub enum Input {
    /// An authenticated membership datagram. `from` is its source address.
    Datagram {
        from: SocketAddr,
        /// Plain text.
        bytes: Bytes,
    },
    /// A membership message received over an authenticated connection with `from`.
    Reliable {
        /// The authenticated sender.
        from: NodeId,
        bytes: Bytes,
    },
    /// Join through the node that listens at this address.
    Join {
        /// A membership address.
        address: SocketAddr,
    },
    /// Like `Join`, but only once and without remembering the address, which may belong to another cluster.
    Call {
        /// A membership address.
        address: SocketAddr,
    },
    /// This node's address has changed. Other members are notified at once.
    Moved {
        /// Its membership address.
        address: SocketAddr,
    },
    Leave,
    /// The given node was removed from the cluster: mark it as left, and ignore all further messages from it and about
    /// it.
    Expel {
        node: NodeId,
    },
    /// Any authenticated sign of life of `node` outside membership (a message, an answered probe).
    Heard {
        node: NodeId,
    },
    Distances(Distances),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a datagram; the caller has to encrypt it.
    Send {
        to: SocketAddr,
        /// Plain text, at most 1,030 bytes.
        bytes: Bytes,
    },
    /// Send over an authenticated connection, because the datagram path seems to lose packets.
    SendReliable {
        to: NodeId,
        bytes: Bytes,
    },
    Event(MemberEvent),
    /// The node has sent a message under its current identity. Until then it is known only second-hand.
    Heard(NodeId),
    /// The round trips to the node show that it is at this site, or that it is not.
    Measured {
        node: NodeId,
        is_near: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberEvent {
    /// The member is alive. Also emitted after a refuted suspicion, a restart or an address change.
    Alive(MemberId),
    /// The member misses its probes: stop sending traffic to it, but move nothing yet.
    Suspect(MemberId),
    /// The cluster considers the member failed.
    Down(MemberId),
    /// The member left on purpose.
    Left(MemberId),
}

impl MemberEvent {
    /// The event that reports this state of a member.
    pub fn of(state: MemberState, id: MemberId) -> Self {
        match state {
            MemberState::Alive => Self::Alive(id),
            MemberState::Suspect => Self::Suspect(id),
            MemberState::Down => Self::Down(id),
            MemberState::Left => Self::Left(id),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberState {
    Alive,
    /// Misses probes.
    Suspect,
    Down,
    Left,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberView {
    pub id: MemberId,
    pub state: MemberState,
    /// Last first-hand sign of life, in monotonic milliseconds. A stall of this process does not count as the member's
    /// silence, so after a stall this is later than the actual arrival. For a member known only second-hand, it is the
    /// time of the first report.
    pub last_heard: u64,
}
