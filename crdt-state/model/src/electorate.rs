//! The hosts that decide where an instant of a schedule begins, and where a single writer of shared storage runs.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// One record serves the whole cluster. It changes in two steps: `next` announces the change, and the final record
/// follows once the present hosts have [acknowledged](Acknowledgement) that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Electorate {
    /// One to three hosts. With fewer than three, the first decides on schedules alone.
    pub hosts: Vec<NodeId>,
    /// The hosts after the announced change; empty if there is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub next: Vec<NodeId>,
    /// `hosts` decide on the instants after this time, in milliseconds since the Unix epoch.
    pub since: u64,
    /// The hosts that decide on the instants between `former_since` and `since`. Earlier instants can no longer begin.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<NodeId>,
    pub former_since: u64,
}

/// A host's report that it follows an announced change of the [`Electorate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// Identifies the record with the announcement.
    pub stamp: u64,
    /// Since when, in milliseconds since the Unix epoch by the host's clock.
    pub at: u64,
}

impl Electorate {
    /// The fewest hosts of which a majority outlasts the loss of any one.
    pub const FULL: usize = 3;

    /// Those of these hosts that decide on schedules.
    pub fn deciders(hosts: &[NodeId]) -> &[NodeId] {
        if hosts.len() < Self::FULL {
            &hosts[..hosts.len().min(1)]
        } else {
            hosts
        }
    }

    pub fn is_full(&self) -> bool {
        self.hosts.len() >= Self::FULL
    }

    pub fn is_changing(&self) -> bool {
        !self.next.is_empty()
    }

    /// The hosts that the announced change keeps; all of them if there is none.
    pub fn staying(&self) -> Vec<NodeId> {
        let hosts = self.hosts.iter().copied();
        hosts
            .filter(|host| !self.is_changing() || self.next.contains(host))
            .collect()
    }

    /// The hosts of which a majority grants the next instants. During a change, that majority is one of the present
    /// deciders and one of the next.
    pub fn present_voters(&self) -> Vec<NodeId> {
        let deciders = Self::deciders(&self.hosts);
        if !self.is_changing() || deciders == Self::deciders(&self.next) {
            deciders.to_vec()
        } else {
            self.staying()
        }
    }

    /// The voters of an instant, in milliseconds since the Unix epoch. Empty if the instant can no longer begin.
    pub fn voters_of(&self, instant: u64) -> Vec<NodeId> {
        if instant > self.since {
            self.present_voters()
        } else if instant > self.former_since {
            self.former.clone()
        } else {
            Vec::new()
        }
    }

    /// The record in which `hosts` decide on the instants after `since`.
    #[must_use]
    pub fn passed_to(&self, hosts: Vec<NodeId>, since: u64) -> Self {
        let deciders = Self::deciders(&self.hosts);
        let same = Self {
            hosts,
            next: Vec::new(),
            ..self.clone()
        };
        if deciders == Self::deciders(&same.hosts) {
            return same;
        }
        Self {
            since: since.max(self.since),
            former: deciders.to_vec(),
            former_since: self.since,
            ..same
        }
    }
}
