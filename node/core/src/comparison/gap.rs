//! The reasons why a service does not run as asked. `verdict::gaps` gives each its line in `status`.

use std::fmt;

use dunlin_state::desired::Service;
use dunlin_state::model::PortProblem;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Gap {
    /// The replicas differ from what is wanted, with the cause if one is known.
    Replicas(Lack, Option<String>),
    /// It waits in vain for a dependency. The text follows "it".
    Dependency(String),
    Unstartable(String),
    /// No node can open a published port.
    Port(PortProblem),
    /// The hook of this name has not ended.
    Hook(&'static str),
    HookFailed(&'static str, String),
    Paused(String),
    /// Only its canary is to get the newest revision.
    Canary,
    CanaryUnplaced,
    NodesAway,
    NoWitness,
    /// The run of a deploy has not ended, with the cause if it waits.
    Run(Option<String>),
    RunFailed(String),
    /// Why its gang can never start.
    Gang(String),
    /// A user holds these sites at their versions.
    Held(Vec<String>),
    SiteAway,
    SiteTurn,
    SiteBlocked(String),
    /// The reason, with the command that shows the log.
    SiteWentBack(String),
    SitesAway,
    /// The gap of a template's instance. While it is deferred, other sites still go on, and it ends no wait.
    AtSite {
        site: String,
        gap: Box<Gap>,
        is_deferred: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lack {
    Unready,
    Outdated,
    Surplus,
}

/// What a gap keeps from being complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    /// Nothing, since a user has asked for it.
    Requested,
    /// A deploy, but no start and no change of scale.
    Change,
    Replicas,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outlook {
    /// It may pass by itself.
    Open,
    /// The change goes on only if a user acts.
    Halted,
    /// Replicas start only if a user acts.
    Stuck,
}

impl Gap {
    pub fn of_pause(service: &Service) -> Option<Self> {
        let (rollout, unknown) = (&service.rollout, "no reason was given");
        let why = || rollout.reason.as_deref().unwrap_or(unknown).to_owned();
        rollout.paused.then(|| Self::Paused(why()))
    }

    fn class(&self) -> (Reach, Outlook) {
        match self {
            Self::Canary | Self::Held(_) => (Reach::Requested, Outlook::Open),
            Self::Hook(_) | Self::SiteTurn => (Reach::Change, Outlook::Open),
            Self::HookFailed(..) | Self::Paused(_) => (Reach::Change, Outlook::Halted),
            Self::SiteBlocked(_) | Self::SiteWentBack(_) => (Reach::Change, Outlook::Stuck),
            Self::Replicas(..)
            | Self::Port(_)
            | Self::CanaryUnplaced
            | Self::NodesAway
            | Self::NoWitness
            | Self::Run(_)
            | Self::SiteAway
            | Self::SitesAway => (Reach::Replicas, Outlook::Open),
            Self::Gang(_) => (Reach::Replicas, Outlook::Halted),
            Self::Dependency(_) | Self::Unstartable(_) | Self::RunFailed(_) => {
                (Reach::Replicas, Outlook::Stuck)
            }
            Self::AtSite {
                gap, is_deferred, ..
            } if *is_deferred => (gap.reach(), Outlook::Open),
            Self::AtSite { gap, .. } => gap.class(),
        }
    }

    pub(super) fn reach(&self) -> Reach {
        self.class().0
    }

    pub(super) fn outlook(&self) -> Outlook {
        self.class().1
    }

    /// Whether it says no more than the counts of replicas do.
    pub(super) fn is_vague(&self) -> bool {
        match self {
            Self::AtSite { gap, .. } => gap.is_vague(),
            _ => matches!(self, Self::Replicas(_, None) | Self::Run(None)),
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replicas(_, Some(why))
            | Self::Run(Some(why))
            | Self::Unstartable(why)
            | Self::Gang(why)
            | Self::SiteBlocked(why) => why,
            Self::Replicas(Lack::Unready, None) => "its replicas are starting",
            Self::Replicas(Lack::Outdated, None) => "its replicas are being updated",
            Self::Replicas(Lack::Surplus, None) => "replicas that are no longer wanted still run",
            Self::Dependency(wait) => return write!(f, "it {wait}"),
            Self::Port(problem) => return f.write_str(&problem.line()),
            Self::Hook(which) => return write!(f, "its {which} hook has not ended"),
            Self::HookFailed(which, why) => return write!(f, "its {which} hook has failed: {why}"),
            Self::Paused(why) => return write!(f, "rollout paused: {why}"),
            Self::Canary => "only its canary has the new version",
            Self::CanaryUnplaced => {
                "no live node of the canary has a replica; `dunlin rollout promote --to` adds nodes"
            }
            Self::NodesAway => "all of its nodes are away, and get the change when they return",
            Self::NoWitness => {
                "this node has lost the others while it tried the update, and may go back after 60 s without contact"
            }
            Self::Run(None) => "its run has not ended",
            Self::RunFailed(why) => return write!(f, "its run did not succeed: {why}"),
            Self::Held(sites) => {
                let more = if sites.len() > 5 { ", …" } else { "" };
                let some = sites[..sites.len().min(5)].join(", ");
                return write!(f, "a user holds it at its version at {some}{more}");
            }
            Self::SiteAway => "its site does not answer, and gets the change when it returns",
            Self::SiteTurn => "it starts when the update reaches its site",
            Self::SiteWentBack(why) => {
                return write!(f, "the update failed, and the site went back: {why}");
            }
            Self::SitesAway => {
                "all sites that it is for are away, and get the change when they return"
            }
            Self::AtSite { site, gap, .. } => return write!(f, "at {site}: {gap}"),
        })
    }
}
