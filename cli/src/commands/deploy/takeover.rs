//! Moves a project that runs under Docker Compose on this machine to the cluster, with its data.
//!
//! The first deploy of a project asks the user's `docker` command for the project's containers and volumes. It never
//! starts an empty volume next to one with data unless the user says so. A takeover stops the old containers, copies
//! their volumes into the cluster's volumes, and deploys. The old containers are kept, stopped, with their volumes
//! untouched; those with a `container_name` are renamed. If anything fails before the cluster has the services, they are started again.
//!
//! In the same way, a later deploy copies the files of a folder that the file has turned into a volume.

mod callers;
mod copy;
mod docker;
mod find;
mod folders;
mod interrupts;
mod mentions;
mod schedules;
#[cfg(test)]
mod tests;
mod variables;

use std::io::IsTerminal as _;

use clap::Args;
use dunlin_api::{ProjectSummary, VolumeTarget};
use dunlin_compose::Project;
use dunlin_state::model::{ProjectKey, Risk, RiskKind, ServiceKey, VolumeId};

use crate::context::Context;
use crate::failure::Failure;
use docker::docker;
use find::{Container, Found, Move};
use interrupts::Interrupts;

/// Arguments for handling the project's Docker Compose containers and volumes, and folders that are now volumes.
#[derive(Debug, Clone, Default, Args)]
pub struct TakeoverArgs {
    /// Stop the project's Docker Compose containers on this host and copy their volumes to the cluster; also copy
    /// folders that the file has turned into volumes
    #[arg(long, conflicts_with = "fresh")]
    pub take_over: bool,
    /// Leave containers, volumes and folders alone, and start with empty volumes
    #[arg(long)]
    pub fresh: bool,
}

/// Docker Compose containers and volumes to take over, usually none.
#[derive(Debug, Default)]
pub(in crate::commands) struct Takeover(Option<Found>);

/// A takeover in progress, to be undone if the deploy fails.
#[derive(Debug, Default)]
pub(super) struct TakenOver(Option<Holding>);

#[derive(Debug)]
struct Holding {
    found: Found,
    copied: Vec<VolumeId>,
    /// Catches interrupts until the takeover has succeeded or was undone.
    interrupts: Interrupts,
}

/// Finds the project's Docker Compose containers and volumes, and asks the user what to do with them. Changes nothing.
pub(super) async fn offer(
    project: &Project,
    args: &TakeoverArgs,
    context: &mut Context,
) -> Result<Takeover, Failure> {
    let snapshot = &context.client.snapshot(&Default::default()).await?;
    let mut services = project.services.iter();
    let exists = services.any(|own| snapshot.service(&own.key).is_some());
    let mut found = match exists {
        true => folders::find(project, snapshot, context)?,
        false => None,
    };
    if found.is_none() && (!exists || args.take_over) {
        found = find::find(project, context).await?;
        callers::check(project, found.as_ref(), snapshot, context)?;
    }
    let Some(found) = found else {
        if args.take_over {
            let note =
                "nothing is taken over: Docker has no container or volume of this project here";
            context.out.note(note)?;
        }
        return Ok(Takeover::default());
    };
    let known = &snapshot.volumes;
    let is_here = |volume: &VolumeId| known.iter().any(|known| known.volume == *volume);
    let (old, new): (Vec<&Move>, Vec<&Move>) = found.moves.iter().partition(|m| is_here(&m.to));
    if new.is_empty() && !found.is_running() {
        // The project was taken over before, or there is nothing to take over.
        if args.take_over && !old.is_empty() {
            let (data, hint) = (found.data(), start_over(project));
            context.out.note(format!(
                "warning: nothing is copied from {data}, since the cluster has these volumes already. If it lacks their data, {hint}"
            ))?;
        }
        return Ok(Takeover(found.only_names()));
    }
    check_others(&found.others)?;
    if let Some(note) = variables::note(project, &found) {
        context.out.note(note)?;
    }
    let (what, question, hint) = found.offer();
    if !args.take_over && !asks(&what, question, context)? {
        return Err(Failure::Refused {
            message: format!("{what}; nothing was changed"),
            hint: Some(hint.to_owned()),
        });
    }
    if let Some(both) = old.first() {
        return Err(Failure::Refused {
            message: format!(
                "the cluster and Docker Compose both have data of volume {}; nothing was changed",
                both.to
            ),
            hint: Some(match exists {
                true => format!("{}; --fresh keeps the cluster's", start_over(project)),
                false => format!(
                    "`dunlin volume rm {}` deletes the cluster's data; --fresh keeps using it",
                    both.to
                ),
            }),
        });
    }
    let risks = variables::risks(project, &found);
    Ok(Takeover(Some(Found { risks, ..found })))
}

