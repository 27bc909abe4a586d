//! Alerts about problems in the cluster, and the record of notifications sent for them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ItemKey, Level, ServiceKey};

/// Maximum number of notices that a node keeps, for active alerts and for those resolved within the last day.
pub const MAX_NOTICES: usize = 200;

/// Maximum number of problems that a node reports about itself.
pub const MAX_PROBLEMS: usize = 32;

/// Name prefix of the configs that hold alert rules.
pub const ALERT_RULE_PREFIX: &str = "alert-rule.";

/// Longest text of a notice or problem, in bytes.
pub const MAX_ALERT_TEXT: usize = 320;

/// Longest alert name, in bytes: a rule, a service or node, and one more word.
pub const MAX_ALERT_NAME: usize = 256;

/// Names and labels of alert receivers in desired state. Receivers are stored as secrets, so that credentials in an
/// address are encrypted and the operators of a namespace can have their own receivers.
#[derive(Debug, Clone, Copy)]
pub struct Receiver;

impl Receiver {
    /// Prefix of a receiver's secret name.
    pub const PREFIX: &str = "alert.";

    /// The namespace of receivers that get all alerts. Operators of single namespaces cannot write to it.
    pub const EVERYTHING: &str = "dunlin-alerts";

    /// The label with the time until which the receiver is silenced, in milliseconds since the Unix epoch.
    pub const SILENT_UNTIL: &str = "silent-until";

    /// The label with the receiver's address, without credentials.
    pub const SHOWN: &str = "address";

    /// The receiver's name as the user gave it; `None` if the secret's name lacks the prefix.
    pub fn name(secret: &ItemKey) -> Option<&str> {
        secret.name().strip_prefix(Self::PREFIX)
    }

    /// Whether the secret is a receiver, which every member may open. Among an application's secrets, a name does not
    /// make one: its writer has to declare it with the label [`Self::SHOWN`], as `dunlin alert add` does.
    pub fn is(secret: &ItemKey, labels: &BTreeMap<String, String>) -> bool {
        let is_declared =
            secret.namespace() == Self::EVERYTHING || labels.contains_key(Self::SHOWN);
        is_declared && Self::name(secret).is_some()
    }

    /// Whether the receiver gets alerts for `namespace`. A project's receiver gets those of its instances. `None` stands for
    /// alerts that belong to no namespace.
    pub fn hears_of(secret: &ItemKey, namespace: Option<&str>) -> bool {
        let heard = [
            Some(Self::EVERYTHING),
            namespace,
            namespace.map(crate::template_namespace),
        ];
        heard.contains(&Some(secret.namespace()))
    }
}

/// A local problem that a node reports, so that the node that sends alerts can pick it up.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// The alert's name, `RULE/SUBJECT`. It stays the same while the problem lasts.
    pub alert: String,
    /// The namespace of the affected service, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// A one-sentence description.
    pub text: String,
    /// Without it, the problem is a warning about no particular service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<Impact>,
}

impl Problem {
    /// Adds the impact, cut to its limits.
    #[must_use]
    pub fn affecting(mut self, mut services: Vec<ServiceKey>, level: Level, next: &str) -> Self {
        services.truncate(Impact::MAX_SERVICES);
        self.impact = Some(Impact {
            level,
            services,
            next: alert_text(next),
            last_lines: Vec::new(),
            expected_until: None,
        });
        self
    }

    /// Marks work that the node is doing. It is no fault until this time, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn expected(mut self, until: u64) -> Self {
        self.impact = Some(Impact {
            level: Level::Changing,
            expected_until: Some(until),
            ..Impact::default()
        });
        self
    }

    pub fn expected_until(&self) -> Option<u64> {
        self.impact.as_ref()?.expected_until
    }

    pub fn level(&self) -> Level {
        self.impact
            .as_ref()
            .map_or(Level::Warning, |impact| impact.level)
    }
}

/// What a problem means for the verdicts on services. Each text has at most [`MAX_ALERT_TEXT`] bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Impact {
    pub level: Level,
    pub services: Vec<ServiceKey>,
    /// The user's next step.
    pub next: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub last_lines: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected_until: Option<u64>,
}

impl Impact {
    pub const MAX_SERVICES: usize = 32;
    pub const MAX_LINES: usize = 3;
}

/// A notification that a node has sent or is sending to a receiver. It keeps other nodes from sending duplicates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Notice {
    pub receiver: ItemKey,
    /// As [`Problem::alert`].
    pub alert: String,
    /// The text that was sent.
    pub text: String,
    /// Rises each time that the alert fires.
    pub episode: u32,
    /// Whether the message reported the alert as resolved.
    pub solved: bool,
    pub stage: NoticeStage,
    /// When the message was written, in milliseconds since the Unix epoch.
    pub at: u64,
}

/// Delivery state of a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeStage {
    /// Delivery from this node failed; another node may try.
    Failed,
    /// Delivery is in progress.
    Sending,
    /// The receiver accepted the message.
    Sent,
}

/// Truncates a text to the length limit of a notice or problem.
pub fn alert_text(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_ALERT_TEXT)].to_owned()
}
