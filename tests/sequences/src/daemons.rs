//! A cluster of real daemons and engines, which a lab has started, with Dunlin's and Docker's command lines.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::routes::{fill, with_query};
use dunlin_api::{Operation, ProjectQuery};
use dunlin_base::streams::Stream;
use dunlin_base::{Answer, Call};
use dunlin_services::Services;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::process::Command;

use crate::cluster::{Cluster, Ended, NODES, Replica, Said, http, items, output, text, typed};
use crate::file::File;
use crate::fronts::notes;

#[derive(clap::Args)]
pub(crate) struct Lab {
    /// Use the daemons and engines whose sockets are in this folder
    #[arg(long, required = false, requires = "image")]
    lab: PathBuf,
    #[arg(skip)]
    pub(crate) binary: String,
    /// An image with `sh`, `sleep` and `httpd` that all engines have
    #[arg(long, required = false)]
    image: String,
}

impl Lab {
    async fn connect(&self, socket: &str) -> Stream {
        Box::new(
            UnixStream::connect(self.lab.join(socket))
                .await
                .expect("the lab's socket answers"),
        )
    }

    async fn engine(&self, node: usize, method: &str, path: &str, body: String) -> Value {
        http(
            self.connect(&format!("{}-engine.sock", NODES[node])).await,
            method,
            path,
            body,
        )
        .await
        .unwrap_or_default()
    }

    async fn run(&self, program: &str, words: &str) -> Said {
        let socket = |name| format!("unix://{}/a/{name}.sock", self.lab.display());
        let mut command = Command::new(program);
        command
            .args(words.split_whitespace())
            .current_dir(&self.lab)
            .env("DUNLIN_HOST", socket("api"))
            .env("DOCKER_HOST", socket("docker"));
        let Ended { code, text } = output(&mut command).await;
        if code == 0 { Ok(text) } else { Err(text) }
    }

    fn write(&self, file: &File) {
        for (name, text) in file.texts() {
            fs::write(self.lab.join(name), text).expect("the lab's folder is writable");
        }
    }
}

impl Cluster for Lab {
    const HAS_TARGET: bool = true;

    async fn call<O: Operation>(
        &self,
        _: impl AsyncFn(&Services, Call<O>) -> Answer<O::Response>,
        target: O::Target,
        body: O::Body,
        query: O::Query,
    ) -> Said<O::Response> {
        let path = with_query(&fill(O::ROUTE.path, &target), &query);
        http(
            self.connect("a/api.sock").await,
            O::ROUTE.method,
            &path,
            json!(body).to_string(),
        )
        .await
        .map(typed)
    }

    async fn docker(&self) -> Stream {
        self.connect("a/docker.sock").await
    }

    async fn command(&self, command: &mut Command) -> Ended {
        let socket = format!("unix://{}/a/api.sock", self.lab.display());
        output(command.env("DUNLIN_HOST", socket)).await
    }

    async fn deploy(&self, file: &File, accept: &[&str]) -> Said {
        self.write(file);
        let flags = String::from_iter(accept.iter().map(|risk| format!(" --accept {risk}")));
        self.run(
            &self.binary,
            &format!(
                "deploy --detach --remove-orphans -f compose.yaml -p {}{flags}",
                file.project
            ),
        )
        .await
    }

    async fn deploy_stack(&self, file: &File, prune: bool) -> Said {
        self.write(file);
        self.run(
            "docker",
            &format!(
                "stack deploy --resolve-image never --prune={prune} -c compose.yaml {}",
                file.project
            ),
        )
        .await
        // What the client has sent before its refused request is not known.
        .map_err(|error| error + crate::stack::CHANGED)
    }

    async fn post_project(&self, query: ProjectQuery, archive: Vec<u8>) -> Said {
        http(
            self.connect("a/api.sock").await,
            "POST",
            &with_query("/v1/projects", &query),
            archive,
        )
        .await
        .map(notes)
    }

    async fn import(&self, volume: &str, archive: Vec<u8>, force: bool) -> Said {
        fs::write(self.lab.join("rows.tar"), archive).expect("the lab's folder is writable");
        self.run(
            &self.binary,
            &format!(
                "volume import {volume} -i rows.tar {}",
                if force { "--force" } else { "" }
            ),
        )
        .await
    }

    async fn save(&self, volume: &str) -> Said {
        self.run(&self.binary, &format!("backup run {volume}"))
            .await
    }

    async fn restore(&self, volume: &str) -> Said {
        self.run(&self.binary, &format!("backup restore {volume}"))
            .await
    }

    async fn relocate(&self, volume: &str, node: usize) -> Said {
        self.run(
            &self.binary,
            &format!("volume move {volume} --node {}", NODES[node]),
        )
        .await
    }

    async fn push(&self, _: &str, _: u32) -> Said {
        Err("this lab has no registry".to_owned())
    }

    async fn poll(&self, _: &str) -> Said {
        Err("this lab has no registry".to_owned())
    }

    async fn leave_volume(&self, node: usize, stack: &str, name: &str) -> PathBuf {
        let request = json!({"Name": name, "Labels": {"com.docker.stack.namespace": stack}});
        text(
            &self
                .engine(node, "POST", "/volumes/create", request.to_string())
                .await["Mountpoint"],
        )
        .into()
    }

    async fn set_away(&self, node: usize, is_away: bool) {
        let chain = |hook, side| {
            format!(
                "add chain inet away {hook} {{ type filter hook {hook} priority 0; }}; add rule inet away {hook} {side} wan drop"
            )
        };
        let rules = match is_away {
            true => format!(
                "add table inet away; {}; {}",
                chain("input", "iifname"),
                chain("output", "oifname")
            ),
            false => "delete table inet away".to_owned(),
        };
        self.run(
            "nsenter",
            &format!("--net=/run/netns/{} nft {rules}", NODES[node]),
        )
        .await
        .expect("the lab's host takes the rules");
    }

    async fn replicas(&self, project: &str, node: usize) -> Vec<Replica> {
        let mut replicas = Vec::new();
        for listed in items(
            &self
                .engine(node, "GET", "/containers/json", String::new())
                .await,
        ) {
            let service = text(&listed["Labels"]["io.dunlin.service"]);
            if listed["Labels"]["io.dunlin.namespace"] != project {
                continue;
            }
            let id = text(&listed["Id"]);
            let found = self
                .engine(
                    node,
                    "GET",
                    &format!("/containers/{id}/json"),
                    String::new(),
                )
                .await;
            let variables: BTreeMap<_, _> = items(&found["Config"]["Env"])
                .iter()
                .filter_map(|pair| text(pair).split_once('='))
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect();
            let version = variables.get("VERSION").cloned();
            let has_data = items(&found["Mounts"])
                .iter()
                .any(|mount| mount["Destination"] == "/data");
            replicas.extend(version.map(|version| Replica {
                namespace: project.to_owned(),
                service: service.to_owned(),
                id: format!("{id} {}", found["State"]["StartedAt"]),
                version,
                variables,
                image: text(&found["Image"]).to_owned(),
                data: has_data.then(|| format!("/proc/{}/root/data", found["State"]["Pid"]).into()),
                shared: None,
            }));
        }
        replicas
    }

    async fn wait(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    fn image(&self) -> &str {
        &self.image
    }

    fn has_processes(&self) -> bool {
        false
    }
}
