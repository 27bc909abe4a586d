//! Finds the node that has won the slot of an attended run.

use std::time::Duration;

use dunlin_api::ErrorCode;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::model::{RunId, ServiceKey, SlotId};
use tokio::time::{Instant, sleep};

use crate::Services;

/// How long one request waits for the auction. A client that wants to wait longer asks again.
const PATIENCE: Duration = Duration::from_secs(5);

/// An auction takes a few milliseconds, and the user waits for each of them.
const FIRST_PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Holder {
    pub(super) slot: SlotId,
    pub(super) node: Destination,
}

pub(super) async fn wait_for(context: &Services, job: &ServiceKey) -> Answer<Holder> {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        let asked = job.clone();
        let found = context.engine.ask(move |engine| find(engine, &asked));
        if let Some(holder) = found.await?? {
            return Ok(holder);
        }
        sleep(FIRST_PAUSE.max(began.elapsed() / 10)).await;
    }
    let text = format!("no node has taken {job} yet");
    Err(Failure::new(ErrorCode::NoSuchSlot, text))
}

pub(super) fn find(engine: &Engine, job: &ServiceKey) -> Answer<Option<Holder>> {
    let service = engine.desired().services.get(job);
    let service = service.ok_or_else(|| Failure::no_such_service(job))?;
    if !service.spec.is_attended() {
        let text = format!("{job} is not an attended one-off run");
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    let run = RunId::Revision(service.revision.clone());
    if let Some(result) = service.jobs.result(&run) {
        let reason = result.reason.as_deref().unwrap_or("its program has ended");
        let text = format!("{job} is over: {reason}");
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    let replicas = run.service(job);
    let claims = engine
        .observed()
        .filter(|register| engine.health(register.node).holds_claims())
        .flat_map(|register| {
            let claims = register.report.claims.iter();
            claims.map(move |claim| (register, claim))
        });
    let newest = claims
        .filter(|(_, claim)| Some(&claim.slot.service) == replicas.as_ref())
        .max_by_key(|(_, claim)| claim.epoch);
    Ok(newest.map(|(register, claim)| Holder {
        slot: claim.slot.clone(),
        node: Destination::of(register),
    }))
}
