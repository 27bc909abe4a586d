//! Asks for confirmation before several replicas write to a volume that only one replica used.

use std::io::{BufRead as _, IsTerminal as _, stdin};

use clap::Args;
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{DeployService, ErrorBody, ErrorCode};
use dunlin_state::desired::SharedData;

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of commands that can give a service more than one replica.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct ShareArgs {
    /// Do not ask before several replicas write to the same volume
    #[arg(short, long)]
    pub yes: bool,
}

impl ShareArgs {
    /// The flag as an argument list, to pass on to another command.
    pub(super) fn words(self) -> Vec<String> {
        self.yes.then(|| "--yes".to_owned()).into_iter().collect()
    }
}

/// Makes a change, and retries it if it would share data and the user confirms. `change` is passed whether data may be
/// shared.
pub(super) async fn send<T>(
    allowed: bool,
    context: &mut Context,
    change: impl AsyncFn(&Client, bool) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let answer = change(&context.client, allowed).await;
    match answer {
        Err(ClientError::Answered(body)) if body.code == ErrorCode::SharedData && !allowed => {
            ask(body, context)?;
            Ok(change(&context.client, true).await?)
        }
        answer => Ok(answer?),
    }
}

/// Asks for the same confirmation for a new service, which the cluster does not check.
pub(super) fn check_new(service: &DeployService, context: &mut Context) -> Result<(), Failure> {
    let replicas = service.replicas.unwrap_or(1);
    match SharedData::of(&service.service, &service.spec, replicas) {
        None => Ok(()),
        Some(shared) => {
            let body = ErrorBody::new(ErrorCode::SharedData, shared.to_string());
            ask(body.with_hint(shared.fix()), context)
        }
    }
}

/// Fails unless the user confirms at a terminal.
pub(super) fn ask(body: ErrorBody, context: &mut Context) -> Result<(), Failure> {
    if context.json || !context.out.look().live || !stdin().is_terminal() {
        return Err(ClientError::Answered(body).into());
    }
    let hint = body.hint.clone().unwrap_or_default();
    context.out.note(format!("{body}; {hint}"))?;
    context.out.note("Continue anyway? [y/N]")?;
    let mut answer = String::new();
    stdin().lock().read_line(&mut answer)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::Refused {
            message: "nothing was changed".to_owned(),
            hint: None,
        }),
    }
}
