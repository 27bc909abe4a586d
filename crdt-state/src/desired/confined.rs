//! Restricts what roles without access to hosts may deploy, above all operators of single namespaces.
//!
//! Access to a host gives access to the node's key and to every namespace with a replica there. So these operators may
//! run only containers, and mount only their own managed folders.
//!
//! The rule is enforced in three places: on a command, before a node writes it
//! for such an operator; on every register that such an operator has signed, when it is read and validated; and on
//! commands executed alongside replicas, to which an admin may have given more privileges.

mod container;
mod effects;
mod folders;
mod limits;
mod proxy_ports;
mod pushes;
mod shares;
mod signed;

use std::collections::BTreeSet;

use dunlin_trust::Namespaces;
use thiserror::Error;

use super::command::{Command, RolloutChange};
use super::rejection::Rejection;
use super::settings::Settings;
use super::snapshot::Desired;
use crate::model::{
    ItemKind, NodeId, PodVolume, Policy, RuntimeKind, ServiceKey, ServiceSpec, VolumeKind,
    VolumeMount,
};

pub use folders::has_further_access;
pub use signed::ConfinedSigner;
pub(super) use signed::check_partners;

/// Files of the host that any container may read.
const TIME_ZONE: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// The most escapes of one kind that a refusal names.
const MAX_ESCAPES: usize = 8;

/// A part of a specification that would escape its namespace. The message suggests an alternative.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Escape {
    #[error("it runs as a process of the host; give it an image, and 'runtime: docker'")]
    Process,
    #[error("it mounts '{path}' of the host; {advice}", path = .0, advice = if TIME_ZONE.contains(&.0.as_str()) { "add ':ro'" } else { "take a named volume, or a relative path that overlaps no other mount. If the project's home is not below /srv/dunlin, an admin must first set `x-dunlin.home` to /srv/dunlin/PROJECT/project and move the folders" })]
    HostPath(String),
    #[error(
        "it mounts '{0}', which overlaps another mount or is shared with a service that has more access; mount a separate folder, or have an admin deploy the service"
    )]
    SharedFolder(String),
    #[error(
        "it names '{0}', which belongs to another namespace; create it in the namespace of the service with `dunlin -n NAMESPACE …`, or have an admin deploy that"
    )]
    Foreign(String),
    #[error(
        "'{0}' gives access outside its container or weakens its isolation; remove it, or have an admin deploy the service"
    )]
    Option(&'static str),
    /// The service joins a container to which an admin has given more privileges than it may have itself.
    #[error(
        "it shares the network, processes or memory of '{0}', to which an admin gave more rights; have an admin deploy the service"
    )]
    Joins(String),
    #[error(
        "it publishes port {0}, on which the panel or other namespaces have host names; give it a host name with 'x-dunlin.http', or another port"
    )]
    ProxyPort(u16),
    /// Of a further service in the same change.
    #[error("service '{0}': {1}")]
    Of(ServiceKey, Box<Self>),
    #[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("; also, "))]
    Several(Vec<Self>),
}

/// Fails with all of these, so that a user can mend them at once.
fn all(found: impl IntoIterator<Item = Escape>) -> Result<(), Escape> {
    let mut found = Vec::from_iter(found.into_iter().take(MAX_ESCAPES));
    match found.len() {
        0 | 1 => found.pop().map_or(Ok(()), Err),
        _ => Err(Escape::Several(found)),
    }
}

/// How far code in a replica reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    Namespace,
    /// Also secrets, configs and volumes of other namespaces.
    Cluster,
    Host,
}

impl Extent {
    /// Of a specification alone, without those that it joins.
    pub fn of(spec: &ServiceSpec) -> Self {
        Self::least(|extent| check_within(spec, extent))
    }

    fn least(check: impl Fn(Self) -> Result<(), Escape>) -> Self {
        [Self::Namespace, Self::Cluster]
            .into_iter()
            .find(|extent| check(*extent).is_ok())
            .unwrap_or(Self::Host)
    }

    /// Of a caller, as another node describes it.
    pub fn of_flags(is_confined: bool, has_cluster: bool) -> Self {
        match (is_confined, has_cluster) {
            (false, _) => Self::Host,
            (true, true) => Self::Cluster,
            (true, false) => Self::Namespace,
        }
    }
}

/// The limits of a writer that must obey the rights of namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    pub namespaces: Namespaces,
    /// Whether its role has the verb `host`.
    pub host: bool,
}

/// Whether Dunlin keeps settings of the whole cluster in this namespace.
pub fn is_own_namespace(namespace: &str) -> bool {
    matches!(
        namespace.strip_prefix("dunlin-"),
        Some("alerts" | "backups" | "git" | "https" | "logs" | "panel" | "recovery" | "registries")
    )
}

