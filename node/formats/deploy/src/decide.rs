//! Runs the steps of a deploy in order. Each step has its own module.

use std::collections::BTreeSet;
use std::path::PathBuf;

use dunlin_api::{DeployRequest, DeployService, ImageQuestion, Seed, Snapshot, VolumeInheritance};
use dunlin_compose::{Project, ProjectItem, folded};
use dunlin_state::model::{ItemKey, Risk, RiskKind, ServiceKey};

use crate::contents::{Contents, PROJECT_LABEL};
use crate::orphans::Orphans;
use crate::{
    EarlyHooks, Facts, Kind, Options, Refusal, binds, builds, choice, clustered, external, images,
    kept, limits, links, manifests, mark, middlewares, migration, networks, once, orphans,
    ownership, pods, stack,
};

/// The plan of a deploy. The fields are in the order in which the caller carries them out.
#[derive(Debug, Clone)]
pub struct Deployment {
    /// Notes for the user.
    pub notes: Vec<String>,
    /// The hooks that must succeed before anything of the following is done.
    pub hooks: Option<EarlyHooks>,
    /// Folders of bind mounts to create on the caller's machine.
    pub folders: Vec<PathBuf>,
    /// Files of the caller's machine with which new volumes begin.
    pub seeds: Vec<Seed>,
    pub edits: crate::Edits,
    /// The risks that only the files show. The daemon adds those that the change of desired state has.
    pub risks: Vec<Risk>,
    /// Registries for which nodes need logins.
    pub registries: BTreeSet<String>,
    /// Configs with earlier contents of files, which nothing needs any more.
    pub outdated: Vec<ItemKey>,
    /// The project as it is deployed. Its secrets and configs must be created before its services.
    pub project: Project,
    /// Services that must stop first, because other services take over their data.
    pub stops: Vec<ServiceKey>,
    /// Data to copy once those services have stopped.
    pub copies: Vec<VolumeInheritance>,
    /// The change of desired state. Services that give up ports come first, as stopped.
    pub request: DeployRequest,
    /// Services that the file no longer contains. They are removed last, if at all.
    pub orphans: Vec<ServiceKey>,
    /// The secret with the project's files ([`Kept`](crate::Kept)). No service waits for it.
    pub files: Option<ProjectItem>,
}

