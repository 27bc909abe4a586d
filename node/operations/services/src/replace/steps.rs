//! The steps of a deploy that replaces services: it stops them, copies their data, writes their successors, and removes
//! the orphans or their routes once those work. Otherwise the old services start again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{
    Cause, Empty, ErrorBody, ErrorCode, TeardownRequest, VolumeInheritance, VolumeTarget,
};
use dunlin_base::handle::{Assumed, Unanswered};
use dunlin_base::operations::{Absence, Entry, Hold, POLL, Procedure, Recorded, Resumed, names};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_data::operations::volumes;
use dunlin_deploy::{mark, not_replaced};
use dunlin_state::desired::Command;
use dunlin_state::model::{RiskKind, ServiceKey, UnfinishedOperation, VolumeId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::ReplaceRequest;
use super::entrances::{self, Succession};
use super::renames::{self, Condition, Rename};
use super::run;
use crate::teardown::{self, Teardown, set_running, stages, still_runs};
use crate::{Services, changes, plan, snapshot};

/// How long orphans keep running while the deployed services are not yet up to date. The caller waits as long for a
/// renamed service.
const REPLACED_WITHIN: Duration = Duration::from_secs(20);

/// How long a renamed service may take to start, unless the caller says otherwise.
const STARTS_WITHIN: Duration = Duration::from_secs(600);

/// How long a deploy whose copy has failed waits for the same deploy of another node.
const RIVAL: Duration = Duration::from_secs(5);

/// A record may lack all but the first three fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct Replacement {
    /// Services that stay stopped until the deploy has written their successors.
    stops: Vec<ServiceKey>,
    /// Copies that this deploy makes. They would be outdated once the stopped services run again.
    copies: Vec<VolumeId>,
    /// The services that ran before.
    known: BTreeSet<ServiceKey>,
    #[serde(default)]
    phase: Phase,
    /// The marks of the specifications that are to run. They tell the next daemon whether the deploy is written.
    #[serde(default)]
    deployed: BTreeMap<ServiceKey, String>,
    #[serde(default)]
    renames: Vec<Rename>,
    /// Those whose successor does not work yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    successions: Vec<Succession>,
    #[serde(default)]
    orphans: TeardownRequest,
    #[serde(default)]
    removal: Option<Teardown>,
    /// See [`ReplaceRequest::undoes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    undoes: Option<u64>,
    #[serde(skip)]
    live: Live,
}

/// What only the daemon that has begun the deploy knows. The commands stay off the disk, since they hold secrets.
#[derive(Default)]
struct Live {
    request: ReplaceRequest,
    units: Vec<Vec<Command>>,
    copied: usize,
    has_changed: bool,
    watched_since: Option<Instant>,
    failing_since: BTreeMap<ServiceKey, Instant>,
    /// Why the old services run again.
    failure: Option<String>,
    notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
enum Phase {
    #[default]
    Stopping,
    Copying,
    Written,
    Watching,
    Removing,
    Withdrawing,
    Undoing,
    Done,
}

pub(crate) enum Step {
    Stop,
    /// Records a copy before it exists.
    Claim(VolumeId),
    Copy(VolumeInheritance),
    Write,
    PlanRemoval,
    /// Looks at the deployed services once.
    Watch,
    Remove(teardown::Step),
    /// Removes the successors of renamed services.
    Withdraw,
    StartAgain,
}

impl Recorded for Replacement {
    const KIND: &'static str = "replacement";

    fn summary(&self) -> Option<UnfinishedOperation> {
        let (stopped, orphans) = (self.stopped(), &self.orphans.services);
        let (replaced, by_hand) = match stopped.is_empty() || self.phase == Phase::Removing {
            true if orphans.is_empty() => return None,
            true => (orphans, "deploy again with --remove-orphans"),
            false => (&stopped, "deploy the project again"),
        };
        Some(UnfinishedOperation {
            namespace: Some(replaced.first()?.namespace().to_owned()),
            title: format!("the replacement of {}", names(replaced)),
            by_hand: by_hand.to_owned(),
            restores: Vec::new(),
        })
    }

