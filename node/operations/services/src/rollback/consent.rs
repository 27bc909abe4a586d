//! Refuses a rollback that would replace data or change a password unasked.

use dunlin_api::{AnswerChoice, ErrorBody, ErrorCode, RollbackRequest};
use dunlin_base::operations::names;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::{Consent, RiskKind};

use super::plan::{Plan, Way};
use crate::Services;

fn choice(parameter: &str, value: &str, meaning: &str) -> AnswerChoice {
    AnswerChoice {
        parameter: parameter.to_owned(),
        value: value.to_owned(),
        meaning: meaning.to_owned(),
    }
}

pub(super) async fn check(
    context: &Services,
    caller: &Caller,
    request: &RollbackRequest,
    plan: &Plan,
) -> Answer<()> {
    let report = &plan.report;
    if !report.replaces.is_empty() && !request.data {
        let text = format!(
            "the rollback would replace the data of {}; nothing was changed",
            names(&report.replaces)
        );
        let meaning = "replaces the data, and keeps the present data for a day";
        let body = ErrorBody {
            choices: vec![choice(RollbackRequest::DATA, "true", meaning)],
            ..ErrorBody::new(ErrorCode::Refused, text)
        };
        return Err(Failure(body.with_hint(format!("`--data` {meaning}"))));
    }
    if report.passwords.is_empty() {
        return Ok(());
    }
    let kind = RiskKind::ChangedPassword.name();
    let mut text = format!(
        "the rollback would bring back the earlier password in {}, which may not work any more",
        report.passwords.join(", ")
    );
    let keep = "keeps the present passwords";
    let earlier = "returns to the earlier ones";
    let mut hint = format!("`--keep-passwords` {keep}, and `--accept {kind}` {earlier}");
    // A user in an outage should need only one more attempt.
    if let Some(other) = Box::pin(other_refusal(context, caller, request, &plan.way)).await
        && let Some(risks) = other.risks()
    {
        text += &format!("; and {other}");
        hint += &format!("; either also needs `--accept {risks}`");
    }
    let body = ErrorBody {
        choices: vec![
            choice(RollbackRequest::KEEP_PASSWORDS, "true", keep),
            choice(Consent::PARAMETER, kind, "returns to the earlier passwords"),
        ],
        ..ErrorBody::new(ErrorCode::Refused, text)
    };
    Err(Failure(body.with_hint(hint)))
}

/// The refusal that would follow once the passwords are settled.
async fn other_refusal(
    context: &Services,
    caller: &Caller,
    request: &RollbackRequest,
    way: &Way,
) -> Option<ErrorBody> {
    let caller = &caller.accepting(RiskKind::ChangedPassword.name(), false);
    let failure = match way {
        Way::Deploy { project, basis } => {
            let planned =
                super::plan_deploy(context, caller, request, project.clone(), basis.clone());
            planned.await.err()?
        }
        Way::Updates(keys) if request.revision.is_none() => {
            let undo = |service: &_| Command::Rollout {
                service: Clone::clone(service),
                revision: None,
                change: RolloutChange::Undo { reason: None },
            };
            let commands = keys.iter().map(undo).collect();
            context
                .engine
                .warnings(caller, commands)
                .await
                .err()?
                .into()
        }
        _ => return None,
    };
    Some(failure.0)
}
