//! Finds a project's Docker Compose containers and volumes, and maps their data to cluster volumes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{
    HealthCheck, HealthTest, Mode, MountKind, NodeId, Risk, ServiceKey, ServiceSpec, Slot, SlotId,
    VolumeId, VolumeMount,
};
use serde::Deserialize;

use super::docker::{docker, first};
use super::mentions::volume_at;
use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// Groups in stop order: a container stops after the containers that depend on it.
    pub(super) containers: Vec<Vec<Container>>,
    /// Whether the data is in folders of cluster services rather than in Docker Compose.
    pub(super) is_ours: bool,
    /// The services that write to these folders.
    pub(super) services: Vec<ServiceKey>,
    pub(super) moves: Vec<Move>,
    /// Names of containers that block the takeover: they use these volumes and belong to another project, or to
    /// a Swarm stack, which would restart them.
    pub(super) others: Vec<String>,
    /// The `container_name` of each service that has one.
    pub(super) names: BTreeSet<String>,
    /// The values of the containers that the project would empty, and the passwords that it would change.
    pub(super) risks: BTreeSet<Risk>,
}

/// A volume of the engine or a folder of this host, and the volume of the cluster that gets its data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Move {
    pub(super) to: VolumeId,
    pub(super) from: String,
    /// The name to display; for an anonymous volume, its location.
    pub(super) shown: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) service: String,
    /// The container's number in its service, from 1.
    pub(super) number: u32,
    pub(super) running: bool,
    pub(super) restart: String,
    /// Volume names by mount path.
    pub(super) volumes: BTreeMap<String, String>,
    /// Paths of this host by mount path.
    pub(super) folders: BTreeMap<String, String>,
    /// Its variables, command, health check and labels.
    pub(super) program: ServiceSpec,
}

impl Container {
    pub(super) fn restarts(&self) -> bool {
        !matches!(self.restart.as_str(), "" | "no")
    }
}

impl Found {
    pub(super) fn all(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().flatten()
    }

    /// The containers whose names the cluster's containers need.
    pub(super) fn in_the_way(&self) -> impl Iterator<Item = &Container> {
        self.all().filter(|one| self.names.contains(&one.name))
    }

    pub(super) fn is_running(&self) -> bool {
        self.all().any(|container| container.running)
    }

    /// Lists the data to copy, for messages.
    pub(super) fn data(&self) -> String {
        let names: Vec<&str> = self.moves.iter().map(|m| m.shown.as_str()).collect();
        names.join(", ")
    }

    pub(super) fn describe(&self) -> String {
        let mut parts = Vec::new();
        let (all, running) = (self.all().count(), self.all().filter(|c| c.running).count());
        match running {
            _ if all == 0 => {}
            0 => parts.push(format!("{all} stopped containers")),
            _ if running == all => parts.push(format!("{all} running containers")),
            _ => parts.push(format!("{all} containers, {running} of them running")),
        }
        if !self.moves.is_empty() {
            parts.push(format!("the volumes {}", self.data()));
        }
        parts.join(" and ")
    }
}

/// The project's name in Docker Compose.
pub(super) fn docker_name(project: &Project) -> &str {
    match project.origin.docker_name.as_str() {
        "" => &project.name,
        name => name,
    }
}

/// Queries the engine. `None` if there is no engine or it has nothing of the project.
pub(super) async fn find(
    project: &Project,
    context: &mut Context,
) -> Result<Option<Found>, Failure> {
    let name = docker_name(project);
    let label = format!("label=com.docker.compose.project={name}");
    let asked = first(&["ps", "--all", "--quiet", "--no-trunc", "--filter", &label]).await;
    let ids = match asked {
        Ok(Some(ids)) => ids,
        Ok(None) => return Ok(None),
        Err(failure) => {
            let note = format!(
                "warning: cannot tell whether Docker Compose has the project here: {failure}"
            );
            context.out.note(note)?;
            return Ok(None);
        }
    };
    let ids: Vec<&str> = ids.split_whitespace().collect();
    let containers = match ids.is_empty() {
        true => Vec::new(),
        false => {
            containers(&docker(&[&["inspect", "--type", "container"], &ids[..]].concat()).await?)?
        }
    };
    let mut mounts = project.services.iter().flat_map(|s| &s.spec.volumes);
    let volumes = match mounts.any(|mount| !mount.kind().is_bind()) {
        // Includes the volumes of containers that `docker compose down` has removed.
        true => docker(&["volume", "ls", "--quiet"]).await?,
        false => String::new(),
    };
    let volumes: BTreeSet<&str> = volumes.split_whitespace().collect();
    let moves = moves(project, name, &containers, &volumes);
    if containers.is_empty() && moves.is_empty() {
        return Ok(None);
    }
    let others = others(&containers, &moves).await?;
    let containers = steps(project, containers);
    let written = project.services.iter().map(|one| &one.written);
    Ok(Some(Found {
        names: written
            .filter_map(|one| one.container_name.clone())
            .collect(),
        containers,
        moves,
        others,
        ..Found::default()
    }))
}

