//! What a person would notice in a plan. No person sees the plan of a commit, so it waits for an approval instead.

use dunlin_api::{AnswerChoice, ErrorBody, ErrorCode, Snapshot};
use dunlin_base::{Answer, Failure};
use dunlin_core::git::REMOVED;
use dunlin_deploy::Deployment;
use dunlin_state::model::{GitQuestion, VolumeMount};
use serde_json::json;

use super::checkout::Checkout;

/// The parameter of a choice whose value is a [`GitQuestion`] in JSON.
pub(crate) const QUESTION: &str = "question";

/// Data that a service would leave behind, and backups that would end.
pub(super) fn for_data(deployment: &Deployment, snapshot: &Snapshot) -> Vec<String> {
    let has_data =
        |mount: &&VolumeMount| !(mount.read_only || mount.allow_empty || mount.is_of_every_host());
    let mut risks = Vec::new();
    for new in &deployment.request.services {
        let Some(known) = snapshot.service(&new.service) else {
            continue;
        };
        for VolumeMount { source, target, .. } in known.spec.volumes.iter().filter(has_data) {
            let mut mounts = new.spec.volumes.iter();
            if mounts.clone().any(|mount| mount.source == *source) {
                if known.spec.policy.backups.contains_key(source)
                    && !new.spec.policy.backups.contains_key(source)
                {
                    risks.push(format!("the scheduled backups of {source} end, since the file has no x-dunlin.backup for it"));
                }
            } else if let Some(other) = mounts.find(|mount| mount.target == *target) {
                risks.push(format!(
                    "{} gets {} at {target}, and its data stays behind in {source}",
                    new.service, other.source
                ));
            }
        }
    }
    risks.dedup();
    risks
}

/// Judges by the snapshot of the deploy itself, since people may act while a commit is built.
pub(super) fn check(
    checkout: &Checkout,
    deployment: &Deployment,
    snapshot: &Snapshot,
) -> Answer<()> {
    let exists = snapshot
        .services
        .iter()
        .any(|known| checkout.project.has(&known.service, &known.spec));
    let mut started = deployment
        .request
        .services
        .iter()
        .filter(|one| !one.stopped)
        .filter_map(|one| snapshot.service(&one.service));
    let orphans = Vec::from_iter(deployment.orphans.iter().map(|key| key.name())).join(", ");
    let questions = [
        (
            GitQuestion::Removed,
            (checkout.has_deployed && !exists).then(|| REMOVED.to_owned()),
        ),
        (
            GitQuestion::Takeover,
            (!checkout.has_deployed && !orphans.is_empty())
                .then(|| format!("the project exists already, and this would remove {orphans}")),
        ),
        (
            GitQuestion::Stopped,
            started
                .find(|known| !known.running)
                .map(|known| format!("{} is stopped, and this would start it", known.service)),
        ),
        (
            GitQuestion::Data,
            Some(for_data(deployment, snapshot).join("; ")).filter(|text| !text.is_empty()),
        ),
    ];
    for (question, text) in questions {
        if let Some(text) = text.filter(|_| !checkout.approved.contains(&question)) {
            let choice = AnswerChoice {
                parameter: QUESTION.to_owned(),
                value: json!(question).to_string(),
                meaning: String::new(),
            };
            return Err(Failure(ErrorBody {
                choices: vec![choice],
                ..ErrorBody::new(ErrorCode::Refused, text)
            }));
        }
    }
    Ok(())
}
