//! `dunlin compose`: accepts the syntax of `docker compose`.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdin, stdout};

use clap::{Args, Subcommand};
use dunlin_api::{Exit, KnownService};
use dunlin_compose::Project;
use dunlin_state::model::{ImageRef, MountKind};

use super::selection::{self, With};
use super::{Words, enter, enter_existing, run_as, words};
use crate::commands::cp::CpArgs;
use crate::commands::deploy::{self, FileArgs, FileOptions};
use crate::commands::sharing::ShareArgs;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin compose`.
#[derive(Debug, Args)]
pub struct ComposeArgs {
    /// The Compose file options.
    #[command(flatten)]
    pub file: FileOptions,
    /// The subcommand
    #[command(subcommand)]
    pub command: ComposeCommand,
}

/// Subcommands for a project.
#[derive(Debug, Subcommand)]
pub enum ComposeCommand {
    /// Create or update the project's services (`dunlin deploy`)
    Up(UpArgs),
    /// Build the images of services with this machine's Docker, and deploy nothing
    Build(super::build::BuildArgs),
    /// Pull the images of services on the connected node, so that the next `up` deploys them
    Pull(super::pull::PullArgs),
    /// Remove the project (`dunlin down`)
    Down(DownArgs),
    /// List the project's replicas (`dunlin ps`)
    Ps(PsArgs),
    /// Show the logs of the project's replicas (`dunlin logs`)
    Logs(LogsArgs),
    /// List all projects
    Ls,
    /// Run a command in a replica (`dunlin exec`)
    Exec(ExecArgs),
    /// Copy files between this host and replicas (`dunlin cp`)
    Cp(CpArgs),
    /// Run a one-off command in a new replica of a service, as a separate job
    Run(Box<super::once::RunArgs>),
    /// Stop the project's services without removing them (`dunlin stop`)
    Stop(SomeServices),
    /// Start the project's stopped services (`dunlin start`)
    Start(SomeServices),
    /// Restart the project's services (`dunlin restart`)
    Restart(SomeServices),
    /// Remove services (`dunlin rm`)
    Rm(RmArgs),
    /// Print the parsed Compose file (`dunlin deploy --dry-run --format compose`)
    Config(ConfigArgs),
    /// List the images that the project's services use
    Images,
    /// Show where a service's port is published
    Port(super::port::PortArgs),
    /// Show the resource usage of the project's replicas (`dunlin stats`)
    Stats {
        /// Print once instead of refreshing
        #[arg(long)]
        no_stream: bool,
    },
    /// Show the versions (`dunlin version`)
    Version,
}

/// Arguments of `dunlin compose up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Return when the services are up, and show no logs
    #[arg(short, long)]
    pub detach: bool,
    /// When images are built.
    #[command(flatten)]
    pub build: deploy::build::BuildFlags,
    /// Has no effect: a deploy waits until services are up
    #[arg(long)]
    pub wait: bool,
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
    /// Also replace the containers of services that have not changed, and run their `pre_start` again
    #[arg(long)]
    pub force_recreate: bool,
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

/// Arguments of `dunlin compose down`.
#[derive(Debug, Args)]
pub struct DownArgs {
    /// Also delete the project's volumes and their data
    #[arg(short, long)]
    pub volumes: bool,
    /// Has no effect: all services of the project are removed
    #[arg(long)]
    pub remove_orphans: bool,
}

/// Arguments of `dunlin compose ps`.
#[derive(Debug, Args)]
pub struct PsArgs {
    /// Has no effect: all replicas are listed
    #[arg(short, long)]
    pub all: bool,
    /// Print names only
    #[arg(short, long)]
    pub quiet: bool,
    /// List services
    #[arg(long)]
    pub services: bool,
    /// Only replicas that match this filter, as in `dunlin ps`
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Only replicas in this state, such as running or exited
    #[arg(long, value_name = "STATE")]
    pub status: Vec<String>,
    /// Format each replica with this Go template, or as 'json'
    #[arg(long, value_name = "TEMPLATE")]
    pub format: Option<String>,
    /// Only replicas of this service
    pub service: Option<String>,
}

