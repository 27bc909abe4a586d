//! Tracks the users' requests and their outcomes, to derive which final desired states are valid.
//!
//! The greater stamp wins, but clients see no stamps. They know only that a host's later write beats its earlier ones,
//! and that any accepted write beats the previously agreed value. So the final value is the last accepted write of one
//! of the hosts, or a write with an unknown outcome.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::ServiceDetail;

use super::Lab;
use super::people::{Change, name};
use super::view::inspect;
use crate::lab::net::LabError;

pub(super) const SERVICES: usize = 6;
/// The published port of the first service; the others follow.
pub(super) const PORT: u16 = 18_100;
/// The environment variable that identifies a specification's deploy.
pub(super) const TAG: &str = "TORTURE";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted,
    /// The request surely had no effect.
    Refused(String),
    /// The request timed out or the connection broke off.
    Unclear(String),
}

/// The possible values of one setting, as far as clients can know.
#[derive(Debug, Default)]
struct Register<T> {
    /// The agreed value when the cluster last settled.
    base: T,
    /// Each host's last accepted write since the cluster last settled.
    accepted: BTreeMap<usize, T>,
    unclear: BTreeSet<T>,
}

impl<T: Ord + Clone> Register<T> {
    fn write(&mut self, at: usize, value: T, outcome: &Outcome) {
        match outcome {
            Outcome::Accepted => drop(self.accepted.insert(at, value)),
            Outcome::Unclear(_) => drop(self.unclear.insert(value)),
            Outcome::Refused(_) => {}
        }
    }

    fn possible(&self) -> BTreeSet<T> {
        let mut all = self.unclear.clone();
        all.extend(self.accepted.values().cloned());
        if self.accepted.is_empty() {
            all.insert(self.base.clone());
        }
        all
    }

    fn settle(&mut self, value: T) {
        self.base = value;
        self.accepted.clear();
        self.unclear.clear();
    }
}

#[derive(Debug, Default)]
struct Entry {
    /// Number of the deploy; none if the service does not exist.
    tag: Register<Option<u64>>,
    scale: Register<u32>,
    /// Whether the service was created or removed since the cluster last settled. If so, the surviving scale depends on
    /// stamps that clients cannot see.
    came_or_went: bool,
}

/// Changes that the cluster has accepted and must keep.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    services: BTreeMap<usize, Entry>,
    tags: u64,
    accepted: usize,
    refused: usize,
    unclear: usize,
}

impl Ledger {
    pub(super) fn next_tag(&mut self) -> u64 {
        self.tags += 1;
        self.tags
    }

    pub(super) fn record(&mut self, at: usize, change: &Change, outcome: &Outcome) {
        match outcome {
            Outcome::Accepted => self.accepted += 1,
            Outcome::Refused(_) => self.refused += 1,
            Outcome::Unclear(_) => self.unclear += 1,
        }
        match *change {
            Change::Deploy {
                service,
                tag,
                replicas,
            } => {
                let entry = self.services.entry(service).or_default();
                entry.came_or_went |= entry.tag.base.is_none();
                entry.tag.write(at, Some(tag), outcome);
                entry.scale.write(at, replicas, outcome);
            }
            Change::Scale { service, replicas } => {
                let entry = self.services.entry(service).or_default();
                entry.scale.write(at, replicas, outcome);
            }
            Change::Remove { service } => {
                let entry = self.services.entry(service).or_default();
                entry.came_or_went = true;
                entry.tag.write(at, None, outcome);
            }
            Change::Availability { .. } => {}
        }
    }

    /// Checks a host's desired state of a service against the possible values.
    pub(super) fn judge(&self, service: usize, wanted: Option<&ServiceDetail>) -> Option<String> {
        let name = name(service);
        let Some(entry) = self.services.get(&service) else {
            return wanted.map(|_| format!("{name} was never deployed"));
        };
        let tag = wanted.and_then(tag);
        let possible = entry.tag.possible();
        if !possible.contains(&tag) {
            return Some(format!(
                "an accepted deploy or removal of {name} is lost: wanted is {tag:?}, and possible {possible:?}"
            ));
        }
        let scale = wanted?.scale;
        let possible = entry.scale.possible();
        if !entry.came_or_went && !possible.contains(&scale) {
            return Some(format!(
                "an accepted scale of {name} is lost: wanted are {scale}, and possible {possible:?}"
            ));
        }
        None
    }

    /// Takes the current desired state, which all hosts share, as the new baseline.
    pub(super) async fn settle(&mut self, lab: &Lab) -> Result<(), LabError> {
        for (service, entry) in &mut self.services {
            let detail = inspect(&lab.hosts[0].client(), &name(*service)).await;
            let detail = detail.map_err(LabError::broken)?;
            entry.tag.settle(detail.as_ref().and_then(tag));
            entry.scale.settle(detail.map_or(0, |d| d.scale));
            entry.came_or_went = false;
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> String {
        format!(
            "{} accepted, {} refused, {} unclear",
            self.accepted, self.refused, self.unclear
        )
    }
}

fn tag(detail: &ServiceDetail) -> Option<u64> {
    detail.spec.environment.get(TAG)?.parse().ok()
}
