//! Verdicts on services and on the cluster, as commands, alerts and the panel show them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Action, Advice, ServiceKey};

/// How well a service or the cluster is. The order is worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", from = "String")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Level {
    /// Clients get no useful answer.
    Down,
    /// Some replicas or requests fail.
    Degraded,
    /// Clients are served, but a user has to act.
    Warning,
    /// Something could not be checked.
    #[default]
    Unknown,
    /// Replicas are starting or being updated.
    Changing,
    /// All checks pass.
    Ok,
    /// A user has stopped the service, or scaled it to zero.
    Stopped,
}

impl Level {
    /// Whether a user should look at it.
    pub fn is_wrong(self) -> bool {
        self <= Self::Unknown
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Degraded => "degraded",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::Changing => "changing",
            Self::Ok => "ok",
            Self::Stopped => "stopped",
        }
    }
}

impl From<String> for Level {
    /// A level of a later release is unknown.
    fn from(word: String) -> Self {
        let known = [
            Self::Down,
            Self::Degraded,
            Self::Warning,
            Self::Changing,
            Self::Ok,
            Self::Stopped,
        ];
        known
            .into_iter()
            .find(|level| level.word() == word)
            .unwrap_or_default()
    }
}

/// Something that is wrong, unknown or unfinished.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Finding {
    /// `RULE/SUBJECT`, as in alerts.
    pub name: String,
    /// How bad it is.
    pub level: Level,
    /// What is wrong, with the name of its subject.
    pub title: String,
    /// Why; empty if the title says it all.
    pub reason: String,
    /// The end of the failing program's log.
    pub last_lines: Vec<String>,
    /// The user's next step.
    pub next: Option<String>,
    /// The services that it is about.
    pub services: Vec<ServiceKey>,
    /// Further services that fail because of it.
    pub affects: Vec<ServiceKey>,
    /// The name of the finding that causes this one.
    pub cause: Option<String>,
    /// Set if a person has caused it on purpose: until when it raises no alert, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_until: Option<u64>,
    /// For a lost node with the data of several projects: the step that brings each back, worst first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<ProjectStep>,
    /// The commands of `next` that the panel offers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<Action>,
}

/// What brings one project back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProjectStep {
    /// The project's namespace.
    pub namespace: String,
    /// The user's next step.
    pub next: String,
}

impl Finding {
    pub fn rule(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }

    /// Whether it is a risk of losing data for good.
    pub fn endangers_data(&self) -> bool {
        [
            "one-copy",
            "no-backup",
            "unsaved-data",
            "partly-saved",
            "older-copy",
            "started-empty",
        ]
        .contains(&self.rule())
    }

    pub fn next_step(&self) -> Option<Advice> {
        Some(Advice {
            text: self.next.clone()?,
            actions: self.actions.clone(),
        })
    }

    pub fn set_next_step(&mut self, step: Option<Advice>) {
        let (text, actions) = step.map(|step| (step.text, step.actions)).unzip();
        (self.next, self.actions) = (text, actions.unwrap_or_default());
    }

    /// The next steps, each with its label: `next`, or `next for shop`.
    pub fn advice(&self) -> Vec<(String, &str)> {
        match self.steps.is_empty() {
            true => Vec::from_iter(self.next.as_deref().map(|next| ("next".to_owned(), next))),
            false => Vec::from_iter(
                self.steps
                    .iter()
                    .map(|step| (format!("next for {}", step.namespace), &*step.next)),
            ),
        }
    }

    /// The description for a reader who knows the subject.
    pub fn summary(&self) -> &str {
        if self.reason.is_empty() {
            &self.title
        } else {
            &self.reason
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_NAMES: usize = 5;
        f.write_str(&self.title)?;
        if !self.reason.is_empty() {
            write!(f, ": {}", self.reason)?;
        }
        for (at, service) in self.affects.iter().take(MAX_NAMES).enumerate() {
            write!(
                f,
                "{}{service}",
                if at == 0 { "; this affects " } else { ", " }
            )?;
        }
        match self.affects.len().saturating_sub(MAX_NAMES) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The verdict on a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServiceVerdict {
    /// The service.
    pub service: ServiceKey,
    /// The level of its worst finding.
    pub level: Level,
    /// One sentence.
    pub summary: String,
    /// Worst first.
    pub findings: Vec<Finding>,
}

impl ServiceVerdict {
    /// The findings, without warnings that only repeat another, as a failed update does the outage that names it.
    pub fn distinct(&self) -> impl Iterator<Item = &Finding> {
        let is_repeated = |finding: &Finding| {
            self.findings.iter().any(|other| {
                other.level <= finding.level && Some(&other.name) == finding.cause.as_ref()
            })
        };
        self.findings
            .iter()
            .filter(move |finding| finding.level <= Level::Degraded || !is_repeated(finding))
    }
}

/// The verdict on the cluster, or on some of its namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    /// The worst level of all incidents and running services.
    pub level: Level,
    /// The number of members.
    pub nodes: u32,
    /// How many of them answer.
    pub nodes_up: u32,
    /// One finding for each cause, worst first.
    pub incidents: Vec<Finding>,
    /// Worst first.
    pub services: Vec<ServiceVerdict>,
    /// What would make a later fault costly. Of these, only an unfinished recovery counts for `level`.
    #[serde(default)]
    pub risks: Vec<Finding>,
    /// Absent unless the cluster has leaves, or a project for each site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<SiteCounts>,
    /// The operations of several steps that have not ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<crate::ListedOperation>,
    /// What a person has caused on purpose, and harms no service. After its deadline it is an incident.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected: Vec<Finding>,
    /// What is no fault, but worth knowing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<String>,
    /// Whether the answering node is a leaf, which knows only the services of its site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_site: bool,
}

/// The sites of a fleet, by whether any of their nodes answers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SiteCounts {
    /// Sites with a node that answers.
    pub up: u32,
    /// Silent sites whose nodes all have the label `roaming=true`.
    pub roaming: u32,
    /// Other silent sites.
    pub away: u32,
}

impl ClusterStatus {
    /// What no default can protect, as one sentence; `None` if there is nothing.
    pub fn exposure(&self) -> Option<String> {
        const MAX_NAMES: usize = 3;
        let of_rule = |rule| self.risks.iter().filter(move |risk| risk.rule() == rule);
        let single: Vec<&str> = of_rule("one-copy")
            .filter_map(|risk| risk.name.split('/').nth(1))
            .collect();
        let names = single[..single.len().min(MAX_NAMES)].join(", ");
        let data = match single.len().saturating_sub(MAX_NAMES) {
            0 => format!("Data of {names} has no second copy"),
            more => format!("Data of {names} and {more} more has no second copy"),
        };
        let is_unheard = of_rule("no-receiver").next().is_some();
        if single.is_empty() {
            is_unheard.then(|| "Alerts reach nobody.".to_owned())
        } else if is_unheard {
            Some(format!("{data}, and alerts reach nobody."))
        } else {
            Some(format!("{data}."))
        }
    }

    /// The number of services at each level: `1 down, 3 ok`.
    pub fn counts(&self) -> String {
        let levels = self
            .services
            .chunk_by(|one, other| one.level == other.level);
        let counts: Vec<_> = levels
            .map(|same| format!("{} {}", same.len(), same[0].level.word()))
            .collect();
        if counts.is_empty() {
            "none".to_owned()
        } else {
            counts.join(", ")
        }
    }
}
