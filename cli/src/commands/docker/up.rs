//! `dunlin compose up`

mod foreground;

use clap::Args;
use dunlin_api::{Exit, KnownService, ServiceChange};
use dunlin_compose::Project;
use dunlin_deploy::Pull;
use dunlin_deploy::reruns::{awaited, runs_at_deploy};
use dunlin_state::model::ServiceKey;

use self::foreground::{Foreground, ForegroundArgs, is_named};
use super::compose::{of_file, project};
use super::selection::{self, With, select};
use super::{Words, enter, pull, run_as, words};
use crate::commands::deploy::build::BuildFlags;
use crate::commands::deploy::{self, FileArgs, FileOptions};
use crate::commands::sharing::ShareArgs;
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Arguments of `dunlin compose up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Return when the services are up, and show no logs
    #[arg(short, long)]
    pub detach: bool,
    /// When images are built.
    #[command(flatten)]
    pub build: BuildFlags,
    /// Return when the services are up, and show what they have logged until then
    #[arg(long)]
    pub wait: bool,
    /// Give up waiting after this many seconds, with exit code 4
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u32>,
    /// Logs, and what happens when a service exits.
    #[command(flatten)]
    pub foreground: ForegroundArgs,
    /// Remove services that are no longer in the file
    #[arg(long)]
    pub remove_orphans: bool,
    /// When to resolve tags at the registry
    #[arg(long, value_name = "WHEN")]
    pub pull: Option<String>,
    /// Change how many replicas a service has
    #[arg(long, value_name = "SERVICE=N")]
    pub scale: Vec<String>,
    /// Leave out the dependencies of the named services
    #[arg(long, requires = "services")]
    pub no_deps: bool,
    /// Also replace the containers of services that have not changed, and run their `pre_start` and the jobs that they wait for again
    #[arg(long)]
    pub force_recreate: bool,
    /// Only start the services that are deployed already, even if they have changed
    #[arg(long, conflicts_with = "force_recreate")]
    pub no_recreate: bool,
    /// Confirmation of shared volumes.
    #[command(flatten)]
    pub share: ShareArgs,
    /// Has no effect: nodes fetch images quietly
    #[arg(long)]
    pub quiet_pull: bool,
    /// Start only these services and their dependencies; other services stay as they are
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub(super) async fn run(
    up: &UpArgs,
    file: &FileOptions,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let name = project(file, context)?;
    if let Some(watched) = &up.foreground.exit_code_from {
        let chosen = up.chosen(file, context)?;
        if !chosen.iter().any(|key| is_named(key, watched)) {
            return Err(Failure::usage(format!(
                "--exit-code-from names '{watched}', which this command does not start"
            )));
        }
    }
    let given = context.namespace.clone();
    enter(&name, context).await?;
    if up.detach || context.json {
        return up.bring_up(file, given, context).await;
    }
    let foreground = Foreground::begin(&up.foreground, context).await?;
    let exit = up.bring_up(file, given, context).await?;
    let all = selection::deployed(context).await?;
    let shown = foreground.shown(&all, &up.services);
    if foreground.aborts() {
        let started = up.chosen(file, context)?;
        // A program that fails at once also fails the deploy, and its own exit code says more.
        if exit == Exit::Ok || foreground.is_over(&started).await? {
            return foreground.abort(&started, &shown, context).await;
        }
    }
    if up.wait {
        foreground.print(&shown, false, context).await?;
    }
    if up.wait || exit != Exit::Ok {
        return Ok(exit);
    }
    let named = select(&all, &up.services, With::Nothing).unwrap_or_default();
    let named: Vec<ServiceKey> = named.iter().map(|one| one.service.clone()).collect();
    foreground.follow(&named, &shown, context).await
}

impl UpArgs {
    /// Deploys, scales and recreates. The context is in the project's namespace; `given` is the command line's.
    async fn bring_up(
        &self,
        file: &FileOptions,
        given: Option<String>,
        context: &mut Context,
    ) -> Result<Exit, Failure> {
        let before = selection::deployed(context).await?;
        let entered = std::mem::replace(&mut context.namespace, given);
        Box::pin(self.pull_for_others(file, &before, context)).await?;
        let lines = if self.no_recreate {
            self.keeping(&self.chosen(file, context)?, &before, &of_file(file))
        } else {
            vec![self.deploy(&of_file(file), &self.services, self.no_deps)]
        };
        let exit = run_as(lines, context).await?;
        context.namespace = entered;
        if exit != Exit::Ok {
            return Ok(exit);
        }
        if !self.scale.is_empty() {
            let line = [
                words(["scale"], &self.scale),
                self.share.words(),
                self.timeout(),
            ];
            let exit = run_as(vec![line.concat()], context).await?;
            if exit != Exit::Ok {
                return Ok(exit);
            }
        }
        if !self.force_recreate {
            return Ok(Exit::Ok);
        }
        let all = selection::deployed(context).await?;
        let mut chosen = recreated(&all, self);
        chosen.retain(|one| {
            before
                .iter()
                .any(|old| old.service == one.service && old.revision == one.revision)
        });
        recreate(&chosen, context).await
    }

    async fn pull_for_others(
        &self,
        file: &FileOptions,
        deployed: &[KnownService],
        context: &mut Context,
    ) -> Result<(), Failure> {
        let chosen = self.look(file, context)?;
        let stays = |known: &&KnownService| {
            let key = &known.service;
            !key.is_one_off() && chosen.services.iter().all(|one| one.key != *key)
        };
        let others: Vec<&KnownService> = deployed.iter().filter(stays).collect();
        let when = self.pull.as_deref().map(|when| match when {
            "always" => Pull::Always,
            _ => Pull::Missing,
        });
        pull::for_others(&chosen, when, &others, context).await;
        Ok(())
    }

    /// The services of the file that this command starts.
    fn chosen(
        &self,
        file: &FileOptions,
        context: &mut Context,
    ) -> Result<Vec<ServiceKey>, Failure> {
        let project = self.look(file, context)?;
        Ok(project.services.into_iter().map(|one| one.key).collect())
    }

    fn look(&self, file: &FileOptions, context: &mut Context) -> Result<Project, Failure> {
        let whole = FileArgs {
            options: file.clone(),
            ..FileArgs::default()
        };
        deploy::look(&whole.only(&self.services, !self.no_deps), context)
    }

    /// `--no-recreate`: deploys the services that are missing, and starts the others as they are.
    fn keeping(
        &self,
        chosen: &[ServiceKey],
        before: &[KnownService],
        file: &[String],
    ) -> Vec<Words> {
        let is_there = |key: &&ServiceKey| before.iter().any(|old| old.service == **key);
        let there = chosen.iter().filter(is_there);
        let there: Vec<String> = there.map(ToString::to_string).collect();
        let missing = chosen.iter().filter(|key| !is_there(key));
        let missing: Vec<String> = missing.map(|key| key.name().to_owned()).collect();
        let mut lines = Vec::new();
        if !there.is_empty() {
            // Each group may depend on the other, so only the last line waits for all.
            lines.push(words(["start", "--detach"], &there));
        }
        if !missing.is_empty() {
            lines.push(self.deploy(file, &missing, true));
        }
        if !there.is_empty() {
            lines.push([words(["start"], &there), self.timeout()].concat());
        }
        lines
    }

    pub(super) fn deploy(&self, file: &[String], only: &[String], no_deps: bool) -> Words {
        let mut line = words(["deploy"], file);
        line.extend(self.remove_orphans.then(|| "--remove-orphans".to_owned()));
        line.extend(self.build.words());
        line.extend(self.pull.iter().map(|when| format!("--pull={when}")));
        line.extend(only.iter().map(|name| format!("--only={name}")));
        line.extend(no_deps.then(|| "--no-deps".to_owned()));
        line.extend(self.share.words());
        line.extend(self.timeout());
        line
    }

    fn timeout(&self) -> Words {
        let seconds = self.wait_timeout.iter();
        seconds
            .map(|seconds| format!("--timeout={seconds}s"))
            .collect()
    }
}

/// The named services, and the jobs that have to run before their new containers.
fn recreated<'a>(all: &'a [KnownService], up: &UpArgs) -> Vec<&'a KnownService> {
    let mut chosen = select(all, &up.services, With::Steps).unwrap_or_default();
    let is_awaited = |job: &KnownService, by: &KnownService| {
        runs_at_deploy(&job.spec) && awaited(&by.service, &by.spec).any(|key| *key == job.service)
    };
    chosen.retain(|one| one.spec.job.is_none() || all.iter().any(|by| is_awaited(one, by)));
    while !up.no_deps
        && let Some(job) = all
            .iter()
            .find(|job| !chosen.contains(job) && chosen.iter().any(|by| is_awaited(job, by)))
    {
        chosen.push(job);
    }
    chosen
}

async fn recreate(unchanged: &[&KnownService], context: &mut Context) -> Result<Exit, Failure> {
    if unchanged.is_empty() {
        return Ok(Exit::Ok);
    }
    let keys = unchanged.iter().map(|one| one.service.clone()).collect();
    deploy::update(
        keys,
        ServiceChange::Recreate,
        Default::default(),
        &WaitArgs::default(),
        context,
    )
    .await
}
