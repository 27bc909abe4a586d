//! Carries the engine's offers to schedulers, and their answers back.

use std::cmp::Reverse;

use dunlin_api::{SchedulerAnswer, SchedulerOffer, SchedulerOffers};
use dunlin_base::handle::redacted;
use dunlin_core::engine::Engine;
use dunlin_core::schedulers::{Answer, Offer, scheduler_of};
use dunlin_state::model::PluginApproval;
use futures::{StreamExt, stream};
use tokio::sync::mpsc;

use crate::Plugins;

/// As many as the engine has open for all schedulers, so that one that hangs delays no other.
pub const QUEUE: usize = 512;

pub type Numbered = (u64, Box<Offer>);

pub async fn send_all(plugins: &Plugins, mut offers: mpsc::Receiver<Numbered>) {
    stream::poll_fn(|task| offers.poll_recv(task))
        .for_each_concurrent(QUEUE, |offer| send(plugins, offer))
        .await;
}

/// The engine times out an offer that gets lost here.
async fn send(plugins: &Plugins, (id, offer): Numbered) {
    let Ok((Some((plugin, request)), offer)) = plugins
        .engine
        .ask(move |engine| (describe(engine, &offer), offer))
        .await
    else {
        return;
    };
    let check = |answer: &SchedulerAnswer| match offer.allows(&answer.accept) {
        true => Ok(()),
        false => Err("it accepts a slot, a node or more room than was offered".to_owned()),
    };
    let accepted = plugins
        .call(&plugin, &request, check)
        .await
        .ok()
        .map(|answer| answer.accept);
    let _busy = plugins.engine.scheduled(Answer {
        id,
        service: offer.service,
        accepted,
    });
}

fn describe(engine: &Engine, offer: &Offer) -> Option<(PluginApproval, SchedulerOffers)> {
    let desired = engine.desired();
    let known = desired.services.get(&offer.service)?;
    let mut offers = Vec::from_iter(offer.bids.iter().filter_map(|(node, scores)| {
        let report = &engine.register(*node)?.report;
        Some(SchedulerOffer {
            node: *node,
            name: report.name.clone(),
            labels: desired.labels_of(*node, &report.labels),
            room: scores.len().min(offer.slots.len()),
            score: *scores.first()?,
        })
    }));
    offers.sort_by_key(|one| Reverse(one.score));
    let run = known.jobs.run.as_ref();
    let request = SchedulerOffers {
        service: run.map_or(&offer.service, |run| &run.job).clone(),
        run: run.map(|run| run.id.to_string()),
        spec: redacted(&offer.service, &known.spec),
        slots: offer.slots.clone(),
        offers,
    };
    Some((scheduler_of(&known.spec, desired)?.clone(), request))
}