async fn others(containers: &[Container], moves: &[Move]) -> Result<Vec<String>, Failure> {
    if moves.is_empty() {
        return Ok(Vec::new());
    }
    let filters: Vec<String> = moves.iter().map(|m| format!("volume={}", m.from)).collect();
    let filters = filters.iter().flat_map(|filter| ["--filter", filter]);
    // A stopped container may be one that a cron job starts.
    let words = [
        "ps",
        "--no-trunc",
        "--all",
        "--format",
        "{{.ID}} {{.Names}}",
    ];
    let words: Vec<&str> = words.into_iter().chain(filters).collect();
    let by_name = docker(&words).await?;
    let format = "{{.ID}} {{.Names}} {{.Mounts}}";
    let all = docker(&["ps", "--all", "--no-trunc", "--format", format]).await?;
    let by_path = all.lines().filter(|line| {
        let mut volumes = line.split([' ', ',']).filter_map(volume_at);
        volumes.any(|volume| moves.iter().any(|one| one.from == volume))
    });
    let users = by_name.lines().chain(by_path);
    let users = users.filter_map(|line| line.split_once(' '));
    let others = users.filter(|(id, _)| containers.iter().all(|c| c.id != *id));
    let names: BTreeSet<&str> = others
        .filter_map(|(_, rest)| rest.split(' ').next())
        .collect();
    Ok(names.into_iter().map(str::to_owned).collect())
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    id: String,
    #[serde(default)]
    name: String,
    state: State,
    config: Config,
    #[serde(default)]
    host_config: HostConfig,
    #[serde(default)]
    mounts: Vec<Mount>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct State {
    running: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: Option<BTreeMap<String, String>>,
    env: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    entrypoint: Option<Arguments>,
    healthcheck: Option<Healthcheck>,
}

/// Podman 4 gives an entrypoint as one text.
#[derive(Deserialize)]
#[serde(untagged)]
enum Arguments {
    List(Vec<String>),
    Line(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Healthcheck {
    test: Option<Vec<String>>,
}

impl Config {
    fn into_program(self) -> ServiceSpec {
        let variables = self.env.iter().flatten();
        let variables = variables.filter_map(|pair| pair.split_once('='));
        let test = self.healthcheck.and_then(|check| check.test);
        ServiceSpec {
            environment: variables
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            command: self.cmd.unwrap_or_default(),
            entrypoint: match self.entrypoint {
                Some(Arguments::List(words)) => words,
                Some(Arguments::Line(line)) => vec![line],
                None => Vec::new(),
            },
            labels: self.labels.unwrap_or_default(),
            health: test.map(|words| HealthCheck {
                // The first word is `CMD` or `CMD-SHELL`.
                test: HealthTest::Exec(words.into_iter().skip(1).collect()),
                ..HealthCheck::default()
            }),
            ..ServiceSpec::default()
        }
    }
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    restart_policy: RestartPolicy,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Mount {
    r#type: String,
    name: Option<String>,
    source: Option<String>,
    destination: String,
}

/// Parses the output of `docker inspect`.
pub(super) fn containers(text: &str) -> Result<Vec<Container>, Failure> {
    let inspected: Vec<Inspected> = serde_json::from_str(text).map_err(|bad| Failure::System {
        message: "cannot read the answer of `docker inspect`".to_owned(),
        source: bad.into(),
    })?;
    let is_ours = |one: &Inspected| {
        let labels = one.config.labels.iter().flatten();
        labels
            .into_iter()
            .any(|(label, _)| label.starts_with("io.dunlin."))
    };
    let inspected = inspected.into_iter().filter(|one| !is_ours(one));
    let containers = inspected.map(|one| {
        let program = one.config.into_program();
        let labels = &program.labels;
        let label = |name: &str| labels.get(&format!("com.docker.compose.{name}")).cloned();
        let policy = one.host_config.restart_policy;
        let mounts = |kind: &str, from: fn(&Mount) -> Option<&String>| {
            let mounts = one.mounts.iter().filter(|mount| mount.r#type == kind);
            let places = mounts.map(|m| Some((place(&m.destination).to_owned(), from(m)?.clone())));
            places.flatten().collect()
        };
        Container {
            id: one.id,
            name: one.name.trim_start_matches('/').to_owned(),
            // A one-off container uses the volumes of its service, and has none of its own that matter.
            service: match label("oneoff").as_deref() {
                Some("True") => String::new(),
                Some(_) | None => label("service").unwrap_or_default(),
            },
            number: label("container-number")
                .and_then(|n| n.parse().ok())
                .unwrap_or(1),
            running: one.state.running,
            restart: match policy.maximum_retry_count {
                0 => policy.name,
                most => format!("{}:{most}", policy.name),
            },
            volumes: mounts("volume", |mount| mount.name.as_ref()),
            folders: mounts("bind", |mount| mount.source.as_ref()),
            program,
        }
    });
    Ok(containers.collect())
}

pub(super) fn place(target: &str) -> &str {
    match target.trim_end_matches('/') {
        "" => "/",
        target => target,
    }
}

/// Maps data to cluster volumes: named volumes by name or by the mount path that a folder had, anonymous volumes by
/// container and mount path.
pub(super) fn moves(
    project: &Project,
    docker_name: &str,
    containers: &[Container],
    volumes: &BTreeSet<&str>,
) -> Vec<Move> {
    let mut moves = BTreeMap::new();
    for service in &project.services {
        let own = containers
            .iter()
            .filter(|c| c.service == service.key.name());
        let own: Vec<&Container> = own.collect();
        // The driver shows the same data to the replicas, which would never see a copy.
        let named = service
            .spec
            .volumes
            .iter()
            .filter(|mount| !service.spec.is_left_to_driver(mount));
        for mount in named.filter(|mount| mount.kind() == MountKind::Named) {
            let prefix = format!("{}_", project.name);
            let theirs = mount.source.strip_prefix(&prefix);
            let theirs = theirs.map(|key| format!("{docker_name}_{key}"));
            let theirs = theirs.unwrap_or_else(|| mount.source.clone());
            let folder = || {
                let mut folders = own.iter().flat_map(|container| &container.folders);
                let folder = folders.find(|(target, _)| *target == place(&mount.target));
                folder.map(|(_, folder)| folder.clone())
            };
            let from = match volumes.contains(theirs.as_str()) {
                true => Some(theirs),
                false => folder(),
            };
            if let (Some(from), Some(to)) = (from, mount.volume(&slot(service, 1))) {
                let shown = from.clone();
                moves.entry(to).or_insert((from, shown));
            }
        }
        for container in own {
            for (target, from) in &container.volumes {
                let mut mounts = service.spec.volumes.iter();
                let said = mounts.find(|mount| place(&mount.target) == target);
                if said.is_some_and(|mount| mount.kind() != MountKind::Anonymous) {
                    continue;
                }
                let mount = VolumeMount::anonymous(said.map_or(target, |mount| &mount.target));
                if let Some(to) = mount.volume(&slot(service, container.number)) {
                    let shown = format!("{target} of {}", service.key.name());
                    moves.entry(to).or_insert_with(|| (from.clone(), shown));
                }
            }
        }
    }
    // A service may have lost its mount of a volume that another one keeps.
    let named = moves.iter().filter(|(_, (from, shown))| from == shown);
    let named = BTreeSet::from_iter(named.map(|(_, (from, _))| from.clone()));
    let moves = moves.into_iter();
    let moves = moves.filter(|(_, (from, shown))| from == shown || !named.contains(from));
    let moves = moves.map(|(to, (from, shown))| Move { to, from, shown });
    moves.collect()
}

/// The slot that replaces this container.
pub(super) fn slot(service: &ProjectService, number: u32) -> SlotId {
    SlotId {
        service: service.key.clone(),
        slot: match service.spec.mode {
            // A global service's volume has the same name on every node.
            Mode::Global => Slot::Node(NodeId::from_bytes([0; 32])),
            Mode::Replicated => Slot::Replica(number.saturating_sub(1)),
        },
    }
}

/// Orders containers so that each stops before its dependencies.
pub(super) fn steps(project: &Project, containers: Vec<Container>) -> Vec<Vec<Container>> {
    let mut left = containers;
    let mut steps = Vec::new();
    while !left.is_empty() {
        let names: BTreeSet<String> = left.iter().map(|c| c.service.clone()).collect();
        let running = project
            .services
            .iter()
            .filter(|s| names.contains(s.key.name()));
        let needed: BTreeSet<&str> = running
            .flat_map(|s| s.spec.depends_on.iter().map(|need| need.service.name()))
            .collect();
        let is_needed = |container: &Container| needed.contains(container.service.as_str());
        let (later, now): (Vec<_>, Vec<_>) = left.into_iter().partition(is_needed);
        if now.is_empty() {
            // A dependency cycle, which a valid Compose file cannot have.
            steps.push(later);
            break;
        }
        steps.push(now);
        left = later;
    }
    steps
}
