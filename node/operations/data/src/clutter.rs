//! Shows, for `dunlin doctor`, the data on this host that only a person deletes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_api::{Check, CheckStatus};
use dunlin_base::Context;
use dunlin_core::engine::Engine;
use dunlin_state::model::{HostVolume, VolumeId};
use dunlin_storage::archive::{kept, kept_path};
use dunlin_storage::{VolumeRoot, disk_usage};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Time for measuring one kind.
const PATIENCE: Duration = Duration::from_secs(5);

/// Less is shown without a warning.
const MUCH_BYTES: u64 = 1 << 30;

/// Most paths in one command.
const SHOWN: usize = 20;

pub async fn checks(context: &Context) -> Vec<Check> {
    let root = VolumeRoot::below(&context.info.data_dir);
    let (own, older, binds) = context.engine.ask(places).await.unwrap_or_default();
    let find = spawn_blocking(move || {
        let aside = kept(root.root())
            .unwrap_or_default()
            .into_iter()
            .filter(|kept| kept.is_aside() && !kept.deleted);
        let aside = aside.map(|kept| (kept.volume.clone(), kept_path(root.root(), &kept)));
        let older = Vec::from_iter(
            older
                .into_iter()
                .map(|volume| (volume.clone(), root.path(&volume)))
                .chain(aside),
        );
        let mounted = own.iter().map(|volume| root.path(volume)).chain(binds);
        (
            older,
            BTreeSet::from_iter(mounted.flat_map(|path| set_aside(&path))),
        )
    });
    let Ok(Ok((older, folders))) = timeout(PATIENCE, find).await else {
        return Vec::new();
    };
    let (volumes, paths): (BTreeSet<_>, Vec<_>) = older.into_iter().unzip();
    let node = &context.name;
    let commands = volumes
        .iter()
        .take(SHOWN)
        .map(|volume| format!("dunlin volume rm {volume} --older --node {node}"));
    let quoted = folders
        .iter()
        .take(SHOWN)
        .map(|path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''")));
    let rm = format!("rm -r {}", Vec::from_iter(quoted).join(" "));
    let rows = [
        row("older copies", paths, Vec::from_iter(commands).join("; ")).await,
        row("folders set aside", Vec::from_iter(folders), rm).await,
    ];
    rows.into_iter().flatten().collect()
}

/// The folders and files that are volumes here, the older copies in place, and the sources of plain bind mounts.
fn places(engine: &Engine) -> (Vec<VolumeId>, Vec<VolumeId>, BTreeSet<PathBuf>) {
    let mut here = engine.volumes();
    here.retain(|copy| copy.node == engine.me().node);
    let own = here
        .iter()
        .filter(|copy| copy.held.volume.kind().is_host_volume());
    // What a move has left behind expires by itself, and the removal of a folder's copy leaves its files.
    let older = here.iter().filter(|copy| {
        !copy.counts && copy.held.given.is_none() && !copy.held.volume.kind().is_host_volume()
    });
    let binds = engine
        .desired()
        .services
        .values()
        .flat_map(|service| service.spec.host_files());
    (
        own.map(|copy| copy.held.volume.clone()).collect(),
        older.map(|copy| copy.held.volume.clone()).collect(),
        binds.map(|mount| PathBuf::from(&mount.source)).collect(),
    )
}

/// The earlier contents of a path: beside it, or inside if it is a mount point.
fn set_aside(path: &Path) -> Vec<PathBuf> {
    let prefix = format!("{}.before-", path.file_name().unwrap_or_default().display());
    let folders = [path.with_file_name(""), path.join(HostVolume::REPLACED)];
    let entries = folders
        .iter()
        .filter_map(|folder| folder.read_dir().ok())
        .flatten()
        .flatten();
    // Dunlin ends each such name with the time, unlike a person who keeps a copy.
    let is_own = |name: &str| {
        name.strip_prefix(&prefix)
            .and_then(|rest| rest.rsplit('-').next())
            .is_some_and(|time| time.len() >= 9 && time.parse::<u64>().is_ok())
    };
    entries
        .filter(|entry| is_own(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect()
}

async fn row(name: &str, paths: Vec<PathBuf>, command: String) -> Option<Check> {
    let count = Some(paths.len()).filter(|count| *count > 0)?;
    let size = |path: &PathBuf| match path.symlink_metadata() {
        Ok(found) if found.is_dir() => disk_usage(path),
        other => other.map_or(0, |file| file.len()),
    };
    let measured = timeout(
        PATIENCE,
        spawn_blocking(move || paths.iter().map(size).sum::<u64>()),
    )
    .await;
    let bytes = measured.ok().and_then(Result::ok);
    let size = bytes.map_or("too many files to measure".to_owned(), |bytes| {
        format!("{} MiB", bytes.div_ceil(1 << 20))
    });
    let advice = format!("once you need nothing from them, run `{command}`");
    let is_much = bytes.is_none_or(|bytes| bytes >= MUCH_BYTES);
    Some(Check {
        name: name.to_owned(),
        status: if is_much {
            CheckStatus::Warn
        } else {
            CheckStatus::Ok
        },
        detail: if is_much {
            format!("{count} with {size}")
        } else {
            format!("{count} with {size}; {advice}")
        },
        fix: is_much.then_some(advice),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_dunlin_has_set_aside_is_listed() {
        let folder = tempfile::tempdir().unwrap();
        let inner = format!("data/{}/data.before-1800000000", HostVolume::REPLACED);
        let own = ["data.before-restore-1800000000", &inner];
        for name in own.into_iter().chain([
            "data.before-upgrade",
            "data.before-2027",
            "other.before-move-1800000000",
        ]) {
            std::fs::create_dir_all(folder.path().join(name)).unwrap();
        }
        assert_eq!(
            set_aside(&folder.path().join("data")),
            own.map(|name| folder.path().join(name))
        );
    }
}
