//! The archive of a project as its client sends it.

use dunlin_api::{ErrorCode, ExecFrame, SILENCE};
use dunlin_base::streams::relay::Input;
use dunlin_base::{Answer, ByteStream, Failure};
use dunlin_data::project::{Manifest, Staging};
use dunlin_storage::archive::{PIECE, project};
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Room for the most volumes that a node can have.
const MAX_MANIFEST: usize = 1 << 20;
const FRAMES: usize = 16;

pub(super) struct Archive {
    frames: mpsc::Receiver<ExecFrame>,
    /// What was read to find the manifest.
    start: Vec<u8>,
    /// When the volumes had this content, in milliseconds since the Unix epoch.
    pub(super) at: u64,
}

fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::Refused, format!("nothing was changed: {why}"))
}

impl Archive {
    /// The archive, and a stream that feeds it while it is polled. That stream ends when the client leaves.
    pub(super) fn of(body: ByteStream) -> (Self, ByteStream) {
        let (sender, frames) = mpsc::channel(FRAMES);
        let feeding = futures::stream::once(async move {
            let mut input = Input::from(body);
            while let Ok(Some(frame)) = input.next().await {
                // After a failure the rest is dropped, so that the client can read the answer.
                let _failed = sender.send(frame).await;
            }
        });
        let archive = Self {
            frames,
            start: Vec::new(),
            at: 0,
        };
        let feeding = feeding.filter_map(|()| std::future::ready(None));
        (archive, feeding.boxed())
    }

    /// `None` at the end.
    async fn next(&mut self) -> Answer<Option<Vec<u8>>> {
        loop {
            match timeout(SILENCE, self.frames.recv()).await {
                Ok(Some(ExecFrame::Input(bytes))) => return Ok(Some(bytes.into())),
                Ok(Some(ExecFrame::InputEnd)) => return Ok(None),
                Ok(Some(ExecFrame::Ping)) => {}
                Ok(_) | Err(_) => return Err(refused("the client has left")),
            }
        }
    }

    async fn read_up_to(&mut self, length: usize) -> Answer<()> {
        while self.start.len() < length {
            let piece = self.next().await?;
            let piece = piece.ok_or_else(|| refused("the archive is cut"))?;
            self.start.extend(piece);
        }
        Ok(())
    }

    pub(super) async fn manifest(&mut self) -> Answer<Manifest> {
        self.read_up_to(project::HEADER).await?;
        let length = project::manifest_length(&self.start).filter(|length| *length <= MAX_MANIFEST);
        let length = length.ok_or_else(|| refused("this is not the archive of a project"))?;
        let end = project::HEADER + length;
        self.read_up_to(end).await?;
        let manifest: Manifest = serde_json::from_slice(&self.start[project::HEADER..end])
            .map_err(|error| refused(format!("the archive's manifest is damaged: {error}")))?;
        self.at = manifest.at;
        Ok(manifest)
    }

    /// Every node gets the whole archive, and unpacks its own volumes.
    pub(super) async fn send(mut self, staging: &mut Staging) -> Answer<()> {
        for piece in self.start.chunks(PIECE) {
            staging.write(None, piece.to_vec().into()).await?;
        }
        while let Some(piece) = self.next().await? {
            staging.write(None, piece.into()).await?;
        }
        Ok(())
    }
}
