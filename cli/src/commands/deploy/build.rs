//! Builds service images from the project's folders, as `docker compose up` does.
//!
//! The user's `docker` command builds, so the user's own cache, builders and permissions apply. The connected node
//! receives the image unless it uses the same engine, and passes it on to the nodes that need it. The tag identifies
//! the image's content: a deploy replaces the replicas only if a file has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use dunlin_api::{ImageLook, ImageQuestion};
use dunlin_compose::{Build, CONTEXT_OF_SERVICE, Project, ProjectService};
use dunlin_deploy::Built;
use dunlin_deploy::builds::{name_contexts, name_of, order, tagged, words};
use dunlin_state::model::{ImageRef, ServiceKey};
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::{images, send};
use crate::context::Context;
use crate::failure::Failure;

/// Builds the images that no registry has, and sends them to the cluster.
pub(super) async fn images(
    project: &Project,
    wanted: BTreeMap<String, ServiceKey>,
    context: &mut Context,
) -> Result<BTreeMap<ServiceKey, Built>, Failure> {
    let (mut images, order) = (BTreeMap::new(), order(project));
    // An image may be built on that of a service which is not deployed.
    let mut needed = BTreeSet::from_iter(wanted.keys().map(String::as_str));
    for service in order.iter().rev().map(|index| &project.services[*index]) {
        let contexts = service
            .build
            .iter()
            .flat_map(|build| build.additional_contexts.values());
        if needed.contains(&*service.written.name) {
            needed.extend(contexts.filter_map(|text| text.strip_prefix(CONTEXT_OF_SERVICE)));
        }
    }
    for service in order.iter().map(|index| &project.services[*index]) {
        let Some(mut build) = service
            .build
            .clone()
            .filter(|_| needed.contains(&*service.written.name))
        else {
            continue;
        };
        let key = wanted.get(&service.written.name).cloned();
        name_contexts(&mut build, project);
        let name = name_of(project, service);
        if service.written.has_image && !builds_always(service) && is_fetched(&name).await? {
            images.extend(key.map(|key| (key, Built::Fetched)));
            continue;
        }
        context.out.note(format!("building {name}"))?;
        run(&build, &name).await?;
        let Some(key) = key else {
            continue;
        };
        let local = LocalImage::inspect(&name).await?;
        let image = tagged(&name, &local.content);
        ask(&["tag", &name, &image]).await?;
        let digest = give(&image, &local, &project.namespace, context).await?;
        images.insert(
            key,
            Built::Image {
                image,
                digest: Some(digest),
                node: None,
                arch: local.arch,
            },
        );
    }
    Ok(images)
}

/// An image in the engine of the local `docker` command.
pub(in crate::commands) struct LocalImage {
    /// The image id in the local engine.
    id: String,
    /// The image's [content id](ImageRef::content).
    pub(in crate::commands) content: String,
    layers: Vec<String>,
    arch: Option<String>,
}

impl LocalImage {
    pub(in crate::commands) async fn inspect(name: &str) -> Result<Self, Failure> {
        let shown = ask(&["image", "inspect", name]).await?;
        let shown: Option<Value> = serde_json::from_str(&shown).ok();
        let image = shown.as_ref().and_then(|images| images.get(0));
        let built = image.and_then(|image| {
            Some(Self {
                id: image.get("Id")?.as_str()?.to_owned(),
                content: ImageRef::content(image)?,
                arch: image["Architecture"].as_str().map(str::to_owned),
                layers: serde_json::from_value(image.pointer("/RootFS/Layers")?.clone()).ok()?,
            })
        });
        let text = "`docker image inspect` does not say what the image holds";
        built.ok_or_else(|| failed(std::io::Error::other(text)))
    }

    /// Sends the image to the node's engine, unless that engine already has it.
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

    /// Whether a reference's digest names this image.
    fn is(&self, digest: &str) -> bool {
        let name = digest.strip_prefix(ImageRef::LOCAL);
        name.is_some_and(|name| name == self.id || name == self.content)
    }
}

/// Makes sure that the node has an image, and returns the node's digest for it.
async fn give(
    image: &str,
    built: &LocalImage,
    namespace: &str,
    context: &mut Context,
) -> Result<String, Failure> {
    let look_up = async |context: &Context, image: String| {
        let question = ImageQuestion {
            image,
            look: ImageLook::Node,
            known: None,
            updates_of: None,
        };
        let answers = images::ask(namespace, vec![question], context).await?;
        Ok::<_, Failure>(answers.into_iter().find_map(|answer| answer.digest))
    };
    let present = look_up(context, image.to_owned()).await?;
    if let Some(digest) = present.filter(|digest| built.is(digest)) {
        return Ok(digest);
    }
    context.out.note(format!("sending {image} to the node"))?;
    built.send(namespace, context).await?;
    let sent = ImageRef::pinned(image, &format!("{}{}", ImageRef::LOCAL, built.content));
    // If the node does not confirm the content, the engine's id still names the image.
    let by_id = || format!("{}{}", ImageRef::LOCAL, built.id);
    Ok(look_up(context, sent).await?.unwrap_or_else(by_id))
}

/// Whether the file asks to build the image even if a registry has it.
fn builds_always(service: &ProjectService) -> bool {
    service.written.pull.as_deref() == Some("build")
}

/// Tries to pull the image. Like Docker Compose, a deploy prefers a registry's image to a build.
async fn is_fetched(image: &str) -> Result<bool, Failure> {
    let pull = command(&["pull", "--quiet", image]).output().await;
    Ok(pull.map_err(failed)?.status.success())
}

/// Runs the build. Its output goes to standard error, so that it does not mix with this program's output.
async fn run(build: &Build, name: &str) -> Result<(), Failure> {
    let words = words(build, name);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut command = command(&words);
    command.stdout(std::io::stderr());
    if build.dockerfile_inline.is_some() {
        command.stdin(Stdio::piped());
    }
    let mut child = command.spawn().map_err(failed)?;
    if let (Some(text), Some(mut input)) = (&build.dockerfile_inline, child.stdin.take()) {
        input.write_all(text.as_bytes()).await.map_err(failed)?;
    }
    match child.wait().await.map_err(failed)?.success() {
        true => Ok(()),
        false => Err(Failure::Refused {
            message: format!("the image {name} cannot be built; nothing was changed"),
            hint: Some("`docker` says above what is wrong".to_owned()),
        }),
    }
}

async fn ask(words: &[&str]) -> Result<String, Failure> {
    let output = command(words).output().await.map_err(failed)?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(failed(std::io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        ))),
    }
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
