//! What a sequence needs from a cluster of three nodes. Commands go to the first one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;

use bytes::Bytes;
use dunlin_api::{ErrorBody, Operation};
use dunlin_base::streams::Stream;
use dunlin_base::{Answer, Call};
use dunlin_services::Services;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use serde_json::Value;
use tokio::process::Command;

use crate::file::File;

pub(crate) const NODES: [&str; 3] = ["a", "b", "c"];
/// The index of a fourth node, which some sequences add.
pub(crate) const LEAF: usize = NODES.len();

/// The error is the text that the user reads.
pub(crate) type Said<T = String> = Result<T, String>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Replica {
    pub(crate) namespace: String,
    pub(crate) service: String,
    /// Differs after each start.
    pub(crate) id: String,
    pub(crate) version: String,
    pub(crate) image: String,
    pub(crate) variables: BTreeMap<String, String>,
    /// Where this process finds the replica's `/data`.
    pub(crate) data: Option<PathBuf>,
    /// The same for `/shared`, where the application reads the database's data.
    pub(crate) shared: Option<PathBuf>,
}

pub(crate) trait Cluster {
    /// Whether the backup target `store` exists from the start, and has to stay.
    const HAS_TARGET: bool = false;

    /// Sends an operation to a daemon, or gives it to the function that a daemon would call.
    async fn call<O: Operation>(
        &self,
        function: impl AsyncFn(&Services, Call<O>) -> Answer<O::Response>,
        target: O::Target,
        body: O::Body,
        query: O::Query,
    ) -> Said<O::Response>;
    /// A connection to Docker's API.
    async fn docker(&self) -> Stream;
    /// Runs Dunlin's program as a client of the first node.
    async fn command(&self, command: &mut Command) -> Ended;
    /// `dunlin deploy`
    async fn deploy(&self, file: &File, accept: &[&str]) -> Said;
    /// `docker stack deploy`
    async fn deploy_stack(&self, file: &File, prune: bool) -> Said;
    async fn post_project(&self, query: dunlin_api::ProjectQuery, archive: Vec<u8>) -> Said;
    async fn import(&self, volume: &str, archive: Vec<u8>, force: bool) -> Said;
    async fn save(&self, volume: &str) -> Said;
    async fn restore(&self, volume: &str) -> Said;
    async fn relocate(&self, volume: &str, node: usize) -> Said;
    /// Gives the image's tag another content.
    async fn push(&self, project: &str, content: u32) -> Said;
    /// Looks at a service's tag, as `follow` does.
    async fn poll(&self, service: &str) -> Said;
    /// Creates a volume in a node's engine as Swarm does, and returns its folder.
    async fn leave_volume(&self, node: usize, stack: &str, name: &str) -> PathBuf;
    async fn set_away(&self, node: usize, is_away: bool);
    /// The replicas that run on a node.
    async fn replicas(&self, project: &str, node: usize) -> Vec<Replica>;
    /// Lets about a second of the cluster's time pass.
    async fn wait(&self);
    fn image(&self) -> &str;
    fn has_processes(&self) -> bool;
    /// The cluster, if a sequence can stop its daemons.
    fn in_memory(&self) -> Option<&crate::memory::Memory> {
        None
    }
    /// A folder of the first node for bind mounts, if the cluster can keep it from the others.
    fn disk(&self) -> Option<PathBuf> {
        None
    }
}

/// The exit code of a program, and all that it has printed.
pub(crate) struct Ended {
    pub(crate) code: i32,
    pub(crate) text: String,
}

/// Runs a program without a terminal.
pub(crate) async fn output(command: &mut Command) -> Ended {
    let output = command.stdin(Stdio::null()).output().await;
    let output = output.unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    Ended {
        code: output.status.code().unwrap_or(i32::MAX),
        text: String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned(),
    }
}

pub(crate) fn text_of(error: impl Into<dunlin_base::Failure>) -> String {
    let ErrorBody { message, hint, .. } = error.into().0;
    format!("{message}; {}", hint.unwrap_or_default())
}

pub(crate) fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("the value fits its type")
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) async fn http(
    stream: Stream,
    method: &str,
    path: &str,
    body: impl Into<Bytes>,
) -> Said<Value> {
    let mut connection = Connection::open(stream).await?;
    connection.send(method, path, body).await
}

pub(crate) struct Connection(http1::SendRequest<Full<Bytes>>);

impl Connection {
    pub(crate) async fn open(stream: Stream) -> Said<Self> {
        let opened = http1::handshake(hyper_util::rt::TokioIo::new(stream)).await;
        let (sender, connection) = opened.map_err(|error| error.to_string())?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    pub(crate) async fn send(
        &mut self,
        method: &str,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Said<Value> {
        let request = hyper::Request::builder()
            .method(method)
            .uri(path)
            .header("host", "dunlin")
            .header("content-type", "application/json")
            .body(Full::new(body.into()))
            .expect("the request is valid");
        let exchange = async {
            self.0.ready().await?;
            let answer = self.0.send_request(request).await?;
            hyper::Result::Ok((answer.status(), answer.collect().await?.to_bytes()))
        };
        let (status, body) = exchange.await.map_err(|error| error.to_string())?;
        if status.is_success() {
            Ok(serde_json::from_slice(&body).unwrap_or_default())
        } else {
            Err(String::from_utf8_lossy(&body).trim().to_owned())
        }
    }
}

pub(crate) fn archive(files: &[(&str, String)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        archive
            .append_data(&mut header, name, text.as_bytes())
            .expect("memory takes the file");
    }
    archive.into_inner().expect("memory takes the archive")
}
