//! Updates services that follow their image's tag, when the tag is pushed again or a newer version appears.
//!
//! [`dunlin_core::images::tags`] decides. The update is an ordinary rollout.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame};
use dunlin_base::Caller;
use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::handle::{Assumed, EngineHandle};
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, Stream, StreamRequest};
use dunlin_core::engine::Engine;
use dunlin_core::images::tags::{self, PollSchedule, TagQuery, is_steady, poller};
use dunlin_images::registry;
use dunlin_runtime::{RuntimesHandle, TagMeaning};
use dunlin_state::desired::{AuditRecord, Command, Service};
use dunlin_state::model::{ImageRef, RunId, ServiceKey, ServiceSpec, TagRange};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use crate::Services;

const LOOK: Duration = Duration::from_secs(5);

/// Timeout for a node to query a registry and update a service.
const ANSWER: Duration = Duration::from_secs(15);

/// A tagged image and its current digest.
#[derive(Debug)]
pub struct Newest {
    image: String,
    meaning: TagMeaning,
}

/// Polls registries until `stop` is cancelled.
pub async fn follow(context: Services, stop: CancellationToken) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (clock, mut schedule) = (Clock::start(), PollSchedule::default());
    let following = async {
        loop {
            ticks.tick().await;
            look(&context, &mut schedule, clock).await;
        }
    };
    stop.run_until_cancelled(following).await;
}

async fn look(context: &Services, schedule: &mut PollSchedule, clock: Clock) {
    let Ok(followers) = context.engine.ask(tags::followers).await else {
        return;
    };
    for (query, followers) in schedule.due(followers, clock.now().mono) {
        let newest = resolve(&context.runtimes, &query).await;
        let error = newest.as_ref().err().map(String::as_str);
        if let Some(reason) = error {
            let image = &query.image;
            tracing::debug!(image, reason, "a registry did not resolve a tag");
        }
        schedule.finish(query, error, clock.now().mono);
        let Ok(newest) = newest else { continue };
        for (service, follower) in &followers {
            let author = format!("push of {}", newest.image);
            // If the service has changed in the meantime, the next poll handles it.
            let _updated = update(&context.engine, service, follower, &newest, author).await;
        }
    }
}

async fn resolve(runtimes: &RuntimesHandle, query: &TagQuery) -> Result<Newest, String> {
    let mut image = query.image.clone();
    if let Some(content) = &query.pushed {
        let (digest, archs) = (format!("{}{content}", ImageRef::LOCAL), Vec::new());
        let meaning = TagMeaning { digest, archs };
        return Ok(Newest { image, meaning });
    }
    if let Some(range) = &query.range {
        let range = TagRange::new(range)?;
        let tags = registry::tags(runtimes, &image, &query.namespace).await?;
        let parts = ImageRef::new(&image);
        if let Some(tag) = range.newest(parts.tag, tags.iter().map(String::as_str)) {
            image = format!("{}:{tag}", parts.name);
        }
    }
    let meaning = runtimes.newest_image(&image, &query.namespace).await?;
    Ok(Newest { image, meaning })
}

/// Deploys the newest image of a tag. Returns whether it differs from the service's current image.
async fn update(
    engine: &EngineHandle,
    service: &ServiceKey,
    follower: &Service,
    newest: &Newest,
    author: String,
) -> Result<bool, String> {
    let TagMeaning { digest, archs } = &newest.meaning;
    let Some(spec) = tags::update(follower, &newest.image, digest, archs) else {
        return Ok(false);
    };
    let tag = ImageRef::shown(&spec.image).to_owned();
    let decided_on = Assumed {
        revisions: BTreeMap::from([(service.clone(), Some(follower.revision.clone()))]),
        project: None,
    };
    let deploy = Command::Deploy {
        service: service.clone(),
        spec: Box::new(spec),
        replicas: None,
    };
    let trigger = Caller::image_trigger(service.clone(), author);
    let proposed = engine.propose_on(&trigger, vec![deploy], decided_on).await;
    tracing::info!(%service, tag, is_updated = proposed.is_ok(), "a tag was pushed again");
    proposed.map_err(|error| error.to_string())
}

/// The separator between the caller's name and the call's id in the author of a change.
pub const CALL: &str = ", call ";

/// The result of a requested check for a newer image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Looked {
    /// The service already has the newest image.
    Newest,
    Updated,
    /// The service is a job, and a run has started.
    Runs,
    /// The service is a job that has already run for this call.
    Repeated,
}

impl Looked {
    const ALL: [Self; 4] = [Self::Newest, Self::Updated, Self::Runs, Self::Repeated];

    /// The result's code in messages between nodes.
    pub fn code(self) -> i32 {
        self as i32
    }

