//! Moves, restores, promotes and recovers both databases.

use std::path::Path;
use std::rc::Rc;

use dunlin_api::{NodeState, op};
use dunlin_data::operations::{backups, volumes};
use rand::RngExt as _;
use serde_json::{Value, json};

use super::{
    Found, Neighbour, PATIENCE, PROJECT, VOLUMES, WHOLE, both_read, look, plain, until, works,
    write,
};
use crate::cluster::{Cluster as _, NODES};
use crate::fronts::{self, call};
use crate::interruption::{Interruption, await_state};
use crate::memory::{Memory, Unused};
use crate::rules::{Verdict, Violation, require};

/// Returns the passphrase of a new repository.
async fn add_target(
    cluster: &Memory,
    folder: &Path,
    passphrase: Option<String>,
) -> Result<Option<String>, Violation> {
    let request =
        json!({"address": folder, "existing": passphrase.is_some(), "passphrase": passphrase});
    let added = call::<op::AddBackupTarget>(
        cluster,
        async |all, call| backups::add(&all.data, call).await,
        "vault",
        request,
    );
    Ok(works(added.await)?.passphrase)
}

/// The project with its databases where these constraints on the host name put them.
fn placed(constraints: [&str; 2]) -> Value {
    let mut file = plain(1);
    for (name, constraint) in ["one", "two"].into_iter().zip(constraints) {
        file["services"][name]["deploy"] =
            json!({"placement": {"constraints": [format!("node.hostname{constraint}")]}});
    }
    file
}

