//! Sends the files of this machine with which new volumes begin.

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
    let (mut file, mut archive) = (File::open(path)?, tempfile::tempfile()?);
    dunlin_files::archive::build(&mut archive, |builder| {
        builder.append_file(HostVolume::SEED, &mut file)
    })?;
    archive.rewind().map(|()| archive)
}
