//! The handle through which the rest of the daemon talks to the engine.

mod admission;
pub mod risks;
mod safeguard;
mod variables;

use std::any::Any;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dunlin_api::{DeployRequest, ErrorBody, KnownProject};
use dunlin_core::engine::Engine;
use dunlin_core::handover::Change;
use dunlin_core::io::{ReportPart, VolumeEvent};
use dunlin_core::risks::Checked;
use dunlin_core::schedulers;
use dunlin_runtime::MemberAddresses;
use dunlin_state::desired::Signed;
use dunlin_state::desired::{Command, Desired, Rejection};
use dunlin_state::model::{ItemKey, ProjectFiles};
use dunlin_state::model::{Load, Problem, ServiceKey, StandbyCopy, UncheckedTag};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

use crate::Caller;
use crate::rights::NotAllowed;

pub use admission::{Admission, Reviewer, redacted};
pub use safeguard::Safeguard;

/// Capacity of the request queue. The engine answers within milliseconds; a longer queue would only hide a stall.
pub const QUEUE: usize = 256;

/// Timeout of a write, which waits for a disk that may be slow. After a timeout the caller gets an error saying that
/// the outcome is unknown.
pub const PROPOSE_DEADLINE: Duration = Duration::from_secs(15);

/// A query that runs on the engine's state in place, without copying all of it.
pub type Question = Box<dyn FnOnce(&Engine) + Send>;

/// A change of desired state that a client waits for.
#[derive(Debug)]
pub struct Proposal {
    pub commands: Checked,
    pub author: String,
    /// The precondition of the change. The change is dropped if it no longer holds.
    pub basis: Basis,
    pub reply: oneshot::Sender<Result<bool, Rejection>>,
}

pub enum Request {
    Propose(Proposal),
    /// Registers that their authors have signed, so no caller is checked.
    Import(Signed, oneshot::Sender<Result<bool, Rejection>>),
    /// The key of a secret, sealed to this node.
    Unlock(ItemKey, bytes::Bytes),
    Ask(Question),
    Volume(VolumeEvent),
    Handover(Change),
    Copies(Vec<StandbyCopy>),
    /// The facts of this host's network, which a question that follows must see.
    Packets(Arc<dunlin_state::model::PacketFacts>),
    Report(ReportPart),
    /// Measured load of autoscaled services.
    Measured(BTreeMap<ServiceKey, Load>),
    /// The problems that this node has detected on its own host.
    Problems(Vec<Problem>),
    /// Whether an alert message reached its receiver.
    Notified {
        id: u64,
        delivered: bool,
    },
    Scheduled(schedulers::Answer),
    Join(SocketAddr),
    /// The address at which other nodes reach this node has changed.
    Moved(SocketAddr),
    Leave,
    Pause,
    Halt,
}

/// What a change assumes about the desired state.
#[derive(Debug, Clone, Default)]
pub struct Assumed {
    /// The revisions of services; `None` for a service that does not exist.
    pub revisions: BTreeMap<ServiceKey, Option<String>>,
    /// A project that has no other services than these.
    pub project: Option<KnownProject>,
    /// A secret, and the [basis](dunlin_state::desired::Items::basis) of its versions.
    pub secret: Option<(ItemKey, String)>,
}

impl Assumed {
    pub fn by(request: &DeployRequest) -> Self {
        Self {
            revisions: request.decided_on.clone(),
            project: request.project.clone(),
            secret: None,
        }
    }

    /// The first service that is not as assumed.
    pub fn broken_by(&self, desired: &Desired) -> Option<ServiceKey> {
        let known = &desired.services;
        let mut revisions = self.revisions.iter();
        let changed = revisions.find_map(|(key, revision)| {
            (known.get(key).map(|service| &service.revision) != revision.as_ref()).then_some(key)
        });
        let new = || {
            let project = self.project.as_ref()?;
            // The cluster adds runs of hooks and jobs by itself, and a snapshot does not list them.
            // A `compose run` belongs to no file.
            let mut known = known.iter().filter(|(key, known)| {
                known.jobs.run.is_none() && !(key.is_one_off() && known.is_job())
            });
            known.find_map(|(key, service)| project.lacks(key, &service.spec).then_some(key))
        };
        changed
            .or_else(new)
            .cloned()
            .or_else(|| self.changed_objects(desired))
            .or_else(|| self.changed_secret(desired))
    }

