//! `dunlin volume prune`

use clap::Args;
use dunlin_api::{CoverageQuery, Exit};
use dunlin_state::model::DataOperation;

use super::{RmArgs, remove};
use crate::context::Context;
use crate::failure::Failure;
use crate::prompt;

/// Arguments of `dunlin volume prune`.
#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Also delete named volumes, not only the anonymous ones that images declare
    #[arg(short, long)]
    pub all: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
}

/// Deletes volumes that no service uses, wherever they are.
pub(super) async fn run(args: &PruneArgs, context: &mut Context) -> Result<Exit, Failure> {
    let operation = if args.all {
        DataOperation::PruneAll
    } else {
        DataOperation::Prune
    };
    let query = CoverageQuery {
        operation,
        namespace: context.namespace.clone(),
    };
    let found = context.client.coverage(&query).await?;
    found
        .notes
        .iter()
        .try_for_each(|note| context.out.note(note))?;
    let names = Vec::from_iter(found.volumes.iter().map(ToString::to_string));
    if names.is_empty() {
        let more = if args.all {
            ""
        } else {
            "; --all includes named volumes"
        };
        let other = if found.notes.is_empty() { "" } else { "other " };
        let text = format!("no {other}volume is unused{more}");
        context.out.note(text)?;
        return Ok(Exit::Ok);
    }
    if !args.force {
        for name in &names {
            context.out.note(format!("  {name}"))?;
        }
        let question = "Delete these volumes with their data, on all nodes? [y/N] ";
        let answer = prompt::line(question, "use --force in scripts")?;
        if !matches!(answer.trim(), "y" | "Y" | "yes") {
            context.out.note("nothing was deleted")?;
            return Ok(Exit::Ok);
        }
    }
    let args = RmArgs {
        node: None,
        // The purpose of pruning is to free the space.
        now: true,
        older: false,
        volumes: names,
    };
    remove(&args, context).await
}
