//! Replicas with several containers, which share a network, volumes and a life.
//!
//! A pod is one slot, claim and revision. Its specification describes the main container, and lists the ports, volumes,
//! constraints and resources of all containers, so placement, quotas and backups need not know about pods.

use std::path::Path;

use serde::{Deserialize, Serialize, Serializer};

use super::{
    Constraint, Entry, HealthCheck, ItemKind, ItemRef, Resources, RuntimeKind, ServiceKey,
    ServiceSpec, VolumeMount,
};

/// Separates the names of a service and of one of its containers. Users cannot put `--` into a service's name.
const CONTAINER_MARK: &str = "--c-";

/// The mount points of volumes that only other containers of the pod use. Nothing is mounted there.
const OF_OTHERS: &str = "/.pod/";

/// The settings of one container of a pod. Those of the main container also list the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Pod {
    /// The container's name.
    pub name: String,
    /// The other containers, in the order in which they start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub companions: Vec<Companion>,
    /// The limit of the main container, if that of the specification covers other containers too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<Resources>,
    /// Variables that the node resolves at the start, in this order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variables: Vec<Entry>,
    /// Scratch volumes, and folders of secrets and configs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<PodMount>,
    /// A check that must pass once before the others begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub startup: Option<HealthCheck>,
    /// The group that owns the container's volumes and folders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs_group: Option<u32>,
    /// Whether the container must not start as root.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub non_root: bool,
    /// Whether the containers see each other's processes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_processes: bool,
    /// Whether a new slot waits until the one before it is ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ordered: bool,
    /// Whether Kubernetes' rules apply: `$(NAME)` is expanded, a check begins after its start period and may restart a
    /// container that it has never passed, and the volumes of an image are not kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kubernetes: bool,
}

/// A further container of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Companion {
    /// When it runs.
    pub role: CompanionRole,
    /// The fields of a specification that describe one container.
    #[serde(serialize_with = "without_defaults")]
    #[cfg_attr(feature = "openapi", schema(no_recursion))]
    pub spec: ServiceSpec,
}

/// When a further container runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[derive(Copy)]
#[serde(rename_all = "snake_case")]
pub enum CompanionRole {
    /// To its end before the main container starts, once for each new replica.
    Init,
    /// Beside the main container; it starts in its turn among the init containers.
    EarlySidecar,
    /// Beside the main container, which starts first.
    Sidecar,
}

/// A mount that exists only as long as its replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PodMount {
    /// What is mounted.
    pub source: PodVolume,
    /// The mount point.
    pub target: String,
    /// The file or folder that is mounted instead of the whole source.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subpath: String,
    /// Whether a scratch volume is read-only. A folder always is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

/// The source of a [`PodMount`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PodVolume {
    /// The replica's scratch volume of this name. It survives restarts.
    Scratch(String),
    /// The same in memory.
    Memory(String),
    /// A folder with these files.
    Folder(Vec<Entry>),
}

/// What a deploy is to the hooks of a Helm chart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ChartEvent {
    /// The first deploy, and its repetitions until its hooks have succeeded.
    Install,
    /// Any later one.
    Upgrade,
}

fn without_defaults<S: Serializer>(spec: &ServiceSpec, serializer: S) -> Result<S::Ok, S::Error> {
    let json = |spec: &ServiceSpec| serde_json::to_value(spec).map_err(serde::ser::Error::custom);
    let (mut fields, usual) = (json(spec)?, json(&ServiceSpec::default())?);
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|name, value| usual.get(name) != Some(value));
    }
    fields.serialize(serializer)
}

impl Pod {
    pub const MAX_COMPANIONS: usize = 24;

    /// The variables, and the files of all folders.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        let files = self.mounts.iter().flat_map(|mount| match &mount.source {
            PodVolume::Folder(files) => files.as_slice(),
            PodVolume::Scratch(_) | PodVolume::Memory(_) => &[],
        });
        self.variables.iter().chain(files)
    }

    pub fn items(&self) -> impl Iterator<Item = &ItemRef> {
        self.entries().filter_map(Entry::item)
    }
}

