//! Removes the jobs of attended runs whose clients could not, because they were killed or lost their connection.

use std::time::Duration;

use dunlin_base::Caller;
use dunlin_base::clock::{background_period, wall_millis};
use dunlin_core::engine::Engine;
use dunlin_state::desired::Command;
use dunlin_state::model::{RunId, ServiceKey};

use super::holder;
use crate::Services;

const LOOK: Duration = Duration::from_secs(30);

/// How long a run that has ended is left to its client.
const AFTER_END: Duration = Duration::from_secs(30);

/// How long a run may be without a node. Its client gives up much earlier.
const UNPLACED: Duration = Duration::from_mins(10);

/// Works for as long as it is polled. The first node that finds a job spares the others the work.
pub async fn remove(context: &Services) {
    let caller = Caller::local("one-off runs".to_owned());
    loop {
        tokio::time::sleep(background_period(LOOK)).await;
        for service in context.engine.ask(due).await.unwrap_or_default() {
            let command = Command::Remove { service };
            if let Err(error) = context.engine.propose(&caller, vec![command]).await {
                tracing::debug!(%error, "the job of a one-off run stays for now");
            }
        }
    }
}

fn due(engine: &Engine) -> Vec<ServiceKey> {
    let desired = engine.desired();
    let role = desired.trust.role_of(engine.me().node);
    let age = |at: u64| Duration::from_millis(wall_millis().saturating_sub(at));
    let jobs = desired.services.iter().filter(|(key, service)| {
        service.spec.is_attended() && key.is_one_off() && role.may_write_in(key.namespace())
    });
    let left = jobs.filter(|(key, service)| {
        let run = RunId::Revision(service.revision.clone());
        match service.jobs.result(&run) {
            Some(result) => age(result.at) > background_period(AFTER_END),
            None => {
                age(service.jobs.deployed) > UNPLACED
                    && matches!(holder::find(engine, key), Ok(None))
            }
        }
    });
    left.map(|(key, _)| key.clone()).collect()
}
