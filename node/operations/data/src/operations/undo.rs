//! Brings back what a removal has taken, and the data that a restore has replaced.

mod checks;
pub mod data;
pub mod owner;
pub mod removals;

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_api::{ErrorBody, ErrorCode, UndoRequest, Undone, op};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::data::history;
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, RemovedItem, RemovedService, mounted_items};
use dunlin_state::model::{ProjectFiles, ServiceKey, VolumeId, template_namespace};

use self::data::Exchange;
use self::owner::DataChange;
use self::removals::{Named, Taken};
use super::{backups, kept};
use crate::Data;

pub async fn undo(context: &Data, call: Call<op::Undo>) -> Answer<Undone> {
    let caller = call.caller.accepting(&call.body.accept, false);
    let request = call.body.clone();
    let target = context.engine.ask(move |engine| find(engine, &request));
    let target = target.await??.ok_or_else(|| nothing(&call.body.name))?;
    let undo = Undo::plan(context, &caller, target).await?;
    if undo.is_empty() {
        return Err(nothing(&call.body.name));
    }
    undo.perform(context, &caller).await
}

fn find(engine: &Engine, request: &UndoRequest) -> Answer<Option<Target>> {
    let namespace = request.namespace.as_deref();
    let removed = engine.removed().services;
    let named = match request.copy {
        Some(_) => None,
        None => removals::named(&removed, &request.name, namespace)?,
    };
    Ok(match named {
        Some(Named::Service(one)) => Some(Target::Services(Taken::alone(*one))),
        Some(Named::Project(project)) => {
            removals::last(engine, &removed, &project).map(Target::Services)
        }
        None => volume_named(engine, &request.name, namespace).map(|volume| Target::Volume {
            volume,
            copy: request.copy.clone(),
        }),
    })
}

pub fn nothing(name: &str) -> Failure {
    let text = format!("nothing named '{name}' was removed");
    let hint = "removed services can be restored for seven days, data for one day: name a service, a project, or a volume \
                with its namespace";
    Failure(ErrorBody::new(ErrorCode::NoSuchService, text).with_hint(hint))
}

/// A volume needs its namespace. The name may be the one by which messages call a folder or file, unless another volume
/// has it.
pub fn volume_named(engine: &Engine, name: &str, namespace: Option<&str>) -> Option<VolumeId> {
    let named: VolumeId = match namespace {
        _ if name.contains('/') => name.parse().ok()?,
        Some(namespace) => format!("{namespace}/{name}").parse().ok()?,
        None => return None,
    };
    let kept: BTreeSet<_> = history::kept(engine)
        .map(|(_, kept)| &kept.volume)
        .collect();
    let meant = kept.iter().find(|volume| {
        !kept.contains(&named) && dunlin_core::data::shown(engine, volume) == named.to_string()
    });
    Some(meant.map_or(named, |volume| (*volume).clone()))
}

/// What is to come back.
#[derive(Clone)]
pub enum Target {
    Services(Taken),
    /// The volume's data before its last removal or replacement, or the copy with this id.
    Volume {
        volume: VolumeId,
        copy: Option<String>,
    },
    /// The data that these changes have replaced.
    Replaced(Vec<DataChange>),
}

impl Target {
    fn namespaces(&self, engine: &Engine) -> BTreeSet<String> {
        let taken = match self {
            Self::Volume { volume, .. } => return [volume.namespace().to_owned()].into(),
            Self::Replaced(changes) => {
                let namespaces = changes.iter().map(|one| one.volume.namespace());
                return namespaces.map(str::to_owned).collect();
            }
            Self::Services(taken) => taken,
        };
        let own = taken.services.iter().map(|one| one.service.namespace());
        let at_sites = history::kept(engine)
            .map(|(_, kept)| &kept.volume)
            .filter(|volume| taken.has(volume))
            .map(VolumeId::namespace)
            .filter(|namespace| template_namespace(namespace) != *namespace);
        own.chain(at_sites).map(str::to_owned).collect()
    }
}

/// All that comes back. Planning it changes nothing.
pub struct Undo {
    pub services: Vec<RemovedService>,
    pub items: Vec<RemovedItem>,
    pub data: Exchange,
}

