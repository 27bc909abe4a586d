//! Updates services that follow their image's tag, when the tag is pushed again or a newer version appears.
//!
//! [`dunlin_core::images`] decides. The update is an ordinary rollout.

use std::time::Duration;

use dunlin_api::{DeployRequest, ErrorBody, ErrorCode, ExecFrame};
use dunlin_base::{Answer, Caller};
use dunlin_core::services::workflow::Submission;

use dunlin_base::handle::Assumed;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, Stream, StreamRequest};
use dunlin_core::engine::Engine;
use dunlin_core::images::choice::Choice;
use dunlin_core::images::tags::{TagQuery, hindrance, poller};
use dunlin_images::updates::{Newest, decide, resolve};
use dunlin_state::desired::{Ask, AuditRecord, Command, RolloutChange, Service};
use dunlin_state::model::{ImageRef, Parameters, ServiceKey, ServiceSpec};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::{Services, reruns, runs};

mod poller;

pub use poller::follow;

/// Timeout for a node to query a registry and update a service.
const ANSWER: Duration = Duration::from_secs(15);

/// Deploys the newest image of a tag, if the service should have it.
async fn update(
    context: &Services,
    (service, follower): (&ServiceKey, &Service),
    newest: &Newest,
    author: String,
) -> Result<Choice, String> {
    let choice = decide(context, service, follower, newest).await?;
    let steer = |change| Command::Rollout {
        service: service.clone(),
        revision: None,
        change,
    };
    let mut request = DeployRequest::default();
    let change = match &choice {
        Choice::Update(spec) => {
            let own = request.replacing(service.clone(), follower.revision.clone(), *spec.clone());
            request = reruns::include(context, own)
                .await
                .map_err(|error| error.to_string())?;
            RolloutChange::Unattended
        }
        Choice::Current if follower.rollout.unattended && follower.rollout.is_rollback => {
            let revision = Some(follower.revision.clone());
            request.decided_on.insert(service.clone(), revision);
            RolloutChange::Withdrawn
        }
        Choice::Current | Choice::Skip(_) => return Ok(choice),
    };
    let decided_on = Assumed::by(&request);
    let keys = request.services.iter().map(|one| one.service.clone());
    let jobs = keys.filter(|key| key != service).collect();
    let trigger = Caller::image_trigger(service.clone(), author).with_awaited_jobs(jobs);
    let deploys = request.services.into_iter().map(|one| Command::Deploy {
        service: one.service,
        spec: Box::new(one.spec),
        replicas: None,
    });
    let commands = deploys.chain([steer(change)]).collect();
    let proposed = context
        .engine
        .propose_on(&trigger, commands, decided_on)
        .await;
    proposed
        .map(|_changed| choice)
        .map_err(|error| error.to_string())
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
    /// The newest image was rolled back, or is for other architectures.
    Skipped,
}

impl Looked {
    const ALL: [Self; 5] = [
        Self::Newest,
        Self::Updated,
        Self::Runs,
        Self::Repeated,
        Self::Skipped,
    ];

    /// The result's code in messages between nodes.
    pub fn code(self) -> i32 {
        self as i32
    }

    fn read(code: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|looked| looked.code() == code)
    }
}

/// Checks the parameters of a webhook's call. A service that declares none ignores them.
pub async fn declared(
    context: &Services,
    service: &ServiceKey,
    parameters: Parameters,
) -> Answer<Parameters> {
    let key = service.clone();
    let checked = context.engine.ask(move |engine| {
        let declares = |found: &&Service| {
            found
                .spec
                .job
                .as_ref()
                .is_some_and(|job| !job.parameters.is_empty())
        };
        let Some(job) = engine.desired().services.get(&key).filter(declares) else {
            return Ok(Parameters::new());
        };
        let ask = Ask {
            parameters,
            ..Ask::default()
        };
        job.check_declared(&key, &ask)?;
        job.check_asks(&key, &ask, 1).map(|()| ask.parameters)
    });
    checked.await?.map_err(runs::refused)
}

