//! Decides which node fetches a git repository, and what becomes of its newest commit.

pub mod previews;
mod trial;

use dunlin_state::desired::{Aspect, Desired};
use dunlin_state::model::{
    GitCommit, GitPhase, GitQuestion, GitRecord, GitRun, GitSource, GitState, NodeId, ProjectKey,
};
use dunlin_trust::PublicKey;

use crate::engine::Engine;
use crate::images::rendezvous;

pub use crate::cluster::majority::Majority;
pub use crate::services::git::{source, sources, state};
pub use trial::{Trial, hindrance, trial};

const MAX_RUNS: usize = 10;

/// The beginning of the author of every deploy from git.
const AUTHOR: &str = "commit ";

pub const REMOVED: &str = "the project was removed, and this would bring it back without its deleted volumes; to keep their data, undo the removal first";

pub fn author(
    commit: &GitCommit,
    source: &GitSource,
    chooser: Option<&dunlin_state::model::GitOwner>,
) -> String {
    let chosen = chooser.map(|chooser| format!(", chosen by {}", chooser.name));
    format!(
        "{AUTHOR}{} for {}{}",
        commit.short(),
        source.owner.name,
        chosen.unwrap_or_default()
    )
}

/// The first node that is alive, has git and may deploy. Nodes that can build come before the others.
pub fn fetcher(engine: &Engine, project: &ProjectKey) -> Option<NodeId> {
    let roles = &engine.desired().trust.roles;
    let first = |builds: bool| {
        let able = engine.live_peers().filter(|register| {
            let (facts, record) = (
                &register.report.facts,
                roles.get(&PublicKey(*register.node.as_bytes())),
            );
            facts.devices.contains_key(GitRecord::FACT)
                && facts.engine.is_some() == builds
                && record.is_some_and(|record| record.role.may_write_in(GitRecord::NAMESPACE))
        });
        rendezvous(&GitRecord::id(project), able.map(|register| register.node))
    };
    first(true).or_else(|| first(false))
}

/// What has become of the services since the last deploy from git.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// Changes by people and rollbacks stay until the next commit.
    Kept,
    Removed,
    /// A commit that was deployed without a [`Majority`] has won a register.
    Overwritten,
}

pub fn since(engine: &Engine, state: &GitState) -> Since {
    let services = &engine.desired().services;
    if !state.revisions.is_empty() && !state.revisions.keys().any(|key| services.contains_key(key))
    {
        return Since::Removed;
    }
    let mut changed = state.revisions.iter().filter(|(key, revision)| {
        services
            .get(*key)
            .is_some_and(|now| now.revision != **revision)
    });
    let is_overwritten = changed.any(|(key, _)| {
        let entries = engine
            .history(key)
            .into_iter()
            .filter(|entry| entry.current && matches!(entry.aspect, Aspect::Spec | Aspect::Image));
        entries
            .max_by_key(|entry| entry.counter)
            .is_some_and(|entry| entry.author.starts_with(AUTHOR))
    });
    if is_overwritten {
        Since::Overwritten
    } else {
        Since::Kept
    }
}

/// The runs, with what has become of the last rollout.
pub fn runs(desired: &Desired, state: &GitState) -> Vec<GitRun> {
    let mut runs = state.runs.clone();
    let outcome = state.revisions.iter().find_map(|(key, revision)| {
        let service = desired.services.get(key)?;
        let (rollout, is_current) = (&service.rollout, service.revision == *revision);
        let is_undone = !is_current && rollout.is_rollback;
        match rollout.failure() {
            Some(_) if is_undone || (is_current && rollout.paused) => {
                Some((GitPhase::Failed, format!("the rollout of {key} has failed")))
            }
            None if rollout.is_undone_automatically() => None,
            _ => is_undone.then(|| (GitPhase::Superseded, format!("{key} was rolled back"))),
        }
    });
    if let Some((run, outcome)) = runs
        .iter_mut()
        .find(|run| run.phase == GitPhase::Deployed)
        .filter(|_| state.on_trial.is_empty())
        .zip(outcome)
    {
        (run.phase, run.reason) = outcome;
    }
    runs
}

/// Whether the branch's newest commit needs a run.
pub fn is_due(source: &GitSource, state: &GitState, head: &GitCommit, since: Since) -> bool {
    state.request != source.request
        || state.runs.first().is_none_or(|last| {
            *state.passed_over.as_ref().unwrap_or(&last.commit.id) != head.id
                || !last.phase.has_result()
                || (last.phase == GitPhase::Deployed && since == Since::Overwritten)
        })
}

