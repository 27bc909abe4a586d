//! Sends what [accompanies](dunlin_storage::Attachment) the copies of folders and files, whenever it has changed.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

use dunlin_api::ErrorBody;
use dunlin_base::streams::{CopyAct, Destination};
use dunlin_state::model::{NodeId, VolumeId};

use super::Sender;
use super::wire::answer;
use crate::document;
use crate::volume::blocking;

impl Sender {
    pub(super) fn attached(&self) -> MutexGuard<'_, BTreeMap<(VolumeId, NodeId), blake3::Hash>> {
        self.transfers
            .attached
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The encoded attachments that the node may lack.
    pub(super) async fn attachments(
        &self,
        to: &Destination,
        volumes: &[VolumeId],
    ) -> Result<Vec<(VolumeId, Vec<u8>)>, ErrorBody> {
        let (node, mut changed) = (to.node, Vec::new());
        // A copy that is listed anew may have lost its attachment.
        self.attached().retain(|copy, _| {
            copy.1 != node
                || !volumes.contains(&copy.0)
                || self.transfers.listings.state(&copy.0, node).is_some()
        });
        for volume in volumes {
            if volume.kind().is_host_volume() {
                let (root, asked) = (self.volumes.clone(), volume.clone());
                let text = blocking("its records cannot be read", move || {
                    Ok(serde_json::to_vec(&root.attachment(&asked)?)?)
                })
                .await?;
                if self.attached().get(&(volume.clone(), node)) != Some(&blake3::hash(&text)) {
                    changed.push((volume.clone(), text));
                }
            }
        }
        Ok(changed)
    }

    pub(super) async fn attach(
        &self,
        to: &Destination,
        volume: VolumeId,
        text: &[u8],
    ) -> Result<(), ErrorBody> {
        let (mut into, mut frames) = self.open(to, &volume, CopyAct::Attach).await?;
        document::send(&mut into, text).await?;
        answer(&mut frames).await?;
        self.attached()
            .insert((volume, to.node), blake3::hash(text));
        Ok(())
    }
}
