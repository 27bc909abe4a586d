//! The one file that brings a lost cluster back. It is not encrypted, since a passphrase would be a second thing to keep.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use dunlin_api::BackupTargetRequest;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::commands) struct RecoveryFile {
    /// By name, with credentials and passphrases.
    pub(in crate::commands) targets: BTreeMap<String, BackupTargetRequest>,
    /// Repositories that targets have left. They may have the only backups of removed hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::commands) earlier_targets: Vec<BackupTargetRequest>,
    /// In base64, by cluster. A recovered cluster has a new key, and the old cluster may still run.
    #[serde(default)]
    pub(in crate::commands) root_keys: BTreeMap<String, String>,
}

impl RecoveryFile {
    pub(in crate::commands) fn read(path: &Path) -> Result<Self, Failure> {
        let mut bytes = Vec::new();
        let text = std::fs::File::open(path)
            .and_then(|file| file.take(1 << 20).read_to_end(&mut bytes))
            .and_then(|_| dunlin_compose::decoded_variables(bytes));
        let text = text
            .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))?;
        // The parser's message may quote a secret.
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
            Failure::usage(format!(
                "{} is not a recovery file of `dunlin setup`, or is damaged in line {}",
                path.display(),
                error.line()
            ))
        })
    }

    pub(in crate::commands) fn write(&self, path: &Path) -> Result<(), Failure> {
        let path = path
            .canonicalize()
            .or_else(|_new| std::path::absolute(path))?;
        dunlin_files::durable::write_with_mode(
            &path,
            format!("{:#}\n", serde_json::json!(self)).as_bytes(),
            0o600,
        )
        .map_err(|error| Failure::Ended(error.to_string()))
    }
}
