//! What accompanies the copies of a host's folder or file: the rights of its parents, and the ledger of its deliveries.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_state::model::{DeliveryLedger, HostVolume, VolumeId};
use serde::{Deserialize, Serialize};

use super::VolumeRoot;
use super::delivery::LEDGER;

const PARENTS: &str = "parents";

/// As long as a removal can be rolled back.
const KEEP: Duration = Duration::from_secs(24 * 3_600);

/// The mode, user and group of each directory.
type Parents = BTreeMap<PathBuf, (u32, u32, u32)>;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attachment {
    parents: Parents,
    ledger: DeliveryLedger,
}

/// All these functions block.
impl VolumeRoot {
    pub fn attachment(&self, volume: &VolumeId) -> io::Result<Attachment> {
        let path = fs::read_link(self.place(volume)).unwrap_or_default();
        let parents = path.ancestors().skip(1).filter_map(|above| {
            let found = fs::metadata(above).ok()?;
            Some((above.to_owned(), (found.mode(), found.uid(), found.gid())))
        });
        Ok(Attachment {
            parents: parents.collect(),
            ledger: self.ledger(volume)?,
        })
    }

    pub fn attach(&self, volume: &VolumeId, attachment: &Attachment) -> io::Result<()> {
        self.record(volume, PARENTS).write(&attachment.parents)?;
        self.record(volume, LEDGER).write(&attachment.ledger)
    }

    /// Deletes the delivered files of a volume that has no data here, unless a deploy has just sent them.
    pub fn detach(&self, volume: &VolumeId) -> io::Result<()> {
        let ledger = self.record(volume, LEDGER);
        let age = fs::metadata(&ledger.0)
            .and_then(|found| found.modified())
            .ok()
            .and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age > KEEP) {
            ledger.remove()
        } else {
            Ok(())
        }
    }

    /// Creates the missing parents of `path` as the data's last host had them.
    pub(super) fn make_parents(
        &self,
        volume: &VolumeId,
        path: &Path,
        data: &Path,
    ) -> io::Result<()> {
        let known: Parents = self.record(volume, PARENTS).read()?.unwrap_or_default();
        let missing = Vec::from_iter(path.ancestors().skip(1).take_while(|above| !above.exists()));
        for above in missing.into_iter().rev() {
            // A backup has no parents. One of them may have been all that kept other users from the data.
            let is_private = path.parent() == Some(above) && !data.ends_with(HostVolume::SEED);
            let (mode, uid, gid) =
                known
                    .get(above)
                    .copied()
                    .unwrap_or((if is_private { 0o700 } else { 0o755 }, 0, 0));
            DirBuilder::new().mode(0o700).create(above)?;
            if rustix::process::geteuid().is_root() {
                chown(above, Some(uid), Some(gid))?;
            }
            fs::set_permissions(above, Permissions::from_mode(mode & 0o775 | 0o700))?;
        }
        Ok(())
    }
}