    fn hold(&self) -> Hold {
        match self.phase {
            Phase::Written | Phase::Watching | Phase::Removing => {
                let former = self.successions.iter().map(|one| one.old.clone()).collect();
                Hold::Yielding([self.stopped(), self.orphans.services.clone(), former].concat())
            }
            _ => Hold::Exclusive(self.stopped()),
        }
    }
}

impl Procedure for Replacement {
    type Context = Services;
    type Step = Step;

    fn next(&self) -> Option<Step> {
        Some(match self.phase {
            Phase::Stopping => Step::Stop,
            Phase::Copying => match self.live.request.copies.get(self.live.copied) {
                Some(copy) if self.copies.contains(&copy.to) => Step::Copy(copy.clone()),
                Some(copy) => Step::Claim(copy.to.clone()),
                None => Step::Write,
            },
            Phase::Written => Step::PlanRemoval,
            Phase::Watching => Step::Watch,
            Phase::Removing => Step::Remove(self.removal.as_ref()?.next()?),
            Phase::Withdrawing => Step::Withdraw,
            Phase::Undoing => Step::StartAgain,
            Phase::Done => return None,
        })
    }

    async fn perform(&mut self, context: &Services, caller: &Caller, step: Step) -> Answer<()> {
        match step {
            Step::Stop => {
                self.stop(
                    context,
                    caller,
                    &self.stops,
                    "the deploy needs its data, so it has changed nothing",
                )
                .await?;
                self.phase = Phase::Copying;
            }
            Step::Claim(volume) => self.copies.push(volume),
            Step::Copy(VolumeInheritance { from, to, node }) => {
                if let Err(failure) =
                    volumes::copy(&context.data, caller, (&from, &to), &node).await
                {
                    // A volume of that name is then not this deploy's to remove.
                    self.copies.pop();
                    return Err(overtaken(context, &self.live.request)
                        .await
                        .unwrap_or(failure));
                }
                self.live.copied += 1;
            }
            Step::Write => {
                (self.live.has_changed, self.phase) =
                    (self.write_services(context, caller).await?, Phase::Written)
            }
            Step::PlanRemoval => {
                (self.removal, self.phase) =
                    (self.plan_removal(context, caller).await?, Phase::Watching)
            }
            Step::Watch => self.watch(context, caller).await?,
            Step::Remove(step) => {
                if let Some(removal) = &mut self.removal {
                    removal.perform(context, caller, step).await?;
                }
            }
            Step::Withdraw => {
                self.withdraw(context, &caller.clone().going_back().needing_no_consent())
                    .await?;
                self.phase = Phase::Undoing;
            }
            Step::StartAgain => {
                self.start_again(context, &caller.clone().going_back().needing_no_consent())
                    .await?;
                self.phase = Phase::Done;
            }
        }
        Ok(())
    }

    fn undo(&mut self) -> bool {
        let is_unwritten = matches!(self.phase, Phase::Stopping | Phase::Copying);
        self.phase = Phase::Undoing;
        is_unwritten
    }

    fn resume(&mut self, engine: &Engine, absence: Absence) -> Resumed {
        let is_written = |(key, written): (&ServiceKey, &String)| {
            let known = engine.desired().services.get(key);
            known.is_some_and(|known| known.running && mark(&known.spec) == *written)
        };
        if matches!(self.phase, Phase::Stopping | Phase::Copying) {
            let is_written = !self.deployed.is_empty() && self.deployed.iter().all(is_written);
            self.phase = if is_written {
                Phase::Written
            } else {
                Phase::Undoing
            };
        }
        match self.phase {
            Phase::Withdrawing | Phase::Undoing => Resumed::Continues("it is undone; deploy again"),
            _ if absence.is_short => Resumed::FINISHES,
            _ => Resumed::TOO_OLD,
        }
    }
}

impl Replacement {
    /// `None` for a deploy that is one change and nothing else.
    pub(super) async fn plan(
        context: &Services,
        caller: &Caller,
        request: &ReplaceRequest,
        units: &[Vec<Command>],
    ) -> Answer<Option<Self>> {
        let desired = context
            .engine
            .ask(|engine| engine.desired().clone())
            .await?;
        let mut renames = renames::find(&desired, &request.deploy);
        // A deploy from git rolls the whole project back if one of its services fails.
        renames.retain(|_| !caller.consent.is_unattended);
        let prepares = !request.stops.is_empty() || !request.copies.is_empty();
        let successions = entrances::find(&desired, &request.deploy, &request.former);
        if !prepares && request.orphans.is_empty() && renames.is_empty() && successions.is_empty() {
            return Ok(None);
        }
        if let Some(service) = Assumed::by(&request.deploy).broken_by(&desired) {
            return Err(Unanswered::Outdated(service).into());
        }
        if prepares {
            // A deploy that would be refused must not stop a running service.
            plan::plan_of(context, caller, units.concat()).await?;
        }
        let running = desired.services.iter().filter(|(_, known)| known.running);
        let deployed = request.deploy.services.iter().filter(|one| !one.stopped);
        Ok(Some(Self {
            stops: request.stops.clone(),
            copies: Vec::new(),
            known: running.map(|(key, _)| key.clone()).collect(),
            phase: if prepares {
                Phase::Stopping
            } else {
                Phase::Copying
            },
            deployed: deployed
                .map(|one| (one.service.clone(), mark(&one.spec)))
                .collect(),
            renames,
            successions,
            orphans: TeardownRequest {
                services: request.orphans.clone(),
                remove: true,
                at_once: request.at_once,
                timeout_ms: request.timeout_ms,
                ..TeardownRequest::default()
            },
            removal: None,
            undoes: request.undoes,
            live: Live {
                request: request.clone(),
                units: units.to_vec(),
                ..Live::default()
            },
        }))
    }

