//! `dunlin compose up` without `--detach`: shows the logs, and may stop the services when one of them exits.

use std::time::Duration;

use clap::{Args, Parser as _};
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{Exit, KnownService, Replica, ReplicaQuery};
use dunlin_state::model::{Phase, RunId, ServiceKey};

use crate::args::{Cli, Command};
use crate::commands::docker::selection::{With, select};
use crate::commands::docker::words;
use crate::commands::{end, logs};
use crate::context::Context;
use crate::failure::Failure;
use crate::words::Since;

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The last lines may be in transit, and a replica may be on its way to another node. So an end counts only after this
/// many looks in a row.
const LOOKS_TO_BE_SURE: u32 = 4;

/// The code of a program that SIGTERM has ended, as shells give it.
const TERMINATED: u8 = 143;

/// The flags of `up` that need the foreground.
#[derive(Debug, Args)]
pub struct ForegroundArgs {
    /// Stop the services when one of them exits, and end with its exit code
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    pub abort_on_container_exit: bool,
    /// Stop the services when one of them fails, and end with its exit code
    #[arg(long, conflicts_with_all = ["detach", "wait", "abort_on_container_exit"])]
    pub abort_on_container_failure: bool,
    /// Stop the services when one of them exits, and end with this one's exit code
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait"])]
    pub exit_code_from: Option<String>,
    /// Also show the logs of the named services' dependencies
    #[arg(long, conflicts_with = "detach")]
    pub attach_dependencies: bool,
    /// Show no logs of this service
    #[arg(long, value_name = "SERVICE")]
    pub no_attach: Vec<String>,
    /// Has no effect: lines have no colours
    #[arg(long)]
    pub no_color: bool,
}

/// The end of a program.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Ending {
    service: ServiceKey,
    /// Whether the program is the run of a job.
    is_run: bool,
    code: i32,
    at: u64,
}

impl Ending {
    fn of(replica: &Replica) -> Option<Self> {
        let exit = replica.last_exit.as_ref()?;
        let job = RunId::of_service(&replica.service).map(|(job, _)| job);
        Some(Self {
            is_run: job.is_some(),
            service: job.unwrap_or_else(|| replica.service.clone()),
            code: exit.code,
            at: exit.at,
        })
    }

    fn exit(&self) -> Exit {
        match u8::try_from(self.code) {
            Ok(0) => Exit::Ok,
            Ok(code) => Exit::Command(code),
            Err(_) => Exit::Failed,
        }
    }
}

/// The state in which an abort leaves the services.
struct Stopped {
    /// The programs that had exited by themselves.
    endings: Vec<Ending>,
    /// The replicas that have not stopped in time.
    left: Vec<Replica>,
}

/// Tells what happened during an `up` from what an earlier one has left. It compares the nodes' own times, since the
/// clock of this machine may differ from theirs.
pub(super) struct Foreground<'a> {
    args: &'a ForegroundArgs,
    client: Client,
    query: ReplicaQuery,
    before: Vec<Replica>,
}

impl<'a> Foreground<'a> {
    /// Call this before the deploy, in the project's namespace.
    pub(super) async fn begin(
        args: &'a ForegroundArgs,
        context: &Context,
    ) -> Result<Self, Failure> {
        let query = ReplicaQuery {
            namespace: context.namespace.clone(),
            ..ReplicaQuery::default()
        };
        Ok(Self {
            args,
            client: context.client.clone(),
            before: context.client.replicas(&query).await?.replicas,
            query,
        })
    }

    pub(super) fn aborts(&self) -> bool {
        self.args.abort_on_container_exit
            || self.args.abort_on_container_failure
            || self.args.exit_code_from.is_some()
    }

    /// The services whose logs are shown.
    pub(super) fn shown(&self, all: &[KnownService], named: &[String]) -> Vec<ServiceKey> {
        let with = if self.args.attach_dependencies {
            With::Dependencies
        } else {
            With::Nothing
        };
        let hidden = |one: &KnownService| {
            let mut names = self.args.no_attach.iter();
            names.any(|name| is_named(&one.service, name))
        };
        let chosen = select(all, named, with).unwrap_or_default().into_iter();
        let chosen = chosen.filter(|one| !hidden(one));
        chosen.map(|one| one.service.clone()).collect()
    }

    /// Prints what these services have written since the `up` began.
    pub(super) async fn print(
        &self,
        shown: &[ServiceKey],
        follow: bool,
        context: &mut Context,
    ) -> Result<Exit, Failure> {
        let names: Vec<String> = shown.iter().map(|key| key.name().to_owned()).collect();
        let parsed = Cli::try_parse_from(words(["dunlin", "logs"], &names));
        let Ok(Command::Logs(mut args)) = parsed.map(|cli| cli.command) else {
            return Ok(Exit::Ok);
        };
        if shown.is_empty() {
            return Ok(Exit::Ok);
        }
        args.follow = follow;
        args.keeps_streams = true;
        match self.first_start().await? {
            Some(at) => args.since = Some(Since::At(at)),
            None => args.tail = logs::Tail::Last(10),
        }
        logs::run(&args, context).await
    }

    /// When the first replica of this `up` began.
    async fn first_start(&self) -> Result<Option<u64>, ClientError> {
        let began = |replica: &Replica| replica.history.last().map(|change| change.at);
        let known = self.before.iter().filter_map(began).max();
        let now = self.client.replicas(&self.query).await?.replicas;
        let changes = now.iter().flat_map(|replica| &replica.history);
        let times = changes.map(|change| change.at);
        Ok(times.filter(|at| Some(*at) > known).min())
    }

