//! The engine of this machine's `docker` command.

use std::collections::BTreeSet;
use std::process::Stdio;

use dunlin_compose::Build;
use dunlin_deploy::builds::words;
use dunlin_state::model::{ImageRef, ImageTimes};
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::commands::deploy::send;
use crate::context::Context;
use crate::failure::Failure;

/// The label of an image that was built with arguments of the command line, which a build from the file would lose. Its
/// value lists the image's names, because an image that is built on it inherits the label.
pub(super) const OWN_ARGUMENTS: &str = "io.dunlin.own-arguments";

#[derive(Debug, Clone)]
pub(in crate::commands) struct LocalImage {
    /// The image id in the local engine.
    id: String,
    /// The image's [content id](ImageRef::content).
    pub(in crate::commands) content: String,
    layers: Vec<String>,
    pub(super) arch: Option<String>,
    pub(super) times: ImageTimes,
    tags: Vec<String>,
    /// Its digests in the repository of its name. Some engines list one even for an image that no registry has.
    pub(super) digests: Vec<String>,
    pub(super) has_own_arguments: bool,
}

impl LocalImage {
    pub(in crate::commands) async fn inspect(name: &str) -> Result<Self, Failure> {
        let shown = output(start(&["image", "inspect", name])?).await?;
        let shown: Option<Value> = serde_json::from_str(&shown).ok();
        let image = shown.and_then(|images| Self::read(images.get(0)?, name));
        let text = "`docker image inspect` does not say what the image holds";
        image.ok_or_else(|| failed(std::io::Error::other(text)))
    }

    fn read(image: &Value, name: &str) -> Option<Self> {
        let texts = |key: &str| {
            let list = image[key].as_array().into_iter().flatten();
            list.filter_map(Value::as_str)
        };
        let repository = ImageRef::new(name).repository();
        let digests = texts("RepoDigests")
            .map(ImageRef::new)
            .filter(|named| named.repository() == repository)
            .filter_map(|named| named.digest);
        let marked = image["Config"]["Labels"][OWN_ARGUMENTS].as_str();
        Some(Self {
            id: image.get("Id")?.as_str()?.to_owned(),
            content: ImageRef::content(image)?,
            arch: image["Architecture"].as_str().map(str::to_owned),
            layers: serde_json::from_value(image.pointer("/RootFS/Layers")?.clone()).ok()?,
            times: ImageTimes::of(image),
            tags: texts("RepoTags").map(str::to_owned).collect(),
            digests: digests.map(str::to_owned).collect(),
            has_own_arguments: marked.is_some_and(|all| all.split(',').any(|one| one == name)),
        })
    }

    /// Gives the image those of these tags that it lacks.
    pub(super) async fn tag(&self, tags: &BTreeSet<&String>) -> Result<(), Failure> {
        let lacking = tags
            .iter()
            .filter(|tag| !self.tags.iter().any(|own| ImageRef::is_same_tag(own, tag)));
        let started: Vec<_> = lacking.map(|tag| start(&["tag", &self.id, tag])).collect();
        for child in started {
            output(child?).await?;
        }
        Ok(())
    }

    /// Sends the image to the node's engine, without the layers that it has.
    pub(in crate::commands) async fn send(
        &self,
        namespace: &str,
        context: &Context,
    ) -> Result<(), Failure> {
        let sent = send::Sent {
            id: &self.id,
            layers: &self.layers,
        };
        send::image(&sent, namespace, context).await
    }

    /// The digest by which nodes find the image.
    pub(super) fn by_content(&self) -> String {
        format!("{}{}", ImageRef::LOCAL, self.content)
    }

    /// The digest that names the image in engines of the same kind.
    pub(super) fn by_id(&self) -> String {
        format!("{}{}", ImageRef::LOCAL, self.id)
    }

    /// Whether a reference's digest names this image.
    pub(super) fn is(&self, digest: &str) -> bool {
        digest == self.by_content()
            || digest == self.by_id()
            || self.digests.iter().any(|own| own == digest)
    }
}

/// Runs a build. Its output goes to standard error, so that it does not mix with this program's output.
pub(super) async fn build(build: &Build, name: &str, is_quiet: bool) -> Result<(), Failure> {
    let words = words(build, name);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut command = command(&words);
    if is_quiet {
        command.arg("--quiet").stdout(Stdio::null());
    } else {
        command.stdout(std::io::stderr());
    }
    if build.dockerfile_inline.is_some() {
        command.stdin(Stdio::piped());
    }
    let mut child = command.spawn().map_err(failed)?;
    if let (Some(text), Some(mut input)) = (&build.dockerfile_inline, child.stdin.take()) {
        input.write_all(text.as_bytes()).await.map_err(failed)?;
    }
    if child.wait().await.map_err(failed)?.success() {
        return Ok(());
    }
    Err(Failure::Refused {
        message: format!("the image {name} cannot be built; nothing was changed"),
        hint: Some("`docker` says above what is wrong".to_owned()),
    })
}

/// Whether a `docker` command succeeds. A machine that only deploys may have none.
pub(super) async fn succeeds(words: &[&str]) -> bool {
    let ended = command(words).output().await;
    ended.is_ok_and(|ended| ended.status.success())
}

fn start(words: &[&str]) -> Result<Child, Failure> {
    let mut command = command(words);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().map_err(failed)
}

async fn output(child: Child) -> Result<String, Failure> {
    let output = child.wait_with_output().await.map_err(failed)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(failed(std::io::Error::other(errors.trim().to_owned())))
}

fn command(words: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command.args(words).stdin(Stdio::null()).kill_on_drop(true);
    command
}

fn failed(source: std::io::Error) -> Failure {
    Failure::System {
        message: "the `docker` command, which builds images, failed".to_owned(),
        source,
    }
}
