//! Users' data: volumes, their moves, standby copies and backups.

pub mod adoption;
mod ages;
pub mod backup;
pub mod bundle;
pub mod clutter;
mod copies;
mod defaults;
mod document;
pub mod files;
mod migration;
pub mod moves;
mod older;
pub mod operations;
pub mod paths;
mod pause;
mod progress;
pub mod project;
mod removed;
mod saved_state;
pub mod standby;
mod switch;
mod targets;
pub mod volume;

use dunlin_base::streams::{PauseWork, Stream};
use dunlin_state::model::{NodeId, VolumeId};
use std::ops::Deref;
use std::sync::Arc;

pub use dunlin_backup::QUIET_CHECKS;
use dunlin_base::Context;
use dunlin_core::handover::Task;
use dunlin_storage::VolumeRoot;
use dunlin_storage::transfer::Copies;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use crate::moves::{MoveTask, Moves};
use crate::targets::Backups;
pub use crate::targets::{repository_of, target_on};

#[derive(Clone)]
pub struct Data {
    context: Context,
    volumes: VolumeRoot,
    backups: Backups,
    copies: Copies,
    counter: progress::Counter,
    moves: Moves,
    transfers: Arc<standby::Transfers>,
    inboxes: Arc<project::Inboxes>,
    /// Held while directories of volumes are exchanged, or kept data is deleted.
    switching: Arc<Mutex<()>>,
}

impl Deref for Data {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Data {
    pub fn new(context: Context) -> Self {
        let dir = &context.info.data_dir;
        let volumes = VolumeRoot::below(dir);
        Self {
            backups: Backups::new(&context),
            copies: Copies::below(volumes.root()),
            counter: progress::Counter::of(&volumes),
            moves: Moves::default(),
            transfers: Arc::default(),
            inboxes: Arc::default(),
            switching: Arc::default(),
            volumes,
            context,
        }
    }

    /// See [`dunlin_base::operations::resume`].
    pub fn resume(&self) -> futures::future::BoxFuture<'static, ()> {
        dunlin_base::operations::resume::<operations::series::Series>(self)
    }

    /// Performs the engine's moves, and keeps standby copies and backups current.
    pub async fn run(&self, tasks: mpsc::Receiver<Task>, stop: CancellationToken) {
        if let Err(error) = standby::report(&self.engine, &self.copies).await {
            tracing::warn!(%error, "the engine could not be notified of copies");
        }
        removed::report(self).await;
        let sender = standby::Sender::new(self, self.streams.clone());
        let keeping = standby::keep(self.clone(), sender.clone(), stop.clone());
        let moves = MoveTask {
            tasks,
            server: self.clone(),
            sender,
        };
        tokio::join!(
            moves.run(stop.clone()),
            keeping,
            stop.run_until_cancelled(adoption::protect(self)),
            stop.run_until_cancelled(Box::pin(defaults::follow(self))),
            stop.run_until_cancelled(Box::pin(paths::watch::follow(self))),
            backup::follow(self.clone(), stop.clone())
        );
    }
}

/// Copies this node's part of a project, in a pause that another node leads.
pub async fn join_pause(
    server: &Data,
    stream: Stream,
    leader: NodeId,
    volumes: &[VolumeId],
    work: PauseWork,
) {
    let Ok(pause) = pause::SharedPause::follow(server, volumes, leader, stream).await else {
        return;
    };
    let done = match work {
        PauseWork::Backup { target, reason } => {
            backup::join(server, &pause, leader, &target, &reason).await
        }
        PauseWork::Refresh(to) => standby::join(server, &pause, leader, to).await,
    };
    pause.end(done).await;
}
