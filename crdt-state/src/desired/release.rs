//! The mark that ties together the rollouts which one deploy of a project has begun.

use serde::{Deserialize, Serialize};

use super::snapshot::{Desired, Rollout};
use crate::model::{Action, ActionKind, ProjectKey, ServiceKey};

/// It is part of the rollout and not of the specification, so it changes no revision, and the next change of the
/// service ends it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Release {
    /// The same for all services that the deploy has changed.
    pub id: String,
    /// Whether a failed update goes back although the file names no `failure_action`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub goes_back: bool,
}

impl Rollout {
    /// Whether this is the way back from a failed update, its own or that of its release. Undoing it would deploy the
    /// failed version again.
    pub fn is_undone_automatically(&self) -> bool {
        self.is_rollback
            && self.groups.is_empty()
            && (self.release.is_some() || self.reason_is_own_failure())
    }

    /// A rollback that a user has asked for may fail too, and then pauses.
    fn reason_is_own_failure(&self) -> bool {
        !self.paused && self.failure().is_some()
    }
}

impl Desired {
    /// The command that undoes a service's last update. It names the project only if a deploy of the project made that
    /// update; otherwise it would undo an earlier one.
    pub fn way_back(&self, key: &ServiceKey) -> Action {
        let key = key.template();
        let service = self.services.get(&key);
        let service = service.filter(|service| service.rollout.release.is_some());
        match service.and_then(|known| ProjectKey::of(&key, known.spec.policy.project.as_deref())) {
            Some(project) => self.project_way_back(&project),
            None => ActionKind::RollBack.of(key),
        }
    }

    pub fn project_way_back(&self, project: &ProjectKey) -> Action {
        project.way_back(self.services.keys())
    }
}
