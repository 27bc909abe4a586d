//! Restores removed services, with their secrets, configs and data.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_api::{ErrorBody, ErrorCode, UndoRequest, Undone, op};
use dunlin_base::streams::BackupRequest;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::data::{history, remove, rollback};
use dunlin_core::engine::Engine;
use dunlin_core::risks::{TOGETHER_MS as TOGETHER, contemporaries};
use dunlin_state::desired::{Command, RemovedItem, RemovedService, mounted_items};
use dunlin_state::model::{
    Cause, CopyKind, Mode, ProjectFiles, ServiceKey, VolumeId, VolumeKind, template_namespace,
};
use dunlin_state::windows::in_words;

use super::volumes::heard;
use super::{backups, kept};
use crate::Data;

pub async fn undo(context: &Data, call: Call<op::Undo>) -> Answer<Undone> {
    let (caller, request) = (call.caller, call.body);
    let caller = caller.accepting(&request.accept, false);
    let found = context.engine.ask(move |engine| find(engine, &request));
    let found = found.await??;
    for namespace in &found.namespaces {
        caller.may_write(namespace)?;
    }

    let mut undone = put_back(context, &found, &caller).await?;
    if found.services.is_empty() && undone == Undone::default() {
        return Err(Failure(found.nothing()));
    }
    let mut commands = Vec::new();
    for RemovedItem {
        kind, item, new, ..
    } in found.items
    {
        undone.items.push(format!("{kind} {item}"));
        commands.push(Command::PutItem { kind, item, new });
    }
    let awaited = found
        .services
        .iter()
        .flat_map(|removed| &removed.spec.depends_on);
    let awaited = BTreeSet::from_iter(awaited.map(|needed| needed.service.clone()));
    for mut removed in found.services {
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
    undone
        .notes
        .extend(context.change_with_notes(&caller, commands).await?.notes);
    Ok(undone)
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
        return Some(format!(
            "the job {service} runs again, since other services wait for it"
        ));
    }
    (job.manual, spec.policy.is_restored) = (true, true);
    Some(format!(
        "the job {service} does not run again; `dunlin job run {service}` runs it"
    ))
}

/// The removed services or volume that a name refers to.
#[derive(Clone)]
struct Found {
    name: String,
    services: Vec<RemovedService>,
    items: Vec<RemovedItem>,
    /// The volume, if the request names one directly.
    volume: Option<VolumeId>,
    namespaces: BTreeSet<String>,
    /// The id of that volume's copy.
    copy: Option<String>,
}

fn find(engine: &Engine, request: &UndoRequest) -> Result<Found, Failure> {
    let removed = engine.removed();
    let services = match request.copy {
        Some(_) => Vec::new(),
        None => contemporaries(engine, &choose(removed.services, request)?)
            .into_iter()
            .cloned()
            .collect(),
    };
    let desired = engine.desired();
    services.iter().try_for_each(|removed| {
        check_endpoints(engine, removed).and(check_objects(engine, removed))
    })?;
    let is_needed = |item: &RemovedItem| {
        services.iter().any(|removed| {
            let namespace = removed.service.namespace();
            let project = removed.spec.policy.project.as_ref();
            let files = project.and_then(|project| ProjectFiles::key(namespace, project));
            let claims = project.and_then(|project| ProjectFiles::claims(namespace, project));
            claims.as_ref() == Some(&item.item)
                || files.is_some_and(|files| {
                    files == item.item || ProjectFiles::parts(&files).any(|part| part == item.item)
                })
                || mounted_items(&removed.spec, namespace, item.kind).any(|key| key == item.item)
        })
    };
    let mut items = removed.items;
    items.retain(|item| is_needed(item) && !desired.items.of(item.kind).contains_key(&item.item));
    items
        .iter()
        .try_for_each(|item| check_signer(engine, item, &services))?;
    let full = match &request.namespace {
        Some(namespace) if !request.name.contains('/') => format!("{namespace}/{}", request.name),
        _ => request.name.clone(),
    };
    let volume = match services.is_empty() && full.contains('/') {
        true => full
            .parse::<VolumeId>()
            .ok()
            .map(|named| by_short_name(engine, named)),
        false => None,
    };
    let spaces = services.iter().map(|removed| removed.service.namespace());
    let spaces = spaces.chain(items.iter().map(|item| item.item.namespace()));
    let spaces = spaces.chain(volume.iter().map(VolumeId::namespace));
    let kept = history::kept(engine).map(|(_, kept)| &kept.volume);
    let at_sites = kept
        .filter(|volume| services.iter().any(|removed| has_used(removed, volume)))
        .map(VolumeId::namespace)
        .filter(|namespace| template_namespace(namespace) != *namespace);
    let namespaces: BTreeSet<String> = spaces.chain(at_sites).map(str::to_owned).collect();
    Ok(Found {
        name: request.name.clone(),
        copy: request.copy.clone(),
        services,
        items,
        volume,
        namespaces,
    })
}

