//! Reads the repositories that projects follow, and the state of each, from desired state.

use dunlin_state::desired::Desired;
use dunlin_state::model::{GitRecord, GitSource, GitState, ProjectKey};

pub fn sources(desired: &Desired) -> impl Iterator<Item = GitSource> {
    let stored = desired
        .items
        .configs
        .iter()
        .filter(|(key, _)| GitRecord::of(key) == Some(GitRecord::Source));
    stored.filter_map(|(_, item)| GitSource::read(&item.stored))
}

pub fn source(desired: &Desired, project: &ProjectKey) -> Option<GitSource> {
    GitSource::read(
        &desired
            .items
            .configs
            .get(&GitRecord::Source.key(project))?
            .stored,
    )
}

pub fn state(desired: &Desired, project: &ProjectKey) -> GitState {
    let item = desired.items.configs.get(&GitRecord::State.key(project));
    item.and_then(|item| GitState::read(&item.stored))
        .unwrap_or_default()
}
