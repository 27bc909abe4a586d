//! `dunlin compose`: accepts the syntax of `docker compose`.

mod lifecycle;
mod replicas;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use dunlin_api::Exit;
use dunlin_compose::Project;
use dunlin_state::model::{ImageRef, MountKind};

use self::lifecycle::{
    DownArgs, FileHints, RestartArgs, RmArgs, ScaleArgs, SomeServices, StopArgs,
};
use self::replicas::{CopyArgs, ExecArgs, LogsArgs};
use super::selection;
use super::up::UpArgs;
use super::{Words, enter, enter_existing, run_as, words};
use crate::commands::deploy::{self, FileArgs, FileOptions};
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
    Up(Box<UpArgs>),
    /// Build the images of services with this machine's Docker, and deploy nothing
    Build(super::build::BuildArgs),
    /// Pull the images of services on the connected node, so that the next `up` deploys them
    Pull(super::pull::PullArgs),
    /// Remove the project (`dunlin down`), or some of its services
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
    Cp(CopyArgs),
    /// Run a one-off command in a new replica of a service, as a separate job
    Run(Box<super::once::RunArgs>),
    /// Stop the project's services without removing them (`dunlin stop`)
    Stop(StopArgs),
    /// Start the project's stopped services (`dunlin start`)
    Start(SomeServices),
    /// Restart the project's services (`dunlin restart`)
    Restart(RestartArgs),
    /// Change how many replicas services have (`dunlin scale`)
    Scale(ScaleArgs),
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
    context.is_compose = true;
    let options = &options(args, context).await?;
    let file = of_file(options);
    match &args.command {
        ComposeCommand::Up(up) => super::up::run(up, options, context).await,
        ComposeCommand::Build(build) => super::build::run(build, options, context).await,
        ComposeCommand::Pull(pull) => super::pull::run(pull, options, context).await,
        ComposeCommand::Down(down) => {
            let given = context.namespace.clone();
            enter(&project(&args.file, context)?, context).await?;
            let lines = down.lines(&file, &selection::deployed(context).await?)?;
            if down.services.is_empty() {
                // `dunlin down` looks for the project in more than its own namespace.
                context.namespace = given;
            }
            run_as(lines, context).await
        }
        ComposeCommand::Config(config) => {
            let line = words(["deploy", "--dry-run", "--format", "compose"], &file);
            if config.quiet || config.services || config.images || config.volumes {
                let read = read(options, context)?;
                for name in config.names(&read) {
                    context.out.line(name)?;
                }
                return Ok(Exit::Ok);
            }
            run_as(vec![line], context).await
        }
        ComposeCommand::Run(run) => super::once::run(run, options, context).await,
        ComposeCommand::Ls => run_as(vec![words(["stack", "ls"], &[])], context).await,
        ComposeCommand::Version => run_as(vec![words(["version"], &[])], context).await,
        other => {
            let name = project(&args.file, context)?;
            let all = enter(&name, context).await?;
            if all.is_empty() && !matches!(other, ComposeCommand::Ps(_)) {
                enter_existing(&name, context).await?;
            }
            let lines = inside(other, &args.file, context).await?;
            run_as(lines, context).await
        }
    }
}

/// Translates a `docker compose` command to Dunlin commands, in the project's namespace.
async fn inside(
    command: &ComposeCommand,
    file: &FileOptions,
    context: &mut Context,
) -> Result<Vec<Words>, Failure> {
    let all = &selection::deployed(context).await?;
    Ok(match command {
        ComposeCommand::Ps(ps) => vec![ps.words()],
        ComposeCommand::Logs(logs) => vec![logs.words(all)],
        ComposeCommand::Exec(exec) => vec![exec.words()],
        ComposeCommand::Cp(cp) => cp.lines(context).await?,
        ComposeCommand::Stop(stop) => stop.lines(all)?,
        ComposeCommand::Start(some) => lifecycle::start(some, &hints(file, context)?, all),
        ComposeCommand::Restart(restart) => restart.lines(&hints(file, context)?, all)?,
        ComposeCommand::Scale(scale) => vec![words(["scale"], &scale.counts)],
        ComposeCommand::Rm(rm) => vec![rm.words(all)],
        ComposeCommand::Images => vec![words(["images"], &[])],
        ComposeCommand::Port(port) => vec![port.words()],
        ComposeCommand::Stats { no_stream } => {
            let once = if *no_stream { "--no-stream" } else { "" };
            vec![words(["stats", once], &[])]
        }
        // The caller handles these: they apply to the whole project, or to no project.
        ComposeCommand::Up(_)
        | ComposeCommand::Build(_)
        | ComposeCommand::Pull(_)
        | ComposeCommand::Down(_)
        | ComposeCommand::Config(_)
        | ComposeCommand::Run(_)
        | ComposeCommand::Ls
        | ComposeCommand::Version => Vec::new(),
    })
}

/// With `-p`, a verb needs no file, and the one in this folder may be another project's. So it counts only if `-f`
/// names it, or if it has that name by itself.
fn hints(file: &FileOptions, context: &mut Context) -> Result<FileHints, Failure> {
    let is_elsewhere = file.file.is_empty()
        && file
            .project_name
            .as_ref()
            .is_some_and(|name| deploy::project_here().is_none_or(|project| project.name != *name));
    if is_elsewhere {
        return Ok(FileHints::default());
    }
    Ok(FileHints::of(&deploy::look_at_names(file, context)?))
}

impl PsArgs {
    fn words(&self) -> Words {
        if self.services {
            return words(["ls", "--quiet"], &[]);
        }
        let quiet = if self.quiet { "--quiet" } else { "" };
        let mut line = words(["ps", quiet], self.service.as_slice());
        let filters = self.filter.iter();
        line.extend(filters.map(|filter| format!("--filter={filter}")));
        let states = self.status.iter();
        line.extend(states.map(|state| format!("--filter=status={state}")));
        let template = self.format.iter();
        line.extend(template.map(|template| format!("--format={template}")));
        line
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

/// With `-p`, the commands that load the project get the files that it has on record.
async fn options(args: &ComposeArgs, context: &mut Context) -> Result<FileOptions, Failure> {
    use ComposeCommand::{Build, Config, Pull, Run, Up};
    let loads = matches!(
        args.command,
        Up(_) | Build(_) | Pull(_) | Config(_) | Run(_)
    );
    if !loads || args.file.project_name.is_none() {
        return Ok(args.file.clone());
    }
    let file = FileArgs {
        options: args.file.clone(),
        ..FileArgs::default()
    };
    Ok(Box::pin(deploy::recall(&file, context)).await?.options)
}

fn read(options: &FileOptions, context: &mut Context) -> Result<Project, Failure> {
    let file = FileArgs {
        options: options.clone(),
        ..FileArgs::default()
    };
    deploy::look(&file, context)
}
