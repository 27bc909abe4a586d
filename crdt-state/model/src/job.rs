//! Jobs, their schedules, and the names of their runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ServiceKey;

/// Settings of a job: a service with replicas that run to completion and are not restarted afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Job {
    /// How many replicas of a run must exit successfully.
    pub completions: u32,
    /// How many replicas run at a time; all when zero.
    pub parallelism: u32,
    /// How often a failed replica is retried before the run fails.
    pub retries: u32,
    /// Milliseconds before the first retry; doubles with each retry, up to five minutes.
    pub backoff_ms: u64,
    /// Milliseconds after its start at which an unfinished run fails; no deadline when absent.
    pub deadline_ms: Option<u64>,
    /// Milliseconds for which replicas and logs of a run are kept after its end.
    pub ttl_ms: u64,
    /// Whether the job runs only on request, not when it is deployed. Ignored if there is a schedule.
    pub manual: bool,
    /// When the job runs; once for each revision when absent.
    pub schedule: Option<Schedule>,
    /// Whether all replicas of a run start together or not at all, and restart together.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub gang: bool,
    /// How many runs may be active at a time; 16 when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// The variables that webhooks and operators of single namespaces may set for a run. Those that the environment
    /// lacks are required.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub parameters: BTreeSet<String>,
    /// Whether the program starts only when a client has attached to it, and is stopped when that client leaves. Its
    /// output goes to the client instead of a log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub attended: bool,
}

impl Default for Job {
    fn default() -> Self {
        Self {
            completions: 1,
            parallelism: 0,
            retries: 3,
            backoff_ms: 1_000,
            deadline_ms: None,
            ttl_ms: 3_600_000,
            manual: false,
            schedule: None,
            gang: false,
            concurrency: None,
            parameters: BTreeSet::new(),
            attended: false,
        }
    }
}

/// Environment variables of one run.
pub type Parameters = BTreeMap<String, String>;

pub fn check_parameter_name(name: &str) -> Result<(), String> {
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    match is_word && name.starts_with(|c: char| !c.is_ascii_digit()) && !name.starts_with("DUNLIN_")
    {
        true => Ok(()),
        false => Err(format!(
            "'{name:.60}' cannot name a parameter: take letters, digits and '_', and begin neither with a digit nor with DUNLIN_"
        )),
    }
}

impl Job {
    pub const MAX_CONCURRENCY: u32 = 1_000;
    /// The most members of a gang. Each gets the names of all in one variable.
    pub const MAX_GANG: u32 = 256;

    pub fn concurrency(&self) -> usize {
        self.concurrency
            .map_or(MAX_ACTIVE_RUNS, |runs| runs as usize)
    }

    /// Maximum number of concurrent replicas in a run.
    pub fn at_once(&self) -> u32 {
        match self.parallelism {
            0 => self.completions,
            some => some.min(self.completions),
        }
    }
}

/// Jobs that run as part of a service's deploy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Hooks {
    /// Runs before the first slot gets a new revision; the rollout waits for it to succeed.
    pub pre_deploy: Option<Hook>,
    /// Runs when all slots have proven a new revision.
    pub post_deploy: Option<Hook>,
}

/// A deploy hook: the service's container or process, run with another command.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Hook {
    /// The command, which replaces the service's entry point and command.
    pub command: Vec<String>,
    /// How often a failed hook is retried.
    pub retries: u32,
    /// Milliseconds after which the hook fails; no deadline when absent.
    pub deadline_ms: Option<u64>,
}

impl Hook {
    pub fn job(&self) -> Job {
        Job {
            retries: self.retries,
            deadline_ms: self.deadline_ms,
            ..Job::default()
        }
    }
}

/// When a job runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Schedule {
    /// Five fields as in crontab, or six with seconds before them.
    pub cron: String,
    /// A time zone name from the IANA database.
    pub timezone: String,
    /// The policy for a run that is due while the previous one is still active.
    pub overlap: Overlap,
    /// The policy for scheduled times at which no run could start.
    pub catch_up: CatchUp,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            cron: String::new(),
            timezone: "UTC".to_owned(),
            overlap: Overlap::default(),
            catch_up: CatchUp::default(),
        }
    }
}

/// The policy for a run that is due while the previous one is still active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Overlap {
    /// The new run does not start until the previous one has ended.
    #[default]
    Forbid,
    /// Both run.
    Allow,
    /// The previous run is cancelled.
    Replace,
}

/// The policy for missed scheduled times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum CatchUp {
    /// Missed times are skipped.
    #[default]
    None,
    /// One run makes up for all missed times.
    Last,
    /// Each missed time gets a run, one after the other.
    All,
}

/// The name of one run of a job. Every node derives the same name from the same trigger.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RunId {
    /// The run that deploying a revision starts.
    Revision(String),
    /// The run for a scheduled time, in seconds since the Unix epoch.
    Instant(u64),
    /// The hook before a revision is deployed, and its number of retries.
    Pre(String, u32),
    /// The hook after a revision is deployed, and its number of retries.
    Post(String, u32),
    /// A requested run, by the time of the request in milliseconds since the Unix epoch. [`Self::first_number`] appends
    /// further bits.
    Asked(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("'{0}' is not the name of a run, such as at-1700000000 or ask-18bcfe56800")]
