//! A deploy of selected services of a file: the named ones and their dependencies. All other services stay unchanged,
//! even if the file has changed them.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use dunlin_api::Snapshot;
use dunlin_compose::{Choice, Project, ProjectService};
use dunlin_state::model::{ItemKind, ServiceKey};

use crate::Refusal;

/// Removes the services that were not selected from the project.
pub fn choose(project: &mut Project, choice: &Choice) -> Result<(), Refusal> {
    let chosen = choice.of(project).map_err(|name| {
        let names = project.services.iter().map(|s| s.written.name.as_str());
        let names: Vec<&str> = names.collect();
        let message = format!("the file has no service '{name}'; nothing was changed");
        Refusal::of_request(message).hint(format!("it has {}", names.join(", ")))
    })?;
    let services = std::mem::take(&mut project.services).into_iter();
    let (kept, left): (Vec<ProjectService>, Vec<ProjectService>) =
        services.partition(|service| chosen.contains(&service.key));
    let left = left.into_iter().map(|service| service.key);
    project.origin.left_out.extend(left);
    project.services = kept;
    keep_used_items(project);
    Ok(())
}

/// With `--no-deps` a service starts although the services that it depends on do not run.
pub(crate) fn ignore_idle_dependencies(project: &mut Project, snapshot: &Snapshot) {
    let chosen = BTreeSet::from_iter(project.services.iter().map(|one| one.key.clone()));
    let runs = |key: &ServiceKey| {
        chosen.contains(key) || snapshot.service(key).is_some_and(|known| known.running)
    };
    for service in &mut project.services {
        let awaited = service
            .spec
            .depends_on
            .iter()
            .filter(|needs| runs(&needs.service));
        service.spec.depends_on = awaited.cloned().collect();
    }
}

/// Keeps only the secrets and configs of selected services, so that other services see no changed content.
fn keep_used_items(project: &mut Project) {
    let specs = project.services.iter().map(|service| &service.spec);
    let used: BTreeSet<(ItemKind, String)> = specs
        .flat_map(|spec| spec.item_sources())
        .map(|(kind, source)| (kind, source.to_owned()))
        .collect();
    let is_used = |kind, name: &str| used.contains(&(kind, name.to_owned()));
    project
        .items
        .retain(|item| is_used(item.kind, item.key.name()));
}
