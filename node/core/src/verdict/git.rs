//! Commits that do not reach their projects.

use dunlin_state::desired::Desired;
use dunlin_state::model::{GitPhase, Level, ProjectKey};

use super::{Fault, rule};
use crate::git::{sources, state};

/// Milliseconds for which a git server may be away without an alert.
const AWAY_MS: u64 = 300_000;

pub(super) fn faults(desired: &Desired) -> impl Iterator<Item = Fault> {
    sources(desired).filter_map(|source| of(desired, &source.project))
}

fn of(desired: &Desired, project: &ProjectKey) -> Option<Fault> {
    let state = state(desired, project);
    // The alert stays open while the next commit is built.
    let last = state.runs.into_iter().find(|run| run.phase.has_result());
    let (title, reason, next, after) = match (state.fault, last) {
        (Some((reason, _)), _) => (
            format!("the repository of {project} cannot be fetched"),
            reason,
            format!("check its server; `dunlin git update {project}` changes its settings"),
            AWAY_MS,
        ),
        (None, Some(run)) if run.phase != GitPhase::Deployed => {
            let (what, next) = match run.phase {
                GitPhase::Waiting => (
                    "needs approval",
                    format!("`dunlin git approve {project}`, or push another commit"),
                ),
                _ => (
                    "was not deployed",
                    format!("see `dunlin git log {project}`, and push a fix"),
                ),
            };
            (
                format!("commit {} of {project} {what}", run.commit.short()),
                run.reason,
                next,
                0,
            )
        }
        (None, _) => return None,
    };
    let name = format!(
        "{}/{}/{}",
        rule::GIT_FAILED,
        project.namespace,
        project.name
    );
    let mut fault = Fault::new(name, Level::Warning, title);
    fault.finding.reason = reason;
    fault.namespace = Some(project.namespace.clone());
    Some(fault.after(after).next(next))
}