/// Checks that a specification cannot escape its namespace.
///
/// # Errors
/// The first escape found.
pub fn check_confined(spec: &ServiceSpec) -> Result<(), Escape> {
    check_within(spec, Extent::Namespace)
}

fn check_within(spec: &ServiceSpec, extent: Extent) -> Result<(), Escape> {
    for one in spec.containers() {
        check_one(one, spec, extent)?;
        // Such a volume is on a file system that the host needs itself.
        if one
            .pod
            .iter()
            .flat_map(|pod| &pod.mounts)
            .any(|mount| matches!(mount.source, PodVolume::Memory(_)))
        {
            return Err(Escape::Option("medium: Memory"));
        }
    }
    Ok(())
}

/// `spec` is one container of `replica`.
fn check_one(spec: &ServiceSpec, replica: &ServiceSpec, extent: Extent) -> Result<(), Escape> {
    // List every field, so that adding one forces a decision here.
    let ServiceSpec {
        image,
        runtime,
        volumes,
        container,
        // The container's own environment, including its user, which the engine confines.
        entrypoint: _,
        command: _,
        hooks: _,
        environment: _,
        working_dir: _,
        user: _,
        hostname: _,
        labels: _,
        edition: _,
        restarts: _,
        health: _,
        readiness: _,
        liveness: _,
        stop_signal: _,
        secret_signal: _,
        // The signer takes the names from the key of the service.
        identity: _,
        limit_bounds: _,
        pod: _,
        secrets,
        configs,
        // Networks belong to the namespace, or are cluster-wide and meant to be shared.
        networks: _,
        // Use of resources that all namespaces share, which quotas and placement limit.
        ports: _,
        reservation: _,
        limit: _,
        policy: _,
        placement: _,
        autoscale: _,
        // When and how the service runs, and how traffic reaches it.
        mode: _,
        traffic: _,
        restart: _,
        update: _,
        rollback: _,
        stop_grace_ms: _,
        drain_ms: _,
        depends_on: _,
        job: _,
        // Affects only the revision.
        original: _,
    } = spec;
    match runtime {
        RuntimeKind::Process => return Err(Escape::Process),
        RuntimeKind::Auto if image.is_empty() => return Err(Escape::Process),
        RuntimeKind::Auto | RuntimeKind::Docker => {}
    }
    let options = container
        .as_ref()
        .and_then(|options| container::check_options(options).err());
    let files = secrets.iter().chain(configs).map(|mount| &mount.source);
    let volumes = volumes
        .iter()
        .filter(|mount| !folders::is_enclosed(replica, mount));
    all(options.into_iter().chain(by_mounts(volumes, files, extent)))
}

/// The escapes through volumes, and through the secrets and configs that `files` names.
fn by_mounts<'a>(
    volumes: impl Iterator<Item = &'a VolumeMount>,
    files: impl Iterator<Item = &'a String>,
    extent: Extent,
) -> Vec<Escape> {
    let volumes =
        volumes.filter(|volume| !(volume.read_only && TIME_ZONE.contains(&volume.source.as_str())));
    let (of_host, named): (Vec<_>, Vec<_>) = volumes.partition(|volume| {
        volume.kind().is_bind()
            || volume
                .source
                .split('/')
                .any(|name| VolumeKind::of_shared(name).is_host_volume())
    });
    let paths = of_host
        .iter()
        .map(|volume| Escape::HostPath(volume.source.clone()));
    let is_closed = |(namespace, _)| extent == Extent::Namespace || is_own_namespace(namespace);
    let foreign = files
        .chain(named.iter().map(|volume| &volume.source))
        .filter(|source| source.split_once('/').is_some_and(is_closed));
    paths.chain(foreign.cloned().map(Escape::Foreign)).collect()
}