/// The folder or file that messages call by this name, unless another volume has it.
fn by_short_name(engine: &Engine, named: VolumeId) -> VolumeId {
    let kept = BTreeSet::from_iter(history::kept(engine).map(|(_, kept)| &kept.volume));
    let meant = kept.iter().find(|volume| {
        !kept.contains(&named) && dunlin_core::data::shown(engine, volume) == named.to_string()
    });
    meant.map_or(named, |volume| (*volume).clone())
}

/// An undo writes files anew, which would approve one that nodes have withheld from its service.
fn check_signer(
    engine: &Engine,
    removed: &RemovedItem,
    services: &[RemovedService],
) -> Result<(), Failure> {
    let RemovedItem {
        kind, item, signer, ..
    } = removed;
    let Some(RemovedService { service, .. }) =
        services
            .iter()
            .find(|RemovedService { service, spec, .. }| {
                mounted_items(spec, service.namespace(), *kind).any(|key| key == *item)
                    && signer
                        .as_ref()
                        .is_some_and(|signer| !engine.desired().may_feed(signer, service, spec))
            })
    else {
        return Ok(());
    };
    let text = format!(
        "{kind} '{item}' was written by a host that may not deploy {service}, so it is not brought back"
    );
    let hint = format!(
        "create it with `dunlin -n {} {kind} create {} FILE`, and try again",
        item.namespace(),
        item.name()
    );
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
}

/// Selects the service with this name, or the most recent removal from the project with this name.
fn choose(
    removed: Vec<RemovedService>,
    UndoRequest {
        name, namespace, ..
    }: &UndoRequest,
) -> Result<Vec<RemovedService>, Failure> {
    let is_here = |key: &ServiceKey| namespace.as_ref().is_none_or(|n| n == key.namespace());
    let is_it = |removed: &&RemovedService| {
        let key = &removed.service;
        key.to_string() == *name || key.name() == name && is_here(key)
    };
    let mut named: Vec<_> = removed.iter().filter(is_it).cloned().collect();
    // A project is often named after its main service, and a copy of the project has that service too.
    let is_main = |one: &RemovedService| one.spec.policy.project.as_ref() == Some(name);
    if named.iter().any(is_main) {
        named.retain(is_main);
    }
    if named.len() > 1 {
        let names: Vec<String> = named.iter().map(|n| n.service.to_string()).collect();
        let text = format!(
            "several services '{name}' were removed: {}",
            names.join(", ")
        );
        let body = ErrorBody::new(ErrorCode::Ambiguous, text);
        return Err(Failure(body.with_hint("write the name in full")));
    }
    if let Some(other) = named.iter().find(|one| !is_main(one)) {
        let is_part = |one: &&RemovedService| {
            one.spec.policy.project.as_ref() == Some(name)
                && one.service.namespace() != other.service.namespace()
        };
        let Some(part) = removed.iter().find(is_part).filter(|_| namespace.is_none()) else {
            return Ok(named);
        };
        let text = format!(
            "both the project '{name}' and the service {} were removed",
            other.service
        );
        let hint = format!(
            "`dunlin -n {} rollback {name}` brings back the project, and `dunlin rollback {}` the service",
            part.service.namespace(),
            other.service
        );
        return Err(Failure(
            ErrorBody::new(ErrorCode::Ambiguous, text).with_hint(hint),
        ));
    }
    let own = ServiceKey::namespace_of(name);
    let mut parts = removed;
    parts.retain(|removed| {
        let key = &removed.service;
        match removed.spec.policy.project.as_deref() {
            Some("") | None => key.namespace() == own && own != ServiceKey::DEFAULT_NAMESPACE,
            Some(project) => project == name && is_here(key),
        }
    });
    parts.sort_by_key(|removed| std::cmp::Reverse(removed.at));
    let gap = parts
        .windows(2)
        .position(|pair| pair[0].at - pair[1].at > TOGETHER);
    parts.truncate(gap.map_or(parts.len(), |at| at + 1));
    Ok(parts)
}

