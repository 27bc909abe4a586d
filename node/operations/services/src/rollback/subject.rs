//! Finds what the name in a rollback stands for.

use std::collections::BTreeSet;

use dunlin_api::{ErrorCode, RollbackRequest, RollbackSubject};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::data::history;
use dunlin_core::engine::Engine;
use dunlin_data::operations::undo::removals::{self, Named, Taken, ambiguous, only_project};
use dunlin_data::operations::undo::{Target, nothing, volume_named};
use dunlin_state::desired::RemovedService;
use dunlin_state::model::{ProjectKey, ServiceKey};

pub(super) enum Subject {
    /// The present services of that name, and the project that has it too.
    Services(Vec<ServiceKey>, Option<ProjectKey>),
    Project(ProjectKey),
    Gone(Target),
}

pub(super) fn has_services(engine: &Engine, project: &ProjectKey) -> bool {
    let mut services = engine.desired().services.iter();
    services.any(|(key, service)| {
        service.jobs.run.is_none() && !key.is_one_off() && project.has(key, &service.spec)
    })
}

pub(super) fn find(engine: &Engine, caller: &Caller, request: &RollbackRequest) -> Answer<Subject> {
    let name = &request.name;
    let namespace = request.namespace.as_deref();
    let mut removed = engine.removed().services;
    removed.retain(|one| caller.sees(one.service.namespace()));
    let volume = volume_named(engine, name, namespace);
    let of_volume = || {
        let volume = volume.clone().ok_or_else(|| nothing(name))?;
        let copy = request.copy.clone();
        Ok(Subject::Gone(Target::Volume { volume, copy }))
    };
    if request.copy.is_some() || request.subject == Some(RollbackSubject::Volume) {
        return of_volume();
    }
    let project = project_named(engine, caller, request, &removed);
    if let Some(RollbackSubject::Project | RollbackSubject::Deploy) = request.subject {
        let text = format!("there is no project '{name}'");
        let unknown = || Failure::new(ErrorCode::NoSuchService, text);
        return project?.map(Subject::Project).ok_or_else(unknown);
    }
    let services = services_named(engine, caller, request)?;
    if request.subject == Some(RollbackSubject::Service) || request.revision.is_some() {
        if services.is_empty() {
            let text = format!("no service is named '{name}'");
            return Err(Failure::new(ErrorCode::NoSuchService, text));
        }
        return Ok(Subject::Services(services, None));
    }
    if !services.is_empty() {
        let namesake = project.ok().flatten().filter(|_| !name.contains('/'));
        return Ok(Subject::Services(services, namesake));
    }
    let is_kept = history::kept(engine).any(|(_, kept)| Some(&kept.volume) == volume.as_ref());
    match removals::named(&removed, name, namespace)? {
        Some(Named::Service(one)) => {
            let present = project
                .ok()
                .flatten()
                .filter(|one| has_services(engine, one));
            match present.filter(|_| !name.contains('/') && namespace.is_none()) {
                Some(project) => Err(both(&project, &one.service)),
                None => Ok(Subject::Gone(Target::Services(Taken::alone(*one)))),
            }
        }
        Some(Named::Project(project)) => Ok(main_or_project(engine, &removed, project)),
        None if is_kept => of_volume(),
        None => project?.map(Subject::Project).map_or_else(of_volume, Ok),
    }
}

/// The name of a removed service brings it back, also if the rest of its project has that name.
fn main_or_project(engine: &Engine, removed: &[RemovedService], project: ProjectKey) -> Subject {
    let main = removed.iter().find(|one| {
        project.has(&one.service, &one.spec)
            && one.service.name() == project.name
            && !removals::is_of_deploy(one)
    });
    match main.filter(|_| has_services(engine, &project)) {
        Some(main) => Subject::Gone(Target::Services(removals::with(engine, removed, main))),
        None => Subject::Project(project),
    }
}

/// Neither is more likely, and the wrong one would change another project.
pub(super) fn both(project: &ProjectKey, service: &ServiceKey) -> Failure {
    let name = &project.name;
    ambiguous(
        format!("'{name}' is a project, and also the service {service}"),
        format!(
            "`dunlin -n {} rollback {name}` means the project, and `dunlin rollback {service}` the service",
            project.namespace
        ),
    )
}

fn services_named(
    engine: &Engine,
    caller: &Caller,
    request: &RollbackRequest,
) -> Answer<Vec<ServiceKey>> {
    let all = &engine.desired().services;
    let is_qualified = request.name.contains('/');
    let exact = match &request.namespace {
        _ if request.service.is_some() => request.service.clone(),
        _ if is_qualified => request.name.parse().ok(),
        Some(namespace) => format!("{namespace}/{}", request.name).parse().ok(),
        None => {
            let is_it = |key: &&ServiceKey| {
                key.name() == request.name && !key.is_instance() && caller.sees(key.namespace())
            };
            let mut found: Vec<_> = all.keys().filter(is_it).cloned().collect();
            let is_here = |key: &ServiceKey| request.here.as_deref() == Some(key.namespace());
            if found.iter().any(is_here) {
                found.retain(is_here);
            }
            return Ok(found);
        }
    };
    let Some(key) = exact else {
        return Ok(Vec::new());
    };
    if is_qualified || request.namespace.is_some() {
        caller.may_write(key.namespace())?;
    }
    let exists = all.contains_key(&key.template()) || all.contains_key(&key);
    let is_known = exists && caller.sees(key.namespace());
    Ok(is_known.then_some(key).into_iter().collect())
}

/// A project that has services, or had some. The name may be `NAMESPACE/PROJECT`.
fn project_named(
    engine: &Engine,
    caller: &Caller,
    request: &RollbackRequest,
    removed: &[RemovedService],
) -> Answer<Option<ProjectKey>> {
    let qualified = request.name.split_once('/');
    let name = qualified.map_or(request.name.as_str(), |parts| parts.1);
    let namespace = qualified.map_or(request.namespace.as_deref(), |parts| Some(parts.0));
    let present = engine.desired().services.iter();
    let present = present.filter(|(key, _)| !key.is_instance() && caller.sees(key.namespace()));
    let all: BTreeSet<_> = present
        .filter_map(|(key, service)| ProjectKey::of(key, service.spec.policy.project.as_deref()))
        .chain(removed.iter().filter_map(removals::project_of))
        .filter(|one| one.name == name && namespace.is_none_or(|only| only == one.namespace))
        .collect();
    only_project(name, all)
}
