//! Holds one site at a version of its template, rolls it back, and releases it.

use std::sync::Arc;

use dunlin_api::{ChangeReport, ErrorCode, RolloutStep};
use dunlin_base::views::rollouts::BY;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Previous};
use dunlin_state::model::{ServiceKey, Trial};

use crate::Services;

/// The version that a site is to keep.
pub(crate) enum Choice {
    Present,
    Previous,
    Revision(String),
}

pub(super) async fn steer(
    context: &Services,
    caller: &Caller,
    instance: &ServiceKey,
    step: RolloutStep,
) -> Answer<ChangeReport> {
    match step {
        RolloutStep::Pause => hold(context, caller, instance, Choice::Present).await,
        RolloutStep::Rollback => hold(context, caller, instance, Choice::Previous).await,
        RolloutStep::Resume => {
            let service = instance.clone();
            context
                .change_with_notes(caller, vec![Command::Release { service }])
                .await
        }
        RolloutStep::Promote | RolloutStep::Widen => Err(refusal(format!(
            "one site has no canary; `dunlin rollout promote {}` promotes the whole update, and `dunlin rollout resume {instance}` releases this site",
            instance.template()
        ))),
    }
}

pub(crate) async fn hold(
    context: &Services,
    caller: &Caller,
    instance: &ServiceKey,
    choice: Choice,
) -> Answer<ChangeReport> {
    // The refusals name revisions of the project, which the operator of one site may not read.
    caller.may_write(instance.template().namespace())?;
    let choose = move |engine: &Engine, key: &ServiceKey| {
        engine.desired().services.get(key)?;
        Some(choose(engine, key, &choice))
    };
    let version = context
        .about(instance.clone(), choose)
        .await?
        .map_err(refusal)?;
    let command = Command::Hold {
        service: instance.clone(),
        spec: Box::new(Arc::unwrap_or_clone(version.spec)),
        reason: format!("{BY}{}", caller.author()),
    };
    let mut report = context.change_with_notes(caller, vec![command]).await?;
    report.notes.push(format!(
        "{instance} stays at revision {:.12} until `dunlin rollout resume {instance}`",
        version.revision
    ));
    Ok(report)
}

fn refusal(text: String) -> Failure {
    Failure::new(ErrorCode::Refused, text)
}

fn choose(engine: &Engine, key: &ServiceKey, choice: &Choice) -> Result<Previous, String> {
    let (desired, template) = (engine.desired(), key.template());
    let past = super::trace(engine.history(&template), None).into_iter();
    let mut known = desired.versions_for(key);
    known.extend(past.map(|entry| Previous {
        spec: Arc::new(entry.spec),
        revision: entry.revision,
    }));
    let name_one = format!(
        "choose one of `dunlin diff {template} --list` with `dunlin rollback {key} --to REVISION`"
    );
    let present = || {
        present(engine, key, &known)
            .ok_or_else(|| format!("the revision that {key} runs is not known here; {name_one}"))
    };
    let version = match choice {
        Choice::Present => present()?,
        Choice::Revision(revision) => {
            let found = known.iter().find(|one| one.revision == *revision);
            found.ok_or_else(|| format!("{template} has no revision {revision}; {name_one}"))?
        }
        Choice::Previous => {
            let (present, newest) = (present()?, desired.services.get(&template));
            // The previous version of a rollback is the one that it has undone.
            let previous = newest
                .filter(|newest| !newest.rollout.is_rollback)
                .and_then(|newest| {
                    let previous = newest.rollout.last_good()?;
                    [&newest.revision, &previous.revision]
                        .contains(&&present.revision)
                        .then_some(previous)
                });
            previous.ok_or_else(|| format!("{key} has no clear previous revision; {name_one}"))?
        }
    };
    match desired.missing_secret(key, &version.spec) {
        Some(secret) => Err(format!(
            "that revision needs the secret {secret}, which does not exist; create it with `dunlin secret create {secret} FILE`"
        )),
        None => Ok(version.clone()),
    }
}

/// The version that the site last reported. In the middle of an update, that is the one that has been proven.
fn present<'a>(engine: &Engine, key: &ServiceKey, known: &'a [Previous]) -> Option<&'a Previous> {
    let (desired, service) = (engine.desired(), engine.desired().services.get(key)?);
    let hosts = desired.fleet.tied(&service.spec);
    let registers = Vec::from_iter(hosts.iter().filter_map(|host| engine.register(host.id)));
    let claims = registers.iter().flat_map(|of| {
        let is_gone = !engine.health(of.node).holds_claims();
        of.report.claims.iter().map(move |claim| (is_gone, claim))
    });
    let own = claims.filter(|(_, claim)| claim.slot.service == *key && !service.rollout.is_held);
    let revision = match own.min_by_key(|(is_gone, claim)| (*is_gone, claim.trial != Trial::Proven))
    {
        Some((_, claim)) => &claim.revision,
        None if registers.is_empty() && !service.rollout.is_held => return None,
        None => &service.revision,
    };
    known
        .iter()
        .find(|one| desired.is_version(key, one, revision))
}