/// A workload would bring back the ports and routes that its Service had then.
fn check_endpoints(
    engine: &Engine,
    RemovedService { service, spec, .. }: &RemovedService,
) -> Answer<()> {
    let mut near = engine
        .desired()
        .services
        .iter()
        .filter(|(key, _)| key.namespace() == service.namespace());
    let Some(name) = near.find_map(|(_, other)| spec.disputed_endpoint(&other.spec)) else {
        return Ok(());
    };
    let text =
        format!("Service '{name}' has changed since {service} was removed; nothing was changed");
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text)
            .with_hint("deploy the manifests with this workload"),
    ))
}

/// A workload would come back with the policies and Ingresses that its project had then.
fn check_objects(
    engine: &Engine,
    RemovedService {
        service, spec, at, ..
    }: &RemovedService,
) -> Answer<()> {
    let project = spec
        .policy
        .project
        .as_ref()
        .filter(|_| spec.is_of_kubernetes());
    let key = project.and_then(|project| ProjectFiles::key(service.namespace(), project));
    let Some(files) = key.and_then(|key| engine.desired().items.secrets.get(&key)) else {
        return Ok(());
    };
    let deleted = files.labels.get(ProjectFiles::DELETED_LABEL);
    let is_own_delete =
        deleted.is_some_and(|names| names.split(',').any(|name| name == service.name()));
    if files.updated <= *at
        || is_own_delete
        || !files.labels.contains_key(ProjectFiles::OBJECTS_LABEL)
    {
        return Ok(());
    }
    let text = format!(
        "the objects of its project have changed since {service} was removed; nothing was changed"
    );
    let hint = "apply the workload's manifest, so that it gets the present policies and Ingresses";
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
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

impl Found {
    fn nothing(&self) -> ErrorBody {
        let text = format!("nothing named '{}' was removed", self.name);
        let hint = "removed services can be restored for seven days, data for one day: name a service, a project, or a volume \
                    with its namespace";
        ErrorBody::new(ErrorCode::NoSuchService, text).with_hint(hint)
    }

    /// Whether a volume is to be restored: it is named directly, or it belongs to one of the services.
    fn wants(&self, volume: &VolumeId) -> bool {
        if let Some(named) = &self.volume {
            return named == volume;
        }
        self.services
            .iter()
            .any(|removed| has_used(removed, volume))
    }

    /// The data to bring back: of volumes that each node has for itself, and of the others.
    fn choose_data(
        &self,
        engine: &Engine,
        known: &[rollback::Kept],
    ) -> Answer<[Vec<rollback::Kept>; 2]> {
        let (id, [mut own, mut shared]) = (self.copy.as_deref(), [Vec::new(), Vec::new()]);
        let volumes = known
            .iter()
            .map(|(_, kept)| &kept.volume)
            .chain(&self.volume);
        for volume in BTreeSet::from_iter(volumes.filter(|volume| self.wants(volume))) {
            match self.volume {
                Some(_) if dunlin_core::data::is_per_node(engine, volume) => {
                    own.extend(rollback::for_one_node(engine, volume, id, known))
                }
                Some(_) => shared.extend(rollback::for_volume(engine, volume, id, known)?),
                None if self.is_per_node(volume) => {
                    own.extend(rollback::for_each_node(engine, volume, known)?)
                }
                None => shared.extend(rollback::for_service(engine, volume, known)?),
            }
        }
        if let Some(named) = shared.first().filter(|_| self.volume.is_some()) {
            let mut others = rollback::removed_with(engine, named, known);
            if id.is_none() && named.1.kind != CopyKind::Discarded {
                others.extend(rollback::restored_with(engine, &named.1.volume, known)?);
            }
            shared.extend(others);
        }
        Ok([own, shared])
    }

    fn is_per_node(&self, volume: &VolumeId) -> bool {
        volume.kind() != VolumeKind::Anonymous
            && self
                .services
                .iter()
                .any(|removed| removed.spec.mode == Mode::Global && has_used(removed, volume))
    }
}

fn has_used(RemovedService { service, spec, .. }: &RemovedService, volume: &VolumeId) -> bool {
    let namespace = match spec.policy.per {
        Some(_) => template_namespace(volume.namespace()),
        None => volume.namespace(),
    };
    match volume.replica() {
        Some((owner, _)) => owner == service.name() && namespace == service.namespace(),
        None => spec.volumes.iter().any(|mount| {
            ServiceKey::place_of(service.namespace(), mount.name()) == (namespace, volume.name())
        }),
    }
}

/// Gives each node its own data of these volumes back.
async fn put_back_own(
    context: &Data,
    chosen: Vec<rollback::Kept>,
    caller: &Caller,
) -> Answer<Undone> {
    let mut undone = Undone::default();
    for (node, data) in chosen {
        let (volume, at) = (data.volume.clone(), in_words(data.at));
        let (to, _) = context
            .engine
            .ask(move |engine| kept::destination(engine, node))
            .await?;
        kept::ask::<()>(context, caller, &to, BackupRequest::PutBack(data)).await?;
        undone
            .notes
            .push(format!("{volume} is as it was on {} at {at}", to.name));
        undone.volumes.push(volume.clone());
        heard(context, move |engine| {
            !remove::is_done(engine, &volume, node)
        })
        .await?;
    }
    undone.volumes.dedup();
    Ok(undone)
}

/// Has nodes restore the data that they kept. Nothing is changed unless all of it is within reach.
async fn put_back(context: &Data, found: &Found, caller: &Caller) -> Answer<Undone> {
    let all = kept::list(context, &found.namespaces, caller).await?;
    let (found, known) = (found.clone(), all.clone());
    let chosen = context.engine.ask(move |engine| {
        let [own, shared] = found.choose_data(engine, &known)?;
        let located = shared.into_iter().map(|(node, data)| {
            (
                kept::destination(engine, node).0,
                history::active(engine, &data.volume),
                data,
            )
        });
        Answer::Ok((own, Vec::from_iter(located)))
    });
    let (own, shared) = chosen.await??;
    let mut undone = put_back_own(context, own, caller).await?;
    for (to, before, data) in shared {
        let (volume, name) = (data.volume.clone(), &to.name);
        if undone.volumes.contains(&volume) {
            continue;
        }
        kept::ask::<()>(context, caller, &to, BackupRequest::PutBack(data.clone())).await?;
        if data.kind == CopyKind::Discarded {
            undone.notes.push(format!(
                "the older copy of {volume} is back on {name}, and stays unused"
            ));
            continue;
        }
        let there: Vec<_> = all
            .iter()
            .filter(|(node, _)| *node == to.node)
            .map(|(_, kept)| kept.clone())
            .collect();
        undone.volumes.extend(
            rollback::locally(&data, &there)
                .into_iter()
                .map(|(kept, _)| kept.volume),
        );
        undone.notes.push(format!(
            "{volume} is as it was on {name} at {}",
            in_words(data.at)
        ));
        undone.notes.extend(
            before
                .as_ref()
                .map(|_| format!("the data that it had is kept: `dunlin volume history {volume}`")),
        );
        let earlier = rollback::kept_before(&volume, data.at, all.iter().map(|(_, kept)| kept));
        if let Some(earlier) = earlier.filter(|_| data.lineage.cause == Cause::Restore) {
            undone.notes.push(format!(
                "this data comes from an earlier restore: another `dunlin rollback {volume}` goes back to {}",
                in_words(earlier.at)
            ));
        }
        // A service that is placed earlier could create the volume empty on another node.
        heard(context, move |engine| {
            history::active(engine, &volume) != before
        })
        .await?;
    }
    Ok(undone)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::model::ServiceSpec;

    use super::*;

    fn removed(service: &str, project: &str, at: u64) -> RemovedService {
        let mut spec = ServiceSpec::default();
        spec.policy.project = Some(project.to_owned());
        RemovedService {
            service: service.parse().unwrap(),
            at,
            spec: Arc::new(spec),
            replicas: 1,
            running: true,
            is_unfinished: false,
        }
    }

    #[test]
    fn a_name_means_a_service_or_the_last_removal_of_a_project() {
        let all = || {
            vec![
                removed("shop/web", "shop", 100 * TOGETHER),
                removed("shop/db", "shop", 100 * TOGETHER + 5),
                removed("shop/old", "shop", 5),
                removed("blog/web", "blog", 7),
                removed("wiki/wiki", "wiki", 9),
                removed("wiki/cache", "wiki", 8),
                removed("staging/wiki", "staging", 6),
            ]
        };
        let find = |name: &str, namespace: Option<&str>| {
            let request = UndoRequest {
                accept: String::new(),
                name: name.to_owned(),
                namespace: namespace.map(str::to_owned),
                copy: None,
            };
            let found = choose(all(), &request).ok()?;
            let names: Vec<String> = found.iter().map(|f| f.service.to_string()).collect();
            Some(names.join(" "))
        };
        assert_eq!(find("shop/old", None).as_deref(), Some("shop/old"));
        assert_eq!(find("db", None).as_deref(), Some("shop/db"));
        assert_eq!(find("web", Some("blog")).as_deref(), Some("blog/web"));
        assert_eq!(find("web", None), None, "there are two");
        assert_eq!(find("shop", None).as_deref(), Some("shop/db shop/web"));
        assert_eq!(find("wiki", None).as_deref(), Some("wiki/wiki wiki/cache"));
        assert_eq!(find("other", None).as_deref(), Some(""));
    }
}
