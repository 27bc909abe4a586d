//! Polls followed tags, and records what keeps services from their newest images.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::EventRecord;
use dunlin_base::clock::{Clock, wall_millis};
use dunlin_core::engine::Engine;
use dunlin_core::images::choice::Choice;
use dunlin_core::images::tags::{self, PollSchedule, TagError, TagQuery};
use dunlin_core::images::updates::{UpdateFault, fault};
use dunlin_images::updates::resolve;
use dunlin_state::desired::Service;
use dunlin_state::model::{ServiceKey, UncheckedTag};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::update;
use crate::Services;

const LOOK: Duration = Duration::from_secs(5);

/// Concurrent polls, so that a silent registry does not hold up the others.
const AT_ONCE: usize = 8;

#[derive(Default)]
struct Poller {
    schedule: PollSchedule,
    /// The services that followed a tag at the last look, on any node, with their images. `None` before the first.
    following: Option<BTreeMap<ServiceKey, String>>,
    reported: Vec<UncheckedTag>,
    /// The subjects of the last events, so that each is recorded once.
    faults: BTreeMap<ServiceKey, UpdateFault>,
    skipped: BTreeMap<ServiceKey, String>,
}

/// Polls registries until `stop` is cancelled.
pub async fn follow(context: Services, stop: CancellationToken) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (clock, mut poller) = (Clock::start(), Poller::default());
    let following = async {
        loop {
            ticks.tick().await;
            poller.look(&context, clock).await;
            poller.report(&context).await;
        }
    };
    stop.run_until_cancelled(following).await;
}

impl Poller {
    async fn look(&mut self, context: &Services, clock: Clock) {
        let known = context
            .engine
            .ask(|engine| (tags::followers(engine), following(engine)));
        let Ok((followers, following)) = known.await else {
            return;
        };
        let is_fresh = |key: &ServiceKey| {
            self.following
                .iter()
                .any(|before| before.get(key) != following.get(key))
        };
        let due = self.schedule.due(followers, is_fresh, clock.now().mono);
        self.skipped.retain(|key, _| following.contains_key(key));
        self.following = Some(following);
        let polls = Vec::from_iter(due.into_iter().map(|(query, followers)| {
            async move { (poll(context, &query, followers).await, query) }.boxed()
        }));
        let mut polls = stream::iter(polls).buffer_unordered(AT_ONCE);
        while let Some((polled, query)) = polls.next().await {
            self.schedule
                .finish(query, polled.as_ref().err().cloned(), clock.now());
            for (service, text) in polled.unwrap_or_default() {
                if self.skipped.insert(service.clone(), text.clone()).as_ref() != Some(&text) {
                    note(context, &service, false, &text);
                }
            }
        }
    }

    async fn report(&mut self, context: &Services) {
        let unchecked = self.schedule.unchecked();
        if unchecked != self.reported && context.engine.unchecked_tags(unchecked.clone()).is_ok() {
            self.reported = unchecked;
        }
        let Ok((faults, well)) = context.engine.ask(faults).await else {
            return;
        };
        for (service, fault) in &faults {
            if self.faults.get(service) != Some(fault) {
                note(
                    context,
                    service,
                    true,
                    &format!("{}; {}", fault.text, fault.hint.text),
                );
            }
        }
        for (service, fault) in std::mem::replace(&mut self.faults, faults) {
            if fault.since.is_some() && well.contains(&service) {
                note(
                    context,
                    &service,
                    false,
                    "its tag is checked for updates again",
                );
            }
        }
    }
}

/// Updates the followers of a tag. Returns those that keep an older image, with the reason.
async fn poll(
    context: &Services,
    query: &TagQuery,
    followers: Vec<(ServiceKey, Service)>,
) -> Result<Vec<(ServiceKey, String)>, TagError> {
    let asked = query.clone();
    let able = context
        .engine
        .ask(move |engine| tags::poller(engine, &asked.namespace, &asked.image));
    if matches!(able.await, Ok(None)) {
        return Err(
            "no node that answers has a container engine and may change the service".into(),
        );
    }
    let newest = resolve(context, query).await?;
    let (image, digest) = (&newest.image, &newest.manifest.digest);
    let mut skipped = Vec::new();
    for (service, follower) in followers {
        // If the service has changed in the meantime, the next poll handles it.
        let choice = update(
            context,
            (&service, &follower),
            &newest,
            format!("push of {image}"),
        )
        .await;
        if let Ok(Choice::Skip(reason)) | Err(reason) = choice {
            skipped.push((
                service,
                format!("the update to {image} ({digest:.19}) is skipped: {reason}"),
            ));
        }
    }
    Ok(skipped)
}

fn following(engine: &Engine) -> BTreeMap<ServiceKey, String> {
    let services = engine.desired().services.iter();
    let following = services.filter(|(_, service)| service.spec.policy.follow_ms.is_some());
    following
        .map(|(key, service)| (key.clone(), service.spec.image.clone()))
        .collect()
}

/// The faults of the services for which this node is responsible, and those services that are polled without one.
fn faults(engine: &Engine) -> (BTreeMap<ServiceKey, UpdateFault>, BTreeSet<ServiceKey>) {
    let own = engine
        .register(engine.me().node)
        .map(|register| &register.report);
    let (mut faults, mut well) = (BTreeMap::new(), BTreeSet::new());
    for (key, service) in &engine.desired().services {
        let is_polled =
            service.spec.policy.follow_ms.is_some() && tags::hindrance(service).is_none();
        let fault = fault(key, service, engine.desired(), own);
        if (is_polled || fault.is_some())
            && TagQuery::of(engine, key, &service.spec)
                .is_some_and(|query| tags::is_responsible(engine, &query))
        {
            well.extend(fault.is_none().then(|| key.clone()));
            faults.extend(fault.map(|fault| (key.clone(), fault)));
        }
    }
    (faults, well)
}

fn note(context: &Services, service: &ServiceKey, warning: bool, text: &str) {
    let text = format!("{service}: {text}");
    match warning {
        true => tracing::warn!("{text}"),
        false => tracing::info!("{text}"),
    }
    context.events.push(EventRecord {
        at: wall_millis(),
        warning,
        text,
        service: Some(service.clone()),
        ..EventRecord::default()
    });
}