    fn changed_secret(&self, desired: &Desired) -> Option<ServiceKey> {
        let (secret, basis) = self.secret.as_ref()?;
        (desired.items.basis(secret) != *basis)
            .then(|| conflict_name(secret.namespace(), [secret.name(), "secret"]))?
    }

    /// The project's name, if its stored objects are not as assumed.
    pub fn changed_objects(&self, desired: &Desired) -> Option<ServiceKey> {
        let project = self.project.as_ref()?;
        let files = ProjectFiles::key(&project.namespace, &project.name)?;
        if desired.items.basis(&files) == *project.basis.as_ref()? {
            return None;
        }
        conflict_name(&project.namespace, [&project.name, "project"])
    }
}

/// The key only names the conflict, and not every name of a project or secret is that of a service.
fn conflict_name(namespace: &str, names: [&str; 2]) -> Option<ServiceKey> {
    names
        .into_iter()
        .find_map(|name| ServiceKey::new(namespace, name).ok())
}

/// The state on which a change was decided.
#[derive(Debug)]
pub struct Basis {
    assumed: Assumed,
    /// Receives the key of a service that has changed since.
    outdated: oneshot::Sender<ServiceKey>,
}

impl Basis {
    pub fn new(assumed: Assumed) -> (Self, oneshot::Receiver<ServiceKey>) {
        let (outdated, other) = oneshot::channel();
        (Self { assumed, outdated }, other)
    }

    pub fn is_empty(&self) -> bool {
        self.assumed.revisions.is_empty() && self.assumed.project.is_none()
    }

    /// Whether the state is still as assumed. If not, sends the first changed service to the caller.
    pub fn holds(self, desired: &Desired) -> bool {
        let other = self.assumed.broken_by(desired);
        let holds = other.is_none();
        if let Some(key) = other {
            // The caller may have gone.
            let _gone = self.outdated.send(key);
        }
        holds
    }
}

#[derive(Debug, Error)]
pub enum Unanswered {
    #[error("another change of '{0}' came first; nothing was changed")]
    Outdated(ServiceKey),
    #[error("the daemon is shutting down")]
    Closing,
    #[error("the daemon is busy: {QUEUE} requests are waiting; try again")]
    Busy,
    #[error("the disk has not confirmed the change within {} s; it may still take effect: check with `dunlin ls`", PROPOSE_DEADLINE.as_secs())]
    Slow,
    #[error("{}", .0.message)]
    NotAllowed(Box<NotAllowed>),
    #[error("{}", .0.message)]
    Forbidden(ErrorBody),
    #[error("{}", .0.message)]
    NotAdmitted(ErrorBody),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

#[derive(Debug, Clone)]
pub struct EngineHandle {
    requests: mpsc::Sender<Request>,
    /// Held from the check of a confined caller's change to its write. Concurrent changes could together exceed a share.
    confined: Arc<tokio::sync::Mutex<()>>,
    /// Weak, because the reviewer has a handle itself.
    reviewer: Arc<OnceLock<Weak<dyn Reviewer>>>,
    safeguard: Arc<OnceLock<Weak<dyn Safeguard>>>,
    vault: Arc<OnceLock<Arc<dunlin_runtime::SecretVault>>>,
    runtimes: Arc<OnceLock<dunlin_runtime::WeakRuntimes>>,
}

impl MemberAddresses for EngineHandle {
    fn addresses(&self) -> BoxFuture<'_, Vec<IpAddr>> {
        self.addresses_of_members().boxed()
    }
}