impl Neighbour<'_> {
    pub(super) async fn relocate(&mut self) -> Verdict {
        let nodes = |found: &[Found]| Vec::from_iter(found.iter().map(|(_, node, _)| *node));
        let before = nodes(&self.begin(&plain(1)).await?);
        let to = (0..NODES.len())
            .find(|node| !before.contains(node))
            .expect("two replicas leave a node free");
        // A move that is repeated pauses the replicas, which those in memory cannot do.
        self.set_running(false).await?;
        let stop = self.draw(10);
        let order = json!({"node": NODES[to], "then": VOLUMES[1]});
        let work = self.cluster.transfer::<op::MoveVolume>(
            volumes::relocate,
            VOLUMES[0],
            order,
            Vec::new(),
        );
        stop.suffer(self.cluster, work)
            .await?
            .map(works)
            .transpose()?;
        self.set_running(true).await?;
        let is_whole = |found: &[Found]| {
            both_read("old")(found) && (nodes(found) == before || nodes(found) == [to; 2])
        };
        until(self.cluster, WHOLE, is_whole).await.map(drop)
    }

    /// Replicas in memory cannot be paused, so they are stopped for the backup.
    async fn back_up(&self, folder: &Path) -> Result<Option<String>, Violation> {
        let passphrase = add_target(self.cluster, folder, None).await?;
        self.set_running(false).await?;
        for volume in VOLUMES {
            works(
                self.cluster
                    .transfer::<op::BackUpVolume>(
                        backups::save,
                        volume,
                        json!({"target": "vault"}),
                        Vec::new(),
                    )
                    .await,
            )?;
        }
        Ok(passphrase)
    }

    pub(super) async fn restore(&mut self) -> Verdict {
        let found = self.begin(&placed(["==b", "==c"])).await?;
        let folder = tempfile::tempdir().expect("a folder is made");
        self.back_up(folder.path()).await?;
        write(&found, "new");
        let stop = self.draw(6);
        let order = json!({"set": true, "then": VOLUMES[1]});
        let work = self.cluster.transfer::<op::RestoreVolume>(
            backups::restore,
            VOLUMES[0],
            order,
            Vec::new(),
        );
        let said = stop
            .during(self.cluster, work)
            .await
            .map(works)
            .transpose()?;
        if said.is_none() {
            stop.notice(self.cluster).await?;
            // An impatient user. The node may refuse this, but must not start the databases on rows of two times.
            if stop.loses_host && self.rng.random() {
                let listed = fronts::unfinished(self.cluster).await;
                let started = self.set_running(true).await.map_err(|refusal| refusal.seen);
                self.story
                    .push(format!("a start beside {listed:?}: {started:?}"));
            }
            stop.end(self.cluster).await?;
        }
        self.set_running(true).await?;
        until(self.cluster, WHOLE, |found| {
            both_read("old")(found) || said.is_none() && both_read("new")(found)
        })
        .await
        .map(drop)
    }

    pub(super) async fn promote(&mut self) -> Verdict {
        let (cluster, mut file) = (self.cluster, placed(["==c", "==c"]));
        self.begin(&file).await?;
        file = plain(1);
        file["x-dunlin"] = json!({"standby": {"every": "5s"}});
        self.set_running(false).await?;
        for service in file["services"]
            .as_object_mut()
            .into_iter()
            .flat_map(|all| all.values_mut())
        {
            service["deploy"] = json!({"replicas": 0});
        }
        works(super::deploy(cluster, &file).await)?;
        self.await_standbys().await?;
        cluster.set_away(2, true).await;
        await_state(cluster, 2, &[NodeState::Down]).await?;
        let stop = Interruption {
            loses_host: false,
            ..self.draw(6)
        };
        let promote = || {
            call::<op::PromoteVolume>(
                cluster,
                async |all, call| volumes::promote(&all.data, call).await,
                VOLUMES[0],
                json!({}),
            )
        };
        stop.suffer(cluster, promote())
            .await?
            .map(works)
            .transpose()?;
        let known = fronts::look(cluster).await.volumes;
        let is_promoted = |volume: &&dunlin_api::Volume| {
            volume
                .copies
                .iter()
                .any(|copy| copy.counts && copy.node_name != NODES[2])
        };
        let promoted = known
            .iter()
            .filter(|one| one.volume.namespace() == PROJECT)
            .filter(is_promoted)
            .count();
        require(WHOLE, promoted != 1, &known)?;
        if promoted == 0 {
            works(promote().await)?;
        }
        cluster.set_away(2, false).await;
        await_state(cluster, 2, &[NodeState::Alive]).await?;
        works(super::deploy_accepting(cluster, &plain(1), "fewer-copies").await)?;
        for key in ["pair/one", "pair/two"] {
            works(
                call::<op::Scale>(
                    cluster,
                    dunlin_services::services::scale,
                    key,
                    json!({"replicas": 1}),
                )
                .await,
            )?;
        }
        let is_moved = |found: &[Found]| {
            both_read("old")(found) && found.iter().all(|(_, node, _)| *node != 2)
        };
        until(cluster, "written data is still read", is_moved)
            .await
            .map(drop)
    }

    async fn await_standbys(&self) -> Verdict {
        let mut known = Vec::new();
        for _ in 0..PATIENCE {
            known = fronts::look(self.cluster).await.volumes;
            known.retain(|one| one.volume.namespace() == PROJECT);
            if known.iter().all(|one| {
                json!(one)["standbys"]
                    .as_array()
                    .is_some_and(|all| all.iter().any(|copy| !copy["at"].is_null()))
            }) {
                return Ok(());
            }
            self.cluster.pause().await;
        }
        require("volumes get their standby copies", false, known)
    }

    pub(super) async fn recover(&mut self) -> Verdict {
        self.begin(&plain(1)).await?;
        let folder = tempfile::tempdir().expect("a folder is made");
        let passphrase = self.back_up(folder.path()).await?;
        let cluster = &Memory::start(
            0,
            &self.cluster.folder.join("new"),
            Rc::new(Unused::new(1)),
            false,
        )
        .await;
        add_target(cluster, folder.path(), passphrase).await?;
        let stop = self.draw(8);
        let recover =
            || cluster.transfer::<op::RecoverCluster>(backups::recover, "", json!({}), Vec::new());
        if stop
            .suffer(cluster, recover())
            .await?
            .map(works)
            .transpose()?
            .is_none()
        {
            let known = fronts::look(cluster).await;
            if known.services.is_empty() && known.volumes.is_empty() {
                works(recover().await)?;
            }
        }
        let started = Neighbour::new(cluster, self.rng, self.story)
            .set_running(true)
            .await;
        started.map_err(|violation| Violation {
            rule: WHOLE,
            ..violation
        })?;
        let found = look(cluster, PROJECT, 0..NODES.len()).await;
        require(WHOLE, both_read("old")(&found), found)
    }
}
