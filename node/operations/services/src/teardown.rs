//! Stops and removes services as Docker does: dependents end before their dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{
    Empty, ErrorBody, ErrorCode, TeardownReport, TeardownRequest, Volume, VolumeTarget, op,
};
use dunlin_base::handle::Assumed;
use dunlin_base::operations::{
    Absence, Entry, Hold, POLL, Procedure, Recorded, Resumed, names, superseded, take_turn,
};
use dunlin_base::{Answer, Call, Caller, Context, Failure, new_removal, views};
use dunlin_core::data::ending::{self, Remains};
use dunlin_core::engine::Engine;
use dunlin_data::operations::undo::owner;
use dunlin_data::operations::volumes;
use dunlin_deploy::stop_order;
use dunlin_state::desired::{Command, Removal};
use dunlin_state::model::{
    DockerRecord, ItemKey, ItemKind, Keys, Network, ServiceKey, UnfinishedOperation, Verb, VolumeId,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{Services, changes};

const CUT_OFF: &str = "this node reaches fewer than half of the nodes; the others get the change when they are in \
                       reach, and may run replicas until then";

/// Services that end together, and the time that their replicas may take.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Stage {
    pub(crate) services: Vec<ServiceKey>,
    pub(crate) limit: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Teardown {
    request: TeardownRequest,
    stages: Vec<Stage>,
    /// The number of stages whose change is written.
    written: usize,
    /// The revisions that the caller meant.
    revisions: BTreeMap<ServiceKey, String>,
    /// What its tombstones record, so that one rollback brings all of it back.
    #[serde(default = "new_removal")]
    record: Removal,
    /// The number of stages whose replicas this daemon has waited for.
    #[serde(skip)]
    awaited: usize,
    #[serde(skip)]
    began: Option<Instant>,
    /// Set by the last step.
    #[serde(skip)]
    report: Option<TeardownReport>,
}

pub(crate) enum Step {
    /// Stops or removes the services of a stage.
    End(Stage),
    Await(Stage),
    /// Removes the secrets, configs and volumes.
    Clean,
}

pub async fn teardown(context: &Services, call: Call<op::Teardown>) -> Answer<TeardownReport> {
    if take_turn(context, &call.body.services, &[])
        .await?
        .has_waited
    {
        // The caller chose the services before that deploy had written its own.
        let body = ErrorBody::new(
            ErrorCode::Conflict,
            "a deploy was replacing a service of this namespace; nothing was changed",
        );
        return Err(Failure(
            body.with_hint("it has ended: run the command again"),
        ));
    }
    let mut work = Teardown::plan(context, &call.caller, call.body).await?;
    match Entry::new(context)
        .run(&mut work, context, &call.caller)
        .await
    {
        Ok(()) => Ok(work.report.unwrap_or_default()),
        Err(Failure(mut body)) => {
            if work.written > 0 {
                let ended = Vec::from_iter(work.ended().map(ToString::to_string));
                let verb = if work.request.remove {
                    "removed"
                } else {
                    "stopped"
                };
                body.message += &format!("; {verb} before that: {}", ended.join(", "));
            }
            Err(Failure(body))
        }
    }
}

impl Recorded for Teardown {
    const KIND: &'static str = "teardown";
    // A full disk must not prevent the removal that frees it.
    const NEEDS_RECORD: bool = false;

    fn summary(&self) -> Option<UnfinishedOperation> {
        let services = &self.request.services;
        Some(UnfinishedOperation {
            namespace: Some(services.first()?.namespace().to_owned()),
            title: format!("the teardown of {}", names(services)),
            by_hand: "run the command again".to_owned(),
            restores: Vec::new(),
        })
    }

    fn hold(&self) -> Hold {
        Hold::Yielding(self.request.services.clone())
    }
}

impl Procedure for Teardown {
    type Context = Services;
    type Step = Step;

    fn next(&self) -> Option<Step> {
        let waits = !self.request.at_once || !self.request.volumes.is_empty();
        if waits && self.awaited < self.written {
            return self.stages.get(self.awaited).cloned().map(Step::Await);
        }
        let end = self.stages.get(self.written).cloned().map(Step::End);
        end.or(self.report.is_none().then_some(Step::Clean))
    }

    async fn perform(&mut self, context: &Services, caller: &Caller, step: Step) -> Answer<()> {
        let (caller, began) = (
            &caller.to(verb(&self.request)).removing(self.record.clone()),
            *self.began.get_or_insert_with(Instant::now),
        );
        match step {
            Step::End(stage) => {
                self.end(context, caller, &stage).await?;
                self.written += 1;
            }
            Step::Await(stage) => {
                // A replica that does not stop in time must not keep later services from stopping.
                tokio::select! {
                    late = stage.wait(context, began, self.request.timeout_ms) => drop(late?),
                    failure = self.until_superseded(context) => return Err(failure),
                }
                self.awaited += 1;
            }
            Step::Clean => self.report = Some(self.clean(context, caller).await?),
        }
        Ok(())
    }

    fn resume(&mut self, _: &Engine, absence: Absence) -> Resumed {
        if !absence.is_short {
            return Resumed::TOO_OLD;
        }
        // Another node may have deployed the project, written to the volumes, and removed the services again.
        if absence.has_peers && !std::mem::take(&mut self.request.volumes).is_empty() {
            return Resumed::Continues(
                "it is finished, but the volumes are kept; run the command again to remove them",
            );
        }
        Resumed::FINISHES
    }
}

/// The network that a config records, and a service that is still in it.
async fn network_user(
    context: &Services,
    config: &ItemKey,
) -> Answer<Option<(String, ServiceKey)>> {
    if !config.name().starts_with(DockerRecord::NETWORK) {
        return Ok(None);
    }
    let config = config.clone();
    let found = context.engine.ask(move |engine| {
        let record = &engine.desired().items.configs.get(&config)?.stored;
        let record: serde_json::Value = serde_json::from_slice(record).ok()?;
        let network = Network::new(record["Name"].as_str()?, true).ok()?;
        let mut services = engine.desired().services.iter();
        let (user, _) = services.find(|(_, service)| service.spec.networks.contains(&network))?;
        Some((network.name().to_owned(), user.clone()))
    });
    Ok(found.await?)
}

async fn record_of(context: &Services, request: &TeardownRequest) -> Answer<Removal> {
    let mut record = new_removal();
    if request.remove {
        let request = request.clone();
        let find = move |engine: &Engine| {
            owner::unmounted_volumes(engine, &request.services, &request.volumes)
        };
        record.volumes = context.engine.ask(find).await?;
    }
    Ok(record)
}

fn verb(request: &TeardownRequest) -> Verb {
    let only_stops = !request.remove
        && request.secrets.is_empty()
        && request.configs.is_empty()
        && request.volumes.is_empty();
    if only_stops {
        Verb::Scale
    } else {
        Verb::Deploy
    }
}

impl Teardown {
    pub(crate) async fn plan(
        context: &Services,
        caller: &Caller,
        request: TeardownRequest,
    ) -> Answer<Self> {
        let caller = &caller.to(verb(&request));
        let items = request
            .secrets
            .iter()
            .chain(&request.configs)
            .map(ItemKey::namespace);
        let volumes = request.volumes.iter().map(VolumeId::namespace);
        let services = request.services.iter().map(ServiceKey::namespace);
        for namespace in services.chain(items).chain(volumes) {
            caller.may_write(namespace)?;
        }
        if !request.volumes.is_empty() {
            caller.require(Verb::Data)?;
        }
        // A refusal must come before the first stage is stopped.
        let stops = Vec::from_iter(
            request
                .services
                .iter()
                .flat_map(|key| set_running(key.clone(), false)),
        );
        context.engine.admit(caller, &stops, true).await?;
        let keys = request.services.clone();
        let revisions = context.engine.ask(move |engine| {
            let revision = |key: ServiceKey| match engine.desired().services.get(&key) {
                Some(service) => Ok((key, service.revision.clone())),
                None => Err(Failure::no_such_service(&key)),
            };
            keys.into_iter().map(revision).collect::<Answer<_>>()
        });
        let revisions = revisions.await??;
        let mut stages = stages(context, &request.services).await?;
        if request.at_once {
            stages = vec![Stage {
                limit: stages
                    .iter()
                    .map(|stage| stage.limit)
                    .max()
                    .unwrap_or_default(),
                services: stages
                    .into_iter()
                    .flat_map(|stage| stage.services)
                    .collect(),
            }];
        }
        Ok(Self {
            record: record_of(context, &request).await?,
            request,
            stages,
            written: 0,
            revisions,
            awaited: 0,
            began: None,
            report: None,
        })
    }

    /// A rollback of the deploy undoes this removal. For `undoes`, see [`Removal::undoes`].
    pub(crate) fn of_deploy(mut self, undoes: Option<u64>) -> Self {
        self.record.is_of_deploy = true;
        self.record.undoes = undoes;
        self
    }

    fn services(&self) -> &[ServiceKey] {
        &self.request.services
    }

    fn ended(&self) -> impl Iterator<Item = &ServiceKey> {
        self.stages
            .iter()
            .take(self.written)
            .flat_map(|stage| &stage.services)
    }

    async fn clean(&self, context: &Services, caller: &Caller) -> Answer<TeardownReport> {
        self.check(context).await?;
        let mut report = TeardownReport::default();
        self.remove_items(context, caller, &mut report).await?;
        self.remove_volumes(context, caller, &mut report).await?;
        let away = remains(context, self.services()).await?.away;
        report.away = away.into_iter().map(views::pending_stop).collect();
        // The note of a replica that is away already says so.
        if report.away.is_empty() && context.engine.ask(Engine::is_cut_off).await? {
            report.notes.push(CUT_OFF.to_owned());
        }
        Ok(report)
    }

    /// The present revisions. Fails if another node has deployed or started one of the services since the teardown began.
    async fn check(&self, context: &Services) -> Answer<BTreeMap<ServiceKey, Option<String>>> {
        let (meant, remove) = (self.revisions.clone(), self.request.remove);
        let ended: BTreeSet<ServiceKey> = self.ended().cloned().collect();
        let present = context.engine.ask(move |engine| {
            let mut present = BTreeMap::new();
            for (key, revision) in meant {
                let service = engine.desired().services.get(&key);
                if service.is_some_and(|now| match ended.contains(&key) {
                    true => remove || now.running,
                    false => now.revision != revision,
                }) {
                    return Err(superseded());
                }
                present.insert(key, service.map(|now| now.revision.clone()));
            }
            Ok(present)
        });
        present.await?
    }

    async fn until_superseded(&self, context: &Services) -> Failure {
        loop {
            if let Err(failure) = self.check(context).await {
                return failure;
            }
            sleep(POLL).await;
        }
    }

    async fn end(&self, context: &Services, caller: &Caller, stage: &Stage) -> Answer<()> {
        let (revisions, remove) = (self.check(context).await?, self.request.remove);
        let left = stage
            .services
            .iter()
            .filter(|key| matches!(revisions.get(key), Some(Some(_))));
        let units = left.cloned().map(|service| match remove {
            true => vec![Command::Remove { service }],
            false => set_running(service, false),
        });
        let units: Vec<_> = units.collect();
        changes::write(
            context,
            caller,
            &units,
            Assumed {
                revisions,
                ..Assumed::default()
            },
        )
        .await
        .map(drop)
    }

    async fn remove_items(
        &self,
        context: &Services,
        caller: &Caller,
        report: &mut TeardownReport,
    ) -> Answer<()> {
        for (kind, items, removed) in [
            (ItemKind::Secret, &self.request.secrets, &mut report.secrets),
            (ItemKind::Config, &self.request.configs, &mut report.configs),
        ] {
            for key in items {
                let listed = listed_by(context, kind, key).await?;
                if let Some(Volume { volume, .. }) = listed
                    .iter()
                    .find(|one| !self.request.volumes.contains(&one.volume))
                {
                    // Such a config is the list of the project's claims.
                    report.notes.extend((kind == ItemKind::Secret).then(|| {
                        format!(
                            "secret {key} is kept, since volume {volume} may need its passwords"
                        )
                    }));
                    continue;
                }
                if kind == ItemKind::Config
                    && let Some((network, user)) = network_user(context, key).await?
                {
                    report
                        .notes
                        .push(format!("network {network} is kept, since {user} uses it"));
                    continue;
                }
                let item = key.clone();
                match context
                    .change(caller, Command::RemoveItem { kind, item })
                    .await
                {
                    // A service of another project uses the item.
                    Err(Failure(body)) if body.code == ErrorCode::Refused => {
                        report.notes.push(format!("{kind} {key} is kept: {body}"))
                    }
                    Err(failure) if failure.0.code != ErrorCode::NoSuchItem => return Err(failure),
                    Ok(_) | Err(_) => removed.push(key.clone()),
                }
            }
        }
        Ok(())
    }

    async fn remove_volumes(
        &self,
        context: &Services,
        caller: &Caller,
        report: &mut TeardownReport,
    ) -> Answer<()> {
        if !self.request.volumes.is_empty()
            && let Some(writer) = remains(context, self.services()).await?.running
        {
            return Err(still_runs(&writer, "the volumes are kept"));
        }
        for volume in &self.request.volumes {
            let target = VolumeTarget {
                now: self.request.now,
                ..VolumeTarget::default()
            };
            let call = Call::new(caller.clone(), volume.clone(), target, Empty {})?;
            match volumes::remove(&context.data, call).await {
                Ok(removal) if !removal.unreachable.is_empty() => {
                    let nodes = removal.unreachable.join(", ");
                    let done = match removal.removed.join(", ") {
                        none if none.is_empty() => none,
                        some => format!("was removed from {some}, and "),
                    };
                    let rest = match removal.are_removed {
                        true => format!(
                            "was removed from the cluster: erase its disk. `dunlin volume create --force {volume}` lets a later deploy start empty"
                        ),
                        false => format!(
                            "cannot be reached; once that is back, `dunlin volume rm {volume}` removes it"
                        ),
                    };
                    report
                        .notes
                        .push(format!("{volume} {done}is still on {nodes}, which {rest}"));
                }
                Err(failure) if failure.0.code != ErrorCode::NoSuchItem => return Err(failure),
                Ok(_) | Err(_) => report.volumes.push(volume.clone()),
            }
        }
        Ok(())
    }
}

/// The volumes that an item of manifests has to outlast. A secret may have their passwords, and the next rendering of
/// its chart may have others.
pub(crate) async fn listed_by(
    context: &Services,
    kind: ItemKind,
    item: &ItemKey,
) -> Answer<Vec<Volume>> {
    let item = item.clone();
    let found = context.engine.ask(move |engine| {
        let names = engine
            .desired()
            .items
            .of(kind)
            .get(&item)?
            .labels
            .get(Keys::VOLUMES_LABEL)?;
        let mut all = volumes::all(engine);
        all.retain(|one| one.volume.namespace() == item.namespace() && one.volume.is_among(names));
        Some(all)
    });
    Ok(found.await?.unwrap_or_default())
}

pub(crate) fn still_runs(service: &ServiceKey, consequence: &str) -> Failure {
    let text = format!("'{service}' still runs; {consequence}");
    let hint = format!("`dunlin ps {service}` says where; --timeout waits longer");
    Failure(ErrorBody::new(ErrorCode::Timeout, text).with_hint(hint))
}

pub(crate) fn set_running(service: ServiceKey, running: bool) -> Vec<Command> {
    vec![Command::SetRunning { service, running }]
}

pub(crate) async fn stages(context: &Context, services: &[ServiceKey]) -> Answer<Vec<Stage>> {
    let services = services.to_vec();
    let order = move |engine: &Engine| {
        stop_order(&services, |key| {
            Some(&*engine.desired().services.get(key)?.spec)
        })
    };
    let stages = context.engine.ask(order).await?.into_iter();
    Ok(stages
        .map(|stage| Stage {
            services: stage.services,
            limit: stage.limit,
        })
        .collect())
}

impl Stage {
    /// Waits until the replicas have ended. Returns a service that still has one at the limit, or `timeout_ms` after the
    /// operation `began`.
    pub(crate) async fn wait(
        &self,
        context: &Context,
        began: Instant,
        timeout_ms: Option<u64>,
    ) -> Answer<Option<ServiceKey>> {
        let (since, limit) = match timeout_ms {
            Some(timeout) => (began, Duration::from_millis(timeout)),
            None => (Instant::now(), self.limit),
        };
        loop {
            sleep(POLL).await;
            let running = remains(context, &self.services).await?.running;
            if running.is_none() || since.elapsed() > limit {
                return Ok(running);
            }
        }
    }
}

async fn remains(context: &Context, services: &[ServiceKey]) -> Answer<Remains> {
    let services = services.to_vec();
    let find = move |engine: &Engine| ending::remains(engine, &services);
    Ok(context.engine.ask(find).await?)
}

/// Notes on the replicas of stopped services whose nodes are away, for an operation that goes on without those nodes.
pub(crate) async fn away_notes(context: &Context, services: &[ServiceKey]) -> Answer<Vec<String>> {
    if services.is_empty() {
        return Ok(Vec::new());
    }
    let away = remains(context, services).await?.away;
    Ok(away.into_iter().map(|one| one.note).collect())
}
