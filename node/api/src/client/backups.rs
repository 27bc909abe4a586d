//! Backups.

use std::time::Duration;

use dunlin_model::VolumeId;
use serde::Serialize;
use tokio::time::timeout;

use super::{Client, ClientError, ExecInput, ExecOutput, exec, with_query};
use crate::{
    BackupCheck, BackupList, BackupOrder, BackupQuery, BackupTarget, BackupTargetAdded,
    BackupTargetList, BackupTargetRequest, ChangeResponse, ExecFrame, RestoreOrder, routes,
};

/// Time allowed to locate, create or read a remote repository.
const FAR: Duration = Duration::from_secs(300);

impl Client {
    /// A copy of this client with a timeout long enough for a remote repository.
    fn patient(&self) -> Self {
        self.clone().with_timeout(self.timeout.max(FAR))
    }

    pub async fn backups(&self, query: &BackupQuery) -> Result<BackupList, ClientError> {
        let path = with_query(routes::BACKUPS, query);
        self.patient().get(&path).await
    }

    pub async fn backup_targets(&self) -> Result<Vec<BackupTarget>, ClientError> {
        let list: BackupTargetList = self.get(routes::BACKUP_TARGETS).await?;
        Ok(list.targets)
    }

    pub async fn add_backup_target(
        &self,
        name: &str,
        request: &BackupTargetRequest,
    ) -> Result<BackupTargetAdded, ClientError> {
        let path = routes::backup_target(routes::BACKUP_TARGET, name);
        let body = serde_json::to_vec(request).map_err(ClientError::Unwritable)?;
        self.patient().call("PUT", &path, Some(body)).await
    }

    /// Removes a backup target from the cluster. Its backups are not deleted.
    pub async fn remove_backup_target(&self, name: &str) -> Result<ChangeResponse, ClientError> {
        let path = routes::backup_target(routes::BACKUP_TARGET, name);
        self.call("DELETE", &path, None).await
    }

    /// Checks a backup target. The caller must keep the input until the operation ends.
    pub async fn check_backup_target(
        &self,
        name: &str,
        check: &BackupCheck,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        let path = routes::backup_target(routes::BACKUP_CHECK, name);
        self.follow(&path, check).await
    }

    /// Recovers a lost cluster from a backup target. The caller must keep the input until the operation ends.
    pub async fn recover(&self, target: &str) -> Result<(ExecInput, ExecOutput), ClientError> {
        let path = routes::backup_target(routes::BACKUP_RECOVERY, target);
        self.follow(&path, &()).await
    }

    /// Backs up a volume. The caller must keep the input until the operation ends.
    pub async fn back_up(
        &self,
        volume: &VolumeId,
        order: &BackupOrder,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        let path = routes::volume(routes::VOLUME_BACKUP, volume);
        self.follow(&path, order).await
    }

    /// Restores a volume. The caller must keep the input until the operation ends.
    pub async fn restore(
        &self,
        volume: &VolumeId,
        order: &RestoreOrder,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        let path = routes::volume(routes::VOLUME_RESTORE, volume);
        self.follow(&path, order).await
    }

    async fn follow(
        &self,
        path: &str,
        query: &impl Serialize,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        let client = self.patient();
        let path = with_query(path, query);
        timeout(client.timeout, exec::open(&client, &path, &ExecFrame::Ping))
            .await
            .map_err(|_elapsed| client.too_late())?
    }
}
