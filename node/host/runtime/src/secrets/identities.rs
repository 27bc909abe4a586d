//! The certificates of services, as the files that their replicas get.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use dunlin_state::model::{FileMount, ItemKind, RunId, ServiceIdentity, ServiceKey};

use super::{Content, SecretVault};
use crate::durable::{FileError, io_error};

/// The folder of the data directory in which the daemon keeps identities, sealed.
pub const IDENTITIES_FOLDER: &str = "identities";

/// Each part is in PEM.
pub struct IdentityFiles {
    pub key: String,
    pub certificate: String,
    pub bundle: String,
}

impl SecretVault {
    pub fn set_identities(&self, identities: BTreeMap<ServiceKey, IdentityFiles>) {
        self.state().identities = identities;
    }

    pub(crate) fn identity(
        &self,
        service: &ServiceKey,
        request: ServiceIdentity,
    ) -> Option<Vec<Content>> {
        let state = self.state();
        let of_job = || state.identities.get(&RunId::of_service(service)?.0);
        let IdentityFiles {
            key,
            certificate,
            bundle,
        } = state.identities.get(service).or_else(of_job)?;
        let both = format!("{key}{certificate}");
        let parts = [
            (key, request.uid),
            (certificate, None),
            (&both, request.uid),
            (bundle, None),
        ];
        let file = |(name, (text, uid)): (&str, (&String, Option<u32>))| Content {
            kind: ItemKind::Secret,
            mount: FileMount {
                uid,
                mode: uid.map(|_| 0o400),
                ..mount(name)
            },
            bytes: text.clone().into_bytes(),
        };
        Some(
            ServiceIdentity::FILES
                .into_iter()
                .zip(parts)
                .map(file)
                .collect(),
        )
    }
}

fn mount(name: &str) -> FileMount {
    FileMount {
        source: name.to_owned(),
        ..FileMount::default()
    }
}

pub(super) fn forget(dir: &Path) -> Result<(), FileError> {
    let path = dir.join(IDENTITIES_FOLDER);
    match std::fs::remove_dir_all(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("delete", &path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}
