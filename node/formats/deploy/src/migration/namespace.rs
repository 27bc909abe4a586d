//! Releases without projects put all services and volumes into the namespace `default`. They are updated in place.

use dunlin_api::KnownService;
use dunlin_compose::ProjectService;
use dunlin_state::model::{ServiceKey, ServiceSpec};

use crate::Refusal;
use crate::ownership::judge::{DeployContext, is_same};

/// Whether the services or data that an earlier release put into `default` belong to this project.
pub(crate) fn is_in_default(deploy: &DeployContext<'_>) -> Result<bool, Refusal> {
    let default = ServiceKey::DEFAULT_NAMESPACE;
    let pairs = deploy
        .pairs(default)
        .filter(|(known, _)| known.project().is_none());
    let pairs: Vec<(&KnownService, &ProjectService)> = pairs.collect();
    if pairs.is_empty() {
        return Ok(deploy.has_data_in(default));
    }
    let has_own = |spec: &ServiceSpec| {
        spec.volumes
            .iter()
            .any(|mount| deploy.own_key(mount).is_some())
    };
    let is_certain = pairs.len() == deploy.project.services.len()
        || pairs.iter().any(|(known, _)| has_own(&known.spec))
        || deploy.has_data_in(default);
    if is_certain && pairs.iter().all(|(known, ours)| is_same(&known.spec, ours)) {
        return Ok(true);
    }
    // A caller that names the project means a separate one, unless these services have its data.
    if deploy.is_named && !pairs.iter().any(|(known, _)| has_own(&known.spec)) {
        return Ok(false);
    }
    let names: Vec<&str> = pairs
        .iter()
        .map(|(known, _)| known.service.name())
        .collect();
    let project = &deploy.project.name;
    let owner = pairs
        .iter()
        .find_map(|(known, ours)| deploy.owner(&known.spec, ours));
    let message = format!(
        "an earlier release has put {} into the namespace '{default}', and it is not clear whether they \
             belong to project '{project}'; nothing was changed",
        listed(&names)
    );
    let refusal = Refusal::new(message);
    let anew = "makes new ones beside them";
    Err(match owner {
        Some(owner) => refusal
            .project(&owner, "updates them with their volumes")
            .project(project, anew),
        None if deploy.is_named => refusal.namespace(default, "updates them"),
        None => refusal
            .namespace(default, "updates them")
            .project(project, anew),
    })
}

/// The note for the first deploy that finds its project in `default`.
pub(crate) fn note_of_default(project: &str) -> String {
    let default = ServiceKey::DEFAULT_NAMESPACE;
    format!(
        "project '{project}' stays in the namespace '{default}', where an earlier release put it"
    )
}

fn listed(names: &[&str]) -> String {
    let names: Vec<String> = names.iter().map(|name| format!("'{name}'")).collect();
    names.join(", ")
}
