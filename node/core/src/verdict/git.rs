//! Commits that do not reach their projects.

use dunlin_state::desired::Desired;
use dunlin_state::model::{GitPhase, Level, ProjectKey, advice};

use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::cluster::majority::Majority;
use crate::services::git::{sources, state};

/// Milliseconds for which a git server may be away without an alert.
const AWAY_MS: u64 = 300_000;

pub(super) fn faults(view: &ClusterView) -> impl Iterator<Item = Fault> {
    let mut is_cut_off = None;
    sources(&view.desired)
        .filter(|source| source.preview_of.is_none())
        .filter_map(move |source| {
            let is_cut_off = *is_cut_off.get_or_insert_with(|| !Majority::of(view).is_alive());
            of(&view.desired, &source.project, is_cut_off)
        })
}

fn of(desired: &Desired, project: &ProjectKey, is_cut_off: bool) -> Option<Fault> {
    let state = state(desired, project);
    // The alert stays open while the next commit is built.
    let last = state.runs.into_iter().find(|run| run.phase.has_result());
    let (title, reason, next, after) = match (state.fault, last) {
        _ if is_cut_off => (
            format!("new commits of {project} wait"),
            Majority::LACKING.to_owned(),
            advice!(
                "start or remove the lost nodes; if they are off, {} deploys without them",
                DeployAlone(project)
            ),
            AWAY_MS,
        ),
        (Some((reason, _)), _) => (
            format!("the repository of {project} cannot be fetched"),
            reason,
            advice!(
                "check its server; {} changes its settings",
                GitSettings(project)
            ),
            AWAY_MS,
        ),
        (None, Some(run)) if matches!(run.phase, GitPhase::Waiting | GitPhase::Failed) => {
            let (what, next) = match run.phase {
                GitPhase::Waiting => (
                    "needs approval",
                    advice!("{}, or push another commit", ApproveCommit(project)),
                ),
                _ => (
                    "was not deployed",
                    advice!("see {}, and push a fix", CommitLog(project)),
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
    // Each commit that fails may have done its own harm.
    fault.renews_alert = after == 0;
    fault.namespace = Some(project.namespace.clone());
    Some(fault.after(after).next(next))
}
