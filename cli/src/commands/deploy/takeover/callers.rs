//! Finds the scripts and tools that act on the project's containers or volumes through Docker, and that would miss them.
//!
//! They go on working if the container keeps its name and its host. A `container_name` or a mounted socket alone shows
//! no such caller, and most files that have one have none.

use std::collections::BTreeSet;

use dunlin_api::Snapshot;
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{Constraint, Mode, ServiceSpec};

use super::find::{Found, docker_name, slot};
use super::mentions::names_volume;
use super::schedules::{self, Script, words};
use crate::context::Context;
use crate::failure::Failure;

/// The labels by which backup tools and schedulers choose the containers that they stop or enter.
const TOOL_LABELS: [&str; 6] = [
    "docker-volume-backup.",
    "nautical-backup.",
    "stack-back.",
    "ofelia.",
    "chadburn.",
    "deck-chores.",
];

const VERBS: [&str; 11] = [
    "exec", "stop", "start", "restart", "pause", "kill", "cp", "run", "up", "down", "inspect",
];

/// What would break, and the step that prevents it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Obstacle {
    pub(super) what: String,
    pub(super) step: String,
}

/// The host of the project, as far as it matters to callers.
pub(super) struct Host<'a> {
    pub(super) name: &'a str,
    /// Whether the cluster has other hosts, to which a service may go.
    pub(super) has_peers: bool,
    /// Whether Docker Compose has the project here.
    pub(super) has_project: bool,
    pub(super) scripts: Vec<Script>,
    /// The services whose containers have volumes that only their images declare.
    pub(super) with_volumes: BTreeSet<&'a str>,
    /// Docker's volumes that the takeover copies.
    pub(super) copied: Vec<&'a str>,
}

pub(super) fn check(
    project: &Project,
    found: Option<&Found>,
    snapshot: &Snapshot,
    context: &Context,
) -> Result<(), Failure> {
    let is_here = context.client.host().socket().is_some() || found.is_some();
    let this = snapshot.nodes.iter().find(|node| node.this);
    let containers = found.into_iter().flat_map(Found::all);
    let with_volumes = containers.filter(|container| !container.volumes.is_empty());
    let moves = found.into_iter().flat_map(|found| &found.moves);
    let host = Host {
        name: this.map_or("NODE", |node| &node.name),
        has_peers: snapshot.nodes.len() > 1,
        has_project: found.is_some(),
        scripts: is_here.then(schedules::read).unwrap_or_default(),
        with_volumes: with_volumes.map(|one| &*one.service).collect(),
        copied: moves
            .map(|one| &*one.from)
            .filter(|from| !from.starts_with('/'))
            .collect(),
    };
    let obstacles = obstacles(project, &host);
    if obstacles.is_empty() {
        return Ok(());
    }
    let whats: Vec<&str> = obstacles.iter().map(|one| &*one.what).collect();
    let steps: BTreeSet<&str> = obstacles.iter().map(|one| &*one.step).collect();
    let steps: Vec<&str> = steps.into_iter().collect();
    Err(Failure::Refused {
        message: format!("{}; nothing was changed", whats.join("; ")),
        hint: Some(steps.join("; ")),
    })
}

