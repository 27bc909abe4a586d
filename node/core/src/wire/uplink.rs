//! The messages between a leaf and its uplink, which is any full node.
//!
//! Each side has one message under way, and sends the next when that is acknowledged. A missing acknowledgement ends the
//! session. A new session begins with a list of what the leaf has, so the uplink keeps nothing across sessions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dunlin_gossip::replication::Pushed;
use dunlin_state::desired::Signed;
use dunlin_state::model::{NodeId, NodeReport, ServiceKey};
use serde::{Deserialize, Serialize};

/// Milliseconds between two heartbeats of a leaf. Each replaces every second keep-alive of its path.
pub(crate) const HEARTBEAT_MS: u64 = 49_000;

/// Registers of desired state that a leaf may hold, and nodes that it may know.
pub(crate) const MAX_HELD: usize = 20_000;
pub(crate) const MAX_KNOWN: usize = 256;

/// Bytes of desired state in one message. The rest follows in the next.
pub(crate) const MAX_STATE_BYTES: usize = 4 << 20;

/// Milliseconds that a message of this size may take on a link of 32 kbit/s.
pub(crate) fn transfer_ms(state: &Signed) -> u64 {
    state.values().map(|bytes| bytes.len() as u64).sum::<u64>() / 4
}

/// The revision that a node may begin now, by service.
pub type Turns = BTreeMap<ServiceKey, String>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// From the leaf, with its number in the session. The first has the number 0; an empty one is a heartbeat.
    Up(u32, Box<Up>),
    Down(u32, Box<Down>),
    Ack(u32),
    /// The uplink does not know this session, or has no room for it.
    End,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Up {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub register: Option<Pushed>,
    /// Short hashes of keys of desired state, and of the versions that the leaf has.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub have: BTreeMap<u64, u64>,
    /// Changes that were made at the site.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub state: Signed,
    /// The nodes that the leaf takes for those of its site. It needs to know when one moves away.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub peers: BTreeSet<NodeId>,
    /// In the first message: whether the leaf would take another name if a member has its present one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_rename: bool,
}

/// What has changed for the leaf since the last message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Down {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub state: Signed,
    /// Keys of which the leaf has another version than the uplink.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub want: BTreeSet<u64>,
    /// `None` for a node that the leaf need not know any more.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<NodeId, Option<Excerpt>>,
    /// The signed registers of the site's nodes, and of others that have its data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub registers: Vec<Bytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<Advice>,
}

/// A node with only the claims that concern the site. The uplink vouches for it: a signed register would change with
/// all work of that node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    pub boot: u64,
    pub is_alive: bool,
    pub report: NodeReport,
}

/// What only a node that sees the whole fleet can tell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Advice {
    pub turns: Turns,
    /// The id of the daemons' upgrade, and whether it is this leaf's turn.
    pub upgrade: Option<(u64, UpgradeTurn)>,
    /// The epoch of the newest keyring.
    pub keyring: u64,
    /// Whether another member has the name of this new leaf, which gets no state until it has changed it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_namesake: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeTurn {
    Go,
    /// With the reason, unless another node is simply first.
    Wait(String),
    Stop(String),
}
