//! The older copies of volumes, for `dunlin volume rm --older` and `export --at`.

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
    let aside = volume.aside.iter().map(|aside| &aside.node_name);
    in_place(volume).chain(aside).collect()
}

fn in_place(volume: &Volume) -> impl Iterator<Item = &String> {
    let copies = volume.copies.iter();
    let older = copies.filter(|copy| copy.used && !(copy.counts || copy.own || copy.moved));
    older.map(|copy| &copy.node_name)
}

/// Refuses to go back to a node's older copies if other volumes would get its standby copies of the current data.
pub(super) fn check_one_moment(
    volumes: &[VolumeId],
    node: Option<&str>,
    known: &[Volume],
) -> Result<(), Failure> {
    let Some(node) = node else {
        return Ok(());
    };
    let meant = || known.iter().filter(|one| volumes.contains(&one.volume));
    let older = meant().find(|one| in_place(one).any(|name| name == node));
    let current = meant().find(|one| {
        one.standbys.iter().any(|copy| copy.node_name == node)
            && one.copies.iter().all(|copy| copy.node_name != node)
    });
    let Some((older, current)) = older.zip(current).map(|(a, b)| (a.shown(), b.shown())) else {
        return Ok(());
    };
    Err(Failure::Refused {
        message: format!(
            "{node} has an older copy of {older}, but a recent copy of {current}; they do not fit together, so nothing was changed"
        ),
        hint: Some(format!(
            "`dunlin volume history {current}` lists its copies; `dunlin volume promote VOLUME --at ID --force` switches one volume"
        )),
    })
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
        let nodes = context.client.nodes().await?;
        if let Some(name) = node.filter(|name| nodes.iter().all(|node| node.name != *name)) {
            return Err(Failure::Refused {
                message: format!("no node is named '{name}'"),
                hint: Some("`dunlin volume ls` shows the nodes with older copies".to_owned()),
            });
        }
        let place = node.map_or_else(String::new, |node| format!(" on {node}"));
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
            hint: Some(
                "`dunlin volume ls` shows their ids, and --node takes a copy in place; removed or replaced data needs \
                 `dunlin rollback VOLUME --at ID` first"
                    .to_owned(),
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::NodeId;
    use serde_json::json;

    use super::*;

    /// A volume that is active on `a`. The node `b` has an older copy or a standby copy.
    fn volume(name: &str, is_older: bool) -> Volume {
        let node = NodeId::from_bytes([1; 32]);
        let copy = |name: &str| {
            json!({"node": node, "node_name": name, "reachable": true, "counts": name == "a", "used": true,
                "generation": 1, "since": 1, "at": 1})
        };
        let (copies, standbys) = match is_older {
            true => (vec![copy("a"), copy("b")], vec![]),
            false => (vec![copy("a")], vec![copy("b")]),
        };
        let volume = json!({"volume": name, "used_by": [], "copies": copies, "standbys": standbys});
        serde_json::from_value(volume).unwrap()
    }

    #[test]
    fn a_project_does_not_go_back_in_only_some_of_its_volumes() {
        for (files, db) in [(true, true), (true, false), (false, true), (false, false)] {
            let known = [volume("p/files", files), volume("p/db", db)];
            let volumes = known.clone().map(|one| one.volume);
            assert_eq!(
                check_one_moment(&volumes, Some("b"), &known).is_ok(),
                files == db
            );
        }
    }
}
