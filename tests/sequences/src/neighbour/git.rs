//! Deploys a commit that renames both databases, and stops the node that fetches it.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dunlin_api::op;
use dunlin_services::git;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{Found, Neighbour, PROJECT, both_read, file, plain, until, works, write};
use crate::cluster::{Cluster as _, NODES};
use crate::fronts::call;
use crate::interruption::Interruption;
use crate::memory::Memory;
use crate::rules::Verdict;

const FETCH: Duration = Duration::from_secs(90);

fn commit(folder: &Path, file: &Value) {
    std::fs::create_dir_all(folder).expect("the folder is made");
    std::fs::write(folder.join("compose.yaml"), file.to_string()).expect("the file is written");
    let script = "git -c init.defaultBranch=main init -q && git add . && git -c user.name=model -c user.email=model@example.org commit -qm change";
    let status = Command::new("sh")
        .args(["-c", script])
        .current_dir(folder)
        .status();
    assert!(status.expect("git is installed").success());
}

/// Returns the address of the repository.
async fn serve(folder: &Path) -> String {
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let url = format!(
        "git://{}{}",
        listener.local_addr().expect("it is bound"),
        folder.display()
    );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let stream = stream.into_std()?;
            stream.set_nonblocking(false)?;
            let mut server = tokio::process::Command::new("git");
            server.args(["daemon", "--inetd", "--export-all"]);
            server
                .stdin(OwnedFd::from(stream.try_clone()?))
                .stdout(OwnedFd::from(stream))
                .spawn()?;
        }
        std::io::Result::Ok(())
    });
    url
}

/// Waits until this many commits are fetched. Git runs in real time, so it must not use up the simulated seconds that
/// [`until`] counts.
async fn fetched(cluster: &Memory, commits: usize) {
    let deadline = Instant::now() + FETCH;
    while Instant::now() < deadline {
        let listed = call::<op::Repositories>(cluster, git::list, "", json!({})).await;
        if listed.is_ok_and(|list| {
            list.repositories
                .iter()
                .any(|one| one.runs.len() >= commits)
        }) {
            return;
        }
        cluster.wait().await;
        cluster.pause().await;
    }
}

impl Neighbour<'_> {
    pub(super) async fn deploy_from_git(&mut self) -> Verdict {
        let (cluster, folder, key) = (
            self.cluster,
            self.cluster.folder.join("repository"),
            format!("{PROJECT}/{PROJECT}"),
        );
        commit(&folder, &plain(1));
        cluster.follow_git().await;
        let request = json!({"url": serve(&folder).await, "branch": "main"});
        works(call::<op::SetRepository>(cluster, git::set, &key, request).await)?;
        fetched(cluster, 1).await;
        write(
            &until(cluster, "a commit is deployed", both_read("")).await?,
            "old",
        );
        commit(&folder, &file(["uno", "zwei"], 2));
        let asked = works(call::<op::SyncRepository>(cluster, git::sync, &key, json!({})).await)?;
        let node = NODES
            .iter()
            .position(|name| asked.fetched_by.as_deref() == Some(name))
            .expect("a node fetches");
        let is_new = |found: &[Found]| {
            both_read("old")(found) && found.iter().all(|(one, ..)| one.version == "2")
        };
        let deployed = async || {
            fetched(cluster, 2).await;
            until(cluster, "a commit is deployed", is_new).await
        };
        let stop = Interruption {
            node,
            ..self.draw(8)
        };
        stop.suffer(cluster, deployed()).await?.transpose()?;
        deployed().await.map(drop)
    }
}