    /// Performs the steps up to the write. Returns whether that has changed anything.
    pub(super) async fn write(
        &mut self,
        context: &Services,
        caller: &Caller,
        entry: &mut Entry,
    ) -> Answer<bool> {
        entry
            .run_until(self, context, caller, |work| work.phase == Phase::Watching)
            .await?;
        self.live.units = Vec::new();
        Ok(self.live.has_changed || !self.successions.is_empty())
    }

    /// Performs the other steps. If a renamed service is slow to start, they go on without the caller, who gets notes.
    pub(super) async fn finish(
        mut self,
        context: &Services,
        caller: &Caller,
        mut entry: Entry,
    ) -> Answer<Vec<String>> {
        let until = Instant::now()
            + if self.orphans.at_once {
                Duration::ZERO
            } else {
                REPLACED_WITHIN
            };
        let is_slow = |work: &Self| {
            // A failure is about to be decided, and the caller should hear of it.
            let is_failing = work
                .live
                .failing_since
                .values()
                .any(|since| since.elapsed() < 2 * renames::STUCK);
            work.phase == Phase::Watching
                && !(work.renames.is_empty() && work.successions.is_empty())
                && !is_failing
                && Instant::now() >= until
        };
        entry.run_until(&mut self, context, caller, is_slow).await?;
        if let Some(text) = self.live.failure {
            let hint = "correct the file, and deploy again; services that depend on it keep their earlier version until then";
            return Err(Failure(
                ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
            ));
        }
        if self.phase != Phase::Watching {
            return Ok(self.live.notes);
        }
        let note = |one: &Rename| {
            format!(
                "{} starts again if {} fails to start",
                one.old,
                names(&one.successors)
            )
        };
        let notes = self.renames.iter().map(note);
        let notes = notes.chain(self.waiting_notes()).collect();
        let shared = context.clone();
        let caller = caller.clone();
        context.tasks.detach(Box::pin(async move {
            let title = self.summary().unwrap_or_default().title;
            if let Err(Failure(error)) = entry.run(&mut self, &shared, &caller).await {
                shared.record(true, format!("{title} has not ended: {error}"));
            }
        }));
        Ok(notes)
    }

    fn waiting_notes(&self) -> impl Iterator<Item = String> {
        let stopped = self.stopped();
        let serving = self.successions.iter();
        let serving = serving.filter(move |one| !stopped.contains(&one.old));
        serving.map(|one| format!("{} serves on until {} is ready", one.old, one.new))
    }

    /// The services that the deploy stops in favour of others.
    fn stopped(&self) -> Vec<ServiceKey> {
        let all = self
            .stops
            .iter()
            .chain(self.renames.iter().map(|one| &one.old));
        Vec::from_iter(BTreeSet::from_iter(all.cloned()))
    }

    fn successors(&self) -> Vec<ServiceKey> {
        Vec::from_iter(BTreeSet::from_iter(
            self.renames.iter().flat_map(|one| one.successors.clone()),
        ))
    }

