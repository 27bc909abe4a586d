//! Updates services that follow their image's tag, when the tag is pushed again or a newer version appears.
//!
//! Among the nodes that may change a service, one polls the registry for all: the first by rendezvous hashing that is
//! alive and has a container engine. The update is an ordinary rollout. An image that was rolled back is not tried
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame};
use dunlin_base::Caller;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::{Assumed, EngineHandle};
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, Stream, StreamRequest};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_deploy::pin;
use dunlin_images::operations::pushed as pushed_image;
use dunlin_images::registry;
use dunlin_runtime::{RuntimesHandle, TagMeaning};
use dunlin_state::desired::{AuditRecord, Command, Service};
use dunlin_state::model::{ImageRef, NodeId, RunId, ServiceKey, ServiceSpec, TagRange};
use dunlin_trust::PublicKey;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use crate::Services;

const LOOK: Duration = Duration::from_secs(5);

/// Delay before the first poll of a tag. The deploy has just resolved it and is waiting for its own rollout.
const FIRST: Duration = Duration::from_secs(60);

/// Timeout for a node to query a registry and update a service.
const ANSWER: Duration = Duration::from_secs(15);

/// Maximum backoff after a registry reports a rate limit.
const MAX_PAUSE: Duration = Duration::from_secs(6 * 3_600);

/// Phrases with which registries report a rate limit.
const TOO_OFTEN: [&str; 3] = ["toomanyrequests", "too many requests", "rate limit"];

/// A service that follows the tag of its image.
#[derive(Debug)]
struct Follower {
    service: ServiceKey,
    revision: String,
    spec: Arc<ServiceSpec>,
    /// The tag's digest, if the image was pushed to the cluster.
    pushed: Option<String>,
    /// An image from which the service was rolled back.
    given_up: Option<String>,
}

/// A registry query for the services of one namespace, made with that namespace's credentials.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    namespace: String,
    /// The image, with the services' current tag.
    image: String,
    /// The version range in which to find the newest tag; `None` to follow only the current tag.
    range: Option<String>,
}

/// A tagged image and its current digest.
#[derive(Debug)]
pub struct Newest {
    image: String,
    meaning: TagMeaning,
}

#[derive(Debug, Clone, Copy)]
struct Asked {
    at: Instant,
    /// Whether the registry has not been queried yet.
    is_new: bool,
    /// The backoff, which applies if it is longer than the services' poll interval.
    pause: Duration,
}

/// Polls registries until `stop` is cancelled.
pub async fn follow(context: Services, stop: CancellationToken) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut asked = BTreeMap::new();
    let following = async {
        loop {
            ticks.tick().await;
            look(&context, &mut asked).await;
        }
    };
    stop.run_until_cancelled(following).await;
}

async fn look(context: &Services, asked: &mut BTreeMap<Question, Asked>) {
    let Ok(followers) = context.engine.ask(followers).await else {
        return;
    };
    asked.retain(|question, _| followers.contains_key(question));
    for (question, followers) in followers {
        let pushed = followers
            .iter()
            .find_map(|(_, follower)| follower.pushed.clone());
        let newest = match pushed {
            Some(content) => Some(Newest::pushed(&question.image, &content)),
            None => {
                let every = followers.iter().map(|(every, _)| *every).min();
                ask(context, &question, every.unwrap_or(MAX_PAUSE), asked).await
            }
        };
        let Some(newest) = newest else {
            continue;
        };
        for (_, follower) in &followers {
            let author = format!("push of {}", newest.image);
            // If the service has changed in the meantime, the next poll handles it.
            let _updated = update(&context.engine, follower, &newest, author).await;
        }
    }
}

/// Resolves a tag at its registry, if a poll is due.
async fn ask(
    context: &Services,
    question: &Question,
    every: Duration,
    asked: &mut BTreeMap<Question, Asked>,
) -> Option<Newest> {
    let new = Asked {
        at: Instant::now(),
        is_new: true,
        pause: Duration::ZERO,
    };
    let before = *asked.entry(question.clone()).or_insert(new);
    let due = match before.is_new {
        true => every.min(FIRST),
        false => every.max(before.pause),
    };
    if before.at.elapsed() < due {
        return None;
    }
    let answer = question.ask(&context.runtimes).await;
    let pause = match &answer {
        Ok(_) => Duration::ZERO,
        Err(reason) => {
            let image = &question.image;
            tracing::debug!(image, reason, "a registry did not resolve a tag");
            let reason = reason.to_ascii_lowercase();
            let is_limit = TOO_OFTEN.iter().any(|word| reason.contains(word));
            let longer = before.pause.max(every) * 2;
            if is_limit {
                longer.min(MAX_PAUSE)
            } else {
                Duration::ZERO
            }
        }
    };
    let at = Instant::now();
    let known = Asked {
        at,
        is_new: false,
        pause,
    };
    asked.insert(question.clone(), known);
    answer.ok()
}

impl Question {
    fn of(service: &ServiceKey, spec: &ServiceSpec) -> Self {
        Self {
            namespace: service.namespace().to_owned(),
            image: ImageRef::shown(&spec.image).to_owned(),
            range: spec.policy.follow_tag.clone(),
        }
    }