/// The reason why there is no [`Deployment`] yet.
#[derive(Debug, Clone)]
pub enum Undecided {
    /// The project's services are in this namespace; the caller must read the file again with it
    /// ([`Options::is_moved`]).
    Elsewhere(String),
    /// Images of this project have to be built ([`Facts::built`]).
    Builds(Box<Project>),
    /// The caller must resolve image tags to digests ([`Facts::images`]).
    Images(Lookup),
    Refused(Refusal),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lookup {
    pub questions: Vec<ImageQuestion>,
    /// The project's registries; their logins in this namespace may be used for the lookup.
    pub registries: BTreeSet<String>,
    pub namespace: String,
    pub project: String,
}

impl From<Refusal> for Undecided {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Plans a deploy of the project.
///
/// # Errors
/// When the caller must supply more facts first, or when the deploy is refused. Nothing has changed then.
pub fn decide(
    project: &Project,
    options: &Options,
    facts: &Facts,
    snapshot: &Snapshot,
) -> Result<Deployment, Undecided> {
    let read = project;
    let mut project = project.clone();
    let mut notes = Vec::new();
    if !matches!(options.kind, Kind::Single)
        && let Some(namespace) =
            ownership::settle(&mut project, options, facts, snapshot, &mut notes)?
    {
        return Err(Undecided::Elsewhere(namespace));
    }
    if let Some(choice) = &options.choice {
        choice::choose(&mut project, choice)?;
        choice::ignore_idle_dependencies(&mut project, snapshot);
    }
    manifests::stored::narrow(&mut project, snapshot, &mut notes);
    let orphans = orphans_of(&project, (options, facts), snapshot);
    if let Kind::Once(once) = &options.kind {
        once::prepare(&mut project, (once, options.number), snapshot)?;
    }
    let snapshot = &*pods::with_parts(&project, snapshot);
    if project.origin.is_manifests {
        manifests::settle(&mut project, (options, facts), snapshot, &mut notes)?;
    } else if !matches!(options.kind, Kind::Single) {
        external::find(&mut project, snapshot);
    } else {
        networks::join(&mut project, snapshot);
    }
    middlewares::borrow(&mut project, snapshot, &mut notes);
    if !project.origin.is_manifests {
        stack::settle(&mut project, (options, facts), snapshot, &mut notes)?;
    }
    crate::container_names::settle(&mut project, snapshot, &mut notes)?;
    links::find(&mut project, snapshot, &mut notes);
    builds::share_unchosen(&mut project, read, facts, snapshot);
    if !builds::find(&mut project, (facts, options.is_look), snapshot) {
        return Err(Undecided::Builds(Box::new(project)));
    }
    let facts =
        &binds::project_home::resolve(&mut project, &options.kind, facts, snapshot, &mut notes);
    let placed = binds::place(&mut project, (options, facts), snapshot, &mut notes)?;
    binds::host_calls::pin(&mut project, snapshot, &mut notes);
    let registries = images::registries(&project);
    let questions = images::settle(&mut project, (facts, options.pull), snapshot, &mut notes)?;
    if !questions.is_empty() {
        return Err(Undecided::Images(Lookup {
            questions,
            registries,
            namespace: project.namespace,
            project: project.name,
        }));
    }
    let mut deployment = plan(
        read,
        project,
        (options, facts),
        (orphans, snapshot),
        placed,
        notes,
    )?;
    deployment.registries = registries;
    manifests::early::split(&mut deployment, facts, snapshot)?;
    Ok(deployment)
}

/// Works out the changes for a project whose facts are complete. `read` is the project as its files have it.
fn plan(
    read: &Project,
    mut project: Project,
    (options, facts): (&Options, &Facts),
    (orphans, snapshot): (Orphans, &Snapshot),
    placed: binds::Placed,
    mut notes: Vec<String>,
) -> Result<Deployment, Undecided> {
    let mut risks = Vec::new();
    if !matches!(options.kind, Kind::Once(_)) {
        risks = crate::unset::risks(&project, facts, snapshot);
    }
    project.services = folded(&project.services);
    notes.extend(project.warnings.iter().map(ToString::to_string));
    if !matches!(options.kind, Kind::Once(_)) {
        crate::shared_network::check(&project, snapshot)?;
        notes.extend(clustered::notes(&project, snapshot));
        limits::note(&project, snapshot, &mut notes);
        crate::dangling::note(&project, snapshot, &mut notes);
        risks.extend(orphans::contested_routes(&project, snapshot));
    }
    orphans.report(&project, options.remove_orphans, &mut notes);
    manifests::claims::record(&mut project, snapshot);
    label_items(&mut project);
    orphans.mark_successors(&mut project, read, snapshot);
    let mut request = request(&project, (options, facts), (&orphans, snapshot), &mut notes);
    follow_edits(&mut request.services, &placed.edits, snapshot);
    manifests::stored::keep_state(&mut request.services, &project, snapshot)?;
    migration::keep_steps(&mut request.services, &project, snapshot);
    if matches!(options.kind, Kind::Project) {
        crate::reruns::schedule(&mut request.services, &placed.edits.reruns, snapshot);
    }
    Contents::after(&project, facts, snapshot).check_stages(&request, snapshot, &mut notes)?;
    let is_project = matches!(options.kind, Kind::Project) && !options.is_look;
    let removes = orphans.services.iter().filter(|_| options.remove_orphans);
    let listed = crate::file_list::settle(read, options, facts, snapshot);
    risks.extend(listed.risks);
    let files = is_project.then(|| {
        kept::item(
            read,
            listed.record,
            &project,
            (options, facts),
            (&request, snapshot),
            removes,
        )
    });
    let mut copies = orphans.copies(snapshot)?;
    copies.extend(manifests::claims::prepared(&project, snapshot, &mut notes)?);
    if project.origin.is_manifests {
        manifests::secrets::note_old_data(&project, &copies, snapshot, &mut notes);
        manifests::neighbours::note(&project, snapshot, &mut notes);
    }
    Ok(Deployment {
        notes,
        hooks: None,
        folders: placed.folders,
        seeds: placed.seeds,
        edits: placed.edits,
        risks,
        registries: BTreeSet::new(),
        outdated: binds::carry::outdated(&project.items, snapshot),
        stops: orphans.with_data(),
        copies,
        request,
        orphans: orphans.services,
        files: files.flatten(),
        project,
    })
}

fn orphans_of(
    project: &Project,
    (options, facts): (&Options, &Facts),
    snapshot: &Snapshot,
) -> Orphans {
    match &options.kind {
        Kind::Project => {
            // A renamed service is known by its data, also in another checkout.
            let mut project = project.clone();
            binds::project_home::resolve(
                &mut project,
                &options.kind,
                facts,
                snapshot,
                &mut Vec::new(),
            );
            orphans::find(&project, snapshot, options.remove_orphans)
        }
        Kind::Once(_) | Kind::Single => Orphans::default(),
    }
}

fn label_items(project: &mut Project) {
    for item in project.items.iter_mut().filter(|item| {
        !item
            .labels
            .contains_key(dunlin_state::model::DockerRecord::STACK)
    }) {
        let label = (PROJECT_LABEL.to_owned(), project.name.clone());
        item.labels.extend([label]);
    }
}

fn request(
    project: &Project,
    (options, facts): (&Options, &Facts),
    (orphans, snapshot): (&Orphans, &Snapshot),
    notes: &mut Vec<String>,
) -> DeployRequest {
    let mut services = services_of(project);
    for service in &mut services {
        service.canary.clone_from(&options.canary);
        if matches!(options.kind, Kind::Single) {
            // The service belongs to no project: a Compose file with the same service name must claim it explicitly.
            service.spec.policy.project = Some(String::new());
        }
        keep_order(service, snapshot);
        // The daemon keeps these anyway; a plan must not show them as a change.
        if let Some(known) = snapshot.service(&service.service) {
            service.spec.inherit(&known.spec);
        }
        if let Some(known) = snapshot.service(&service.service)
            && service.spec.policy.chooses_voters
            && known.spec.policy.chooses_voters
        {
            service
                .spec
                .policy
                .voters
                .clone_from(&known.spec.policy.voters);
        }
    }
    let contents = Contents::after(project, facts, snapshot);
    contents.follow(&mut services, snapshot);
    follow_steps(&mut services, project, snapshot);
    manifests::hooks::keep_finished(&mut services, project, snapshot);
    manifests::hooks::keep_restored(&mut services, snapshot);
    manifests::hooks::schedule(&mut services, project, snapshot, notes);
    notes.extend(migration::keep_replicas(
        &mut services,
        project,
        &contents,
        snapshot,
    ));
    let services: Vec<DeployService> = orphans.stopped().chain(services).collect();
    let revision = |service: &DeployService| {
        let known = snapshot.service(&service.service);
        let revision = known.map(|known| known.revision.clone());
        (service.service.clone(), revision)
    };
    DeployRequest {
        decided_on: services.iter().map(revision).collect(),
        services,
        share_data: options.share_data,
        accept: consent(project, options, snapshot),
        project: matches!(options.kind, Kind::Project).then(|| orphans.with(project)),
    }
}

/// Replaces the replicas of an unchanged service whose `pre_start` step has changed, as Docker Compose does.
fn follow_steps(services: &mut [DeployService], project: &Project, snapshot: &Snapshot) {
    for step in project
        .services
        .iter()
        .filter(|one| one.written.step_of.is_some())
    {
        let entry = step.written.step.as_deref();
        let before = entry.and_then(|entry| migration::step_as_before(&step.spec, entry));
        let is_same = snapshot.service(&step.key).is_some_and(|known| {
            before.iter().chain([&step.spec]).any(|spec| {
                spec.entrypoint == known.spec.entrypoint
                    && spec.command == known.spec.command
                    && spec.environment == known.spec.environment
            })
        });
        let own = services
            .iter_mut()
            .find(|one| step.written.step_of.as_ref() == Some(&one.service));
        if let Some(own) = own.filter(|_| !is_same)
            && snapshot
                .service(&own.service)
                .is_some_and(|known| mark(&known.spec) == mark(&own.spec))
        {
            own.spec.force(&mark(&step.spec));
        }
    }
}

/// Gives new containers to the services whose mounted files have changed.
fn follow_edits(services: &mut [DeployService], edits: &crate::Edits, snapshot: &Snapshot) {
    for one in services
        .iter_mut()
        .filter(|one| one.spec.policy.mounts.is_some())
    {
        let Some(known) = snapshot.service(&one.service) else {
            continue;
        };
        if edits.restarts.contains(&one.service) {
            let versions = one
                .spec
                .policy
                .mounts
                .iter()
                .flat_map(|record| record.delivered.values());
            let reason = versions.fold(known.revision.clone(), |all, version| all + version);
            one.spec.force(&reason);
        } else if one.spec.secret_signal.is_some() && one.spec.edition.is_none() {
            one.spec.edition.clone_from(&known.spec.edition);
        }
    }
}

/// With `--fresh` an empty volume may replace a folder, but not another volume. `--replace-secrets` names its change too.
fn consent(project: &Project, options: &Options, snapshot: &Snapshot) -> String {
    let known = project
        .services
        .iter()
        .filter_map(|own| snapshot.service(&own.key));
    let folders = known
        .flat_map(|known| &known.spec.volumes)
        .filter(|mount| options.is_fresh && mount.kind().is_bind());
    let risks = folders.map(|mount| RiskKind::OtherData.about(&mount.source));
    let replaces = options.secrets == Some(dunlin_api::ChangedSecrets::Replace);
    let risks = risks.chain(replaces.then(|| RiskKind::ChangedPassword.name().to_owned()));
    risks.fold(options.accept.clone(), |all, risk| format!("{all},{risk}"))
}

/// Keeps the deployed order of constraints: order has no meaning, but another order would be another revision.
fn keep_order(service: &mut DeployService, snapshot: &Snapshot) {
    let Some(known) = snapshot.service(&service.service) else {
        return;
    };
    if service.spec.policy.docker.is_some() {
        return dunlin_compose::stack::respell(&mut service.spec, &known.spec);
    }
    // Docker's client may have added the service to a Compose project. The order of its ports has a meaning there.
    if !service.spec.image.is_empty() && !service.spec.is_of_kubernetes() {
        let ports = service.spec.ports.clone();
        dunlin_compose::stack::respell(&mut service.spec, &known.spec);
        service.spec.ports = ports;
    }
    let (before, now) = (
        &known.spec.placement.constraints,
        &mut service.spec.placement.constraints,
    );
    if before.len() == now.len() && now.iter().all(|constraint| before.contains(constraint)) {
        now.clone_from(before);
    }
}

/// The project's services in the form of a deploy request.
pub fn services_of(project: &Project) -> Vec<DeployService> {
    let services = folded(&project.services).into_iter().map(|service| {
        let mut spec = service.spec;
        spec.policy.project = Some(project.name.clone());
        DeployService {
            service: service.key.clone(),
            spec,
            replicas: service.replicas,
            canary: None,
            stopped: false,
            runs_on: false,
        }
    });
    services.collect()
}

/// A service's name as the project's user would write it.
pub(crate) fn shown(key: &ServiceKey, project: &Project) -> String {
    let is_near = key.namespace() == project.namespace
        || key.namespace() == ServiceKey::DEFAULT_NAMESPACE && !project.origin.has_namespace;
    match is_near {
        true => key.name().to_owned(),
        false => key.to_string(),
    }
}
