//! Plugins: services that the nodes call to review deploys, to watch the cluster, or to place replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{ServiceKey, is_file_name};

/// What a service declares about itself as a plugin. It has no effect until an admin enables it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Plugin {
    pub kind: PluginKind,
    pub description: String,
    pub author: String,
    /// The TCP port at which its replicas answer HTTP.
    pub port: u16,
    /// The default of each option.
    pub options: BTreeMap<String, String>,
    /// Any of `events`, `logs`, `usage` and `alerts`, and at most one role for its token.
    pub rights: BTreeSet<String>,
    /// The time limit of one call.
    pub timeout_ms: u64,
    /// Whether deploys pass when an admission plugin gives no valid answer.
    pub fails_open: bool,
    /// How long a replica waits for a scheduler that gives no valid answer.
    pub takeover_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PluginKind {
    Admission,
    Monitor,
    Scheduler,
}

/// An admin's consent to a plugin. Nodes act on this copy of the declaration, so a deploy cannot add a right.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluginApproval {
    pub service: ServiceKey,
    pub plugin: Plugin,
}

impl PluginKind {
    pub const ALL: [Self; 3] = [Self::Admission, Self::Monitor, Self::Scheduler];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Admission => "admission",
            Self::Monitor => "monitor",
            Self::Scheduler => "scheduler",
        }
    }
}

impl Default for Plugin {
    fn default() -> Self {
        Self {
            kind: PluginKind::Monitor,
            description: String::new(),
            author: String::new(),
            port: 0,
            options: BTreeMap::new(),
            rights: BTreeSet::new(),
            timeout_ms: 2_000,
            fails_open: false,
            takeover_ms: 10_000,
        }
    }
}

impl Plugin {
    pub const MAX_ENABLED: usize = 16;
    /// A webhook's deploy has 15 seconds in all.
    pub const TIMEOUT_MS: RangeInclusive<u64> = 100..=10_000;
    pub const TAKEOVER_MS: RangeInclusive<u64> = 1_000..=3_600_000;
    const MAX_OPTION_BYTES: usize = 8 * 1024;

    pub const EVENTS: &str = "events";
    pub const LOGS: &str = "logs";
    pub const USAGE: &str = "usage";
    pub const ALERTS: &str = "alerts";
    pub const STREAMS: [&str; 3] = [Self::EVENTS, Self::LOGS, Self::USAGE];

    pub fn may(&self, right: &str) -> bool {
        self.rights.contains(right)
    }

    /// The rights that name a role. A valid plugin has at most one.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.rights
            .iter()
            .map(String::as_str)
            .filter(|right| *right != Self::ALERTS && !Self::STREAMS.contains(right))
    }

    /// What an admin consents to, as sentences about the plugin without their subject.
    pub fn powers(&self) -> Vec<String> {
        let seconds = |ms: u64| ms as f64 / 1_000.0;
        let mut all = match self.kind {
            PluginKind::Admission => vec![
                "sees every deploy, without the values of variables and secrets, and may refuse it"
                    .to_owned(),
                format!(
                    "has {} s to answer; otherwise the deploy {}",
                    seconds(self.timeout_ms),
                    if self.fails_open {
                        "passes with a warning"
                    } else {
                        "is refused"
                    }
                ),
            ],
            PluginKind::Scheduler => vec![
                "sees the services that name it, and chooses their nodes".to_owned(),
                format!(
                    "is replaced by the auction after {} s without an answer",
                    seconds(self.takeover_ms)
                ),
            ],
            PluginKind::Monitor => Vec::new(),
        };
        all.extend(self.rights.iter().map(|right| match right.as_str() {
            Self::EVENTS | Self::LOGS | Self::USAGE => {
                format!("receives the {right} of all namespaces")
            }
            Self::ALERTS => "raises alerts".to_owned(),
            role => format!("gets a token with the role {role}"),
        }));
        all
    }

    /// The declared options, with the values that an admin has set.
    pub fn options_with(&self, set: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        self.options
            .iter()
            .map(|(name, default)| (name.clone(), set.get(name).unwrap_or(default).clone()))
            .collect()
    }

    /// # Errors
    /// When a name is invalid, or the options are too long.
    pub fn check_options(options: &BTreeMap<String, String>) -> Result<(), String> {
        if let Some(name) = options.keys().find(|name| !is_file_name(name)) {
            return Err(format!(
                "'{name:.80}' cannot name an option: use 1 to 64 letters, digits, '_', '.' and '-'"
            ));
        }
        match options
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum::<usize>()
        {
            bytes if bytes > Self::MAX_OPTION_BYTES => Err(format!(
                "the options take {bytes} bytes, at most {} are allowed; put long text into a config",
                Self::MAX_OPTION_BYTES
            )),
            _ => Ok(()),
        }
    }
}