    /// Shows the logs until the programs of the `named` services have ended.
    pub(super) async fn follow(
        &self,
        named: &[ServiceKey],
        shown: &[ServiceKey],
        context: &mut Context,
    ) -> Result<Exit, Failure> {
        let exit = if self.have_ended(named).await {
            self.print(shown, false, context).await?
        } else {
            context.out.note("Ctrl-C ends the logs and not the services; `dunlin compose down` removes them. With -d no logs are shown.")?;
            tokio::select! {
                ended = self.print(shown, true, context) => ended?,
                () = self.until_ended(named) => Exit::Ok,
                // The deploy's wait has caught this signal, so it no longer ends the program by itself.
                _ = tokio::signal::ctrl_c() => return Ok(Exit::Interrupted),
            }
        };
        report(&self.endings(named).await?, context)?;
        Ok(exit)
    }

    async fn have_ended(&self, services: &[ServiceKey]) -> bool {
        let left = end::listed(services, &self.client).await;
        left.is_ok_and(|left| left.is_empty())
    }

    async fn until_ended(&self, services: &[ServiceKey]) {
        let mut looks = 0;
        while looks < LOOKS_TO_BE_SURE {
            tokio::time::sleep(LOOK_EVERY).await;
            looks = if self.have_ended(services).await {
                looks + 1
            } else {
                0
            };
        }
    }

    /// Shows the logs until one of the `started` services exits, stops them all, and returns the exit code.
    pub(super) async fn abort(
        &self,
        started: &[ServiceKey],
        shown: &[ServiceKey],
        context: &mut Context,
    ) -> Result<Exit, Failure> {
        let watching = async {
            let endings = self.until_exit(started).await?;
            let left = end::stop(started, None, &self.client).await?;
            self.until_ended(started).await;
            Ok::<_, ClientError>(Stopped { endings, left })
        };
        let printing = async {
            // The logs of services that have ended close early, and the exit code must still arrive.
            self.print(shown, true, context).await?;
            std::future::pending::<Result<(), Failure>>().await
        };
        let stopped = tokio::select! {
            watched = watching => watched?,
            failed = printing => return failed.map(|()| Exit::Failed),
            _ = tokio::signal::ctrl_c() => Stopped {
                endings: Vec::new(),
                left: end::stop(started, None, &self.client).await?,
            },
        };
        end::report(&stopped.left, context)?;
        report(&stopped.endings, context)?;
        Ok(self.args.exit(&stopped.endings))
    }

    /// Whether one of these services has exited in a way that ends the `up`.
    pub(super) async fn is_over(&self, started: &[ServiceKey]) -> Result<bool, ClientError> {
        let endings = self.endings(started).await?;
        Ok(endings.iter().any(|ending| self.args.ends_with(ending)))
    }

    async fn until_exit(&self, started: &[ServiceKey]) -> Result<Vec<Ending>, ClientError> {
        while !self.is_over(started).await? && !self.have_ended(started).await {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        self.endings(started).await
    }

    /// The exits since the `up` began, oldest first.
    async fn endings(&self, started: &[ServiceKey]) -> Result<Vec<Ending>, ClientError> {
        let old: Vec<Ending> = self.before.iter().filter_map(Ending::of).collect();
        let mut replicas = self.client.replicas(&self.query).await?.replicas;
        // An update ends the old replicas, and that is no exit of the program.
        replicas.retain(|replica| !replica.superseded && replica.phase != Phase::Stopping);
        let mut endings: Vec<Ending> = replicas.iter().filter_map(Ending::of).collect();
        endings.retain(|ending| started.contains(&ending.service) && !old.contains(ending));
        endings.sort_by_key(|ending| ending.at);
        Ok(endings)
    }
}

impl ForegroundArgs {
    fn is_watched(&self, ending: &Ending) -> bool {
        let name = self.exit_code_from.as_deref();
        name.is_some_and(|name| is_named(&ending.service, name))
    }

    /// A migration that succeeds ends nothing: the services that wait for it are about to start.
    fn ends_with(&self, ending: &Ending) -> bool {
        let is_expected = self.abort_on_container_failure || ending.is_run;
        ending.code != 0 || !is_expected || self.is_watched(ending)
    }

    fn exit(&self, endings: &[Ending]) -> Exit {
        if endings.is_empty() {
            return Exit::Interrupted;
        }
        if self.exit_code_from.is_none() {
            let first = endings.iter().find(|ending| self.ends_with(ending));
            return first.map_or(Exit::Ok, Ending::exit);
        }
        let watched = endings.iter().filter(|ending| self.is_watched(ending));
        // Tests that were cut short have not passed, whatever their program makes of the signal.
        let worst = watched.max_by_key(|ending| ending.code != 0);
        worst.map_or(Exit::Command(TERMINATED), Ending::exit)
    }
}

fn report(endings: &[Ending], context: &mut Context) -> Result<(), Failure> {
    for Ending { service, code, .. } in endings {
        let text = format!("{} exited with code {code}", service.name());
        context.out.note(text)?;
    }
    Ok(())
}

pub(super) fn is_named(service: &ServiceKey, name: &str) -> bool {
    dunlin_compose::label(name).as_deref() == Some(service.name())
}
