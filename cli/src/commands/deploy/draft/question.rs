//! Asks about the risks of a deploy before anything is built, stopped or sent for it.

use std::collections::BTreeSet;

use dunlin_api::client::ClientError;
use dunlin_api::{
    Decision, ErrorBody, ErrorCode, PlannedChange, SubmissionAnswer, SubmissionQuery,
    SubmissionStep,
};
use dunlin_deploy::Kind;
use dunlin_state::model::{Consent, RiskKind};

use super::{Draft, unexpected};
use crate::commands::deploy::takeover::Takeover;
use crate::context::Context;
use crate::failure::Failure;

impl Draft {
    async fn plan(&mut self, context: &mut Context) -> Result<Decision, Failure> {
        let query = SubmissionQuery {
            step: SubmissionStep::Plan,
            ..SubmissionQuery::default()
        };
        match Box::pin(self.send(query, context)).await? {
            SubmissionAnswer::Decided(planned) => Ok(*planned),
            _ => Err(unexpected()),
        }
    }

    /// The risks of a question that neither the user nor the decision has accepted.
    fn open_risks<'q>(&self, question: &'q ErrorBody, decision: &Decision) -> Vec<&'q str> {
        let options = &self.submission.options;
        let consent = Consent::default()
            .and(&options.accept, options.share_data)
            .and(&decision.request.accept, false);
        let all = question.risks().into_iter().flat_map(|all| all.split(','));
        all.filter(|risk| !consent.names(risk)).collect()
    }

    /// A plan needs no built image.
    pub(super) async fn ask_before_builds(&mut self, context: &mut Context) -> Result<(), Failure> {
        let options = &self.submission.options;
        if options.is_look || !matches!(options.kind, Kind::Project) {
            return Ok(());
        }
        let has_logins = std::mem::take(&mut self.submission.has_logins);
        self.submission.options.is_look = true;
        let planned = self.plan(context).await;
        self.submission.options.is_look = false;
        self.submission.has_logins = has_logins;
        // The deploy itself reports a fault, or mends it with its logins or a takeover.
        let Ok(mut planned) = planned else {
            return Ok(());
        };
        let Some(plan) = planned.project.plan.take() else {
            return Ok(());
        };
        let Some(question) = plan.question else {
            return Ok(());
        };
        let mut changes = plan.services.iter().map(|service| service.change);
        let is_first = changes.all(|change| change == PlannedChange::Create);
        // A takeover may follow, which brings the data of a first deploy, or that of a folder.
        let may_pass = |risk: &&str| is_about_data(risk) && (is_first || risk.contains(":/"));
        if self.open_risks(&question, &planned).iter().all(may_pass) {
            return Ok(());
        }
        self.confirm(question, context)
    }

    /// A deploy that would be refused must not stop a container or send a file.
    pub(super) async fn ask_before_data(
        &mut self,
        decision: &Decision,
        takeover: &Takeover,
        context: &mut Context,
    ) -> Result<(), Failure> {
        for risk in takeover.consent() {
            self.submission.options.accept += &format!(",{risk}");
        }
        let planned = match self.plan(context).await {
            Ok(planned) => planned.project.plan.and_then(|plan| plan.question),
            // A volume with a backup but no data causes a conflict, which a takeover resolves. If the conflict is
            // another one, the deploy itself is refused, and the takeover is undone.
            Err(Failure::Client(ClientError::Answered(body)))
                if takeover.is_any() && body.code == ErrorCode::Conflict =>
            {
                None
            }
            Err(failure) => return Err(failure),
        };
        let own: BTreeSet<_> = takeover.risks().cloned().collect();
        let question = match planned {
            Some(question) => question.and_risks(own),
            None if own.is_empty() => return Ok(()),
            None => ErrorBody::of_risks(&own),
        };
        // The plan lacks the data that a takeover brings, so only the deploy itself can tell the risks to data.
        let may_pass = |risk: &&str| takeover.is_any() && is_about_data(risk);
        if self.open_risks(&question, decision).iter().all(may_pass) {
            return Ok(());
        }
        self.confirm(question, context)
    }
}

fn is_about_data(risk: &str) -> bool {
    matches!(
        RiskKind::of(risk),
        Some(RiskKind::OtherData | RiskKind::SharedData)
    )
}
