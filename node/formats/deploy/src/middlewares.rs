//! Middlewares that labels of the project name and services of other projects define, such as `authelia@docker`.

use dunlin_api::Snapshot;
use dunlin_compose::{self as compose, Project};
use dunlin_state::model::{ServiceKey, ServiceSpec};

use crate::decide::shown;

/// Reads the labels again with those middlewares, and reports which services define them.
pub(crate) fn borrow(project: &mut Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    if !compose::lacks_middlewares(project) {
        return;
    }
    let others = snapshot.services.iter();
    let others = others.filter(|known| known.service.namespace() != project.namespace);
    let others: Vec<(ServiceKey, ServiceSpec)> = others
        .map(|known| (known.service.clone(), known.spec.clone()))
        .collect();
    let owners = compose::borrow_middlewares(project, &others);
    let used = |name: &String| {
        let mut labels = project.services.iter().flat_map(|s| &s.spec.labels);
        labels.any(|(key, value)| key.ends_with(".middlewares") && value.contains(name.as_str()))
    };
    for (name, owner) in owners.iter().filter(|(name, _)| used(name)) {
        let owner = shown(owner, project);
        notes.push(format!("the middleware '{name}' is that of {owner}"));
    }
}
