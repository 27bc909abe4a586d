//! Reads what a project runs from its specifications and from its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use dunlin_api::{KnownService, ServiceProgress, op};
use dunlin_services::services;
use serde_json::json;

use super::release::{MIGRATE, Port, Release, Service, WEB, is_healthy};
use crate::cluster::{Cluster, NODES, Replica};
use crate::file::ROWS;
use crate::fronts;

#[derive(Default)]
pub(super) struct Seen {
    pub(super) release: Release,
    pub(super) volumes: BTreeSet<String>,
    pub(super) replicas: Vec<Replica>,
    /// Why the project is not at rest.
    pub(super) lagging: Vec<String>,
}

impl Seen {
    pub(super) async fn look(cluster: &impl Cluster, project: &str) -> Self {
        let prefix = format!("{project}_");
        let short = |volume: &str| volume.trim_start_matches(&prefix).to_owned();
        let known = fronts::look(cluster).await;
        let mut seen = Self::default();
        for one in &known.services {
            if one.service.namespace() == project {
                let mut service = service(one);
                service.volume = one.spec.volumes.first().map(|mount| short(&mount.source));
                seen.release.insert(one.service.name().to_owned(), service);
            }
        }
        let volumes = known.volumes.iter().map(|one| &one.volume);
        seen.volumes = volumes
            .filter(|volume| volume.namespace() == project)
            .map(|volume| short(volume.name()))
            .collect();
        for node in 0..NODES.len() {
            seen.replicas.extend(cluster.replicas(project, node).await);
        }
        seen.replicas.sort();
        let progress =
            fronts::call::<op::Convergence>(cluster, services::convergence, "", json!({})).await;
        let progress = progress.expect("the first node answers").services;
        seen.lagging = progress
            .iter()
            .filter(|one| one.service.namespace() == project && !seen.is_at_rest(one))
            .map(|one| format!("{one:?}"))
            .collect();
        seen
    }

    fn is_at_rest(&self, progress: &ServiceProgress) -> bool {
        let name = progress.service.name();
        let migration_fails = self.release.get(MIGRATE).is_some_and(|job| job.crashes);
        let Some(service) = self.release.get(name) else {
            // Each run of a job is listed beside it.
            return name.starts_with(MIGRATE) && (progress.converged || migration_fails);
        };
        if service.crashes {
            return progress.halted.is_some() || progress.stuck.is_some();
        }
        let mut replicas = self.replicas.iter().filter(|one| one.service == name);
        if name == WEB && migration_fails {
            return replicas.all(|one| one.version != self.release[MIGRATE].version);
        }
        let wanted = Service {
            port: None,
            has_route: false,
            volume: None,
            ..service.clone()
        };
        let running: Vec<_> = replicas.map(|one| of_variables(&one.variables)).collect();
        let is_done = progress.converged && progress.settled && progress.proven;
        is_done && (name == MIGRATE || running == [wanted])
    }

    /// The file with the database's rows, unless the database may end at any moment.
    pub(super) fn rows(&self) -> Option<PathBuf> {
        let folder = self.replicas.iter().find_map(|one| one.data.as_ref());
        folder
            .filter(|_| is_healthy(&self.release))
            .map(|folder| folder.join(ROWS))
    }
}

fn service(known: &KnownService) -> Service {
    let mut published = known.spec.ports.iter().flat_map(|port| port.publications());
    Service {
        port: published.next().map(|published| Port {
            number: published.port,
            is_public: published.host_ip.is_none(),
        }),
        has_route: !known.spec.traffic.http.is_empty(),
        ..of_variables(&known.spec.environment)
    }
}

fn of_variables(variables: &BTreeMap<String, String>) -> Service {
    let value = |name: &str| variables.get(name).map(String::as_str);
    let in_url = value("DATABASE_URL")
        .and_then(|url| url.strip_prefix("postgres://app:")?.split('@').next());
    Service {
        version: value("VERSION").unwrap_or_default().to_owned(),
        crashes: value("EXIT") == Some("1"),
        password: value("POSTGRES_PASSWORD").or(in_url).map(str::to_owned),
        greeting: value("GREETING").map(str::to_owned),
        is_production: value("MODE") == Some("production"),
        ..Service::default()
    }
}
