//! Sends the files of this machine with which new volumes begin.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;

use dunlin_api::{Seed, VolumeTarget};
use dunlin_state::model::HostVolume;

use crate::commands::volume::{feed, with};
use crate::context::Context;
use crate::failure::Failure;

pub(super) async fn send(seed: &Seed, path: &Path, context: &mut Context) -> Result<(), Failure> {
    let archive = pack(path).map_err(|error| with(path, error))?;
    let target = VolumeTarget {
        node: Some(seed.node.to_string()),
        ..VolumeTarget::default()
    };
    let (mut input, output) = context.client.import_volume(&seed.volume, &target).await?;
    feed(Some(&mut archive.into()), &mut input, output, context).await?;
    Ok(context.out.note(format!("sent {}", path.display()))?)
}

fn pack(path: &Path) -> io::Result<File> {
    let mut archive = tempfile::tempfile()?;
    dunlin_files::archive::build(&mut archive, |builder| {
        if !path.is_dir() {
            return builder.append_file(HostVolume::SEED, &mut File::open(path)?);
        }
        builder.append_dir(HostVolume::SEED, path)?;
        builder.follow_symlinks(false);
        let tracked = super::checkout::tracked_names(path);
        let entries = tracked.iter().flat_map(|name| Path::new(name).ancestors());
        // Sorted, so that each folder precedes its entries.
        for name in BTreeSet::from_iter(entries.filter(|name| name.file_name().is_some())) {
            if path.join(name).symlink_metadata().is_ok() {
                builder.append_path_with_name(
                    path.join(name),
                    Path::new(HostVolume::SEED).join(name),
                )?;
            }
        }
        Ok(())
    })?;
    archive.rewind().map(|()| archive)
}
