//! Admission. Every front writes through [`EngineHandle::propose_on`], which calls it, so none can pass it by.

use std::sync::{Arc, Weak};

use dunlin_api::{ErrorBody, ErrorCode, Review, ReviewedService};
use dunlin_core::admission::{self, Planned};
use dunlin_state::desired::Command;
use dunlin_state::model::{PluginApproval, PluginKind, ServiceKey, ServiceSpec};
use futures::future::{BoxFuture, try_join_all};

use super::{EngineHandle, Unanswered};
use crate::Caller;
use crate::nodes::own_role;

pub trait Reviewer: Send + Sync {
    /// Asks one admission plugin. Returns its warnings, or the refusal.
    fn review<'a>(
        &'a self,
        plugin: &'a PluginApproval,
        review: Review,
    ) -> BoxFuture<'a, Result<Vec<String>, ErrorBody>>;
}

pub struct Admission {
    /// Proposes the admitted commands, also in parts, without asking the plugins again.
    pub caller: Caller,
    pub notes: Vec<String>,
}

impl EngineHandle {
    /// Sets the reviewer, once, during startup.
    pub fn review_by(&self, reviewer: Weak<dyn Reviewer>) {
        self.reviewer.get_or_init(|| reviewer);
    }

    /// Checks the caller's rights and the list of permitted images, and asks all admission plugins at once.
    pub async fn admit(
        &self,
        caller: &Caller,
        commands: &[Command],
        dry_run: bool,
    ) -> Result<Admission, Unanswered> {
        let (desired, is_admin) = self
            .ask(|engine| (Arc::clone(engine.desired()), own_role(engine) == "admin"))
            .await?;
        let settings = &desired.trust.settings;
        let mut caller = caller.clone().guarding_plugins(settings, is_admin);
        commands
            .iter()
            .try_for_each(|command| caller.may_propose(command))
            .map_err(|refusal| Unanswered::Forbidden(refusal.0))?;
        if let Some(plugin) = commands
            .iter()
            .find_map(|command| admission::touched_plugin(&desired, command))
            && caller.may_write(plugin.namespace()).is_err()
        {
            let text = format!(
                "only admins may change the secrets, configs and images that the enabled plugin {} uses",
                plugin.name()
            );
            return Err(Unanswered::Forbidden(ErrorBody::new(
                ErrorCode::Forbidden,
                text,
            )));
        }
        if let Some(why) = admission::refusal(&desired, commands) {
            return Err(Unanswered::NotAdmitted(ErrorBody::new(
                ErrorCode::Refused,
                why,
            )));
        }
        let mut reviews = Vec::new();
        for plugin in settings
            .plugins()
            .filter(|one| one.plugin.kind == PluginKind::Admission && !caller.is_admitted)
        {
            // Broken plugins must not block their own repair, or each other's.
            let others = admission::planned(&desired, commands)
                .filter(|one| !settings.plugins().any(|any| any.service == *one.service));
            let review = Review {
                author: caller.author(),
                dry_run,
                services: others.map(reviewed).collect(),
            };
            if !review.services.is_empty() {
                let reviewer = self
                    .reviewer
                    .get()
                    .and_then(Weak::upgrade)
                    .ok_or(Unanswered::Closing)?;
                reviews.push(async move { reviewer.review(plugin, review).await });
            }
        }
        let mut warnings = try_join_all(reviews)
            .await
            .map_err(Unanswered::NotAdmitted)?
            .concat();
        warnings.extend(admission::warnings(&desired, commands));
        warnings.extend(dunlin_core::risks::global::warnings(&desired, commands));
        caller.is_admitted = !dry_run;
        Ok(Admission {
            caller,
            notes: warnings
                .iter()
                .map(|text| format!("warning: {text}"))
                .collect(),
        })
    }
}

/// A specification as plugins see it.
pub fn redacted(service: &ServiceKey, spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    Caller::member().redact(service, &mut spec);
    spec
}

fn reviewed(
    Planned {
        service,
        spec,
        replicas,
        before,
    }: Planned<'_>,
) -> ReviewedService {
    ReviewedService {
        service: service.clone(),
        spec: redacted(service, spec),
        replicas,
        before: before.map(|known| redacted(service, &known.spec)),
    }
}