    async fn stop(
        &self,
        context: &Services,
        caller: &Caller,
        services: &[ServiceKey],
        otherwise: &str,
    ) -> Answer<()> {
        let began = Instant::now();
        for stage in stages(context, services).await? {
            run(context, caller, &stage.services, false).await?;
            if let Some(writer) = stage.wait(context, began, self.orphans.timeout_ms).await? {
                return Err(still_runs(&writer, otherwise));
            }
        }
        Ok(())
    }

    async fn write_services(&self, context: &Services, caller: &Caller) -> Answer<bool> {
        let desired = context
            .engine
            .ask(|engine| engine.desired().clone())
            .await?;
        let is_started = |key: &&ServiceKey| {
            desired
                .services
                .get(key)
                .is_some_and(|service| service.running)
        };
        if let Some(service) = self.stops.iter().find(is_started) {
            return Err(Unanswered::Outdated(service.clone()).into());
        }
        let request = &self.live.request.deploy;
        let mut units = self.live.units.clone();
        units.extend(entrances::offers(&self.successions, &desired, request));
        // Stopping a service does not change its revision, so the precondition still holds.
        changes::write(context, caller, &units, Assumed::by(request)).await
    }

    async fn plan_removal(&self, context: &Services, caller: &Caller) -> Answer<Option<Teardown>> {
        let mut request = self.orphans.clone();
        // An earlier deploy of the same file may have removed them meanwhile.
        request.services = present(context, request.services).await?;
        match request.services.is_empty() {
            true => Ok(None),
            false => Ok(Some(
                Teardown::plan(context, caller, request)
                    .await?
                    .of_deploy(self.undoes),
            )),
        }
    }

    /// Until the deployed services are up to date, they may still depend on the orphans; afterwards they may need the
    /// orphans' capacity.
    async fn watch(&mut self, context: &Services, caller: &Caller) -> Answer<()> {
        let waited = self
            .live
            .watched_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        let (wanted, successors) = (self.deployed.clone(), self.successors());
        let looked = context
            .engine
            .ask(move |engine| renames::look(engine, &wanted, successors));
        let (is_settled, conditions) = looked.await?;
        let is_late = waited
            > self
                .orphans
                .timeout_ms
                .map_or(STARTS_WITHIN, Duration::from_millis);
        let mut is_over = is_settled
            || self.removal.is_none()
            || self.orphans.at_once
            || waited > REPLACED_WITHIN;
        for (condition, key) in conditions {
            let why = match condition {
                Condition::Failing(patience, why) => {
                    let since = self
                        .live
                        .failing_since
                        .entry(key.clone())
                        .or_insert_with(Instant::now);
                    is_over = false;
                    (since.elapsed() >= patience).then_some(why)
                }
                Condition::Starting if is_late => {
                    Some(format!("it has not started within {} s", waited.as_secs()))
                }
                Condition::Replaced if !is_late => {
                    is_over = false;
                    None
                }
                // The old service stays, since no successor has worked.
                Condition::Replaced | Condition::Gone => {
                    self.removal = None;
                    None
                }
                other => {
                    is_over &= is_late
                        || other == Condition::Works
                        || other == Condition::Unplaced && waited > REPLACED_WITHIN;
                    None
                }
            };
            if let Some(why) = why {
                let text = format!(
                    "{key} does not work, so {} runs again in its place: {why}",
                    names(&self.stopped())
                );
                context.record(true, text.clone());
                (self.live.failure, self.phase) = (Some(text), Phase::Withdrawing);
                return Ok(());
            }
        }
        // Until then the successors may be withdrawn, and the old services need their routes.
        if is_over && self.release(context, caller, is_late).await? {
            self.keep_orphans_after_rollback(context).await?;
            self.phase = Phase::Removing;
        } else {
            sleep(2 * POLL).await;
        }
        Ok(())
    }

    async fn keep_orphans_after_rollback(&mut self, context: &Services) -> Answer<()> {
        let deployed = self.deployed.clone();
        let has_gone_back = move |engine: &Engine| renames::has_gone_back(engine, &deployed);
        if context.engine.ask(has_gone_back).await? && self.removal.take().is_some() {
            let orphans = names(&self.orphans.services);
            let note = format!("not removed, since the deploy was rolled back: {orphans}");
            self.live.notes.push(note);
        }
        Ok(())
    }