pub(super) fn obstacles(project: &Project, host: &Host<'_>) -> BTreeSet<Obstacle> {
    let mut found: BTreeSet<Obstacle> = compose_calls(project, &host.scripts).collect();
    found.extend(volume_calls(project, host));
    let tools = project
        .services
        .iter()
        .filter(|one| holds_socket(&one.spec));
    let mut is_called_by_tool = BTreeSet::new();
    for service in &project.services {
        let own = service.key.name();
        let given = service.written.container_name.as_ref();
        if given.is_some() && service.spec.policy.container_name.is_none() && !host.has_project {
            // The name is another project's, and so are its callers.
            continue;
        }
        // Compose 1 wrote underscores.
        let [usual, older] = ["-", "_"].map(|sign| [docker_name(project), own, "1"].join(sign));
        let is_older = host.scripts.iter().any(|one| calls(&one.text, &older));
        let name = given.unwrap_or(if is_older { &older } else { &usual });
        found.extend(health_calls(&host.scripts, name));
        let script = host.scripts.iter().find(|one| calls(&one.text, name));
        let mut others = tools.clone().filter(|tool| tool.key != service.key);
        let tool = others.find(|tool| is_told(&tool.spec, name));
        is_called_by_tool.extend(tool.map(|tool| &tool.key));
        let caller = script
            .map(|one| &*one.path)
            .or(tool.map(|one| one.key.name()));
        if let Some(caller) = caller {
            let what = format!("{caller} calls the container {name}");
            found.extend(loses_name(service, name, &what));
            found.extend(host.may_leave(service, &what));
        } else if let Some(label) = tool_label(&service.spec) {
            let what = format!("a tool finds the container of {own} by its label {label}");
            found.extend(host.may_leave(service, &what));
        }
    }
    let labels = project
        .services
        .iter()
        .filter_map(|one| tool_label(&one.spec));
    let makers: BTreeSet<&str> = labels.filter_map(|label| label.split('.').next()).collect();
    for tool in tools {
        let is_maker = makers.iter().any(|name| tool.spec.image.contains(name));
        if is_maker || is_called_by_tool.contains(&tool.key) {
            let what = format!("{} acts on the containers of its host", tool.key.name());
            found.extend(host.may_leave(tool, &what));
        }
    }
    found
}

impl Host<'_> {
    fn may_leave(&self, service: &ProjectService, what: &str) -> Option<Obstacle> {
        let spec = &service.spec;
        let name = service.key.name();
        let first = slot(service, 1);
        let stays = !self.has_peers
            || spec.mode == Mode::Global
            || spec
                .placement
                .constraints
                .iter()
                .any(Constraint::names_nodes)
            || spec
                .volumes
                .iter()
                .any(|mount| mount.pinning(&first).is_some())
            || self.with_volumes.contains(name);
        (!stays).then(|| Obstacle {
            what: format!("{what}, but {name} may run on another host"),
            step: format!(
                "give {name} `deploy: {{placement: {{constraints: [node.hostname == {}]}}}}`",
                self.name
            ),
        })
    }
}

fn loses_name(service: &ProjectService, name: &str, what: &str) -> Option<Obstacle> {
    let own = service.key.name();
    let step = match service.written.container_name {
        None => format!("give {own} `container_name: {name}`"),
        // The deploy has said which project has it.
        Some(_) => {
            format!("give {own} a `container_name` that no other project has, and call that")
        }
    };
    let is_lost = service.spec.policy.container_name.is_none();
    is_lost.then(|| Obstacle {
        what: format!("{what}, which would get another name"),
        step,
    })
}

/// The scripts and services that would go on with Docker's volume, which no longer changes.
fn volume_calls(project: &Project, host: &Host<'_>) -> Vec<Obstacle> {
    let services: Vec<Script> = project.services.iter().map(as_script).collect();
    let mut found = Vec::new();
    for script in host.scripts.iter().chain(&services) {
        let volumes = host.copied.iter();
        let named = volumes.filter(|volume| names_volume(script, &host.scripts, volume));
        found.extend(named.map(|volume| Obstacle {
            what: format!(
                "{} uses Docker's volume {volume}, which would keep the old data",
                script.path
            ),
            step: format!(
                "in {}, reach the data through its container, at the path that it has there: `docker run \
                 --volumes-from CONTAINER_NAME`; a service of the file can mount the volume itself",
                script.path
            ),
        }));
    }
    found
}

/// A service's mounts of host paths, and the settings that may name containers for it to act on through Docker's socket.
fn as_script(service: &ProjectService) -> Script {
    let spec = &service.spec;
    let mut lines: Vec<String> = spec.volumes.iter().map(|one| one.source.clone()).collect();
    if holds_socket(spec) {
        lines.push([&spec.entrypoint[..], &spec.command].concat().join(" "));
        let settings = spec.environment.iter().chain(&spec.labels);
        lines.extend(settings.map(|(key, value)| format!("{key} {value}")));
    } else {
        // A scheduler reads its jobs from the labels of other containers.
        let jobs = spec.labels.iter().filter(|_| tool_label(spec).is_some());
        lines.extend(jobs.map(|(key, value)| format!("{key} {value}")));
    }
    Script::new(service.key.name(), &lines.join("\n"))
}

