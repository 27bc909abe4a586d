//! Finishes what earlier releases have left unfinished in the directory of volumes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dunlin_state::model::VolumeId;

use crate::archive::discard;

/// The link with which release 0.4.0 noted that a volume's data was on its way to its path.
fn note(root: &Path, volume: &VolumeId) -> PathBuf {
    root.join(".publishing").join(volume.to_string())
}

/// Whether the data of a volume whose place is empty has reached `path`, and only the link to it is missing.
pub(super) fn awaits_link(root: &Path, volume: &VolumeId, path: &Path) -> io::Result<bool> {
    Ok(note(root, volume).is_symlink() && fs::exists(path)?)
}

/// Call this once a volume's place links to its path.
pub(super) fn note_linked(root: &Path, volume: &VolumeId) -> io::Result<()> {
    discard(&note(root, volume))
}