/// Arguments of `dunlin compose logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Only the last lines of each replica
    #[arg(long, value_name = "N")]
    pub tail: Option<String>,
    /// Only lines since this time
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Begin each line with its time
    #[arg(short, long)]
    pub timestamps: bool,
    /// The services; by default all of the project
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Arguments of `dunlin compose exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    /// Give the command no terminal
    #[arg(short = 'T', long = "no-tty")]
    pub no_tty: bool,
    /// Set a variable for the command; without a value, it is taken from the current environment
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub env: Vec<String>,
    /// Run as this user
    #[arg(short, long)]
    pub user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "DIRECTORY")]
    pub workdir: Option<String>,
    /// The service, with .SLOT for one of its replicas
    pub service: String,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

/// Some of the project's services.
#[derive(Debug, Args)]
pub struct SomeServices {
    /// The services; by default all of the project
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

/// Arguments of `dunlin compose config`.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// Only validate the file
    #[arg(short, long)]
    pub quiet: bool,
    /// Print the names of the services
    #[arg(long, conflicts_with_all = ["quiet", "images", "volumes"])]
    pub services: bool,
    /// Print the images
    #[arg(long, conflicts_with_all = ["quiet", "volumes"])]
    pub images: bool,
    /// Print the names of the volumes
    #[arg(long, conflicts_with = "quiet")]
    pub volumes: bool,
}

pub async fn run(args: &ComposeArgs, context: &mut Context) -> Result<Exit, Failure> {
    let file = of_file(&args.file);
    context.is_compose = true;
    match &args.command {
        ComposeCommand::Up(up) => super::up::run(up, &args.file, context).await,
        ComposeCommand::Build(build) => super::build::run(build, &args.file, context).await,
        ComposeCommand::Pull(pull) => super::pull::run(pull, &args.file, context).await,
        ComposeCommand::Down(down) => {
            let volumes = if down.volumes { "--volumes" } else { "" };
            // Docker never asks for confirmation and scripts rely on that, so only a user at a terminal is asked.
            let unasked = match down.volumes && !stdin().is_terminal() {
                true => "--yes",
                false => "",
            };
            run_as(vec![words(["down", volumes, unasked], &file)], context).await
        }
        ComposeCommand::Config(config) => {
            let line = words(["deploy", "--dry-run", "--format", "compose"], &file);
            if config.quiet || config.services || config.images || config.volumes {
                let read = read(args, context)?;
                for name in config.names(&read) {
                    context.out.line(name)?;
                }
                return Ok(Exit::Ok);
            }
            run_as(vec![line], context).await
        }
        ComposeCommand::Run(run) => super::once::run(run, &args.file, context).await,
        ComposeCommand::Ls => run_as(vec![words(["stack", "ls"], &[])], context).await,
        ComposeCommand::Version => run_as(vec![words(["version"], &[])], context).await,
        other => {
            let name = project(&args.file, context)?;
            let all = enter(&name, context).await?;
            if all.is_empty() && !matches!(other, ComposeCommand::Ps(_)) {
                enter_existing(&name, context).await?;
            }
            let all = selection::deployed(context).await?;
            run_as(vec![inside(other, &all)], context).await
        }
    }
}

/// Translates a `docker compose` command to a Dunlin command.
fn inside(command: &ComposeCommand, all: &[KnownService]) -> Words {
    let chosen = |some: &[String]| selection::names(all, some, With::Nothing, true);
    match command {
        ComposeCommand::Ps(ps) => {
            let service = ps.service.iter().cloned().collect::<Vec<_>>();
            let quiet = if ps.quiet || ps.services {
                "--quiet"
            } else {
                ""
            };
            if ps.services {
                return words(["ls", quiet], &[]);
            }
            let mut line = words(["ps", quiet], &service);
            line.extend(ps.filter.iter().map(|filter| format!("--filter={filter}")));
            line.extend(
                ps.status
                    .iter()
                    .map(|state| format!("--filter=status={state}")),
            );
            line.extend(
                ps.format
                    .iter()
                    .map(|template| format!("--format={template}")),
            );
            line
        }
        ComposeCommand::Logs(logs) => logs.words(chosen(&logs.services)),
        ComposeCommand::Exec(exec) => exec.words(stdin().is_terminal() && stdout().is_terminal()),
        ComposeCommand::Cp(cp) => words(["cp"], &[cp.source.clone(), cp.target.clone()]),
        ComposeCommand::Stop(some) => words(["stop"], &chosen(&some.services)),
        ComposeCommand::Start(some) => words(
            ["start"],
            &selection::names(all, &some.services, With::Dependencies, true),
        ),
        // A finished job stays finished.
        ComposeCommand::Restart(some) => words(
            ["restart", "--no-pull"],
            &selection::names(all, &some.services, With::Nothing, false),
        ),
        ComposeCommand::Rm(rm) => words(
            ["rm"],
            &selection::names(all, &rm.services, With::Steps, true),
        ),
        ComposeCommand::Images => words(["images"], &[]),
        ComposeCommand::Port(port) => port.words(),
        ComposeCommand::Stats { no_stream } => {
            words(["stats", if *no_stream { "--no-stream" } else { "" }], &[])
        }
        // The caller handles these: they apply to the whole project, or to no project.
        ComposeCommand::Up(_)
        | ComposeCommand::Build(_)
        | ComposeCommand::Pull(_)
        | ComposeCommand::Down(_)
        | ComposeCommand::Config(_)
        | ComposeCommand::Run(_)
        | ComposeCommand::Ls
        | ComposeCommand::Version => words(["ls"], &[]),
    }
}

impl ConfigArgs {
    /// The requested names (services, images or volumes), without duplicates.
    fn names(&self, project: &Project) -> BTreeSet<String> {
        let services = project.services.iter();
        let of_project = format!("{}_", project.name);
        match self {
            Self { services: true, .. } => services.map(|s| s.key.name().to_owned()).collect(),
            Self { images: true, .. } => {
                let images = services.map(|s| ImageRef::shown(&s.spec.image).to_owned());
                images.filter(|image| !image.is_empty()).collect()
            }
            Self { volumes: true, .. } => {
                let mounts = services.flat_map(|s| &s.spec.volumes);
                let named = mounts.filter(|mount| mount.kind() == MountKind::Named);
                let names = named.map(|mount| {
                    let own = mount.source.strip_prefix(&of_project);
                    own.unwrap_or(&mount.source).to_owned()
                });
                names.collect()
            }
            Self { .. } => BTreeSet::new(),
        }
    }
}

impl UpArgs {
    pub(super) fn deploy(&self, file: &[String]) -> Words {
        let orphans = if self.remove_orphans {
            "--remove-orphans"
        } else {
            ""
        };
        let mut line = words(["deploy", orphans], file);
        line.extend(self.build.words());
        line.extend(self.pull.iter().map(|when| format!("--pull={when}")));
        line.extend(self.services.iter().map(|name| format!("--only={name}")));
        line.extend(self.no_deps.then(|| "--no-deps".to_owned()));
        line.extend(self.share.words());
        line
    }
}

impl LogsArgs {
    fn words(&self, services: Vec<String>) -> Words {
        let follow = if self.follow { "--follow" } else { "" };
        let timestamps = if self.timestamps { "--timestamps" } else { "" };
        let mut line = words(["logs", follow, timestamps], &[]);
        line.extend(self.tail.iter().map(|lines| format!("--tail={lines}")));
        line.extend(self.since.iter().map(|since| format!("--since={since}")));
        line.extend(services);
        line
    }
}

impl ExecArgs {
    /// `docker compose exec` allocates a terminal by default.
    fn words(&self, on_terminal: bool) -> Words {
        let tty = if on_terminal && !self.no_tty {
            "--tty"
        } else {
            ""
        };
        let mut line = words(["exec", "--interactive", tty], &[]);
        let given = super::once::variables(&self.env, &crate::environment::variables());
        line.extend(
            given
                .iter()
                .map(|(name, value)| format!("--env={name}={value}")),
        );
        line.extend(self.user.iter().map(|user| format!("--user={user}")));
        line.extend(self.workdir.iter().map(|dir| format!("--workdir={dir}")));
        line.push(self.service.clone());
        line.extend(self.command.iter().cloned());
        line
    }
}

pub(super) fn of_file(options: &FileOptions) -> Words {
    let mut line = Words::new();
    let files = options.file.iter();
    line.extend(files.map(|file| format!("--file={}", file.display())));
    let env_file = options.env_file.iter();
    line.extend(env_file.map(|file| format!("--env-file={}", file.display())));
    let profiles = options.profile.iter();
    line.extend(profiles.map(|profile| format!("--profile={profile}")));
    let name = options.project_name.iter();
    line.extend(name.map(|name| format!("--project-name={name}")));
    line
}

/// The project's name: from the command line, else from the file or its folder.
pub(super) fn project(file: &FileOptions, context: &mut Context) -> Result<String, Failure> {
    match &file.project_name {
        Some(name) => Ok(name.clone()),
        None => Ok(deploy::look_at_names(file, context)?.name),
    }
}

fn read(args: &ComposeArgs, context: &mut Context) -> Result<Project, Failure> {
    let file = FileArgs {
        options: args.file.clone(),
        ..FileArgs::default()
    };
    deploy::look(&file, context)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::json;

    use super::*;
    use crate::args::{Cli, Command};

    /// The translation of a command line, for a project in which `web` needs `db`, with a one-off run.
    fn stands_for(line: &str) -> String {
        let cli = Cli::try_parse_from(line.split(' ')).unwrap_or_else(|e| panic!("{line}: {e}"));
        let Command::Compose(args) = cli.command else {
            panic!("{line}")
        };
        let known = |name: &str, needs: &[&str]| {
            let needs = Vec::from_iter(needs.iter().map(|name| json!({"service": format!("shop/{name}"), "condition": "service_started", "required": true})));
            let known = json!({"service": format!("shop/{name}"), "spec": {"depends_on": needs}, "revision": "r", "running": true, "nodes": []});
            serde_json::from_value::<KnownService>(known).unwrap()
        };
        let all = &[
            known("web", &["db"]),
            known("db", &[]),
            known("web-run-00abcd", &[]),
        ];
        let file = of_file(&args.file);
        let line = match &args.command {
            ComposeCommand::Up(up) => up.deploy(&file),
            other => inside(other, all),
        };
        line.join(" ")
    }

    #[test]
    fn each_command_stands_for_one_of_ours() {
        for (docker, ours) in [
            ("dunlin compose up -d", "deploy"),
            (
                "dunlin compose -f a.yaml -f b.yaml -p shop up -d --build --remove-orphans",
                "deploy --remove-orphans --file=a.yaml --file=b.yaml --project-name=shop --build",
            ),
            ("dunlin compose up --no-build", "deploy --no-build"),
            ("dunlin compose up --pull always", "deploy --pull=always"),
            (
                "dunlin compose --profile dev up --no-deps web db",
                "deploy --profile=dev --only=web --only=db --no-deps",
            ),
            ("dunlin compose ps -a", "ps"),
            ("dunlin compose ps --services", "ls --quiet"),
            (
                "dunlin compose ps --status running --format json",
                "ps --filter=status=running --format=json",
            ),
            (
                "dunlin compose logs -f --tail 20 web",
                "logs --follow --tail=20 web",
            ),
            ("dunlin compose logs", "logs web db"),
            ("dunlin compose stop", "stop web db"),
            ("dunlin compose restart web", "restart --no-pull web"),
            ("dunlin compose stop web", "stop web"),
            ("dunlin compose start web", "start web db"),
            ("dunlin compose start db", "start db"),
            ("dunlin compose rm -fs", "rm web db"),
            ("dunlin compose rm -fs web", "rm web"),
            (
                "dunlin compose exec -T db psql -U me",
                "exec --interactive db psql -U me",
            ),
        ] {
            assert_eq!(stands_for(docker), ours, "{docker}");
        }
    }
}
