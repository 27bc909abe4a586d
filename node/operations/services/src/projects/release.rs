//! Marks the rollouts that a deploy of a project begins as one release.

use dunlin_api::DeployRequest;
use dunlin_state::desired::{Command, Release, RolloutChange, revision_of};
use dunlin_state::model::{ContentId, DockerRecord, ServiceSpec};

use super::Terms;

/// The front of a deploy, as far as it decides what follows a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum ReleaseKind {
    #[default]
    Deploy,
    /// `dunlin compose up`, which must not end with 0 and then serve the old version.
    Compose,
    Commit,
    /// A rollback of the project. It is no release, since its failure must not bring the undone version back.
    Rollback,
}

impl ReleaseKind {
    pub(super) fn of(terms: &Terms) -> Self {
        if terms.restores.is_some() {
            Self::Rollback
        } else if terms.repository.is_some() {
            Self::Commit
        } else if terms.submitted.iter().any(|query| query.keeps_failed) {
            Self::Compose
        } else {
            Self::Deploy
        }
    }

    /// Adds to the commands for each service of the request. They act only on the services that they concern.
    pub(super) fn mark(self, units: &mut [Vec<Command>], request: &DeployRequest) {
        if request.project.is_none() {
            return;
        }
        let id = id_of(request);
        for (unit, one) in units.iter_mut().zip(&request.services) {
            let join = RolloutChange::Join(Release {
                id: id.clone(),
                goes_back: self == Self::Deploy && is_of_compose(&one.spec),
            });
            let changes = match self {
                Self::Deploy | Self::Compose => vec![join, RolloutChange::Accept],
                Self::Commit => vec![join, RolloutChange::Unattended, RolloutChange::Withdrawn],
                Self::Rollback => vec![RolloutChange::Accept],
            };
            unit.extend(changes.into_iter().map(|change| Command::Rollout {
                service: one.service.clone(),
                revision: None,
                change,
            }));
        }
    }
}

/// Swarm and Kubernetes leave a failed update in place.
fn is_of_compose(spec: &ServiceSpec) -> bool {
    !spec.is_of_kubernetes() && !spec.labels.contains_key(DockerRecord::STACK)
}

/// A deploy has the id of an earlier one only if it makes the same step from the same revisions.
fn id_of(request: &DeployRequest) -> String {
    let mut steps = String::new();
    for one in &request.services {
        let before = request.decided_on.get(&one.service).cloned().flatten();
        steps += one.service.name();
        steps += &before.unwrap_or_default();
        steps += &revision_of(&one.spec);
    }
    format!("{:.16}", ContentId::of(steps.as_bytes()).to_string())
}