/// Dunlin runs health checks itself, so the engine knows no result.
fn health_calls(scripts: &[Script], name: &str) -> impl Iterator<Item = Obstacle> {
    let reads = move |line: &str| line.contains("State.Health") && calls(line, name);
    let reading = scripts
        .iter()
        .filter(move |one| one.text.lines().any(reads));
    reading.map(move |script| Obstacle {
        what: format!(
            "{} asks Docker for the health of {name}, which only Dunlin would know",
            script.path
        ),
        step: format!(
            "in {}, run the check itself: `docker exec {name} COMMAND`",
            script.path
        ),
    })
}

fn holds_socket(spec: &ServiceSpec) -> bool {
    let mut mounts = spec.volumes.iter();
    mounts.any(|mount| mount.source.ends_with("/docker.sock"))
}

fn tool_label(spec: &ServiceSpec) -> Option<&str> {
    let mut labels = spec.labels.keys().map(String::as_str);
    labels.find(|label| TOOL_LABELS.iter().any(|tool| label.starts_with(tool)))
}

/// Whether the settings of a service with Docker's socket name this container.
fn is_told(tool: &ServiceSpec, name: &str) -> bool {
    let mut settings = tool.environment.iter().chain(&tool.labels);
    let command = [&tool.entrypoint[..], &tool.command].concat().join(" ");
    calls(&command, name)
        || settings.any(|(key, value)| {
            let is_list = key.to_ascii_lowercase().contains("container");
            calls(value, name) || is_list && words(value).any(|word| word == name)
        })
}

/// The words after `docker` in each line that acts on a container.
fn docker_calls(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().filter_map(|line| {
        let is_docker =
            |word: &str| matches!(word.rsplit('/').next(), Some("docker" | "docker-compose"));
        let call: Vec<&str> = words(line).skip_while(|word| !is_docker(word)).collect();
        call.iter().any(|word| VERBS.contains(word)).then_some(call)
    })
}

fn is_compose(call: &[&str]) -> bool {
    call.iter().take(2).any(|word| word.ends_with("compose"))
}

fn calls(text: &str, name: &str) -> bool {
    let is_assigned = text.lines().any(|line| {
        line.split_once('=')
            .is_some_and(|(_, value)| words(value).eq([name]))
    });
    let is_meant = |word: &&str| {
        // `docker cp db:/data .`
        word.split(':').next() == Some(name) || is_assigned && word.starts_with('$')
    };
    let mut direct = docker_calls(text).filter(|call| !is_compose(call));
    // The arguments of `docker run` name an image, which often has a container's name.
    direct.any(|call| {
        let mut pairs = call.array_windows();
        pairs.any(|[flag, word]| *flag == "--volumes-from" && is_meant(word))
            || call.get(1) != Some(&"run") && call.iter().any(is_meant)
    })
}

