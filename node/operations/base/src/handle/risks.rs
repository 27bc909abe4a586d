//! Asks the engine for the [risks](dunlin_core::risks) of a change, and words its answer for all fronts.

use std::collections::BTreeSet;

use dunlin_api::{AnswerChoice, ErrorBody, ErrorCode};
use dunlin_core::risks::{self, Assessment, Checked};
use dunlin_state::desired::Command;
use dunlin_state::model::{Consent, Risk, RiskKind};

use super::{EngineHandle, Unanswered};
use crate::Caller;

impl EngineHandle {
    /// Sets the source of this host's firewall rules, once, during startup.
    pub fn read_filters_with(&self, runtimes: &dunlin_runtime::RuntimesHandle) {
        self.runtimes.get_or_init(|| runtimes.downgrade());
    }

    /// A person may have written a rule a moment before the deploy.
    async fn refresh_filters(&self, commands: &[Command]) -> Result<(), Unanswered> {
        let may_open = |command: &Command| {
            matches!(command, Command::Deploy { spec, .. }
                if !spec.ports.is_empty() || !spec.traffic.http.is_empty())
        };
        if commands.iter().any(may_open)
            && let Some(runtimes) = self.runtimes.get()
            && let Some(facts) = Box::pin(runtimes.fresh_packet_facts()).await
        {
            self.send(super::Request::Packets(facts))?;
        }
        Ok(())
    }

    pub async fn assess(
        &self,
        consent: &Consent,
        commands: Vec<Command>,
    ) -> Result<Assessment, Unanswered> {
        self.refresh_filters(&commands).await?;
        let consent = consent.clone();
        Ok(self
            .ask(move |engine| risks::assess(engine, &commands, &consent))
            .await??)
    }

    /// Returns the warnings, or the refusal that a proposal would get. An operation with several steps asks first.
    pub async fn warnings(
        &self,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Result<Vec<String>, Unanswered> {
        notes(&self.assess(&caller.consent, commands).await?)
    }

    pub(super) async fn check(
        &self,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Result<Checked, Unanswered> {
        self.refresh_filters(&commands).await?;
        let consent = caller.consent.clone();
        let checked = self
            .ask(move |engine| risks::check(engine, commands, &consent))
            .await??;
        checked.map_err(|refused| Unanswered::NotAdmitted(refusal(&refused)))
    }
}

pub fn notes(found: &Assessment) -> Result<Vec<String>, Unanswered> {
    if !found.refused.is_empty() {
        return Err(Unanswered::NotAdmitted(refusal(&found.refused)));
    }
    // The user has just said that the replicas may share their data.
    let warnings = found
        .warnings
        .iter()
        .filter(|risk| risk.kind != RiskKind::SharedData);
    Ok(warnings
        .map(|risk| format!("warning: {}", risk.message))
        .collect())
}

const OR_ACCEPT: &str = ", or give `--accept ";

/// The hint of a [`refusal`], for a caller that has no flag `--accept`.
pub fn fix_of(refusal: &ErrorBody) -> Option<&str> {
    Some(refusal.hint.as_ref()?.rsplit_once(OR_ACCEPT)?.0)
}

/// Its choice accepts exactly these risks.
pub fn refusal(risks: &BTreeSet<Risk>) -> ErrorBody {
    let list = |part: fn(&Risk) -> Option<String>, between| {
        let mut parts = Vec::from_iter(risks.iter().filter_map(part));
        parts.dedup();
        parts.join(between)
    };
    let (message, fix) = (
        list(|risk| Some(risk.message.clone()), "; "),
        list(|risk| risk.fix.clone(), "; "),
    );
    let choice = |parameter: &str, value, meaning: &str| AnswerChoice {
        parameter: parameter.to_owned(),
        value,
        meaning: meaning.to_owned(),
    };
    if risks.iter().all(|risk| risk.kind == RiskKind::SharedData) {
        let choices = vec![choice(
            "yes",
            "true".to_owned(),
            "lets the replicas write to the same volume",
        )];
        return ErrorBody {
            choices,
            ..ErrorBody::new(ErrorCode::SharedData, message).with_hint(fix)
        };
    }
    let kinds = list(|risk| Some(risk.kind.name().to_owned()), ",");
    let choices = vec![choice(
        Consent::PARAMETER,
        list(|risk| Some(risk.name()), ","),
        "makes the change anyway",
    )];
    let refusal = ErrorBody::new(
        ErrorCode::Refused,
        format!("the change needs your consent: {message}"),
    );
    ErrorBody {
        choices,
        ..refusal.with_hint(format!("{fix}{OR_ACCEPT}{kinds}`"))
    }
}