pub struct BadRunId(pub String);

/// Separates the job's name from the run's name in the name of a run's service.
pub const RUN_MARK: &str = "--";

/// Longest job name, in characters, so that the names of its runs are valid service names.
pub const MAX_JOB_NAME: usize = 40;

/// Longest name of a service with hooks, in characters: the names of hook runs also contain a counter up to
/// [`MAX_TRIES`].
pub const MAX_HOOKED_NAME: usize = 36;

/// The retry count at which a hook's counter wraps around. The first runs are long forgotten by then.
pub const MAX_TRIES: u32 = 1_000;

/// The usual limit of concurrent runs of one job, and the most whose start is recorded.
pub const MAX_ACTIVE_RUNS: usize = 16;

/// The result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Outcome {
    /// All slots exited successfully.
    Succeeded,
    /// A slot failed permanently, or the run missed its deadline.
    Failed,
    /// A user or the next run cancelled the run.
    Cancelled,
}

impl RunId {
    /// Bits that distinguish the requests of one millisecond.
    const SERIAL_BITS: u32 = 20;

    /// The number of the first of several runs that are requested together. Two nodes that take requests at the same
    /// time, or in a partition, must not give two runs one name.
    pub fn first_number(wall: u64, random: u64) -> u64 {
        (wall << Self::SERIAL_BITS) | (random % (1 << Self::SERIAL_BITS))
    }

    /// When the run was scheduled or requested, in milliseconds since the Unix epoch.
    pub fn time(&self) -> Option<u64> {
        match *self {
            Self::Instant(seconds) => Some(seconds.saturating_mul(1_000)),
            // As milliseconds, such a number would be after the year 10000.
            Self::Asked(number) if number >= 1 << 48 => Some(number >> Self::SERIAL_BITS),
            Self::Asked(millis) => Some(millis),
            Self::Revision(_) | Self::Pre(..) | Self::Post(..) => None,
        }
    }

    pub fn is_asked(&self) -> bool {
        matches!(self, Self::Asked(_))
    }

    /// The service that the replicas of this run belong to; `None` when the job's name is too long.
    pub fn service(&self, job: &ServiceKey) -> Option<ServiceKey> {
        let name = format!("{}{RUN_MARK}{self}", job.name());
        ServiceKey::new(job.namespace(), &name).ok()
    }

    /// Whether the run belongs to a revision, and would therefore start again if its record were lost.
    pub fn comes_again(&self) -> bool {
        match self {
            Self::Revision(_) | Self::Pre(..) | Self::Post(..) => true,
            Self::Instant(_) | Self::Asked(_) => false,
        }
    }

    /// Splits the name of a run's service into job and run.
    pub fn of_service(service: &ServiceKey) -> Option<(ServiceKey, Self)> {
        let (job, run) = service.name().rsplit_once(RUN_MARK)?;
        let job = ServiceKey::new(service.namespace(), job).ok()?;
        Some((job, run.parse().ok()?))
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision(revision) => write!(f, "rev-{revision}"),
            Self::Instant(seconds) => write!(f, "at-{seconds}"),
            Self::Pre(revision, 0) => write!(f, "pre-{revision}"),
            Self::Pre(revision, tries) => write!(f, "pre-{revision}-{tries}"),
            Self::Post(revision, 0) => write!(f, "post-{revision}"),
            Self::Post(revision, tries) => write!(f, "post-{revision}-{tries}"),
            Self::Asked(millis) => write!(f, "ask-{millis:x}"),
        }
    }
}

impl FromStr for RunId {
    type Err = BadRunId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = || BadRunId(text.chars().take(80).collect());
        let (kind, rest) = text.split_once('-').ok_or_else(bad)?;
        let hex = |c: char| c.is_ascii_digit() || ('a'..='f').contains(&c);
        let is_revision = |text: &str| text.len() == 16 && text.chars().all(hex);
        let id = match kind {
            "rev" if is_revision(rest) => Self::Revision(rest.to_owned()),
            "pre" | "post" => {
                let (revision, tries) = rest.split_once('-').unwrap_or((rest, "0"));
                let tries = tries.parse().map_err(|_not_a_number| bad())?;
                match is_revision(revision) {
                    true if kind == "pre" => Self::Pre(revision.to_owned(), tries),
                    true => Self::Post(revision.to_owned(), tries),
                    false => return Err(bad()),
                }
            }
            "at" => Self::Instant(rest.parse().map_err(|_not_a_number| bad())?),
            "ask" => Self::Asked(u64::from_str_radix(rest, 16).map_err(|_not_a_number| bad())?),
            _ => return Err(bad()),
        };
        // Accept only the canonical spelling, so that a run has exactly one name.
        if id.to_string() == text {
            Ok(id)
        } else {
            Err(bad())
        }
    }
}

impl TryFrom<String> for RunId {
    type Error = BadRunId;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<RunId> for String {
    fn from(id: RunId) -> Self {
        id.to_string()
    }
}
