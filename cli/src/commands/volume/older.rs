//! The older copies of volumes, for `dunlin volume rm --older` and `export --at`.
//!
//! A daemon of release 0.4.0 ignores both options, and would take the active data. So each request names only what the
//! same daemon has listed as an older copy.

use std::collections::BTreeSet;

use dunlin_api::{Volume, VolumeAside, VolumeQuery};
use dunlin_state::model::VolumeId;

use crate::context::Context;
use crate::failure::Failure;

pub(super) fn state(aside: &VolumeAside) -> String {
    format!("an older copy, set aside as {}", aside.id)
}

/// The names of the nodes that have older copies of a volume.
fn nodes(volume: &Volume) -> BTreeSet<&String> {
    let copies = volume.copies.iter();
    let older = copies.filter(|copy| copy.used && !(copy.counts || copy.own || copy.moved));
    let aside = volume.aside.iter().map(|aside| &aside.node_name);
    older.map(|copy| &copy.node_name).chain(aside).collect()
}

/// The older copies of a project or a volume, each with the name of its node.
pub(super) async fn find(
    text: &str,
    node: Option<&str>,
    context: &mut Context,
) -> Result<Vec<(VolumeId, Option<String>)>, Failure> {
    let mut volumes = context.client.volumes(&VolumeQuery::default()).await?;
    let known = volumes.iter().map(|one| one.volume.clone()).collect();
    match super::coverage::project(text, &known, context) {
        Some(project) => volumes.retain(|one| one.volume.namespace() == project),
        None => volumes = vec![context.client.volume(&context.volume(text).await?).await?],
    }
    if volumes.is_empty() {
        return Err(Failure::Refused {
            message: format!("no project or volume is named '{text}'"),
            hint: Some("`dunlin volume ls` lists the volumes of all namespaces".to_owned()),
        });
    }
    let mut found = Vec::new();
    for volume in &volumes {
        let meant = nodes(volume).into_iter();
        let meant = meant.filter(|name| node.is_none_or(|node| node == name.as_str()));
        found.extend(meant.map(|name| (volume.volume.clone(), Some(name.clone()))));
    }
    if found.is_empty() {
        let place = node.map_or_else(String::new, |node| format!(" on a node named {node}"));
        let text = format!("{text} has no older copies{place}");
        context.out.note(text)?;
    }
    Ok(found)
}

pub(super) async fn check_id(
    volume: &VolumeId,
    id: &str,
    context: &mut Context,
) -> Result<(), Failure> {
    let listed = context.client.volumes(&VolumeQuery::default()).await?;
    let own = listed.iter().filter(|one| one.volume == *volume);
    let mut aside = own.flat_map(|one| &one.aside);
    match aside.any(|aside| aside.id.starts_with(id)) {
        true => Ok(()),
        false => Err(Failure::Refused {
            message: format!("no older copy of volume {volume} was set aside as '{id}'"),
            hint: Some("`dunlin volume ls` shows the ids; --node takes other copies".to_owned()),
        }),
    }
}