/// Checks that a policy names no volume of another namespace. Stored specifications are not checked, so that all
/// releases read the same state: nodes ignore a policy for a volume that its service does not mount.
fn check_policy(policy: &Policy) -> Result<(), Escape> {
    // List every field, so that adding one forces a decision here.
    let Policy {
        backups,
        standby,
        per: _,
        priority: _,
        queue: _,
        preemptible: _,
        plugin: _,
        scheduler: _,
        reservations: _,
        stop_isolated_after_ms: _,
        rebalance: _,
        voters: _,
        chooses_voters: _,
        co_writers: _,
        project: _,
        apart: _,
        disposable: _,
        max_pause_ms: _,
        backup_before_update: _,
        protects: _,
        began_with_several: _,
        has_image_volumes: _,
        starts_first: _,
        is_preview: _,
        pairs: _,
        quorum: _,
        peers: _,
        keeps_node: _,
        // A node takes the name from no container outside the namespace.
        container_name: _,
        // A node applies it only within the service's own mounts.
        mounts: _,
        docker: _,
        follow_ms: _,
        follow_tag: _,
        pauses_on_failure: _,
        update_window: _,
        update_when: _,
        sealed: _,
        hook: _,
        is_restored: _,
        // A node creates a path only for a bind mount, which is checked itself.
        pod: _,
    } = policy;
    let mut volumes = backups.keys().chain(standby.keys());
    match volumes.find(|volume| volume.contains('/')) {
        Some(volume) => Err(Escape::Foreign(volume.clone())),
        None => Ok(()),
    }
}

impl Desired {
    /// Checks that code in a replica of this specification stays within the extent. Whatever lets a caller run
    /// code in a replica asks this: a command, a copied file, an image, a hook.
    ///
    /// # Errors
    /// The first escape, of the specification itself or of one that it joins.
    pub fn check_enclosed(
        &self,
        service: &ServiceKey,
        spec: &ServiceSpec,
        extent: Extent,
    ) -> Result<(), Escape> {
        if extent == Extent::Host {
            return Ok(());
        }
        match service.is_instance() {
            // The configs of a project are as open to its sites as its specifications. Its secrets are not.
            true => check_within(
                &without_common(spec, service.template().namespace(), ItemKind::Config),
                extent,
            )?,
            false => check_within(spec, extent)?,
        }
        folders::check(self, service, spec, extent)?;
        check_joined(service, spec, extent, |other| self.specs_in_use(other))
    }

    pub fn extent(&self, service: &ServiceKey, spec: &ServiceSpec) -> Extent {
        Extent::least(|extent| self.check_enclosed(service, spec, extent))
    }

    /// An update can be held for any time, so the previous specification counts until it is complete.
    fn specs_in_use(&self, service: &ServiceKey) -> Vec<&ServiceSpec> {
        let Some(known) = self.services.get(service) else {
            return Vec::new();
        };
        let previous = known
            .rollout
            .previous
            .iter()
            .filter(|_| !known.rollout.done);
        previous
            .map(|previous| &*previous.spec)
            .chain([&*known.spec])
            .collect()
    }
}

/// An instance's specification without the secrets, or the configs, of its project.
fn without_common(spec: &ServiceSpec, project: &str, kind: ItemKind) -> ServiceSpec {
    let mut spec = spec.clone();
    let is_common = |source: &str| {
        source
            .split_once('/')
            .is_some_and(|(owner, _)| owner == project)
    };
    let mounts = match kind {
        ItemKind::Secret => &mut spec.secrets,
        ItemKind::Config => &mut spec.configs,
    };
    mounts.retain(|mount| !is_common(&mount.source));
    for companion in spec.pod.iter_mut().flat_map(|pod| &mut pod.companions) {
        companion.spec = without_common(&companion.spec, project, kind);
    }
    spec
}

/// Checks that no container shares network, processes or memory with a more privileged one, also by way of others.
fn check_joined<'a>(
    service: &ServiceKey,
    spec: &'a ServiceSpec,
    extent: Extent,
    known: impl Fn(&ServiceKey) -> Vec<&'a ServiceSpec>,
) -> Result<(), Escape> {
    let (mut open, mut seen) = (vec![spec], BTreeSet::new());
    while let Some(spec) = open.pop() {
        let options = spec.containers().filter_map(|one| one.container.as_deref());
        for name in options
            .flat_map(|options| options.joined())
            .filter(|name| seen.insert(*name))
        {
            let Ok(other) = ServiceKey::new(service.namespace(), name) else {
                continue;
            };
            let specs = known(&other);
            // A companion's rights are not those of any service.
            if other.is_companion() || specs.iter().any(|spec| check_within(spec, extent).is_err())
            {
                return Err(Escape::Joins(name.to_owned()));
            }
            open.extend(specs);
        }
    }
    Ok(())
}

impl Bounds {
    pub fn extent(&self, settings: &Settings, namespace: &str) -> Extent {
        Extent::of_flags(
            !(self.host && settings.rights(namespace).host_access),
            self.namespaces == Namespaces::All,
        )
    }

    /// Checks that the commands add nothing beyond the writer's bounds.
    ///
    /// # Errors
    /// The first thing that does, and its service.
    pub fn check(&self, current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
        self.check_commands(current, commands)?;
        effects::check(current, commands, self, None)
    }

