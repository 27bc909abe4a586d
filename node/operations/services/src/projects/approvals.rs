//! What a person would notice in a plan. No person sees the plan of a commit, so it waits for an approval instead.

use dunlin_api::{AnswerChoice, ErrorBody, ErrorCode, Snapshot};
use dunlin_base::{Answer, Failure};
use dunlin_core::git::REMOVED;
use dunlin_deploy::Deployment;
use dunlin_state::model::GitQuestion;
use serde_json::json;
use std::path::Path;

use super::checkout::Checkout;

/// The parameter of a choice whose value is a [`GitQuestion`] in JSON.
pub(crate) const QUESTION: &str = "question";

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
            GitQuestion::EmptyFile,
            leftover(checkout, deployment, snapshot),
        ),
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

/// The engine has made an empty file for each mount within a folder of the host, and that file stays.
fn leftover(checkout: &Checkout, deployment: &Deployment, snapshot: &Snapshot) -> Option<String> {
    let home = checkout.project.managed_home();
    deployment.request.services.iter().find_map(|new| {
let mut gone = snapshot.service(&new.service)?.spec.configs.iter().filter(|old| new.spec.configs.iter().all(|kept| kept.target != old.target));
let file = gone.find(|old| new.spec.volumes.iter().any(|mount| Path::new(&mount.source).starts_with(&home) && Path::new(&old.target).starts_with(&mount.target)))?;
Some(format!("the deleted {} would stay in {} as an empty file, because its folder is writable; mount that folder with :ro", file.target, new.service)) })
}
