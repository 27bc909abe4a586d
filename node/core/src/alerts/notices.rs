//! Derives the state of an alert from the nodes' notices.

use dunlin_state::model::{NodeId, Notice, NoticeStage};

use super::Topic;
use crate::cluster::ClusterView;
use crate::hashing::{mix, text_hash};
use crate::verdict::{rule, split};

/// The next message to send about an alert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Next {
    pub(super) episode: u32,
    pub(super) solved: bool,
    pub(super) text: String,
}

impl Next {
    pub(super) fn is_in(&self, notice: &Notice) -> bool {
        (self.episode, self.solved) == (notice.episode, notice.solved)
    }
}

/// The last message that the receiver has got or is about to get. If a node was marked gone while sending, only the
/// message before that one is certain.
pub(super) fn last(notes: Option<&Vec<(NodeId, Notice)>>, view: &ClusterView) -> Option<Notice> {
    let certain = |(node, notice): &(NodeId, Notice)| match notice.stage {
        NoticeStage::Sent => Some(notice.clone()),
        NoticeStage::Sending if view.cluster.health(*node).holds_claims() => Some(notice.clone()),
        NoticeStage::Sending | NoticeStage::Failed => before(notice),
    };
    let notes = notes.into_iter().flatten().filter_map(certain);
    notes.max_by_key(|notice| (notice.episode, notice.solved, notice.stage))
}

/// The message that must have come before this one.
pub(super) fn before(notice: &Notice) -> Option<Notice> {
    let (episode, solved) = match (notice.episode, notice.solved) {
        (episode, true) => (episode, false),
        (0 | 1, false) => return None,
        (episode, false) => (episode - 1, true),
    };
    Some(Notice {
        episode,
        solved,
        stage: NoticeStage::Sent,
        ..notice.clone()
    })
}

pub(super) fn lost_node(alert: &str) -> Option<NodeId> {
    match split(alert) {
        (rule::NODE_LOST, node) => node.parse().ok(),
        _ => None,
    }
}

pub(super) fn topic(notice: &Notice) -> Topic {
    (notice.receiver.clone(), notice.alert.clone())
}

/// The number of an episode that follows no known one: the beginning of this hour, in seconds. Notices are forgotten
/// after a day, and counting from 1 again would repeat an id, which mailboxes take for a duplicate. Two senders agree
/// on the hour, and an alert has fewer episodes than the hour has seconds.
pub(super) fn first_episode(wall: u64) -> u32 {
    u32::try_from(wall / 3_600_000 * 3_600).unwrap_or(1).max(1)
}

/// Identifies one episode of an alert, identically on every node.
pub(super) fn id(name: &str, episode: u32) -> String {
    format!("{:016x}", mix(text_hash(name), episode.into()))
}
