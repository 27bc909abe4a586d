//! Keeps the folders of users without access to hosts apart from all other paths.
//!
//! Their containers can replace any entry of such a folder with a link, at any time. So no other volume may lie within
//! one, for as long as the folder exists.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_state::model::{ContentId, HostLayout, ManagedDirectory, VolumeId, overlap};

use super::records::{Record, host_volumes_in};
use super::{PathError, VolumeRoot, make};

impl VolumeRoot {
    fn enclosure(&self, path: &Path) -> Record {
        let plain = PathBuf::from_iter(path.components());
        self.record_at(format!(
            ".enclosed/{}",
            ContentId::of(plain.as_os_str().as_encoded_bytes())
        ))
    }

    fn enclosure_around<'p>(&self, path: &'p Path) -> Option<&'p Path> {
        path.ancestors()
            .skip(1)
            .find(|above| self.enclosure(above).0.exists() && above.exists())
    }

    pub(super) fn check_outside_enclosures(&self, path: &Path) -> Result<(), PathError> {
        self.enclosure_around(path).map_or(Ok(()), |outer| {
            Err(PathError::Overlaps(path.to_owned(), outer.to_owned()))
        })
    }

    /// An admin may mount a part of an enclosed folder, but gets no link that was planted there.
    pub(super) fn check_source(&self, source: &Path) -> Result<(), PathError> {
        self.enclosure_around(source)
            .map_or(Ok(()), |outer| check_no_link(source, outer))
    }

    /// Returns the managed directory of a volume that is to be enclosed.
    pub(super) fn check_enclosure(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
    ) -> Result<Option<PathBuf>, PathError> {
        let path = Path::new(&layout.path);
        self.check_outside_enclosures(path)?;
        if !layout.is_enclosed {
            return Ok(None);
        }
        let directory =
            ManagedDirectory::around(&layout.path).filter(|own| own.belongs_to(volume.namespace()));
        let directory = directory
            .ok_or_else(|| PathError::Unmanaged(path.to_owned()))?
            .path();
        check_no_link(path, &directory)?;
        let others = host_volumes_in(&self.0)
            .into_iter()
            .filter(|other| other != volume);
        match others
            .filter_map(|other| fs::read_link(self.place(&other)).ok())
            .find(|other| overlap(other, path))
        {
            Some(other) => Err(PathError::Overlaps(path.to_owned(), other)),
            None => Ok(Some(directory)),
        }
    }

    pub(super) fn enclose(&self, volume: &VolumeId, layout: &HostLayout) -> Result<(), PathError> {
        if let Some(directory) = self.check_enclosure(volume, layout)? {
            make(&directory)?;
            // A container may leave setuid programs and devices, which no user of the host must reach.
            fs::set_permissions(directory, Permissions::from_mode(0o700))?;
            self.enclosure(Path::new(&layout.path))
                .write(&layout.path)?;
        }
        Ok(())
    }
}

/// Fails if a link lies on the way from `top` to `path`.
pub(super) fn check_no_link(path: &Path, top: &Path) -> Result<(), PathError> {
    let mut way = path.ancestors().take_while(|step| *step != top);
    way.find(|step| step.is_symlink())
        .map_or(Ok(()), |link| Err(PathError::Link(link.to_owned())))
}
