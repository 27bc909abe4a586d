//! The verbs of `dunlin compose` that stop, start and remove a project's services.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdin};

use clap::Args;
use dunlin_api::KnownService;
use dunlin_compose::Project;
use dunlin_state::model::{MountKind, ServiceKey, VolumeMount};

use crate::commands::docker::selection::{self, With};
use crate::commands::docker::{Words, words};
use crate::failure::Failure;

/// Some of the project's services.
#[derive(Debug, Args)]
pub struct SomeServices {
    /// The services; by default all of the project
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Compose's `--timeout`.
#[derive(Debug, Args)]
pub struct Patience {
    /// Give each replica at least this many seconds to exit; more than its `stop_grace_period` is refused
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
}

/// Arguments of `dunlin compose stop`.
#[derive(Debug, Args)]
pub struct StopArgs {
    /// The time to exit.
    #[command(flatten)]
    pub patience: Patience,
    /// The services.
    #[command(flatten)]
    pub some: SomeServices,
}

/// Arguments of `dunlin compose restart`.
#[derive(Debug, Args)]
pub struct RestartArgs {
    /// Leave out the services that depend on these with `restart: true`
    #[arg(long)]
    pub no_deps: bool,
    /// The time to exit.
    #[command(flatten)]
    pub patience: Patience,
    /// The services.
    #[command(flatten)]
    pub some: SomeServices,
}

/// Arguments of `dunlin compose down`.
#[derive(Debug, Args)]
pub struct DownArgs {
    /// Also delete the project's volumes and their data
    #[arg(short, long)]
    pub volumes: bool,
    /// Has no effect: all services of the project are removed, unless you name some
    #[arg(long)]
    pub remove_orphans: bool,
    /// The time to exit.
    #[command(flatten)]
    pub patience: Patience,
    /// Remove only these services and those that depend on them
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Arguments of `dunlin compose rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// Has no effect: there is no confirmation prompt
    #[arg(short, long)]
    pub force: bool,
    /// Has no effect: services are stopped before they are removed
    #[arg(short, long)]
    pub stop: bool,
    /// The services; by default all of the project, which needs --stop
    #[arg(value_name = "SERVICE", required_unless_present = "stop")]
    pub services: Vec<String>,
}

/// Arguments of `dunlin compose scale`.
#[derive(Debug, Args)]
pub struct ScaleArgs {
    /// Has no effect: other services stay as they are
    #[arg(long)]
    pub no_deps: bool,
    /// The services with their new numbers of replicas
    #[arg(required = true, value_name = "SERVICE=N")]
    pub counts: Vec<String>,
}

/// What only the Compose file says about deployed services. It is empty if no file of the project is at hand.
#[derive(Debug, Default)]
pub(super) struct FileHints {
    /// The services whose profiles are active.
    active: BTreeSet<ServiceKey>,
    /// The services whose profiles are not active.
    inactive: BTreeSet<ServiceKey>,
    restarts: Vec<RestartsWith>,
}

/// An entry of `depends_on` with `restart: true`.
#[derive(Debug)]
struct RestartsWith {
    service: ServiceKey,
    dependency: ServiceKey,
}

impl FileHints {
    pub(super) fn of(project: &Project) -> Self {
        let restarts = project.services.iter().flat_map(|one| {
            let dependencies = one.written.restarts_with.iter();
            dependencies.map(|dependency| RestartsWith {
                service: one.key.clone(),
                dependency: dependency.clone(),
            })
        });
        Self {
            active: project.services.iter().map(|one| one.key.clone()).collect(),
            inactive: project.origin.profiles.keys().cloned().collect(),
            restarts: restarts.collect(),
        }
    }

    fn is_inactive(&self, one: &KnownService) -> bool {
        self.inactive.contains(&one.service)
    }

    /// Whether the service has left the file, and one of the file has its data now. The two must not run together.
    fn is_replaced(&self, one: &KnownService, all: &[KnownService]) -> bool {
        let successors = all
            .iter()
            .filter(|other| self.active.contains(&other.service));
        let mut taken = successors.flat_map(|other| &other.spec.volumes);
        let is_own = |mount: &VolumeMount| {
            let mut own = one.spec.volumes.iter();
            mount.kind() == MountKind::Named && own.any(|own| own.source == mount.source)
        };
        let is_in_file = self.active.contains(&one.service) || self.is_inactive(one);
        !is_in_file && !one.running && one.spec.job.is_none() && taken.any(is_own)
    }

    /// The running services that restart with one of `names`, except those in `done`.
    fn followers(&self, names: &[String], done: &[String], all: &[KnownService]) -> Vec<String> {
        let has = |names: &[String], key: &ServiceKey| names.iter().any(|name| name == key.name());
        let follows = |one: &&KnownService| {
            let mut entries = self.restarts.iter();
            entries.any(|entry| entry.service == one.service && has(names, &entry.dependency))
        };
        all.iter()
            .filter(|one| one.running && one.spec.job.is_none() && !has(done, &one.service))
            .filter(follows)
            .map(|one| one.service.name().to_owned())
            .collect()
    }
}

impl Patience {
    /// Each node gives a replica its `stop_grace_period`. That is safe for a caller who would wait less, but it would
    /// kill a program for which the caller asks more time.
    fn check(&self, names: &[String], all: &[KnownService]) -> Result<(), Failure> {
        let Some(seconds) = self.timeout else {
            return Ok(());
        };
        let hasty = all.iter().find(|one| {
            names.iter().any(|name| name == one.service.name())
                && one.spec.job.is_none()
                && one.spec.stop_grace_ms() < u64::from(seconds) * 1000
        });
        let Some(hasty) = hasty else {
            return Ok(());
        };
        let name = hasty.service.name();
        Err(Failure::Refused {
            message: format!(
                "{name} would be killed before {seconds} s are over; nothing was changed"
            ),
            hint: Some(format!(
                "deploy {name} with `stop_grace_period: {seconds}s`, which also holds for updates and reboots"
            )),
        })
    }
}

impl StopArgs {
    pub(super) fn lines(&self, all: &[KnownService]) -> Result<Vec<Words>, Failure> {
        let names = selection::names(all, &self.some.services, With::Nothing, true);
        self.patience.check(&names, all)?;
        Ok(vec![words(["stop"], &names)])
    }
}

pub(super) fn start(some: &SomeServices, hints: &FileHints, all: &[KnownService]) -> Vec<Words> {
    let mut wanted = all.to_vec();
    if some.services.is_empty() {
        wanted.retain(|one| !hints.is_replaced(one, all));
    }
    let names = selection::names(&wanted, &some.services, With::Dependencies, true);
    vec![words(["start"], &names)]
}

impl RestartArgs {
    /// One line for each round, so that a service restarts after the dependency that it follows.
    pub(super) fn lines(
        &self,
        hints: &FileHints,
        all: &[KnownService],
    ) -> Result<Vec<Words>, Failure> {
        let mut wanted = all.to_vec();
        if self.some.services.is_empty() {
            // A restart also starts what is stopped, and that must not be a debugging tool.
            wanted.retain(|one| !hints.is_inactive(one) && !hints.is_replaced(one, all));
        }
        // A finished job stays finished.
        let mut round = selection::names(&wanted, &self.some.services, With::Nothing, false);
        let mut done = Vec::new();
        let mut lines = Vec::new();
        while !round.is_empty() {
            lines.push(words(["restart", "--no-pull"], &round));
            done.extend_from_slice(&round);
            if self.no_deps {
                break;
            }
            round = hints.followers(&round, &done, all);
        }
        self.patience.check(&done, all)?;
        Ok(lines)
    }
}

impl DownArgs {
    pub(super) fn lines(
        &self,
        file: &[String],
        all: &[KnownService],
    ) -> Result<Vec<Words>, Failure> {
        let names = selection::names(all, &self.services, With::Dependents, true);
        self.patience.check(&names, all)?;
        if self.services.is_empty() {
            let volumes = if self.volumes { "--volumes" } else { "" };
            // Docker never asks for confirmation and scripts rely on that, so only a user at a terminal is asked.
            let is_unasked = self.volumes && !stdin().is_terminal();
            let unasked = if is_unasked { "--yes" } else { "" };
            return Ok(vec![words(["down", volumes, unasked], file)]);
        }
        if self.volumes {
            return Err(Failure::Usage {
                message: "--volumes deletes the data of a whole project; nothing was changed"
                    .to_owned(),
                hint: Some(
                    "leave it out, and then name each volume in `dunlin volume rm`".to_owned(),
                ),
            });
        }
        Ok(vec![words(["rm"], &names)])
    }
}

impl RmArgs {
    pub(super) fn words(&self, all: &[KnownService]) -> Words {
        let names = selection::names(all, &self.services, With::Steps, true);
        words(["rm"], &names)
    }
}