/// Asks the node that polls a service's tag to check it now. For a job, this also starts a run.
pub async fn look_now(
    context: &Services,
    service: &ServiceKey,
    parameters: Parameters,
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
    let request = StreamRequest::LookAtTag {
        service,
        parameters,
    };
    let stream = context.streams.open_for(&trigger, &to, request).await;
    let mut frames = Frames::new(stream.map_err(|failure| failure.0.message)?);
    let unexpected = || format!("the answer of {} is not understood", to.name);
    match timeout(ANSWER, frames.next()).await {
        Ok(Ok(Some(ExecFrame::Exit(code)))) => Looked::read(code).ok_or_else(unexpected),
        Ok(Ok(Some(ExecFrame::Failed(body)))) => Err(body.message),
        Ok(Ok(_)) => Err(unexpected()),
        Ok(Err(_)) | Err(_) => Err(format!("{} does not answer", to.name)),
    }
}

/// Checks a service's tag on behalf of another node. For a job, also starts a run.
async fn look_here(
    context: &Services,
    service: ServiceKey,
    parameters: Parameters,
    author: String,
) -> Result<Looked, String> {
    let engine = &context.engine;
    let parameters = declared(context, &service, parameters)
        .await
        .map_err(|failure| failure.0.message)?;
    let (asked, by) = (service.clone(), author.clone());
    let known = engine.ask(move |engine| {
        let found = engine.desired().services.get(&asked)?;
        let follower = found.clone();
        let query = TagQuery::of(engine, &asked, &found.spec);
        let is_repeated = found.is_job() && has_run_for(engine, &asked, found, &by);
        Some((follower, query, found.is_job(), is_repeated))
    });
    let known = known.await.map_err(|error| error.to_string())?;
    let (follower, query, is_job, is_repeated) = known.ok_or("the service does not exist")?;
    if let Some(reason) = hindrance(&follower) {
        return Err(reason.to_owned());
    }
    if is_repeated {
        return Ok(Looked::Repeated);
    }
    // A built or loaded image waits for no registry: a host without internet would never run the job.
    let is_local = ImageRef::new(&follower.spec.image).local_id().is_some();
    let mut may_pass = false;
    let renewal = async {
        let Some(query) = query else {
            return Ok(Looked::Newest);
        };
        let newest = resolve(context, &query)
            .await
            .inspect_err(|error| may_pass = !error.is_final && !is_local)
            .map_err(|error| error.reason)?;
        let choice = update(context, (&service, &follower), &newest, author.clone()).await;
        choice.map(|choice| match choice {
            Choice::Current => Looked::Newest,
            Choice::Skip(_) => Looked::Skipped,
            Choice::Update(_) => Looked::Updated,
        })
    };
    let looked = renewal.await;
    match looked {
        // The call announces a new image, so the job must not run with the old one while its registry is away.
        _ if !is_job || may_pass => looked,
        // A job that has no schedule and is not manual runs once for each new image.
        Ok(Looked::Updated) if runs_by_itself(&follower.spec) && parameters.is_empty() => {
            Ok(Looked::Runs)
        }
        Ok(_) | Err(_) => {
            if let Err(reason) = looked {
                tracing::warn!(%service, reason, "a job runs with the image that it has");
            }
            let call = author.split_once(CALL).map(|(_, call)| call.to_owned());
            let trigger = Caller::image_trigger(service.clone(), author);
            let submission = Submission {
                parameters,
                ..Submission::default()
            };
            let asked = runs::request(context, &trigger, service, submission, call).await;
            asked
                .map(|_runs| Looked::Runs)
                .map_err(|failure| failure.0.message)
        }
    }
}

/// Whether this author has already caused a run of the job. Only authors with a call id count.
fn has_run_for(engine: &Engine, job: &ServiceKey, service: &Service, author: &str) -> bool {
    let Some((_, call)) = author.split_once(CALL) else {
        return false;
    };
    let (spec, mut asks) = (&service.spec, service.jobs.asks.all());
    let (asked, deployed) = (format!("job/{job}/"), format!("svc/{job}/"));
    let begins =
        |key: &str| key.starts_with(&asked) || (runs_by_itself(spec) && key.starts_with(&deployed));
    let is_cause = |record: &AuditRecord| record.author == author && begins(&record.key);
    asks.any(|(_, ask)| ask.call.as_deref() == Some(call)) || engine.audit().iter().any(is_cause)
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
    parameters: Parameters,
    author: String,
) {
    let looked = look_here(server, service, parameters, author);
    let answer = match looked.await {
        Ok(looked) => ExecFrame::Exit(looked.code()),
        Err(reason) => ExecFrame::Failed(ErrorBody::new(ErrorCode::Refused, reason)),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut stream, &answer).await;
    let _gone = stream.shutdown().await;
}
