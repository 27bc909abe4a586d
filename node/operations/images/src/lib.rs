//! Images: resolves tags, shares pulls between nodes, and removes images that no service needs.

pub mod blobs;
pub mod doctor;
pub mod image;
mod newer;
pub mod operations;
mod pulls;
mod spares;
pub mod stored;
pub mod updates;

use std::ops::Deref;
use std::sync::Arc;

use dunlin_base::Context;
use tokio_util::sync::CancellationToken;

use crate::pulls::Pulls;

#[derive(Clone)]
pub struct Images {
    context: Context,
    pulls: Arc<Pulls>,
}

impl Deref for Images {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Images {
    /// Also lets the runtimes fetch images from other nodes.
    pub fn new(context: Context) -> Self {
        let pulls = Arc::new(Pulls::new(&context.info.data_dir));
        let peers = image::Peers::new(&context.streams, &context.engine, &pulls);
        context.runtimes.ask_for_images_at(peers);
        Self { context, pulls }
    }

    pub async fn run(&self, stop: CancellationToken) {
        let work = async {
            tokio::join!(
                stored::follow(self),
                spares::follow(self),
                self.pulls.expire()
            )
        };
        stop.run_until_cancelled(work).await;
    }
}
