//! A second project with two databases, for operations that span several volumes. Half of such an operation would leave
//! the databases on different nodes, or with rows of different times.

mod data;
mod git;
mod sites;
mod waits;

use std::fs;

use dunlin_api::op;
use dunlin_services::services;
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use crate::cluster::{Cluster as _, NODES, Replica, Said, archive, typed};
use crate::file::ROWS;
use crate::fronts::{self, call};
use crate::interruption::Interruption;
use crate::memory::Memory;
use crate::rules::{Verdict, Violation, require};
use crate::user::Ending;

/// Every engine has this image, so that a move can fetch it.
pub(crate) const IMAGE_NAME: &str = "database";
const PROJECT: &str = "pair";
const VOLUMES: [&str; 2] = ["pair/pair_first", "pair/pair_second"];
const WHOLE: &str = "an interrupted command takes full effect or none";

/// The seconds after which a project has failed to come to rest.
const PATIENCE: usize = 150;

pub(crate) struct Neighbour<'a> {
    cluster: &'a Memory,
    rng: &'a mut ChaCha8Rng,
    story: &'a mut Vec<String>,
}

/// A replica, its node and its rows.
type Found = (Replica, usize, String);

fn file(names: [&str; 2], version: u32) -> Value {
    let service = |volume: &str| {
        json!({
            "image": format!("localhost:1/{IMAGE_NAME}:1"), "command": ["sleep", volume.len().to_string()], "stop_grace_period": "0s",
            "environment": {"VERSION": version.to_string()}, "volumes": [format!("{volume}:/data")],
        })
    };
    json!({"services": {names[0]: service("first"), names[1]: service("second")}, "volumes": {"first": {}, "second": {}}})
}

fn plain(version: u32) -> Value {
    file(["one", "two"], version)
}

fn works<T>(said: Said<T>) -> Result<T, Violation> {
    said.map_err(|seen| Violation {
        rule: "a harmless command works",
        step: String::new(),
        seen,
    })
}

async fn deploy(cluster: &Memory, file: &Value) -> Said {
    deploy_accepting(cluster, file, "").await
}

async fn deploy_accepting(cluster: &Memory, file: &Value, accept: &str) -> Said {
    let query = typed(json!({"project_name": PROJECT, "remove_orphans": true, "accept": accept}));
    cluster
        .post_project(query, archive(&[("compose.yaml", file.to_string())]))
        .await
}

async fn look(
    cluster: &Memory,
    namespace: &str,
    nodes: impl IntoIterator<Item = usize>,
) -> Vec<Found> {
    let mut found = Vec::new();
    for node in nodes {
        for replica in cluster.replicas(namespace, node).await {
            let rows = replica
                .data
                .as_ref()
                .and_then(|folder| fs::read_to_string(folder.join(ROWS)).ok());
            found.push((replica, node, rows.unwrap_or_default()));
        }
    }
    found.sort();
    found
}

/// Waits for a state of the project's replicas.
async fn until(
    cluster: &Memory,
    rule: &'static str,
    holds: impl Fn(&[Found]) -> bool,
) -> Result<Vec<Found>, Violation> {
    for _ in 0..PATIENCE {
        let found = look(cluster, PROJECT, 0..NODES.len()).await;
        if holds(&found) && fronts::unfinished(cluster).await.is_empty() {
            return Ok(found);
        }
        cluster.wait().await;
        cluster.pause().await;
    }
    require(rule, false, look(cluster, PROJECT, 0..NODES.len()).await).map(|()| Vec::new())
}

fn both_read<'a>(rows: &'a str) -> impl Fn(&[Found]) -> bool + use<'a> {
    move |found| found.len() == 2 && found.iter().all(|(.., read)| read == rows)
}

fn write(found: &[Found], rows: &str) {
    for folder in found
        .iter()
        .filter_map(|(replica, ..)| replica.data.as_ref())
    {
        fs::write(folder.join(ROWS), rows).expect("the volume is writable");
    }
}

impl<'a> Neighbour<'a> {
    pub(crate) fn new(
        cluster: &'a Memory,
        rng: &'a mut ChaCha8Rng,
        story: &'a mut Vec<String>,
    ) -> Self {
        Self {
            cluster,
            rng,
            story,
        }
    }

    pub(crate) async fn run(mut self, ending: Ending) -> Verdict {
        match ending {
            Ending::Rename => Box::pin(self.rename()).await,
            Ending::Move => Box::pin(self.relocate()).await,
            Ending::Restore => Box::pin(self.restore()).await,
            Ending::Promotion => Box::pin(self.promote()).await,
            Ending::Recovery => Box::pin(self.recover()).await,
            Ending::Git => Box::pin(self.deploy_from_git()).await,
            Ending::Waits => Box::pin(self.wait_for_commands()).await,
            _ => Box::pin(self.serve_sites()).await,
        }
    }

    fn draw(&mut self, writes: u32) -> Interruption {
        let stop = Interruption::draw(self.rng, writes);
        self.story.push(format!("the second project has {stop:?}"));
        stop
    }

    /// Deploys the project, and writes its first rows.
    async fn begin(&self, file: &Value) -> Result<Vec<Found>, Violation> {
        works(deploy(self.cluster, file).await)?;
        let found = until(self.cluster, "success means that it runs", both_read("")).await?;
        write(&found, "old");
        self.cluster.wait().await;
        Ok(found)
    }

    async fn set_running(&self, is_running: bool) -> Verdict {
        for key in ["pair/one", "pair/two"] {
            works(match is_running {
                true => call::<op::Start>(self.cluster, services::start, key, json!({}))
                    .await
                    .map(drop),
                false => call::<op::Stop>(self.cluster, services::stop, key, json!({}))
                    .await
                    .map(drop),
            })?;
        }
        until(self.cluster, "success means that it runs", |found| {
            found.len() == 2 * usize::from(is_running)
        })
        .await
        .map(drop)
    }

    /// The volumes belong to the replicas, so the deploy stops the services and copies their data.
    async fn rename(&mut self) -> Verdict {
        let named = |names| {
            let mut file = file(names, 1);
            file["volumes"] = json!({"first": {"x-dunlin": {"scope": "replica"}}, "second": {"x-dunlin": {"scope": "replica"}}});
            file
        };
        let (old, new) = (named(["one", "two"]), named(["uno", "zwei"]));
        self.begin(&old).await?;
        let said = self
            .draw(12)
            .suffer(self.cluster, deploy(self.cluster, &new))
            .await?;
        said.map(works).transpose()?;
        let names = |found: &[Found]| {
            Vec::from_iter(found.iter().map(|(one, ..)| one.service.as_str())).join(" ")
        };
        let found = until(self.cluster, WHOLE, |found| {
            both_read("old")(found) && ["one two", "uno zwei"].contains(&&*names(found))
        })
        .await?;
        let known = fronts::look(self.cluster).await.services;
        let count = known
            .iter()
            .filter(|one| one.service.namespace() == PROJECT)
            .count();
        require(WHOLE, count == 2, count)?;
        // A copy that an undone deploy has left would be outdated now.
        write(&found, "new");
        works(deploy(self.cluster, &new).await)?;
        until(self.cluster, "written data is still read", |found| {
            both_read("new")(found) && names(found) == "uno zwei"
        })
        .await
        .map(drop)
    }
}
