//! Passes on the risks that the user accepts, and asks about those that the daemon names.

use std::io::{BufRead as _, IsTerminal as _, stdin};

use clap::Args;
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{DeployService, ErrorBody, ErrorCode};
use dunlin_state::desired::SharedData;
use dunlin_state::model::{Consent, RiskKind};

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of commands whose change can be risky.
#[derive(Debug, Clone, Default, Args)]
pub struct AcceptArgs {
    /// Accept a risk that a refusal has named, such as other-data or other-data:VOLUME
    #[arg(long, value_name = "RISK", value_delimiter = ',', value_parser = risk)]
    pub accept: Vec<String>,
}

fn risk(text: &str) -> Result<String, String> {
    if RiskKind::of(text).is_none() {
        let kinds = RiskKind::ALL.map(RiskKind::name);
        return Err(format!("the risks are {}", kinds.join(", ")));
    }
    Ok(text.to_owned())
}

impl AcceptArgs {
    pub(super) fn list(&self) -> String {
        self.accept.join(",")
    }
}

/// Arguments of commands that can give a service more than one replica.
#[derive(Debug, Clone, Default, Args)]
pub struct ShareArgs {
    /// Do not ask before several replicas write to the same volume
    #[arg(short, long)]
    pub yes: bool,
    /// Other risks.
    #[command(flatten)]
    pub risks: AcceptArgs,
}

impl ShareArgs {
    /// The flags as an argument list, to pass on to another command.
    pub(super) fn words(&self) -> Vec<String> {
        let risks = self
            .risks
            .accept
            .iter()
            .map(|risk| format!("--accept={risk}"));
        risks.chain(self.yes.then(|| "--yes".to_owned())).collect()
    }

    pub(super) fn accepted(&self) -> Accepted {
        Accepted::new(self.yes, self.risks.list())
    }
}

/// The consent in a request.
#[derive(Debug, Clone, Default)]
pub(super) struct Accepted {
    pub(super) share_data: bool,
    pub(super) risks: String,
}

impl Accepted {
    pub(super) fn new(share_data: bool, risks: String) -> Self {
        Self {
            share_data: Consent::default()
                .and(&risks, share_data)
                .names(RiskKind::SharedData.name()),
            risks,
        }
    }

    pub(super) fn covers(&self, refusal: &ErrorBody) -> bool {
        refusal.is_accepted(&Consent::default().and(&self.risks, self.share_data))
    }

    /// Adds the risks of a refusal, if the user confirms them.
    pub(super) fn confirm(
        self,
        refusal: ErrorBody,
        context: &mut Context,
    ) -> Result<Self, Failure> {
        let risks = format!("{},{}", self.risks, refusal.risks().unwrap_or_default());
        ask(refusal, context).map(|()| Self::new(self.share_data, risks))
    }
}

/// Makes a change, and repeats it if the daemon names risks and the user confirms them.
pub(super) async fn send<T>(
    accepted: Accepted,
    context: &mut Context,
    change: impl AsyncFn(&Client, Accepted) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    match change(&context.client, accepted.clone()).await {
        Err(ClientError::Answered(body)) if body.risks().is_some() && !accepted.covers(&body) => {
            let accepted = accepted.confirm(body, context)?;
            Ok(change(&context.client, accepted).await?)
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
