//! `dunlin state`

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dunlin_api::{Exit, SavedState, StateImported};

use super::sharing::AcceptArgs;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::counted;
use crate::sealed;

/// The approximate size in bytes of the services and items in one request.
const PART: usize = 1 << 20;

/// Arguments of `dunlin state`.
#[derive(Debug, Args)]
pub struct StateArgs {
    /// The subcommand
    #[command(subcommand)]
    pub action: StateAction,
    /// A file with the passphrase [default: DUNLIN_PASSPHRASE, else prompt for it]
    #[arg(long, global = true, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// Subcommands for the desired state.
#[derive(Debug, Subcommand)]
pub enum StateAction {
    /// Encrypt all services, secrets, configs and quotas with a passphrase into a file
    Export {
        /// The file to write; it must not exist
        file: PathBuf,
    },
    /// Add everything from such a file that this cluster does not have yet
    Import {
        /// The file that export wrote
        file: PathBuf,
        /// Accepted risks.
        #[command(flatten)]
        risks: AcceptArgs,
    },
}

pub async fn run(args: &StateArgs, context: &mut Context) -> Result<Exit, Failure> {
    let phrase = args.passphrase_file.as_deref();
    match &args.action {
        StateAction::Export { file } => {
            let state = context.client.state().await?;
            let content = serde_json::to_vec(&state).map_err(sealed::ended)?;
            sealed::write(file, &sealed::passphrase(phrase, true)?, &content)?;
            if context.json {
                let (services, items) = (state.services.len(), state.items.len());
                context.out.json(
                    &serde_json::json!({"file": file, "services": services, "items": items}),
                )?;
                return Ok(Exit::Ok);
            }
            let text = format!(
                "{} and {} are in {}",
                counted(state.services.len(), "service"),
                match state.items.len() {
                    1 => "1 secret or config".to_owned(),
                    count => format!("{count} secrets and configs"),
                },
                file.display()
            );
            context.out.note(text)?;
        }
        StateAction::Import { file, risks } => {
            let content = sealed::read(file, &sealed::passphrase(phrase, false)?)?;
            let state: SavedState = serde_json::from_slice(&content).map_err(|error| {
                Failure::usage(format!(
                    "{} does not contain a saved state: {error}",
                    file.display()
                ))
            })?;
            let imported = import(state, risks, context).await?;
            if context.json {
                context.out.json(&imported)?;
                return Ok(Exit::Ok);
            }
            for note in &imported.notes {
                context.out.note(format!("warning: {note}"))?;
            }
            for service in &imported.services {
                let service = context.display(service);
                context.out.line(format!("service {service} is deployed"))?;
            }
            let text = match imported.items {
                1 => "1 secret, config or quota is new".to_owned(),
                count => format!("{count} secrets, configs and quotas are new"),
            };
            context.out.note(text)?;
        }
    }
    Ok(Exit::Ok)
}

async fn import(
    state: SavedState,
    risks: &AcceptArgs,
    context: &Context,
) -> Result<StateImported, Failure> {
    let mut all = StateImported::default();
    for mut part in parts(state)? {
        part.accept = risks.list();
        let imported = context.client.import_state(&part).await?;
        all.services.extend(imported.services);
        all.items += imported.items;
        all.notes.extend(imported.notes);
    }
    Ok(all)
}

/// Splits the state into requests. Secrets and configs come before the services that use them.
fn parts(state: SavedState) -> Result<Vec<SavedState>, Failure> {
    let mut parts = Vec::new();
    let mut bytes = 0;
    let mut part = SavedState {
        quotas: state.quotas,
        queues: state.queues,

        plugin_options: state.plugin_options,
        rebalancing: state.rebalancing,
        ..SavedState::default()
    };
    for item in state.items {
        bytes += item.value.len();
        part.items.push(item);
        if bytes > PART {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
    }
    for service in state.services {
        bytes += serde_json::to_vec(&service).map_err(sealed::ended)?.len();
        part.services.push(service);
        if bytes > PART {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
    }
    part.images = state.images;
    parts.push(part);
    Ok(parts)
}
