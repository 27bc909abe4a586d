//! Decides which branches get a preview.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{GitSource, Previews, ProjectKey, is_branch_among};

use crate::engine::Engine;

pub struct Changes {
    /// The previews whose branch has moved or is gone.
    pub outdated: Vec<ProjectKey>,
    pub new: Vec<GitSource>,
}

/// `branches` has the commit of each branch but the project's own. The cluster has room for `most` repositories.
pub fn changes(
    engine: &Engine,
    source: &GitSource,
    branches: &BTreeMap<String, String>,
    most: usize,
) -> Changes {
    let (desired, volumes) = (engine.desired(), engine.volumes());
    let all = Vec::from_iter(super::sources(desired));
    let own = all
        .iter()
        .filter(|other| other.preview_of.as_ref() == Some(&source.project));
    let room = (source.previews.max as usize)
        .saturating_sub(own.clone().count())
        .min(most.saturating_sub(all.len()));
    let outdated = own.filter(|preview| {
        let runs = super::state(desired, &preview.project).runs;
        runs.first().map(|last| &last.commit.id) != branches.get(&preview.branch)
    });

    // The end of a preview empties its namespace, so it must have been empty.
    let mut used = BTreeSet::from_iter(all.iter().map(|other| &*other.project.namespace));
    used.extend(desired.services.keys().map(|key| key.namespace()));
    used.extend(
        desired
            .items
            .secrets
            .keys()
            .chain(desired.items.configs.keys())
            .map(|key| key.namespace()),
    );
    used.extend(
        volumes
            .iter()
            .filter(|copy| copy.counts)
            .map(|copy| copy.held.volume.namespace()),
    );
    let wanted = branches
        .keys()
        .filter(|branch| is_branch_among(&source.previews.branches, branch));
    let wanted = wanted.map(|branch| GitSource {
        project: Previews::project(&source.project, branch),
        branch: branch.clone(),
        every_ms: source.every_ms,
        preview_of: Some(source.project.clone()),
        request: 1,
        ..GitSource::default()
    });
    Changes {
        outdated: outdated.map(|preview| preview.project.clone()).collect(),
        new: wanted
            .filter(|new| !used.contains(&*new.project.namespace))
            .take(room)
            .collect(),
    }
}
