//! What a command has asked of one service, and whether the cluster's answer fulfils it.

use dunlin_api::{ServiceProgress, ServiceQuery};
use dunlin_state::model::{ProjectKey, ServiceKey};

use crate::context::Context;

#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(super) service: ServiceKey,
    pub(super) revision: Option<String>,
    pub(super) wanted: Option<u32>,
    pub(super) started: bool,
    pub(super) is_new: bool,
    /// The revision that a deploy has found.
    found: Option<String>,
    pub(super) is_rollback: bool,
    is_restart: bool,
    /// Set if the command is a deploy of this project.
    project: Option<ProjectKey>,
}

impl Target {
    /// Waits for the service's current specification and scale.
    pub(crate) fn new(service: ServiceKey) -> Self {
        Self {
            service,
            revision: None,
            wanted: None,
            started: false,
            is_new: false,
            found: None,
            is_rollback: false,
            is_restart: false,
            project: None,
        }
    }

    /// Waits for this revision, so that older answers do not count.
    #[must_use]
    pub(crate) fn of_revision(mut self, revision: String) -> Self {
        self.revision = Some(revision);
        self
    }

    /// Waits for this number of replicas, so that older answers do not count.
    #[must_use]
    pub(crate) fn of_scale(mut self, replicas: u32) -> Self {
        self.wanted = Some(replicas);
        self
    }

    #[must_use]
    pub(crate) fn of_rollback(mut self) -> Self {
        self.is_rollback = true;
        self
    }

    #[must_use]
    pub(crate) fn of_restart(mut self) -> Self {
        self.is_restart = true;
        self
    }

    #[must_use]
    pub(crate) fn of_project(mut self, project: Option<ProjectKey>) -> Self {
        self.project = project;
        self
    }

    /// The command that ends the change. After a restart, `rollback` would go to an earlier version.
    pub(super) async fn way_back(&self, context: &Context) -> String {
        if let Some(project) = &self.project {
            return project_way_back(project, context).await;
        }
        let key = self.service.template();
        // Another project may have a service of this name.
        let whole = if key.namespace() == ServiceKey::DEFAULT_NAMESPACE {
            context.display(&key)
        } else {
            key.to_string()
        };
        if self.is_restart {
            format!("`dunlin rollout abort {whole}`")
        } else {
            format!("`dunlin rollback {whole}`")
        }
    }

    /// Waits for at least one replica, so that older answers do not count.
    #[must_use]
    pub(crate) fn started(mut self) -> Self {
        self.started = true;
        self
    }

    /// Marks the service as new unless the cluster had it before the change.
    #[must_use]
    pub(crate) fn new_unless_in(mut self, request: &dunlin_api::DeployRequest) -> Self {
        self.found = request.decided_on.get(&self.service).cloned().flatten();
        self.is_new = self.found.is_none();
        self
    }

    /// Whether the command has begun an update. The cluster then ends it if it fails.
    pub(super) fn is_update(&self) -> bool {
        !self.is_new && self.revision.is_some() && self.revision != self.found
    }

    /// Why the target will not be reached, if that is known. A halted or undone rollout matters to a deploy, but not to
    /// a start or a scale change. After a rollback the target is the earlier revision, so the undone rollout is no
    /// failure.
    pub(super) fn why_in_vain<'p>(&self, progress: &'p ServiceProgress) -> Option<&'p String> {
        if self.revision.is_none() {
            let hook = progress
                .halted
                .as_ref()
                .filter(|_| self.awaits_hook(progress));
            return progress
                .stuck
                .as_ref()
                .or(hook)
                .filter(|_| self.is_about(progress));
        }
        let undone = progress.undone.as_ref();
        let undone = undone.filter(|_| self.revision.as_ref() != Some(&progress.revision));
        progress.halted.as_ref().or(undone)
    }

    pub(super) fn is_reached(&self, progress: &ServiceProgress) -> bool {
        let there = match self.revision {
            Some(_) => {
                (progress.converged || progress.unconfirmed.is_some())
                    && self.why_in_vain(progress).is_none()
            }
            None => progress.settled && !self.awaits_hook(progress),
        };
        there && self.is_about(progress)
    }

    /// A start repeats a failed hook, so it waits for it. A change of scale does not.
    fn awaits_hook(&self, progress: &ServiceProgress) -> bool {
        self.started && progress.awaits_hook
    }

    /// Whether all replicas are ready, but no node can open one of the published ports.
    pub(super) fn lacks_port(&self, progress: &ServiceProgress) -> bool {
        let runs = progress.ready >= progress.wanted && progress.updated >= progress.wanted;
        runs && self.is_about(progress) && progress.closed_ports.iter().any(|p| p.everywhere)
    }

    /// Whether the answer is about the change that this command made.
    pub(super) fn is_about(&self, progress: &ServiceProgress) -> bool {
        self.revision
            .as_ref()
            .is_none_or(|r| *r == progress.revision)
            && self
                .wanted
                .is_none_or(|w| w == progress.per_site.unwrap_or(progress.wanted))
            && (!self.started || progress.wanted > 0 || progress.idle)
    }
}

/// The command that undoes the last deploy of a project.
pub(crate) async fn project_way_back(project: &ProjectKey, context: &Context) -> String {
    let services = context.client.services(&ServiceQuery::within(None)).await;
    let services = services.unwrap_or_default();
    let keys = services.iter().map(|one| &one.service);
    project.way_back(keys).to_string()
}
