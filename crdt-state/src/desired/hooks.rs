//! Selects the current run of a deploy hook.
//!
//! Hooks are not part of the revision, so the name of a hook's run includes a retry number. A run that has succeeded or
//! is still running keeps its number regardless of the rollout: a migration must not run twice because a user promoted
//! a canary. A failed hook gets the next number when a user next resumes or deploys, and so does a hook with a changed
//! command.

use serde::{Deserialize, Serialize};

use super::snapshot::Service;
use crate::model::{Hook, Hooks, MAX_TRIES, Outcome, RunId, ServiceSpec};

/// Retries of a revision's deploy hooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tries {
    pub pre: u32,
    pub post: u32,
}

impl Tries {
    pub(super) fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

impl Service {
    /// The run of the pre-deploy hook, if there is one. A rollback has none.
    pub fn pre_hook(&self) -> Option<RunId> {
        let hooks = self.spec.hooks.as_deref()?;
        let due = hooks.pre_deploy.is_some() && !self.rollout.is_rollback && self.has_runs();
        due.then(|| RunId::Pre(self.revision.clone(), self.rollout.hooks.pre))
    }

    pub fn post_hook(&self) -> Option<RunId> {
        let hooks = self.spec.hooks.as_deref()?;
        let due = hooks.post_deploy.is_some() && !self.rollout.is_rollback && self.has_runs();
        due.then(|| RunId::Post(self.revision.clone(), self.rollout.hooks.post))
    }

    /// The hooks' retry numbers after a user has resumed the rollout, or has deployed the same revision with `spec`.
    pub(super) fn next_tries(&self, spec: &ServiceSpec) -> Tries {
        let Tries { pre, post } = self.rollout.hooks;
        let changed = |hook: fn(&Hooks) -> &Option<Hook>| {
            let command = |spec: &ServiceSpec| {
                let hook = hook(spec.hooks.as_deref()?).as_ref()?;
                Some(hook.command.clone())
            };
            command(&self.spec) != command(spec)
        };
        let failed = |run: RunId| {
            let result = self.jobs.runs.get(&run).and_then(|run| run.result.as_ref());
            result.is_some_and(|result| result.outcome != Outcome::Succeeded)
        };
        let next = |tries: u32, again: bool| match again {
            true => tries.saturating_add(1) % MAX_TRIES,
            false => tries,
        };
        let (before, after) = (
            failed(RunId::Pre(self.revision.clone(), pre)),
            failed(RunId::Post(self.revision.clone(), post)),
        );
        Tries {
            pre: next(pre, before || changed(|hooks| &hooks.pre_deploy)),
            post: next(post, after || changed(|hooks| &hooks.post_deploy)),
        }
    }
}