/// Refuses if containers outside the project use its volumes.
fn check_others(others: &[String]) -> Result<(), Failure> {
    if !others.is_empty() {
        let others = others.join(", ");
        return Err(Failure::Refused {
            message: format!(
                "other containers use the project's volumes in Docker: {others}; nothing was changed"
            ),
            hint: Some(
                "they would go on with the old data, so remove them first (`docker rm -f`; a stack of Swarm with \
                 `docker stack rm`, which leaves the volumes) and make them services of this file, or run them \
                 afterwards with `--volumes-from CONTAINER_NAME`; or start with empty volumes: --fresh"
                    .to_owned(),
            ),
        });
    }
    Ok(())
}

fn start_over(project: &Project) -> String {
    format!(
        "`dunlin -n {} down {} --volumes` deletes the cluster's data, and the next --take-over copies Docker's",
        project.namespace, project.name
    )
}

/// Refuses to deploy a new project from a repository beside its running Docker Compose containers: it would serve empty
/// volumes, since only `deploy` can copy theirs.
pub(in crate::commands) async fn check_none_runs(
    project: &ProjectKey,
    context: &Context,
) -> Result<(), Failure> {
    let label = format!("label=com.docker.compose.project={}", project.name);
    let Ok(Some(ids)) = docker::first(&["ps", "--quiet", "--filter", &label]).await else {
        return Ok(());
    };
    let is_deployed = |one: &ProjectSummary| one.project == *project && !one.services.is_empty();
    if ids.trim().is_empty()
        || context
            .client
            .projects()
            .await?
            .projects
            .iter()
            .any(is_deployed)
    {
        return Ok(());
    }
    Err(Failure::Refused {
        message: format!(
            "Docker Compose runs the project '{}' here, and the cluster would start it with empty volumes; nothing was changed",
            project.name
        ),
        hint: Some(
            "run `dunlin deploy --take-over` in its folder first; or `docker compose stop`, if its data may stay behind"
                .to_owned(),
        ),
    })
}

/// Asks the user; without a terminal the answer is no.
fn asks(what: &str, question: &str, context: &mut Context) -> Result<bool, Failure> {
    if context.json || !context.out.look().live || !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    context.out.note(format!("{what}.\n{question} [y/N]"))?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    let answer = answer.trim().to_ascii_lowercase();
    Ok(matches!(answer.as_str(), "y" | "yes"))
}

impl Takeover {
    pub(super) fn is_any(&self) -> bool {
        self.0.is_some()
    }

    /// The risks that only the containers show.
    pub(super) fn risks(&self) -> impl Iterator<Item = &Risk> {
        self.0.iter().flat_map(|found| &found.risks)
    }

    /// A user who has folders copied into volumes accepts that the services leave those folders.
    pub(super) fn consent(&self) -> impl Iterator<Item = String> {
        let of_folders = self.0.iter().filter(|found| found.is_ours);
        let moves = of_folders.flat_map(|found| &found.moves);
        moves.map(|one| RiskKind::OtherData.about(&one.from))
    }

    /// Services of the cluster that have to stop before the data is copied.
    pub(super) fn services(&self) -> &[ServiceKey] {
        self.0.as_ref().map_or(&[], |found| &found.services)
    }

    /// Stops the old containers and copies their volumes. On failure it starts the containers again.
    pub(super) async fn begin(
        self,
        timeout: std::time::Duration,
        context: &mut Context,
    ) -> Result<TakenOver, Failure> {
        let Some(found) = self.0 else {
            return Ok(TakenOver::default());
        };
        let mut holding = Holding {
            found,
            copied: Vec::new(),
            interrupts: Interrupts::hold()?,
        };
        // A stop cannot be cancelled, so an interrupt waits for it to finish.
        let moved = match holding.found.stop(timeout, context).await {
            Ok(()) => holding.copy(context).await,
            Err(failure) => Err(failure),
        };
        let taken = TakenOver(Some(holding));
        match moved {
            Ok(()) => Ok(taken),
            Err(failure) => {
                taken.give_back(context).await?;
                Err(failure)
            }
        }
    }
}

impl TakenOver {
    /// Restarts the old containers and removes the copied volumes.
    pub(super) async fn give_back(self, context: &mut Context) -> Result<(), Failure> {
        let Some(holding) = self.0 else {
            return Ok(());
        };
        for volume in &holding.copied {
            // The volume does not exist if its copy never completed.
            let target = VolumeTarget {
                now: true,
                ..VolumeTarget::default()
            };
            let _absent = context.client.remove_volume(volume, &target).await;
        }
        for key in &holding.found.services {
            context.client.start(key).await?;
        }
        let note = match holding.found.start().await {
            Ok(()) if holding.found.is_ours => "the folders are used as before".to_owned(),
            Ok(()) => {
                "the Docker Compose containers run again, with their volumes unchanged".to_owned()
            }
            // The reason is reported next.
            Err(failure) => {
                format!("{failure}; run the old containers with `docker compose up -d`")
            }
        };
        context.out.note(note)?;
        holding.interrupts.release();
        Ok(())
    }

