//! Docker-style commands, for users who know `docker`. Each translates its arguments to Dunlin commands and runs those.
//!
//! For Docker commands that are not offered, [`answers`] suggests the Dunlin command to use instead.

pub(crate) mod answers;
pub mod build;
mod check;
pub mod compose;
pub mod images;
pub mod once;
pub mod port;
pub mod pull;
mod selection;
pub mod serve;
pub mod service;
pub mod stack;
pub mod swarm;
#[cfg(test)]
mod tests;
mod up;

use clap::Parser as _;
use dunlin_api::{Exit, ServiceQuery, ServiceSummary};
use dunlin_state::model::ServiceKey;

use crate::args::Cli;
use crate::commands;
use crate::context::Context;
use crate::failure::Failure;

/// A command of Dunlin, without the program's name.
pub(super) type Words = Vec<String>;

/// Builds an argument list, leaving out empty fixed arguments.
pub(super) fn words<const N: usize>(fixed: [&str; N], rest: &[String]) -> Words {
    let fixed = fixed.into_iter().filter(|word| !word.is_empty());
    fixed
        .map(str::to_owned)
        .chain(rest.iter().cloned())
        .collect()
}

/// Runs commands one after the other, until one fails.
pub(super) async fn run_as(lines: Vec<Words>, context: &mut Context) -> Result<Exit, Failure> {
    let mut exit = Exit::Ok;
    for line in lines {
        let cli = Cli::try_parse_from(std::iter::once("dunlin".to_owned()).chain(line));
        let cli = cli.map_err(|error| Failure::usage(error.to_string()))?;
        exit = commands::dispatch(cli.command, context).await?;
        if exit != Exit::Ok {
            break;
        }
    }
    Ok(exit)
}

/// Lists a project's services, and switches the context to the project's namespace.
pub(super) async fn enter(
    project: &str,
    context: &mut Context,
) -> Result<Vec<ServiceSummary>, Failure> {
    let namespace = match &context.namespace {
        Some(namespace) => namespace.clone(),
        None => ServiceKey::namespace_of(project),
    };
    context.namespace = Some(namespace.clone());
    let query = ServiceQuery::within(Some(namespace));
    Ok(context.client.services(&query).await?)
}

/// Like [`enter`], but fails if the project has no services.
pub(super) async fn enter_existing(
    project: &str,
    context: &mut Context,
) -> Result<Vec<ServiceSummary>, Failure> {
    let services = enter(project, context).await?;
    match services.is_empty() {
        false => Ok(services),
        true => Err(Failure::Refused {
            message: format!("project '{project}' does not exist"),
            hint: Some("`dunlin stack ls` lists the projects".to_owned()),
        }),
    }
}
