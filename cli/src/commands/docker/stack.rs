//! `dunlin stack`: accepts the syntax of `docker stack`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use dunlin_api::{Exit, ServiceQuery};
use serde::Serialize;

use super::{enter_existing, run_as, words};
use crate::commands::ls;
use crate::commands::sharing::ShareArgs;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

/// Arguments of `dunlin stack`.
#[derive(Debug, Args)]
pub struct StackArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: StackCommand,
}

/// Subcommands for projects.
#[derive(Debug, Subcommand)]
pub enum StackCommand {
    /// Create or update the services of a project (`dunlin deploy -p NAME`)
    #[command(visible_alias = "up")]
    Deploy(DeployArgs),
    /// Remove projects (`dunlin down NAME`)
    #[command(visible_aliases = ["remove", "down"])]
    Rm(Names),
    /// List the projects
    #[command(visible_alias = "list")]
    Ls,
    /// List the replicas of a project (`dunlin ps -n NAME`)
    Ps(Name),
    /// List the services of a project (`dunlin ls -n NAME`)
    Services(Name),
}

/// Arguments of `dunlin stack deploy`.
#[derive(Debug, Args)]
pub struct DeployArgs {
    /// The Compose file
    #[arg(short = 'c', long, value_name = "FILE")]
    pub compose_file: Vec<String>,
    /// Remove services that are no longer in the file
    #[arg(long)]
    pub prune: bool,
    /// Confirmation of shared volumes.
    #[command(flatten)]
    pub share: ShareArgs,
    /// Has no effect: registry logins are always sent
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Do not wait until the services are up
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub detach: Option<bool>,
    /// The project
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// A project.
#[derive(Debug, Args)]
pub struct Name {
    /// The project
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// Projects.
#[derive(Debug, Args)]
pub struct Names {
    /// The projects
    #[arg(value_name = "NAME", required = true)]
    pub names: Vec<String>,
}

impl DeployArgs {
    fn words(&self) -> super::Words {
        let prune = if self.prune { "--remove-orphans" } else { "" };
        let detach = if self.detach == Some(true) {
            "--detach"
        } else {
            ""
        };
        let mut line = words(["deploy", prune, detach], &[]);
        line.extend(self.compose_file.iter().map(|f| format!("--file={f}")));
        line.push(format!("--project-name={}", self.name));
        line.extend(self.share.words());
        line
    }
}

#[derive(Debug, Default, Serialize)]
struct Project {
    name: String,
    services: usize,
    /// Services with all their replicas ready.
    up: usize,
}

pub async fn run(args: &StackArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        StackCommand::Deploy(deploy) => run_as(vec![deploy.words()], context).await,
        StackCommand::Rm(rm) => {
            let each = |name: &String| words(["down"], std::slice::from_ref(name));
            run_as(rm.names.iter().map(each).collect(), context).await
        }
        StackCommand::Ls => list(context).await,
        StackCommand::Ps(of) => {
            enter_existing(&of.name, context).await?;
            run_as(vec![words(["ps"], &[])], context).await
        }
        StackCommand::Services(of) => {
            enter_existing(&of.name, context).await?;
            run_as(vec![words(["ls"], &[])], context).await
        }
    }
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let namespace = context.namespace.clone();
    let services = context
        .client
        .services(&ServiceQuery::within(namespace))
        .await?;
    let mut projects: BTreeMap<String, Project> = BTreeMap::new();
    for service in &services {
        let name = ls::project(service).to_owned();
        let project = projects.entry(name.clone()).or_default();
        project.name = name;
        project.services += 1;
        project.up += usize::from(service.ready >= service.wanted);
    }
    let projects: Vec<Project> = projects.into_values().collect();
    if context.json {
        context.out.json(&projects)?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["NAME", "SERVICES", "UP"]);
    for project in &projects {
        let tone = match project.up == project.services {
            true => Tone::Good,
            false => Tone::Warn,
        };
        table.row([
            Cell::from(&project.name),
            Cell::from(project.services.to_string()),
            Cell::toned(project.up.to_string(), tone),
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    #[test]
    fn a_stack_is_a_project() {
        for (docker, ours) in [
            (
                "dunlin stack deploy -c a.yaml shop",
                "deploy --file=a.yaml --project-name=shop",
            ),
            (
                "dunlin stack deploy --prune --detach=true --with-registry-auth -c a.yaml shop",
                "deploy --remove-orphans --detach --file=a.yaml --project-name=shop",
            ),
        ] {
            let cli = Cli::try_parse_from(docker.split(' ')).unwrap();
            let Command::Stack(StackArgs {
                command: StackCommand::Deploy(deploy),
            }) = cli.command
            else {
                panic!("{docker}")
            };
            assert_eq!(deploy.words().join(" "), ours);
        }
    }
}
