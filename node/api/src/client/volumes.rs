//! Volumes.

use dunlin_model::VolumeId;
use serde::Serialize;

use super::{Client, ClientError, ExecInput, ExecOutput, exec, with_query};
use crate::{
    ExecFrame, Volume, VolumeCreated, VolumeList, VolumeMove, VolumePromoted, VolumeQuery,
    VolumeRemoval, VolumeTarget, routes,
};

impl Client {
    pub async fn volumes(&self, query: &VolumeQuery) -> Result<Vec<Volume>, ClientError> {
        let path = with_query(routes::VOLUMES, query);
        let list: VolumeList = self.get(&path).await?;
        Ok(list.volumes)
    }

    pub async fn volume(&self, volume: &VolumeId) -> Result<Volume, ClientError> {
        self.get(&routes::volume(routes::VOLUME, volume)).await
    }

    /// Deletes the data of a volume that no service references, on all nodes or on one. The call may last until the
    /// deletion is done.
    pub async fn remove_volume(
        &self,
        volume: &VolumeId,
        target: &VolumeTarget,
    ) -> Result<VolumeRemoval, ClientError> {
        let path = with_query(&routes::volume(routes::VOLUME, volume), target);
        self.call("DELETE", &path, None).await
    }

    /// Creates an empty volume unless it exists.
    pub async fn create_volume(
        &self,
        volume: &VolumeId,
        target: &VolumeTarget,
    ) -> Result<VolumeCreated, ClientError> {
        let path = with_query(&routes::volume(routes::VOLUME, volume), target);
        self.call("POST", &path, None).await
    }

    /// Promotes a copy of a volume after the volume's node is lost.
    pub async fn promote_volume(
        &self,
        volume: &VolumeId,
        target: &VolumeTarget,
    ) -> Result<VolumePromoted, ClientError> {
        let path = with_query(&routes::volume(routes::VOLUME_PROMOTE, volume), target);
        self.call("POST", &path, None).await
    }

    /// Starts exporting a volume's data. The caller must keep the input until the operation ends.
    pub async fn export_volume(
        &self,
        volume: &VolumeId,
        target: &VolumeTarget,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        self.transfer(routes::VOLUME_EXPORT, volume, target).await
    }

    /// Starts importing data into a volume. The caller then sends input chunks and the end of input.
    pub async fn import_volume(
        &self,
        volume: &VolumeId,
        target: &VolumeTarget,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        self.transfer(routes::VOLUME_IMPORT, volume, target).await
    }

    /// Moves a volume and the replicas that use it. Dropping the response early cancels the move.
    pub async fn move_volume(
        &self,
        volume: &VolumeId,
        target: &VolumeMove,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        self.transfer(routes::VOLUME_MOVE, volume, target).await
    }

    async fn transfer(
        &self,
        template: &str,
        volume: &VolumeId,
        target: &impl Serialize,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        let path = with_query(&routes::volume(template, volume), target);
        tokio::time::timeout(self.timeout, exec::open(self, &path, &ExecFrame::Ping))
            .await
            .map_err(|_elapsed| self.too_late())?
    }
}
