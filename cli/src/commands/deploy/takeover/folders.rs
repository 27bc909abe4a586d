//! Finds folders of this host that the file has turned into volumes.
//!
//! `./postgres:/var/lib/postgresql/data` ties a database to one host, while `postgres:/var/lib/postgresql/data` can be
//! backed up and moved. Without the folder's files, the database would start empty.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{MountKind, VolumeMount};

use super::find::{Found, Move, place, slot};
use crate::context::Context;
use crate::failure::Failure;

/// Finds the non-empty folders that deployed services mount where the file now has new volumes.
pub(super) fn find(
    project: &Project,
    snapshot: &Snapshot,
    context: &Context,
) -> Result<Option<Found>, Failure> {
    let mut moves = BTreeMap::new();
    for service in &project.services {
        let Some(before) = snapshot.service(&service.key) else {
            continue;
        };
        for one in moves_of(service, before, snapshot) {
            let is_here = context.client.host().socket().is_some() && is_on(before, snapshot);
            if !is_here {
                return Err(elsewhere(&one, before, snapshot));
            }
            if has_files(Path::new(&one.from)) {
                moves.entry(one.to.clone()).or_insert(one);
            }
        }
    }
    let moves: Vec<Move> = moves.into_values().collect();
    if moves.is_empty() {
        return Ok(None);
    }
    let writes = |known: &&KnownService| {
        let mut binds = known
            .spec
            .volumes
            .iter()
            .filter(|mount| mount.kind().is_bind());
        known.running
            && binds.any(|mount| {
                let path = Path::new(&mount.source);
                let mut folders = moves.iter().map(|one| Path::new(&one.from));
                folders.any(|folder| path.starts_with(folder) || folder.starts_with(path))
            })
    };
    let services = snapshot.services.iter().filter(writes);
    Ok(Some(Found {
        is_ours: true,
        services: services.map(|known| known.service.clone()).collect(),
        moves,
        ..Found::default()
    }))
}

fn moves_of<'s>(
    service: &'s ProjectService,
    before: &'s KnownService,
    snapshot: &'s Snapshot,
) -> impl Iterator<Item = Move> + 's {
    let is_named = |mount: &&VolumeMount| mount.kind() == MountKind::Named;
    let named = service.spec.volumes.iter().filter(is_named);
    named.filter_map(move |mount| {
        let mut binds = before
            .spec
            .volumes
            .iter()
            .filter(|mount| mount.kind().is_bind());
        let folder = binds.find(|bind| place(&bind.target) == place(&mount.target))?;
        let to = mount.volume(&slot(service, 1))?;
        let is_new = !snapshot.volumes.iter().any(|known| known.volume == to);
        is_new.then(|| Move {
            to,
            from: folder.source.clone(),
            shown: folder.source.clone(),
        })
    })
}

/// Whether the service runs on this host, or is tied to it.
fn is_on(service: &KnownService, snapshot: &Snapshot) -> bool {
    let this = snapshot.nodes.iter().find(|node| node.this);
    this.is_some_and(|this| {
        let id = this.id.to_string();
        let mut constraints = service.spec.placement.constraints.iter();
        let mut copies = snapshot
            .volumes
            .iter()
            .filter(|one| {
                one.volume.kind().is_host_volume() && one.used_by.contains(&service.service)
            })
            .flat_map(|one| &one.copies);
        service.nodes.contains(&this.id)
            || copies.any(|copy| copy.counts && copy.node == this.id)
            || constraints.any(|c| c.key().eq_ignore_ascii_case("node.id") && c.value() == id)
    })
}

/// A folder that the user may not read counts as non-empty; the engine can read it.
fn has_files(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

fn elsewhere(one: &Move, service: &KnownService, snapshot: &Snapshot) -> Failure {
    let nodes = snapshot.nodes.iter();
    let names = nodes.filter(|node| service.nodes.contains(&node.id));
    let names: Vec<&str> = names.map(|node| node.name.as_str()).collect();
    let place = match names.is_empty() {
        true => "another host".to_owned(),
        false => names.join(", "),
    };
    Failure::Refused {
        message: format!(
            "the files for the new volume {} are in {} on {place}; nothing was changed",
            one.to, one.from
        ),
        hint: Some(
            "deploy on that host with --take-over, which copies them; --fresh begins with an empty volume"
                .to_owned(),
        ),
    }
}