    fn read(code: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|looked| looked.code() == code)
    }
}

/// Asks the node that polls a service's tag to check it now. For a job, this also starts a run.
pub async fn look_now(
    context: &Services,
    service: &ServiceKey,
    author: &str,
) -> Result<Looked, String> {
    let asked = service.clone();
    let to = context.engine.ask(move |engine| {
        let spec = &engine.desired().services.get(&asked)?.spec;
        let first = poller(engine, asked.namespace(), ImageRef::shown(&spec.image))?;
        let register = engine.register(first)?;
        Some(Destination::of(register))
    });
    let to = to.await.map_err(|error| error.to_string())?;
    let to = to.ok_or("no node that answers can ask its registry and may update it")?;
    let trigger = Caller::image_trigger(service.clone(), author.to_owned());
    let service = service.clone();
    let request = StreamRequest::LookAtTag { service };
    let stream = context.streams.open_for(&trigger, &to, request).await;
    let mut frames = Frames::new(stream.map_err(|failure| failure.0.message)?);
    let old = || format!("{} is of an earlier release", to.name);
    match timeout(ANSWER, frames.next()).await {
        Ok(Ok(Some(ExecFrame::Exit(code)))) => Looked::read(code).ok_or_else(old),
        Ok(Ok(Some(ExecFrame::Failed(body)))) => Err(body.message),
        Ok(Ok(_)) => Err(old()),
        Ok(Err(_)) | Err(_) => Err(format!("{} does not answer", to.name)),
    }
}

/// Checks a service's tag on behalf of another node. For a job, also starts a run.
pub(crate) async fn look_here(
    (engine, runtimes): (&EngineHandle, &RuntimesHandle),
    service: ServiceKey,
    author: String,
) -> Result<Looked, String> {
    let (asked, by) = (service.clone(), author.clone());
    let known = engine.ask(move |engine| {
        let found = engine.desired().services.get(&asked)?;
        let follower = is_steady(found).then(|| found.clone())?;
        let query = TagQuery::of(engine, &asked, &found.spec);
        let is_repeated = found.is_job() && has_run_for(engine, &asked, &found.spec, &by);
        Some((follower, query, found.is_job(), is_repeated))
    });
    let known = known.await.map_err(|error| error.to_string())?;
    let (follower, query, is_job, is_repeated) =
        known.ok_or("the service does not run, or its rollout is paused")?;
    if is_repeated {
        return Ok(Looked::Repeated);
    }
    let renewal = async {
        let Some(query) = query else { return Ok(false) };
        let newest = resolve(runtimes, &query).await?;
        update(engine, &service, &follower, &newest, author.clone()).await
    };
    let is_updated = renewal.await;
    match is_updated {
        _ if !is_job => is_updated.map(|is| if is { Looked::Updated } else { Looked::Newest }),
        // A job that has no schedule and is not manual runs once for each new image.
        Ok(true) if runs_by_itself(&follower.spec) => Ok(Looked::Runs),
        Ok(_) | Err(_) => {
            if let Err(reason) = is_updated {
                tracing::warn!(%service, reason, "a job runs with the image that it has");
            }
            let trigger = Caller::image_trigger(service.clone(), author);
            let run = RunId::Asked(wall_millis());
            let run = Command::AskRun { service, run };
            let asked = engine.propose(&trigger, vec![run]);
            asked.await.map_err(|error| error.to_string())?;
            Ok(Looked::Runs)
        }
    }
}

/// Whether this author has already caused a run of the job. Only authors with a call id count.
fn has_run_for(engine: &Engine, job: &ServiceKey, spec: &ServiceSpec, author: &str) -> bool {
    let (asked, deployed) = (format!("job/{job}/"), format!("svc/{job}/"));
    let begins =
        |key: &str| key.starts_with(&asked) || (runs_by_itself(spec) && key.starts_with(&deployed));
    let is_cause = |record: &AuditRecord| record.author == author && begins(&record.key);
    author.contains(CALL) && engine.audit().iter().any(is_cause)
}

fn runs_by_itself(spec: &ServiceSpec) -> bool {
    let job = spec.job.as_deref();
    job.is_some_and(|job| job.schedule.is_none() && !job.manual)
}

/// Checks a service's tag for a newer image, and replies with the result.
pub async fn look_at_tag(
    server: &Services,
    mut stream: Stream,
    service: ServiceKey,
    author: String,
) {
    let looked = look_here((&server.engine, &server.runtimes), service, author);
    let answer = match looked.await {
        Ok(looked) => ExecFrame::Exit(looked.code()),
        Err(reason) => ExecFrame::Failed(ErrorBody::new(ErrorCode::Refused, reason)),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut stream, &answer).await;
    let _gone = stream.shutdown().await;
}
