//! Compares the configs of a plan with those that are deployed.

use dunlin_api::{DeployService, changed_lines};
use dunlin_base::Caller;
use dunlin_state::desired::Desired;
use dunlin_state::model::{ItemKey, ItemKind};

use super::decide::Decided;

/// Comparing one takes up to 100 ms.
const MAX_FILES: usize = 16;

pub(super) fn add(decided: &mut Decided, desired: &Desired, caller: &Caller) {
    let changed = decided.changes.iter_mut().zip(&decided.items);
    let changed = changed.filter(|(item, _)| item.changed && item.kind == ItemKind::Config);
    for (item, (_, _, new)) in changed.take(MAX_FILES) {
        if item.is_new {
            let mut services = decided.deployment.request.services.iter();
            item.replaces = services.find_map(|one| mounted_instead(one, &item.name, desired));
        }
        let old = desired
            .items
            .configs
            .get(item.replaces.as_ref().unwrap_or(&item.name))
            .filter(|old| !old.is_mounted_file() || caller.reads_variables(item.name.namespace()));
        if let (Some(Ok(old)), Ok(new)) = (
            old.map(|old| str::from_utf8(&old.stored)),
            str::from_utf8(&new.stored),
        ) {
            item.lines = changed_lines(old, new);
        }
    }
}

/// The config that the deployed service has at the path where it would get `new`.
fn mounted_instead(planned: &DeployService, new: &ItemKey, desired: &Desired) -> Option<ItemKey> {
    let mount = planned
        .spec
        .configs
        .iter()
        .find(|mount| mount.source == new.name())?;
    let mut deployed = desired.services.get(&planned.service)?.spec.configs.iter();
    let old = deployed.find(|old| old.target == mount.target && !old.target.is_empty())?;
    ItemKey::new(new.namespace(), &old.source).ok()
}