type AnyQuestion = Box<dyn FnOnce(&Engine) -> Box<dyn Any + Send> + Send>;

impl EngineHandle {
    pub fn new() -> (Self, mpsc::Receiver<Request>) {
        let (requests, queue) = mpsc::channel(QUEUE);
        let confined = Default::default();
        (
            Self {
                requests,
                confined,
                reviewer: Arc::default(),
                safeguard: Arc::default(),
                vault: Arc::default(),
                runtimes: Arc::default(),
            },
            queue,
        )
    }

    /// Changes the desired state. Returns once the change is durable on this node, with whether anything changed.
    pub async fn propose(
        &self,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Result<bool, Unanswered> {
        self.propose_on(caller, commands, Assumed::default()).await
    }

    /// Like [`Self::propose`], but fails if the state is no longer as assumed.
    pub async fn propose_on(
        &self,
        caller: &Caller,
        mut commands: Vec<Command>,
        assumed: Assumed,
    ) -> Result<bool, Unanswered> {
        // This node signs the change, and may have more rights than the caller.
        let allowed = commands
            .iter()
            .try_for_each(|command| caller.may_propose(command));
        allowed.map_err(|refusal| Unanswered::Forbidden(refusal.0))?;
        self.admit(caller, &commands, false).await?;
        Box::pin(self.back_up_before(caller, &commands, &assumed)).await?;
        let _alone;
        if caller.confined().is_some() {
            _alone = self.confined.lock().await;
        }
        let desired = self.ask(|engine| Arc::clone(engine.desired())).await?;
        caller.check_bounds(&desired, &commands)?;
        desired.guard_pushes(caller.bounds().as_ref(), &mut commands)?;
        if desired.trust.settings.is_tight() {
            self.provide_variable_keys(caller, &commands).await?;
        }
        self.write(caller, commands, assumed).await
    }

    async fn write(
        &self,
        caller: &Caller,
        mut commands: Vec<Command>,
        assumed: Assumed,
    ) -> Result<bool, Unanswered> {
        commands.extend(caller.is_going_back.then_some(Command::Restores));
        commands.extend(caller.record_of(&commands));
        let commands = self.check(caller, commands).await?;
        let author = caller.author();
        let (reply, answer) = oneshot::channel();
        let (basis, mut other) = Basis::new(assumed);
        self.send(Request::Propose(Proposal {
            commands,
            author,
            basis,
            reply,
        }))?;
        match tokio::time::timeout(PROPOSE_DEADLINE, answer).await {
            Ok(Ok(Err(Rejection::NotAllowed { what, .. }))) => Err(self.not_allowed(what).await),
            Ok(Ok(result)) => Ok(result?),
            Ok(Err(_dropped)) => Err(match other.try_recv() {
                Ok(service) => Unanswered::Outdated(service),
                Err(_none) => Unanswered::Closing,
            }),
            Err(_elapsed) => Err(Unanswered::Slow),
        }
    }

    /// Says why this node may not write a key of desired state, and what to do.
    pub async fn not_allowed(&self, key: String) -> Unanswered {
        let refusal = self.ask(move |engine| NotAllowed::new(engine, &key)).await;
        refusal.map_or_else(
            |error| error,
            |refusal| Unanswered::NotAllowed(Box::new(refusal)),
        )
    }

    pub async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Engine) -> T + Send + 'static,
    ) -> Result<T, Unanswered> {
        let answer = self
            .ask_any(Box::new(move |engine| Box::new(question(engine))))?
            .await;
        let answer = answer.ok().and_then(|answer| answer.downcast().ok());
        answer.map(|answer| *answer).ok_or(Unanswered::Closing)
    }

    /// Not generic, since hundreds of types of answers would each add a channel to the program.
    fn ask_any(
        &self,
        question: AnyQuestion,
    ) -> Result<oneshot::Receiver<Box<dyn Any + Send>>, Unanswered> {
        let (reply, answer) = oneshot::channel();
        self.send(Request::Ask(Box::new(move |engine| {
            // The caller may have gone, and then the answer is not needed.
            let _gone = reply.send(question(engine));
        })))?;
        Ok(answer)
    }

    async fn addresses_of_members(&self) -> Vec<IpAddr> {
        let addresses = |engine: &Engine| {
            // The private addresses of leaves mean other hosts here.
            let members = engine
                .members()
                .into_iter()
                .filter(|member| engine.is_leaf() || engine.is_peer(member.id.node));
            members.map(|member| member.id.address.ip()).collect()
        };
        self.ask(addresses).await.unwrap_or_default()
    }

    pub fn volume(&self, event: VolumeEvent) -> Result<(), Unanswered> {
        self.send(Request::Volume(event))
    }

    /// Reports the progress of a volume's move to another node.
    pub fn handover(&self, change: Change) -> Result<(), Unanswered> {
        self.send(Request::Handover(change))
    }

    /// Reports this node's consistent standby copies of volumes that are active on other nodes.
    pub fn copies(&self, copies: Vec<StandbyCopy>) -> Result<(), Unanswered> {
        self.send(Request::Copies(copies))
    }

    pub fn unchecked_tags(&self, tags: Vec<UncheckedTag>) -> Result<(), Unanswered> {
        self.report(ReportPart::UncheckedTags(tags))
    }

    pub fn report(&self, part: ReportPart) -> Result<(), Unanswered> {
        self.send(Request::Report(part))
    }

    pub fn measured(&self, samples: BTreeMap<ServiceKey, Load>) -> Result<(), Unanswered> {
        self.send(Request::Measured(samples))
    }

    pub fn problems(&self, problems: Vec<Problem>) -> Result<(), Unanswered> {
        self.send(Request::Problems(problems))
    }

    pub fn notified(&self, id: u64, delivered: bool) -> Result<(), Unanswered> {
        self.send(Request::Notified { id, delivered })
    }

    pub fn scheduled(&self, answer: schedulers::Answer) -> Result<(), Unanswered> {
        self.send(Request::Scheduled(answer))
    }

    pub fn join(&self, address: SocketAddr) -> Result<(), Unanswered> {
        self.send(Request::Join(address))
    }

    pub fn moved(&self, address: SocketAddr) -> Result<(), Unanswered> {
        self.send(Request::Moved(address))
    }

    /// Hands over this node's replicas before the daemon stops.
    pub fn pause(&self) -> Result<(), Unanswered> {
        self.send(Request::Pause)
    }

    /// Stops this node's replicas before the host goes down.
    pub fn halt(&self) -> Result<(), Unanswered> {
        self.send(Request::Halt)
    }

    pub fn leave(&self) -> Result<(), Unanswered> {
        self.send(Request::Leave)
    }

    /// Waits for room in the queue, since tasks decide by this whether they run at all.
    pub async fn is_leaf(&self) -> bool {
        let (reply, answer) = oneshot::channel();
        let _closing = self
            .requests
            .send(Request::Ask(Box::new(move |engine| {
                let _gone = reply.send(engine.is_leaf());
            })))
            .await;
        answer.await.unwrap_or(true)
    }

    pub async fn import(&self, registers: Signed) -> Result<Result<bool, Rejection>, Unanswered> {
        let (reply, answer) = oneshot::channel();
        self.send(Request::Import(registers, reply))?;
        answer.await.map_err(|_dropped| Unanswered::Closing)
    }

    pub async fn unlock(&self, secret: ItemKey, sealed: bytes::Bytes) -> Result<(), Unanswered> {
        self.requests
            .send(Request::Unlock(secret, sealed))
            .await
            .map_err(|_closed| Unanswered::Closing)
    }

    fn send(&self, request: Request) -> Result<(), Unanswered> {
        self.requests
            .try_send(request)
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => Unanswered::Busy,
                mpsc::error::TrySendError::Closed(_) => Unanswered::Closing,
            })
    }
}