/// The commit or tag to deploy in place of the branch's `newest` commit.
pub fn chosen<'a>(source: &'a GitSource, state: &'a GitState, newest: &str) -> Option<&'a str> {
    if !source.commit.is_empty() {
        return Some(&source.commit);
    }
    let stays = source.keeps_commit && state.passed_over.as_deref() == Some(newest);
    state
        .deployed
        .as_ref()
        .filter(|_| stays)
        .map(|commit| &*commit.id)
}

/// How the newest commit relates to the deployed one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ancestry {
    /// It is the same commit, or follows from it.
    Ahead,
    Behind,
    /// The branch was rewritten, or the fetched history is too short to tell.
    Unknown,
}

/// What a person has to approve before the commit is read, and why.
pub fn question(
    source: &GitSource,
    state: &GitState,
    (head, ancestry): (&GitCommit, Ancestry),
    since: Since,
) -> Option<(GitQuestion, String)> {
    let deployed = state.deployed.as_ref()?;
    let is_older =
        ancestry == Ancestry::Behind || (ancestry == Ancestry::Unknown && head.at <= deployed.at);
    let questions = [
        is_older.then(|| {
            (
                GitQuestion::Older,
                format!("it is older than the deployed commit {}", deployed.short()),
            )
        }),
        (since == Since::Removed).then(|| (GitQuestion::Removed, REMOVED.to_owned())),
    ];
    questions
        .into_iter()
        .flatten()
        .find(|(question, _)| !source.approves(head, *question))
}

/// Adds a run, and returns its number.
pub fn begin(
    source: &GitSource,
    state: &mut GitState,
    commit: GitCommit,
    node: String,
    at: u64,
) -> u64 {
    for run in &mut state.runs {
        let is_approved = run
            .question
            .is_some_and(|question| source.approves(&run.commit, question));
        run.phase = match run.phase {
            GitPhase::Running => GitPhase::Interrupted,
            GitPhase::Waiting if is_approved => GitPhase::Approved,
            GitPhase::Waiting => GitPhase::Superseded,
            ended => ended,
        };
    }
    let number = state
        .runs
        .first()
        .map_or(1, |last| last.number.saturating_add(1));
    state.runs.insert(
        0,
        GitRun {
            number,
            commit,
            at,
            node,
            ..GitRun::default()
        },
    );
    state.runs.truncate(MAX_RUNS);
    state.begun_for = source.request;
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(id: &str, at: u64) -> GitCommit {
        GitCommit {
            id: id.to_owned(),
            at,
            ..GitCommit::default()
        }
    }

    #[test]
    fn a_commit_is_tried_until_it_has_a_result() {
        let (source, mut state, head) = (GitSource::default(), GitState::default(), commit("a", 1));
        begin(&source, &mut state, head.clone(), "n1".to_owned(), 0);
        for (phase, since, expected) in [
            (GitPhase::Running, Since::Kept, true),
            (GitPhase::Interrupted, Since::Kept, true),
            (GitPhase::Deployed, Since::Kept, false),
            (GitPhase::Deployed, Since::Removed, false),
            (GitPhase::Deployed, Since::Overwritten, true),
            (GitPhase::Failed, Since::Overwritten, false),
            (GitPhase::Waiting, Since::Kept, false),
        ] {
            state.runs[0].phase = phase;
            assert_eq!(
                is_due(&source, &state, &head, since),
                expected,
                "{phase:?} {since:?}"
            );
            assert!(is_due(&source, &state, &commit("b", 1), since));
        }
    }

    #[test]
    fn ancestry_counts_before_time_and_an_approval_for_one_commit() {
        let state = GitState {
            deployed: Some(commit("a", 5)),
            ..GitState::default()
        };
        let source = GitSource {
            approved: vec![("yes".to_owned(), GitQuestion::Older)],
            ..GitSource::default()
        };
        for (id, at, ancestry, asks) in [
            ("b", 1, Ancestry::Ahead, false),
            ("b", 9, Ancestry::Behind, true),
            ("b", 9, Ancestry::Unknown, false),
            ("b", 5, Ancestry::Unknown, true),
            ("yes", 1, Ancestry::Behind, false),
        ] {
            assert_eq!(
                question(&source, &state, (&commit(id, at), ancestry), Since::Kept).is_some(),
                asks,
                "{id} {at} {ancestry:?}"
            );
        }
    }
}