    /// Checks what a node's own commands do to other services. `current` has the instances of sites.
    ///
    /// # Errors
    /// The first service that would give the node more access.
    pub fn check_effects(
        &self,
        current: &Desired,
        commands: &[Command],
        node: NodeId,
    ) -> Result<(), Rejection> {
        effects::check(current, commands, self, Some(node))
    }

    pub(super) fn check_commands(
        &self,
        current: &Desired,
        commands: &[Command],
    ) -> Result<(), Rejection> {
        if self.namespaces != Namespaces::All {
            shares::check(current, commands)?;
            limits::check_bytes(current, commands)?;
        }
        let mut refusals = commands
            .iter()
            .filter_map(|command| check_command(current, command, self).err());
        match refusals.next() {
            Some(Rejection::Escapes { service, escape }) => {
                let others = refusals.filter_map(|other| match other {
                    Rejection::Escapes {
                        service: other,
                        escape,
                    } if other != service => Some(Escape::Of(other, Box::new(escape))),
                    _ => None,
                });
                let escapes = all([escape].into_iter().chain(others));
                escapes.map_err(|escape| Rejection::Escapes { service, escape })
            }
            first => first.map_or(Ok(()), Err),
        }
    }

    /// A service that this request replaces counts as it runs now: a canary or a window could keep it so.
    fn check_spec(
        &self,
        current: &Desired,
        service: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        let extent = self.extent(&current.trust.settings, service.namespace());
        let escapes = |escape| Rejection::Escapes {
            service: service.clone(),
            escape,
        };
        let ports = (extent != Extent::Host).then(|| proxy_ports::check(current, service, spec));
        let found = [current.check_enclosed(service, spec, extent)]
            .into_iter()
            .chain(ports);
        all(found.filter_map(Result::err)).map_err(escapes)?;
        if let Namespaces::Only(own) = &self.namespaces {
            check_policy(&spec.policy).map_err(escapes)?;
            limits::check(current, service, spec, own)?;
        }
        Ok(())
    }
}

fn check_command(current: &Desired, command: &Command, bounds: &Bounds) -> Result<(), Rejection> {
    let check = |service, spec| bounds.check_spec(current, service, spec);
    match command {
        Command::Deploy { service, spec, .. } => check(service, spec)?,
        Command::Hold { service, spec, .. } => {
            bounds.check_spec(current, &service.template(), spec)?
        }
        Command::Rollout {
            // All but the first only accompany a deploy.
            change:
                RolloutChange::Finish
                | RolloutChange::Unattended
                | RolloutChange::Join(_)
                | RolloutChange::Accept
                | RolloutChange::Reject(_),
            ..
        } => {}
        // A rollout command rewrites the previous specification.
        Command::Rollout {
            service, change, ..
        } => {
            let Some(known) = current.services.get(service) else {
                return Ok(());
            };
            let rollout = &known.rollout;
            let undone = rollout.last_update().previous.iter();
            let undone = undone.filter(|_| matches!(change, RolloutChange::Undo { .. }));
            for previous in rollout.previous.iter().chain(&rollout.proven).chain(undone) {
                check(service, &previous.spec)?;
            }
            // Slots outside a canary keep the current specification.
            if matches!(change, RolloutChange::Canary(_) | RolloutChange::Group(_)) {
                check(service, &known.spec)?;
            }
        }
        Command::PutItem {
            kind: ItemKind::Config,
            item,
            new,
        } => pushes::check(current, item, Some(&new.stored), bounds)?,
        Command::RemoveItem {
            kind: ItemKind::Config,
            item,
        } => pushes::check(current, item, None, bounds)?,
        Command::AskRun { service, ask, .. } => current
            .services
            .get(service)
            .filter(|job| {
                bounds.namespaces != Namespaces::All || check(service, &job.spec).is_err()
            })
            .map_or(Ok(()), |job| job.check_declared(service, ask))?,
        Command::Scale { .. }
        | Command::SetRunning { .. }
        | Command::RestartInstance { .. }
        | Command::Release { .. }
        | Command::Proven { .. }
        | Command::RunsOn { .. }
        | Command::Restores
        | Command::PartOf(_)
        | Command::CancelRun { .. }
        | Command::RecordRuns { .. }
        | Command::RecordEnds { .. }
        | Command::Remove { .. }
        | Command::SetAvailability { .. }
        | Command::SetLabels { .. }
        | Command::SetWindows { .. }
        | Command::SetQuota { .. }
        | Command::SetRebalancing(_)
        | Command::PutItem { .. }
        | Command::RemoveItem { .. }
        | Command::Trust(_) => {}
    }
    Ok(())
}
