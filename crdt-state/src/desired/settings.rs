//! Settings that give power over the hosts themselves, and that only admins may write.
//!
//! Each version has a key of its own and the highest one counts, so a member that replays an old record cannot order
//! an earlier program. Earlier releases keep these keys without reading them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::model::{FloatingAddress, Queue, Upgrade};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// Members admit all waiting hosts until this time, in milliseconds since the Unix epoch.
    AdmitUntil(u64),
    Upgrade(Option<Upgrade>),
    Address(IpAddr, Option<FloatingAddress>),
    Queue(String, Option<Queue>),
}

impl Setting {
    pub(super) fn name(&self) -> String {
        match self {
            Self::AdmitUntil(_) => "admit".to_owned(),
            Self::Upgrade(_) => "upgrade".to_owned(),
            Self::Address(address, _) => format!("address-{address}"),
            Self::Queue(name, _) => format!("queue-{name}"),
        }
    }
}

/// The newest version of each setting; `None` for one that this release cannot read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<String, (u64, Option<Setting>)>);

impl Settings {
    pub fn admit_until(&self) -> u64 {
        match self.get("admit") {
            Some(Setting::AdmitUntil(until)) => *until,
            _ => 0,
        }
    }

    pub fn upgrade(&self) -> Option<&Upgrade> {
        match self.get("upgrade") {
            Some(Setting::Upgrade(upgrade)) => upgrade.as_ref(),
            _ => None,
        }
    }

    pub fn addresses(&self) -> impl Iterator<Item = (IpAddr, FloatingAddress)> {
        let all = self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Address(address, Some(floating))) => Some((*address, *floating)),
            _ => None,
        });
        all.take(FloatingAddress::MAX)
    }

    pub fn queue(&self, name: &str) -> Option<&Queue> {
        match self.get(&format!("queue-{name}"))? {
            Setting::Queue(_, queue) => queue.as_ref(),
            _ => None,
        }
    }

    pub fn queues(&self) -> impl Iterator<Item = (&str, &Queue)> {
        self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Queue(name, Some(queue))) => Some((name.as_str(), queue)),
            _ => None,
        })
    }

    pub(super) fn get(&self, name: &str) -> Option<&Setting> {
        self.0.get(name)?.1.as_ref()
    }

    pub(super) fn version(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |(version, _)| *version)
    }

    pub(super) fn add(&mut self, name: String, version: u64, value: &serde_json::Value) {
        if version > self.version(&name) {
            let setting = Setting::deserialize(value)
                .ok()
                .filter(|setting| setting.name() == name);
            self.0.insert(name, (version, setting));
        }
    }
}

impl FromIterator<Setting> for Settings {
    fn from_iter<I: IntoIterator<Item = Setting>>(all: I) -> Self {
        Self(
            all.into_iter()
                .map(|setting| (setting.name(), (1, Some(setting))))
                .collect(),
        )
    }
}