/// Docker Compose would act on its stopped containers, or start them beside the cluster's.
fn compose_calls(project: &Project, scripts: &[Script]) -> impl Iterator<Item = Obstacle> {
    let folder = project.origin.directory.as_deref();
    let is_inside =
        move |path: &str| folder.is_some_and(|own| std::path::Path::new(path).starts_with(own));
    let calling = scripts.iter().filter(move |script| {
        let is_about_project = is_inside(&script.path) || words(&script.text).any(is_inside);
        let all: Vec<&str> = words(&script.text).collect();
        let is_named = all.array_windows().any(|[flag, name]| {
            matches!(*flag, "-p" | "--project-name" | "COMPOSE_PROJECT_NAME")
                && *name == docker_name(project)
        });
        (is_about_project || is_named) && docker_calls(&script.text).any(|call| is_compose(&call))
    });
    calling.map(|script| Obstacle {
        what: format!(
            "{} runs Docker Compose on a schedule, which would not reach the cluster's containers",
            script.path
        ),
        step: format!("write `dunlin compose` in {}", script.path),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::read;
    use super::*;

    const SOCKET: &str = "volumes: ['/var/run/docker.sock:/var/run/docker.sock']";

    fn steps(services: &str, script: &str, has_peers: bool) -> String {
        let project = read(&format!(
            "name: shop\nservices: {{{services}}}\nvolumes: {{data: }}"
        ));
        let host = Host {
            name: "a",
            has_peers,
            has_project: true,
            scripts: vec![Script::new("/etc/cron.d/x", script)],
            with_volumes: BTreeSet::new(),
            copied: vec!["shop_data"],
        };
        let steps = obstacles(&project, &host).into_iter().map(|one| one.step);
        steps.collect::<Vec<_>>().join("; ")
    }

    fn pin(service: &str) -> String {
        format!("give {service} `deploy: {{placement: {{constraints: [node.hostname == a]}}}}`")
    }

    #[test]
    fn a_script_needs_the_name_and_the_host_of_its_container() {
        let named = "db: {image: pg, container_name: store}";
        let with_data = "db: {image: pg, container_name: store, volumes: ['data:/d']}";
        let unnamed = "db: {image: pg, volumes: ['data:/d']}";
        let dump = "0 3 * * * root /usr/bin/docker exec -t store pg_dump >/backup/db.sql";
        let compose = "cd /srv/shop && docker compose exec -T db pg_dump";
        for (services, script, expected) in [
            (named, "", ""),
            (named, dump, &*pin("db")),
            (named, &format!("# {dump}"), ""),
            (named, "C=\"store\"\ndocker stop \"$C\"", &pin("db")),
            (named, "docker exec store-2 true\necho store", ""),
            (named, "docker run --rm store", ""),
            (with_data, dump, ""),
            (
                unnamed,
                "docker cp shop-db-1:/d .",
                "give db `container_name: shop-db-1`",
            ),
            (unnamed, compose, "write `dunlin compose` in /etc/cron.d/x"),
            (unnamed, "cd /srv/shop2 && docker compose up -d", ""),
        ] {
            assert_eq!(steps(services, script, true), expected, "{script}");
        }
        assert_eq!(steps(named, dump, false), "");
    }

    #[test]
    fn a_caller_of_what_stays_behind_is_told_the_step() {
        let db = "db: {image: pg, container_name: store, volumes: ['data:/d']}";
        let unnamed = "db: {image: pg, volumes: ['data:/d']}";
        let save = "docker run -v shop_data:/d base";
        let tool = format!("{db}, cron: {{image: a, command: '{save}', {SOCKET}}}");
        let job = "db: {image: pg, labels: ['ofelia.job-run.save.volume=shop_data:/d']}";
        let bound = "save: {image: a, volumes: ['/var/lib/docker/volumes/shop_data/_data:/d']}";
        let health = "docker inspect -f '{{.State.Health.Status}}' store";
        for (services, script, expected) in [
            (db, save, "--volumes-from"),
            (&tool, "", "in cron, reach the data"),
            (job, "", "in db, reach the data"),
            (bound, "", "in save, reach the data"),
            (
                unnamed,
                "docker run --volumes-from shop-db-1:ro base",
                "container_name: shop-db-1",
            ),
            (db, health, "docker exec store COMMAND"),
            (db, "docker compose -p shop exec db true", "dunlin compose"),
            (
                db,
                "DC='docker-compose -f /srv/shop/c.yml'\n$DC stop",
                "dunlin compose",
            ),
        ] {
            assert!(
                steps(services, script, false).contains(expected),
                "{services}: {script}"
            );
        }
        for script in [
            "docker run --volumes-from store base",
            "docker inspect -f '{{.State.Running}}' store",
            "docker compose -p blog stop",
        ] {
            assert_eq!(steps(db, script, true), "", "{script}");
        }
    }

    #[test]
    fn a_tool_needs_its_containers_on_its_own_host() {
        let traefik =
            format!("edge: {{image: traefik, {SOCKET}}}, web: {{image: a, container_name: web}}");
        assert_eq!(steps(&traefik, "", true), "");
        let labelled = format!(
            "cron: {{image: mcuadros/ofelia, {SOCKET}}}, web: {{image: a, labels: [ofelia.enabled=true]}}"
        );
        let both = format!("{}; {}", pin("web"), pin("cron"));
        assert_eq!(steps(&labelled, "", true), both);
        assert_eq!(steps(&labelled, "", false), "");
        let told = format!(
            "cron: {{image: b, environment: [CONTAINERS=site], {SOCKET}}}, web: {{image: a, container_name: site}}"
        );
        let both = format!("{}; {}", pin("cron"), pin("web"));
        assert_eq!(steps(&told, "", true), both);
    }
}