impl Undo {
    /// Fails unless all of it is within reach.
    pub async fn plan(context: &Data, caller: &Caller, target: Target) -> Answer<Self> {
        let asked = target.clone();
        let namespaces = context.engine.ask(move |engine| asked.namespaces(engine));
        let namespaces = namespaces.await?;
        for namespace in &namespaces {
            caller.may_write(namespace)?;
        }
        let known = kept::list(context, &namespaces, caller).await?;
        let planned = context.engine.ask(move |engine| match target {
            Target::Services(taken) => Ok(Self {
                items: items_of(engine, &taken)?,
                data: Exchange::for_services(engine, &taken, &known)?,
                services: taken.services,
            }),
            Target::Volume { volume, copy } => Ok(Self {
                services: Vec::new(),
                items: Vec::new(),
                data: Exchange::for_volume(engine, &volume, copy.as_deref(), &known)?,
            }),
            Target::Replaced(changes) => Ok(Self {
                services: Vec::new(),
                items: Vec::new(),
                data: Exchange::for_changes(engine, &changes, &known)?,
            }),
        });
        planned.await?
    }

    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.data.is_empty()
    }

    /// The data comes first, so that a repeated command finishes an interrupted one.
    pub async fn perform(mut self, context: &Data, caller: &Caller) -> Answer<Undone> {
        let mut undone = Undone::default();
        self.data.perform(context, caller, &mut undone).await?;
        let mut commands = Vec::new();
        for RemovedItem {
            kind, item, new, ..
        } in self.items
        {
            undone.items.push(format!("{kind} {item}"));
            commands.push(Command::PutItem { kind, item, new });
        }
        let awaited: BTreeSet<_> = self
            .services
            .iter()
            .flat_map(|removed| &removed.spec.depends_on)
            .map(|needed| needed.service.clone())
            .collect();
        let asked = awaited.clone();
        let find = move |engine: &Engine| release_jobs(engine, &asked);
        for command in context.engine.ask(find).await? {
            undone.notes.extend(command.service().map(runs_again));
            commands.push(command);
        }
        for mut removed in self.services {
            if Arc::make_mut(&mut removed.spec).skip_hook() {
                undone.notes.push(format!(
                    "the hook {0} does not run again; `dunlin job run {0}` runs it",
                    removed.service
                ));
            }
            let is_awaited = awaited.contains(&removed.service);
            undone.notes.extend(hold_job(&mut removed, is_awaited));
            undone.services.push(removed.service.clone());
            commands.extend(again(removed));
        }
        backups::check_deploy(context, &commands, &[]).await?;
        let report = context.change_with_notes(caller, commands).await?;
        undone.notes.extend(report.notes);
        Ok(undone)
    }
}

/// The secrets and configs that went with the services, and those without which they cannot run.
fn items_of(engine: &Engine, taken: &Taken) -> Answer<Vec<RemovedItem>> {
    for removed in &taken.services {
        checks::check_endpoints(engine, removed)?;
        checks::check_objects(engine, removed)?;
    }
    let id = taken.record.as_ref().map(|record| record.id);
    let is_wanted = |item: &RemovedItem| {
        taken.services.iter().any(|removed| {
            let is_near = template_namespace(item.item.namespace()) == removed.service.namespace();
            (is_near && id.is_some() && item.removal == id) || needs(removed, item)
        })
    };
    let mut items = engine.removed().items;
    items.retain(is_wanted);
    for item in &items {
        checks::check_signer(engine, item, &taken.services)?;
    }
    Ok(items)
}

fn needs(removed: &RemovedService, item: &RemovedItem) -> bool {
    let namespace = removed.service.namespace();
    let project = removed.spec.policy.project.as_ref();
    let files = project.and_then(|project| ProjectFiles::key(namespace, project));
    let claims = project.and_then(|project| ProjectFiles::claims(namespace, project));
    claims.as_ref() == Some(&item.item)
        || files.is_some_and(|files| {
            files == item.item || ProjectFiles::parts(&files).any(|part| part == item.item)
        })
        || mounted_items(&removed.spec, namespace, item.kind).any(|key| key == item.item)
}

/// Keeps a job that has succeeded from running again on the kept data: the record of its run has gone with it. Returns a
/// note for the user.
fn hold_job(removed: &mut RemovedService, is_awaited: bool) -> Option<String> {
    if removed.is_unfinished {
        return None;
    }
    let (service, spec) = (&removed.service, Arc::make_mut(&mut removed.spec));
    let job = spec
        .job
        .as_mut()
        .filter(|job| job.schedule.is_none() && !job.manual)?;
    if is_awaited {
        return Some(runs_again(service));
    }
    (job.manual, spec.policy.is_restored) = (true, true);
    Some(format!(
        "the job {service} does not run again; `dunlin job run {service}` runs it"
    ))
}

fn runs_again(job: &ServiceKey) -> String {
    format!("the job {job} runs again, since other services wait for it")
}

/// An earlier rollback may have [held](hold_job) a job, for which a returning service would wait for ever.
fn release_jobs(engine: &Engine, awaited: &BTreeSet<ServiceKey>) -> Vec<Command> {
    let release = |key: &ServiceKey| {
        let held = &engine.desired().services.get(key)?.spec;
        if !held.policy.is_restored || held.policy.hook.is_some() {
            return None;
        }
        let mut spec = Box::new(held.as_ref().clone());
        spec.job.as_mut()?.manual = false;
        spec.policy.is_restored = false;
        Some(Command::Deploy {
            service: key.clone(),
            spec,
            replicas: None,
        })
    };
    awaited.iter().filter_map(release).collect()
}

fn again(removed: RemovedService) -> [Command; 2] {
    let RemovedService {
        service,
        spec,
        replicas,
        running,
        ..
    } = removed;
    [
        Command::Deploy {
            service: service.clone(),
            spec: Box::new(spec.as_ref().clone()),
            replicas: Some(replicas),
        },
        Command::SetRunning { service, running },
    ]
}