impl PodMount {
    /// Whether a container with this mount can replace a part of the other mount's path by a link.
    pub fn can_redirect(&self, other: &Self) -> bool {
        let (own, theirs) = (Path::new(&self.subpath), Path::new(&other.subpath));
        !self.read_only
            && !matches!(self.source, PodVolume::Folder(_))
            && self.source == other.source
            && own != theirs
            && theirs.starts_with(own)
    }
}

impl VolumeMount {
    /// Whether the mount only declares a volume of another container of the pod.
    pub fn is_of_companion(&self) -> bool {
        self.target.starts_with(OF_OTHERS)
    }

    pub fn covers(&self, other: &Self) -> bool {
        (&self.source, self.scope) == (&other.source, other.scope)
            && (other.read_only || !self.read_only)
    }
}

impl ServiceKey {
    /// The name under which a runtime keeps a further container of this service's replicas.
    #[must_use]
    pub fn of_companion(&self, container: &str) -> Self {
        self.marked(CONTAINER_MARK, container)
    }

    pub fn is_companion(&self) -> bool {
        self.name().contains(CONTAINER_MARK)
    }

    /// A name that no service can have. A hash replaces what does not fit.
    pub(super) fn marked(&self, mark: &str, part: &str) -> Self {
        let whole = format!("{}{mark}{part}", self.name());
        let short = |_too_long| {
            let hash = blake3::hash(whole.as_bytes()).to_hex();
            Self::new(
                self.namespace(),
                &format!("{:.32}{mark}{:.24}", self.name(), hash.as_str()),
            )
        };
        Self::new(self.namespace(), &whole)
            .or_else(short)
            .unwrap_or_else(|_impossible| self.clone())
    }
}

impl ServiceSpec {
    /// Makes the service a pod, if it is none yet.
    pub fn pod_mut(&mut self, name: &str) -> &mut Pod {
        self.require(Pod::constraint());
        if self.runtime == RuntimeKind::Auto {
            self.runtime = RuntimeKind::Docker;
        }
        self.pod.get_or_insert_with(|| {
            Box::new(Pod {
                name: name.to_owned(),
                ..Pod::default()
            })
        })
    }

    pub fn require(&mut self, constraint: Constraint) {
        if !self.placement.constraints.contains(&constraint) {
            self.placement.constraints.push(constraint);
        }
    }

    /// Keeps a chart's hook from starting by itself. Returns whether it would have.
    pub fn skip_hook(&mut self) -> bool {
        let job = self.job.as_mut().filter(|_| self.policy.hook.is_some());
        job.is_some_and(|job| !std::mem::replace(&mut job.manual, true))
    }

    pub fn is_skipped_hook(&self) -> bool {
        self.policy.hook.is_some() && self.job.as_ref().is_some_and(|job| job.manual)
    }

