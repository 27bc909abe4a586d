//! Counts each reading of this node's volumes for a standby copy or a backup.

use std::sync::{Arc, Mutex, PoisonError};

use dunlin_api::ErrorBody;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::EngineHandle;
use dunlin_core::io::VolumeEvent;
use dunlin_state::model::Progress;
use dunlin_storage::{ProgressFile, VolumeRoot};
use tokio::task::spawn_blocking;

use crate::volume::{failed, unanswered};

#[derive(Clone)]
pub(crate) struct Counter(Arc<Mutex<ProgressFile>>);

impl Counter {
    pub(crate) fn of(volumes: &VolumeRoot) -> Self {
        Self(Arc::new(Mutex::new(ProgressFile::of(volumes))))
    }

    /// Makes the count for data that was just read, so that no earlier snapshot of the disk has it. A disk that takes
    /// no write still hands its data over, under its last count.
    pub(crate) async fn advance(&self, engine: &EngineHandle) -> Result<Progress, ErrorBody> {
        let (file, told) = (Arc::clone(&self.0), engine.clone());
        let counted = spawn_blocking(move || {
            // The engine gets the counts in their order, and each before any copy records it.
            let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
            match file.advance(wall_millis()) {
                Ok(progress) => told.volume(VolumeEvent::Progressed(progress)),
                Err(error) => {
                    tracing::debug!(%error, "the progress of the volumes is not recorded");
                    Ok(())
                }
            }
        });
        let told = counted.await.map_err(|panic| failed(&panic))?;
        told.map_err(unanswered)?;
        current(engine).await
    }

    /// Tells the engine what the disk has now.
    pub(crate) async fn read_again(&self, engine: &EngineHandle) {
        let file = Arc::clone(&self.0);
        let told = engine.clone();
        let read = spawn_blocking(move || {
            let file = file.lock().unwrap_or_else(PoisonError::into_inner);
            told.volume(VolumeEvent::Progressed(file.read(wall_millis())))
        });
        if !matches!(read.await, Ok(Ok(()))) {
            tracing::debug!("the progress of the volumes is not read again");
        }
    }
}

pub(crate) async fn current(engine: &EngineHandle) -> Result<Progress, ErrorBody> {
    let asked = engine.ask(|engine| engine.progress().clone());
    asked.await.map_err(unanswered)
}
