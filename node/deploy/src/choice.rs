//! A deploy of selected services of a file: the named ones and their dependencies. All other services stay unchanged,
//! even if the file has changed them.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use dunlin_compose::{Choice, Project, ProjectService};
use dunlin_state::model::ItemKind;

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