    async fn ask(&self, runtimes: &RuntimesHandle) -> Result<Newest, String> {
        let (image, namespace) = (&self.image, &self.namespace);
        let mut image = image.clone();
        if let Some(range) = &self.range {
            let range = TagRange::new(range)?;
            let tags = registry::tags(runtimes, &image, namespace).await?;
            let parts = ImageRef::new(&image);
            if let Some(tag) = range.newest(parts.tag, tags.iter().map(String::as_str)) {
                image = format!("{}:{tag}", parts.name);
            }
        }
        let meaning = runtimes.newest_image(&image, namespace).await?;
        Ok(Newest { image, meaning })
    }
}

impl Newest {
    /// For an image that was pushed to the cluster.
    fn pushed(image: &str, content: &str) -> Self {
        Self {
            image: image.to_owned(),
            meaning: TagMeaning {
                digest: format!("{}{content}", ImageRef::LOCAL),
                archs: Vec::new(),
            },
        }
    }
}

/// Deploys the newest image of a tag. Returns whether it differs from the service's current image.
async fn update(
    engine: &EngineHandle,
    follower: &Follower,
    newest: &Newest,
    author: String,
) -> Result<bool, String> {
    let mut spec = ServiceSpec::clone(&follower.spec);
    spec.image.clone_from(&newest.image);
    pin(&mut spec, &newest.meaning.digest, &newest.meaning.archs);
    if spec.image == follower.spec.image || follower.given_up.as_ref() == Some(&spec.image) {
        return Ok(false);
    }
    let service = follower.service.clone();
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
        let first = first(engine, asked.namespace(), ImageRef::shown(&spec.image))?;
        let register = engine.register(first)?;
        Some(Destination {
            node: first,
            name: register.report.name.clone(),
            address: register.report.address,
        })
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
        let follower = is_steady(found).then(|| Follower::of(engine, &asked, found))?;
        let is_repeated = found.is_job() && has_run_for(engine, &asked, &found.spec, &by);
        Some((follower, found.is_job(), is_repeated))
    });
    let known = known.await.map_err(|error| error.to_string())?;
    let (follower, is_job, is_repeated) =
        known.ok_or("the service does not run, or its rollout is paused")?;
    if is_repeated {
        return Ok(Looked::Repeated);
    }
    let is_updated = match has_tag(&follower.spec) {
        true => renew((engine, runtimes), &follower, author.clone()).await,
        false => Ok(false),
    };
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

async fn renew(
    (engine, runtimes): (&EngineHandle, &RuntimesHandle),
    follower: &Follower,
    author: String,
) -> Result<bool, String> {
    let question = Question::of(&follower.service, &follower.spec);
    let newest = match &follower.pushed {
        Some(content) => Newest::pushed(&question.image, content),
        None => question.ask(runtimes).await?,
    };
    update(engine, follower, &newest, author).await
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

/// Whether a service's image has a tag besides its digest. Without a tag there can be no newer image.
fn has_tag(spec: &ServiceSpec) -> bool {
    let image = ImageRef::shown(&spec.image);
    ImageRef::new(image).digest.is_none() && image != spec.image
}

impl Follower {
    fn of(engine: &Engine, key: &ServiceKey, service: &Service) -> Self {
        let previous = service.rollout.previous.as_ref();
        let previous = previous.filter(|_| service.rollout.is_rollback);
        let image = ImageRef::shown(&service.spec.image);
        Self {
            service: key.clone(),
            revision: service.revision.clone(),
            spec: Arc::clone(&service.spec),
            pushed: pushed_image(engine, key.namespace(), image),
            given_up: previous.map(|previous| previous.spec.image.clone()),
        }
    }
}

/// The services that follow a tag which this node polls.
fn followers(engine: &Engine) -> BTreeMap<Question, Vec<(Duration, Follower)>> {
    let me = engine.me().node;
    let mut questions: BTreeMap<Question, Vec<(Duration, Follower)>> = BTreeMap::new();
    for (key, service) in &engine.desired().services {
        let Some(every) = service.spec.policy.follow_ms.filter(|_| is_steady(service)) else {
            continue;
        };
        let question = Question::of(key, &service.spec);
        let first = first(engine, &question.namespace, &question.image);
        if !has_tag(&service.spec) || first != Some(me) {
            continue;
        }
        let every = Duration::from_millis(every);
        let follower = Follower::of(engine, key, service);
        let same = questions.entry(question).or_default();
        same.push((every, follower));
    }
    questions
}

/// Whether a service is running, and its rollout is neither paused nor a canary.
fn is_steady(service: &Service) -> bool {
    service.running && !service.rollout.paused && service.rollout.canary.is_none()
}

/// The node that polls a tag: the first that is able to and may update the namespace's services.
fn first(engine: &Engine, namespace: &str, image: &str) -> Option<NodeId> {
    let me = engine.me().node;
    let weight = |node: NodeId| {
        let mut hasher = blake3::Hasher::new();
        let parts = [
            namespace.as_bytes(),
            b" ",
            image.as_bytes(),
            node.as_bytes(),
        ];
        for part in parts {
            hasher.update(part);
        }
        *hasher.finalize().as_bytes()
    };
    let roles = &engine.desired().trust.roles;
    let can = engine.observed().filter(|register| {
        let role = roles.get(&PublicKey(*register.node.as_bytes()));
        (image.is_empty() || register.report.facts.engine.is_some())
            && role.is_some_and(|record| record.role.may_write_in(namespace))
            && (register.node == me || engine.health(register.node) == NodeHealth::Alive)
    });
    can.map(|register| register.node)
        .max_by_key(|node| weight(*node))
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
