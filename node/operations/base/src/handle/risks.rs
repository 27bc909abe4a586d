//! Asks the engine for the [risks](dunlin_core::risks) of a change, and words its answer for all fronts.

use dunlin_api::ErrorBody;
use dunlin_core::risks::{self, Assessment, Checked};
use dunlin_state::desired::Command;
use dunlin_state::model::{Consent, RiskKind};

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
        checked.map_err(|refused| Unanswered::NotAdmitted(ErrorBody::of_risks(&refused)))
    }
}

pub fn notes(found: &Assessment) -> Result<Vec<String>, Unanswered> {
    if !found.refused.is_empty() {
        return Err(Unanswered::NotAdmitted(ErrorBody::of_risks(&found.refused)));
    }
    // The user has just said that the replicas may share their data.
    let accepted = found.accepted.iter();
    let accepted = accepted.filter(|risk| risk.kind != RiskKind::SharedData);
    let messages = accepted.map(|risk| &risk.message).chain(&found.notes);
    Ok(messages.map(|text| format!("warning: {text}")).collect())
}