    /// Completes the takeover once the cluster has the services, and reports what is kept of the old ones.
    pub(super) fn keep(self, context: &mut Context) -> Result<(), Failure> {
        let Some(holding) = self.0 else {
            return Ok(());
        };
        holding.interrupts.release();
        let note = match holding.found.is_ours {
            true => format!(
                "no longer used, and kept as a backup: {}",
                holding.found.data()
            ),
            false => "the Docker Compose project is stopped and kept as a backup: `docker compose \
                      down --volumes` deletes it"
                .to_owned(),
        };
        Ok(context.out.note(note)?)
    }
}

impl Holding {
    async fn copy(&mut self, context: &mut Context) -> Result<(), Failure> {
        if self.found.moves.is_empty() {
            return Ok(());
        }
        let image = copy::image().await?;
        let mut copied = Ok(());
        for one in &self.found.moves {
            // Even a failed copy may have created the volume.
            self.copied.push(one.to.clone());
            copied = tokio::select! {
                copied = copy::volume(&image, one, context) => copied,
                () = self.interrupts.next() => Err(Failure::Ended("interrupted".to_owned())),
            };
            if copied.is_err() {
                break;
            }
        }
        copy::sweep(&image).await?;
        copied
    }
}

impl Found {
    /// What is left to do if the containers are stopped and no data is to be copied.
    fn only_names(self) -> Option<Self> {
        self.in_the_way().next()?;
        Some(Self {
            moves: Vec::new(),
            ..self
        })
    }

    /// Returns a description of the findings, the question for the user, and a hint at the flags that answer it.
    fn offer(&self) -> (String, &'static str, &'static str) {
        match self.is_ours {
            true => (
                format!(
                    "this deploy replaces these folders by named volumes: {}",
                    self.data()
                ),
                "Copy their files? The services stop meanwhile, and the folders stay as a backup.",
                "check that no override file is missing; --take-over copies the files to the volumes; --fresh starts with empty ones",
            ),
            false => (
                format!("Docker Compose has this project here: {}", self.describe()),
                "Take it over? Its containers are stopped and its volumes copied to the cluster; both stay as a \
                 backup.",
                "--take-over stops its containers and copies their volumes to the cluster; --fresh leaves both \
                 alone and starts with empty volumes",
            ),
        }
    }

    async fn stop(&self, timeout: std::time::Duration, context: &Context) -> Result<(), Failure> {
        if !self.services.is_empty()
            && let Some(writer) =
                crate::commands::end::stop(&self.services, Some(timeout), &context.client)
                    .await?
                    .first()
        {
            let key = &writer.service;
            // The copy would lack what that replica still writes.
            if let Some(stop) = &writer.pending_stop {
                return Err(Failure::Refused {
                    message: stop.note.clone(),
                    hint: Some(format!("deploy again when {} is back", writer.node_name)),
                });
            }
            return Err(Failure::Refused {
                message: format!("'{key}' still runs after {} s", timeout.as_secs()),
                hint: Some(format!(
                    "`dunlin ps {key}` says where; --timeout waits longer"
                )),
            });
        }
        for step in &self.containers {
            each(&["stop"], step.iter().filter(|c| c.running)).await?;
        }
        // A container with a restart policy would come back when the engine restarts, next to the cluster's replicas.
        each(
            &["update", "--restart", "no"],
            self.all().filter(|c| c.restarts()),
        )
        .await?;
        for old in self.in_the_way() {
            let aside = format!("{}-compose-{:.6}", old.name, old.id);
            docker(&["rename", &old.id, &aside]).await?;
        }
        Ok(())
    }

    async fn start(&self) -> Result<(), Failure> {
        for old in self.in_the_way() {
            // It still has its name if the takeover has failed early.
            let _unchanged = docker(&["rename", &old.id, &old.name]).await;
        }
        for container in self.all().filter(|container| container.restarts()) {
            let words = ["update", "--restart", &container.restart];
            each(&words, std::iter::once(container)).await?;
        }
        for step in self.containers.iter().rev() {
            each(&["start"], step.iter().filter(|c| c.running)).await?;
        }
        Ok(())
    }
}

async fn each(words: &[&str], containers: impl Iterator<Item = &Container>) -> Result<(), Failure> {
    let ids: Vec<&str> = containers.map(|container| container.id.as_str()).collect();
    match ids.is_empty() {
        true => Ok(()),
        false => docker(&[words, &ids[..]].concat()).await.map(drop),
    }
}
