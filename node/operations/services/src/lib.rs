//! Services and jobs: deploys, rollouts, followed tags, secrets and configs, and commands in replicas.

mod changes;
pub mod disputes;
pub mod exec;
pub mod git;
pub mod helpers;
pub mod items;
pub mod jobs;
mod migration;
pub mod mounts;
pub mod namespaces;
pub mod one_off;
pub mod plan;
pub mod projects;
pub mod queues;
mod replace;
mod reruns;
pub mod rollback;
pub mod rollouts;
pub mod runs;
pub mod services;
pub mod snapshot;
pub mod tags;
pub mod teardown;
pub mod update;

use std::ops::Deref;
use std::sync::Arc;

use dunlin_base::Context;
use dunlin_base::operations::resume;
use dunlin_base::turns::Turns;
use dunlin_data::Data;
use dunlin_images::Images;

#[derive(Clone)]
pub struct Services {
    context: Context,
    pub data: Arc<Data>,
    pub images: Images,
    deploys: Arc<Turns>,
    /// A permit for each deploy that waits for its hooks.
    hook_waits: Arc<tokio::sync::Semaphore>,
    /// Held during a rollback with data, so that a repeated command waits for the first one.
    rolling_back: Arc<tokio::sync::Mutex<()>>,
    git: Arc<git::Shared>,
    /// The next unused number of a run. Its holder checks and writes requests without others in between.
    run_numbers: Arc<tokio::sync::Mutex<u64>>,
}

impl Deref for Services {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Services {
    pub fn new(context: Context) -> Self {
        context.engine.seal_with(&context.vault);
        let data = Arc::new(Data::new(context.clone()));
        context.engine.safeguard_by(Arc::<Data>::downgrade(&data));
        Self {
            data,
            images: Images::new(context.clone()),
            run_numbers: Arc::default(),
            git: Arc::default(),
            rolling_back: Arc::default(),
            hook_waits: Arc::new(tokio::sync::Semaphore::new(projects::hooks::AT_ONCE)),
            deploys: Arc::new(Turns::new(projects::AT_ONCE)),
            context,
        }
    }

    /// Registers the operations that an earlier daemon has left, and returns the work that finishes or undoes them.
    pub fn resume(&self) -> impl Future<Output = ()> + use<> {
        let all = futures::future::join_all([
            resume::<replace::Replacement>(self),
            resume::<teardown::Teardown>(self),
            resume::<rollback::Swap>(self),
            resume::<projects::rollback::Rollback>(self),
            resume::<projects::copy::DataCopy>(self),
            self.data.resume(),
        ]);
        async { drop(all.await) }
    }
}
