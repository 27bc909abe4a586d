//! The step of `dunlin setup` for backups and the recovery file.

use std::path::Path;

use data_encoding::BASE32_NOPAD;
use dunlin_api::client::ClientError;
use dunlin_api::{BackupTarget, BackupTargetRequest};

use super::Setup;
use crate::commands::backup::recovery_file::RecoveryFile;
use crate::commands::backup::target;
use crate::commands::operation::patient;
use crate::failure::Failure;
use crate::prompt;

const TARGET: &str = "offsite";

/// What a new recovery file for an existing target needs.
const NEEDS: &str =
    "set DUNLIN_PASSPHRASE, and for a bucket also AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

fn new_passphrase() -> Result<String, Failure> {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).map_err(|error| Failure::Ended(error.to_string()))?;
    Ok(BASE32_NOPAD.encode(&bytes).to_lowercase())
}

impl Setup<'_> {
    pub(super) async fn backups(&mut self) -> Result<(), Failure> {
        let (args, targets) = (self.args, self.context.client.backup_targets().await?);
        // A target on a node cannot move outside the cluster, so a given place becomes a further target.
        let known = targets
            .iter()
            .filter(|target| !target.is_automatic)
            .filter(|target| args.backups.is_none() || !target.address.starts_with("node:"))
            .max_by_key(|target| (target.schedule.is_some(), target.name == TARGET));
        let address = self.value(
            "--backups",
            &args.backups,
            known.is_some(),
            "Place for backups, such as s3:https://BUCKET.HOST/FOLDER",
        )?;
        if address.is_none() && known.is_none() {
            return Ok(());
        }
        let (name, path) = (
            known.map_or(TARGET, |target| &target.name),
            args.recovery_file
                .as_deref()
                .unwrap_or(Path::new("dunlin-recovery.json")),
        );
        if address.is_some() || args.recovery_file.is_some() {
            self.target(name, known, address, path).await?;
        }
        if known.is_none_or(|target| target.schedule.is_none()) {
            self.command(&["backup", "schedule", "nightly", "--to", name])
                .await?;
        }
        let file = RecoveryFile::read(path).ok();
        for other in targets.iter().filter(|other| {
            !other.is_automatic
                && file
                    .as_ref()
                    .is_some_and(|file| !file.targets.contains_key(&other.name))
        }) {
            self.context.out.note(format!(
                "warning: the recovery file lacks the target {}; keep its passphrase too",
                other.name
            ))?;
        }
        Ok(())
    }

    /// Adds the target or renews its credentials, and writes the file.
    async fn target(
        &mut self,
        name: &str,
        known: Option<&BackupTarget>,
        address: Option<String>,
        path: &Path,
    ) -> Result<(), Failure> {
        let before = path
            .exists()
            .then(|| RecoveryFile::read(path))
            .transpose()?;
        let mut file = before.clone().unwrap_or_default();
        let request = self.request(file.targets.get(name), known, address, path)?;
        if request.passphrase.is_none() && self.args.recovery_file.is_some() {
            return Err(Failure::Usage {
                message: format!(
                    "cannot write {} without the passphrase of the target {name}",
                    path.display()
                ),
                hint: Some(NEEDS.to_owned()),
            });
        }
        target::warn_if_temporary(&request, self.context)?;
        let replaced = file.targets.insert(name.to_owned(), request.clone());
        let is_left = |old: &BackupTargetRequest| {
            old.address != request.address && old.passphrase != request.passphrase
        };
        file.earlier_targets.extend(replaced.filter(is_left));
        let client = &self.context.client;
        let added = match known {
            Some(_) => patient(client).update_backup_target(name, &request).await?,
            None => {
                // The passphrase is on disk before anything is encrypted with it.
                if before.is_none() {
                    file.write(path)?;
                }
                let added = patient(client).add_backup_target(name, &request).await;
                if before.is_none()
                    && matches!(&added, Err(ClientError::Answered(body)) if body.code != dunlin_api::ErrorCode::NotDurable)
                {
                    std::fs::remove_file(path)?;
                }
                added?
            }
        };
        if added.read_only {
            self.context
                .out
                .note("warning: the target has refused a test file, so backups to it may fail")?;
        }
        if request.passphrase.is_none() {
            let address = added.address;
            let text =
                format!("Backups go to {address}. No recovery file was written; for one, {NEEDS}");
            return Ok(self.context.out.line(text)?);
        }
        file.write(path)?;
        self.root_key(path).await?;
        Ok(self.context.out.line(format!("Backups go to {}. Move {} to a safe place outside the cluster: it opens all data and secrets", added.address, path.display()))?)
    }

    async fn root_key(&mut self, path: &Path) -> Result<(), Failure> {
        let (node, out) = (self.context.client.node().await?, &mut self.context.out);
        #[cfg(feature = "daemon")]
        if crate::commands::root::move_into(path, Path::new(&node.data_dir), &node.cluster)? {
            out.line("The root key has moved from this host into the recovery file")?;
        }
        if !RecoveryFile::read(path)?
            .root_keys
            .contains_key(&node.cluster)
        {
            out.note("warning: this file lacks the cluster's root key; keep the earlier recovery file or the host that has it")?;
        }
        Ok(())
    }

    fn request(
        &self,
        saved: Option<&BackupTargetRequest>,
        known: Option<&BackupTarget>,
        address: Option<String>,
        path: &Path,
    ) -> Result<BackupTargetRequest, Failure> {
        // The cluster's address has no password. It counts if the target has moved since the file was written.
        let place = |address: &str| {
            address
                .rsplit('@')
                .next()
                .and_then(|rest| rest.rsplit("://").next())
                .map(|rest| rest.trim_end_matches('/').to_owned())
        };
        let unmoved = saved.filter(|saved| {
            known.is_none_or(|known| place(&known.address) == place(&saved.address))
        });
        let address = address
            .or(unmoved.map(|saved| saved.address.clone()))
            .or(known.map(|known| known.address.clone()))
            .unwrap_or_default();
        if known.is_none() && path.exists() && saved.is_none_or(|saved| saved.address != address) {
            return Err(Failure::usage(format!(
                "{} is the recovery file of other backups; name a new one with --recovery-file",
                path.display()
            )));
        }
        if known.is_none() && address.starts_with("node:") {
            return Err(Failure::usage(
                "backups on a node are lost with the cluster; name a place outside of it",
            ));
        }
        let given = crate::environment::variable("DUNLIN_PASSPHRASE")
            .and_then(|text| text.into_string().ok());
        let passphrase = match (
            given
                .clone()
                .filter(|_| known.is_some())
                .or(saved.and_then(|saved| saved.passphrase.clone()))
                .or(given),
            known,
        ) {
            (None, None) => Some(new_passphrase()?),
            (passphrase, _) => passphrase,
        };
        let mut request = target::request(&address, passphrase);
        match saved.filter(|saved| saved.address == address) {
            _ if !request.password.is_empty() => {}
            Some(saved) => {
                request = BackupTargetRequest {
                    passphrase: request.passphrase,
                    ..saved.clone()
                }
            }
            None if address.starts_with("s3:")
                && !address.contains('@')
                && request.passphrase.is_some() =>
            {
                let otherwise = "a bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
                if !self.asks {
                    return Err(Failure::usage(otherwise));
                }
                (request.user, request.password) = (
                    prompt::line("Access key id: ", otherwise)?,
                    prompt::hidden("Secret access key: ", otherwise)?,
                );
            }
            None => {}
        }
        Ok(request)
    }
}
