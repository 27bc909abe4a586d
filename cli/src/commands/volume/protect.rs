//! `dunlin volume protect`

use std::collections::BTreeSet;

use clap::Args;
use dunlin_api::{Exit, ProtectRequest};
use dunlin_state::model::ServiceKey;

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin volume protect`.
#[derive(Debug, Args)]
pub struct ProtectArgs {
    /// Only this project
    project: Option<String>,
}

pub(super) async fn run(args: &ProtectArgs, context: &mut Context) -> Result<Exit, Failure> {
    let namespace = args.project.as_deref().map(ServiceKey::namespace_of);
    let request = ProtectRequest {
        namespace: namespace.or_else(|| context.namespace.clone()),
    };
    let answer = context.client.protect_data(&request).await?;
    if context.json {
        context.out.json(&answer)?;
        return Ok(Exit::Ok);
    }
    let projects: BTreeSet<&str> = answer.services.iter().map(ServiceKey::namespace).collect();
    if projects.is_empty() {
        context
            .out
            .line("Nothing changes: no such project is older than the defaults")?;
    }
    for project in projects {
        context
            .out
            .line(format!("{project} gets the default copies and backups"))?;
    }
    Ok(Exit::Ok)
}
