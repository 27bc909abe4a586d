//! Detects changes that would let several replicas write to data that a single replica had to itself.
//!
//! Users scale a web server by habit and a database by mistake, and the mistake destroys the data. So the first such
//! change needs confirmation. A service that has had several replicas on such data before needs none, and neither does
//! a new service, because its file states the replica count.

use std::fmt;

use super::history::HistoryEntry;
use super::keys::Aspect;
use crate::model::{Mode, ServiceKey, ServiceSpec};

/// Replicas that would write to the same data at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedData {
    pub service: ServiceKey,
    pub replicas: u32,
    /// The volume, or the directory of the host.
    pub source: String,
}

impl SharedData {
    /// The data that `replicas` replicas would share although each expects exclusive access, if any.
    pub fn of(service: &ServiceKey, spec: &ServiceSpec, replicas: u32) -> Option<Self> {
        let replicas = most(spec, replicas);
        let mount = spec.shared_data().filter(|_| replicas > 1)?;
        Some(Self {
            service: service.clone(),
            replicas,
            source: mount.source.clone(),
        })
    }

    /// Like [`Self::of`], for the change of a service that has had at most one replica so far.
    pub fn between(
        key: &ServiceKey,
        old: &super::Service,
        new: &super::Service,
        history: impl FnOnce() -> Vec<HistoryEntry>,
    ) -> Option<Self> {
        let had_one = || most(&old.spec, old.replicas) <= 1 && !had_several(history());
        Self::of(key, &new.spec, new.replicas).filter(|_| had_one())
    }

    /// Advice for a user who wants more replicas of such a service.
    pub fn fix(&self) -> &'static str {
        match self.source.starts_with('/') {
            true => {
                "mount it with ':ro' if they only read it; --yes scales it if the program shares files \
                 with others of its kind"
            }
            false => {
                "`x-dunlin: {scope: replica}` gives each replica a volume of its own; --yes scales it if \
                 the program shares files with others of its kind"
            }
        }
    }
}

impl fmt::Display for SharedData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            service,
            replicas,
            source,
        } = self;
        let what = match source.starts_with('/') {
            true => "the directory",
            false => "the volume",
        };
        write!(
            f,
            "{replicas} replicas of {service} would write to {what} {source} at the same time, which destroys \
             databases"
        )
    }
}

/// The highest possible number of replicas: the maximum for an autoscaled service.
fn most(spec: &ServiceSpec, replicas: u32) -> u32 {
    if spec.mode == Mode::Global || spec.job.is_some() {
        return 0;
    }
    let autoscale = spec.autoscale.as_deref();
    autoscale.map_or(replicas, |autoscale| autoscale.max)
}

/// Whether the kept history shows several replicas on such data at any time.
fn had_several(mut entries: Vec<HistoryEntry>) -> bool {
    entries.retain(|entry| !entry.lost && matches!(entry.aspect, Aspect::Spec | Aspect::Scale));
    entries.sort_by_key(|entry| entry.counter);
    let (mut spec, mut replicas) = (None, 1);
    for change in entries.chunk_by(|a, b| a.counter == b.counter) {
        for entry in change {
            let value = entry.value.clone().unwrap_or_default();
            match entry.aspect {
                Aspect::Scale => replicas = serde_json::from_value(value).unwrap_or(1),
                _ => spec = serde_json::from_value::<ServiceSpec>(value).ok(),
            }
        }
        let shares = |spec: &ServiceSpec| spec.shared_data().is_some() && most(spec, replicas) > 1;
        if spec.as_ref().is_some_and(shares) {
            return true;
        }
    }
    false
}