    /// Takes routes and aliases from the orphans whose successors work. Returns whether none is left to wait for.
    async fn release(
        &mut self,
        context: &Services,
        caller: &Caller,
        is_late: bool,
    ) -> Answer<bool> {
        if self.successions.is_empty() {
            return Ok(true);
        }
        let all = self.successions.clone();
        let judged = context
            .engine
            .ask(move |engine| entrances::judge(engine, all));
        let judged = judged.await?;
        // An orphan that keeps some routes has not lost the protection of the others.
        let caller = &caller.accepting_kinds(&[RiskKind::OpenRoute, RiskKind::ClosedRoute]);
        match changes::write(context, caller, &judged.releases, judged.assumed).await {
            Err(Failure(error)) if error.cause == Some(Cause::Outdated) => return Ok(false),
            written => written?,
        };
        self.successions = judged.waiting;
        if is_late || judged.has_lost_successor {
            // The orphans stay, since they may be all that serves.
            self.removal
                .take_if(|_| judged.has_lost_successor || !self.successions.is_empty());
            self.live.notes = self.waiting_notes().collect();
        }
        Ok(is_late || self.successions.is_empty())
    }

    async fn withdraw(&self, context: &Services, caller: &Caller) -> Answer<()> {
        let successors = present(context, self.successors()).await?;
        self.stop(
            context,
            caller,
            &successors,
            "the service that it has replaced stays stopped",
        )
        .await?;
        let removals = Vec::from_iter(
            successors
                .into_iter()
                .map(|service| vec![Command::Remove { service }]),
        );
        let caller = &caller.removing(dunlin_state::desired::Removal {
            is_of_deploy: true,
            ..dunlin_base::new_removal()
        });
        changes::write(context, caller, &removals, Assumed::default())
            .await
            .map(drop)
    }

    /// Starts the old services, unless another deploy has given their data away.
    async fn start_again(&self, context: &Services, caller: &Caller) -> Answer<()> {
        for volume in &self.copies {
            let call = Call::new(
                caller.clone(),
                volume.clone(),
                VolumeTarget::default(),
                Empty {},
            )?;
            if let Err(Failure(error)) = volumes::remove(&context.data, call).await
                && error.code != ErrorCode::NoSuchItem
            {
                tracing::warn!(%volume, %error, "the copy of an undone deploy stays");
            }
        }
        let (now, mut stopped) = (snapshot::take(context, caller, None).await?, self.stopped());
        let desired = context
            .engine
            .ask(|engine| engine.desired().clone())
            .await?;
        stopped.retain(|key| self.known.contains(key));
        let start = |service: ServiceKey| {
            let ports = self
                .renames
                .iter()
                .find(|one| one.old == service)
                .map(|one| &one.ports);
            let known = desired
                .services
                .get(&service)
                .zip(ports)
                .filter(|(known, ports)| known.spec.ports != **ports);
            let with_ports = known.map(|(known, ports)| {
                let mut spec = Box::new(known.spec.as_ref().clone());
                spec.ports.clone_from(ports);
                Command::Deploy {
                    service: service.clone(),
                    spec,
                    replicas: None,
                }
            });
            Vec::from_iter(with_ports.into_iter().chain(set_running(service, true)))
        };
        let units = Vec::from_iter(
            not_replaced(&stopped, &self.known, &now)
                .into_iter()
                .map(start),
        );
        changes::write(context, caller, &units, Assumed::default())
            .await
            .map(drop)
    }
}

async fn present(context: &Services, mut services: Vec<ServiceKey>) -> Answer<Vec<ServiceKey>> {
    let present = move |engine: &Engine| {
        services.retain(|key| engine.desired().services.contains_key(key));
        services
    };
    Ok(context.engine.ask(present).await?)
}

/// Another node may be making the same copies. Gives its deploy time to arrive, so that this one does not undo it.
async fn overtaken(context: &Services, request: &ReplaceRequest) -> Option<Failure> {
    let began = Instant::now();
    while began.elapsed() < RIVAL {
        let assumed = Assumed::by(&request.deploy);
        let changed = context
            .engine
            .ask(move |engine| assumed.broken_by(engine.desired()));
        if let Some(service) = changed.await.ok()? {
            return Some(Unanswered::Outdated(service).into());
        }
        sleep(POLL).await;
    }
    None
}