    pub fn is_of_kubernetes(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.kubernetes)
    }

    /// Empty unless the container belongs to a pod.
    pub fn container_name(&self) -> &str {
        self.pod.as_ref().map_or("", |pod| &pod.name)
    }

    pub fn companions(&self) -> &[Companion] {
        self.pod.as_ref().map_or(&[], |pod| &pod.companions)
    }

    /// The further containers that run beside the main one.
    pub fn sidecars(&self) -> impl Iterator<Item = &Self> {
        self.companions()
            .iter()
            .filter(|one| one.role != CompanionRole::Init)
            .map(|one| &one.spec)
    }

    /// Every container of a replica, the main one first.
    pub fn containers(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.companions().iter().map(|one| &one.spec))
    }

    /// Finds the container that a user names; `None` stands for the main one.
    ///
    /// # Errors
    /// If there is no such container. The text lists the names.
    pub fn companion(
        &self,
        service: &ServiceKey,
        name: &str,
    ) -> Result<Option<&Companion>, String> {
        let found = self
            .companions()
            .iter()
            .find(|one| one.spec.container_name() == name);
        if found.is_some() || [service.name(), self.container_name()].contains(&name) {
            return Ok(found);
        }
        let names = match self.pod {
            Some(_) => Vec::from_iter(self.containers().map(Self::container_name)).join(", "),
            None => "only one".to_owned(),
        };
        Err(format!(
            "{service} has no container '{name:.80}'; it has {names}"
        ))
    }

    /// The secrets and configs of all containers, named as in [`FileMount::source`](super::FileMount::source).
    pub fn item_sources(&self) -> impl Iterator<Item = (ItemKind, &str)> {
        self.containers().flat_map(|spec| {
            let secrets = spec
                .secrets
                .iter()
                .map(|mount| (ItemKind::Secret, mount.source.as_str()));
            let configs = spec
                .configs
                .iter()
                .map(|mount| (ItemKind::Config, mount.source.as_str()));
            let keyed = spec.pod.iter().flat_map(|pod| pod.items());
            secrets
                .chain(configs)
                .chain(keyed.map(|item| (item.kind, item.name.as_str())))
        })
    }

    /// Makes other services containers of this one, which is called `name` unless it is a pod already.
    pub fn absorb(&mut self, name: &str, mut companions: Vec<Companion>) {
        companions.sort_by_key(|one| one.role == CompanionRole::Sidecar);
        let own_limit = self.limit;
        self.reservation = peak(self.reservation, &companions, |spec| spec.reservation);
        let limit = peak(own_limit, &companions, |spec| spec.limit);
        let limits = || {
            companions
                .iter()
                .map(|one| one.spec.limit)
                .chain([own_limit])
        };
        let of_all = |amount: fn(Resources) -> u64| {
            if limits().any(|one| amount(one) == 0) {
                0
            } else {
                amount(limit)
            }
        };
        self.limit = Resources {
            cpu_millis: of_all(|one| one.cpu_millis),
            memory: of_all(|one| one.memory),
            disk: of_all(|one| one.disk),
        };
        for companion in &mut companions {
            companion.spec = self.take_shared(std::mem::take(&mut companion.spec));
        }
        let pod = self.pod_mut(name);
        pod.limit = Some(own_limit);
        pod.companions = companions;
    }

    /// Takes what belongs to the whole pod from another container, and returns the rest.
    fn take_shared(&mut self, other: Self) -> Self {
        other
            .placement
            .needs()
            .cloned()
            .for_each(|constraint| self.require(constraint));
        self.ports.extend(other.ports);
        self.traffic.names.extend(other.traffic.names);
        self.traffic.http.extend(other.traffic.http);
        self.policy.backups.extend(other.policy.backups);
        self.policy.standby.extend(other.policy.standby);
        for mount in &other.volumes {
            if !self.volumes.iter().any(|known| known.covers(mount)) {
                let target = format!("{OF_OTHERS}{}", self.volumes.len());
                self.volumes.push(VolumeMount {
                    target,
                    ..mount.clone()
                });
            }
        }
        Self {
            image: other.image,
            entrypoint: other.entrypoint,
            command: other.command,
            environment: other.environment,
            working_dir: other.working_dir,
            user: other.user,
            labels: other.labels,
            runtime: other.runtime,
            limit: other.limit,
            health: other.health,
            readiness: other.readiness,
            liveness: other.liveness,
            volumes: other.volumes,
            secrets: other.secrets,
            configs: other.configs,
            stop_signal: other.stop_signal,
            container: other.container,
            pod: other.pod,
            ..Self::default()
        }
    }
}

/// The most that containers which run at the same time need together.
fn peak(
    main: Resources,
    companions: &[Companion],
    amount: fn(&ServiceSpec) -> Resources,
) -> Resources {
    let greater = |one: Resources, other: Resources| one.plus(other.minus(one));
    let (mut lasting, mut most) = (Resources::ZERO, Resources::ZERO);
    for Companion { role, spec } in companions {
        match role {
            CompanionRole::Init => most = greater(most, lasting.plus(amount(spec))),
            CompanionRole::EarlySidecar | CompanionRole::Sidecar => {
                lasting = lasting.plus(amount(spec))
            }
        }
    }
    greater(most, lasting.plus(main))
}
