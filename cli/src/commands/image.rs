//! `dunlin image`: the images on the disks of nodes.

mod permit;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use data_encoding::BASE64;
use dunlin_api::{Exit, ItemRequest, PruneImages, StoredImages};
use dunlin_state::model::{ImageRef, ItemKind};
use serde_json::json;

use super::deploy::LocalImage;
use super::login;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone, age, size};
use crate::{prompt, words};

/// Arguments of `dunlin image`.
#[derive(Debug, Args)]
pub struct ImageArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: ImageCommand,
}

/// Subcommands for images.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// List the images on the disks of all nodes
    Ls,
    /// Send local Docker images to the cluster, so that services can use them without a registry
    Push(PushArgs),
    /// Remove the images that Dunlin fetched and no service needs, on all nodes
    Prune(PruneArgs),
    /// Show or replace the list of images that services may run
    Permit(permit::PermitArgs),
}

/// Arguments of `dunlin image push`.
#[derive(Debug, Args)]
pub struct PushArgs {
    /// The images, such as web:1.4
    #[arg(value_name = "IMAGE", required = true)]
    pub images: Vec<String>,
}

/// Arguments of `dunlin image prune`.
#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Keep images that a service has used within this time, such as 2d
    #[arg(long, value_name = "TIME", value_parser = words::duration)]
    pub keep: Option<Duration>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
}

pub async fn run(args: &ImageArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        ImageCommand::Ls => {
            let nodes = context.client.stored_images().await?;
            show(&nodes, context)
        }
        ImageCommand::Permit(args) => permit::run(args, context).await,
        ImageCommand::Push(args) => push(args, context).await,
        ImageCommand::Prune(args) => prune(args, context).await,
    }
}

async fn push(args: &PushArgs, context: &mut Context) -> Result<Exit, Failure> {
    let namespace = login::namespace(context);
    let mut pushed = Vec::new();
    for name in &args.images {
        let image = LocalImage::inspect(name).await?;
        context.out.note(format!("sending {name}"))?;
        image.send(&namespace, context).await?;
        let key = ImageRef::pushed_key(&namespace, name);
        let key = key.map_err(|bad| Failure::usage(bad.to_string()))?;
        let request = ItemRequest {
            value: BASE64.encode(name.as_bytes()),
            labels: Some(BTreeMap::from([(
                ImageRef::PUSHED.to_owned(),
                image.content.clone(),
            )])),
            existing: None,
        };
        let put = context.client.put_item(ItemKind::Config, &key, &request);
        put.await?;
        if !context.json {
            let text = format!("{name} is there for {}", login::place(context));
            context.out.line(text)?;
        }
        pushed.push(json!({ "image": name, "content": image.content }));
    }
    if context.json {
        context.out.json(&pushed)?;
    }
    Ok(Exit::Ok)
}

async fn prune(args: &PruneArgs, context: &mut Context) -> Result<Exit, Failure> {
    let keep = args.keep.unwrap_or_default();
    let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    if !args.force {
        let mut nodes = context.client.stored_images().await?;
        let before = context.out.now().saturating_sub(keep_ms);
        for node in &mut nodes {
            let is_due = |since: u64| since <= before;
            node.images
                .retain(|image| image.unneeded.is_some_and(is_due));
        }
        if nodes.iter().all(|node| node.images.is_empty()) {
            context
                .out
                .note("Dunlin has fetched no image that is unused")?;
            return Ok(Exit::Ok);
        }
        show(&nodes, context)?;
        let question = "Remove these images? [y/N] ";
        let answer = prompt::line(question, "use --force in scripts")?;
        if !matches!(answer.trim(), "y" | "Y" | "yes") {
            context.out.note("nothing was removed")?;
            return Ok(Exit::Ok);
        }
    }
    let removed = context.client.prune_images(PruneImages { keep_ms }).await?;
    if context.json {
        context.out.json(&removed)?;
    } else {
        let count: usize = removed.iter().map(|node| node.images.len()).sum();
        let what = if count == 1 { "image" } else { "images" };
        context.out.line(format!("removed {count} {what}"))?;
    }
    report(&removed, context)
}

fn show(nodes: &[StoredImages], context: &mut Context) -> Result<Exit, Failure> {
    if context.json {
        context.out.json(nodes)?;
        return Ok(Exit::Ok);
    }
    let now = context.out.now();
    let mut table = Table::new(["NODE", "IMAGE", "SIZE", "NEEDED"]).prose(&["IMAGE"]);
    for node in nodes {
        for image in &node.images {
            let name = match image.names.is_empty() {
                true => short(&image.id).to_owned(),
                false => image.names.join(", "),
            };
            let needed = match (image.needed, image.unneeded) {
                (true, _) => Cell::toned("yes", Tone::Good),
                (false, Some(since)) => {
                    let text = format!("not for {}", age(now.saturating_sub(since)));
                    Cell::toned(text, Tone::Warn)
                }
                (false, None) => Cell::toned("not by services", Tone::Dim),
            };
            table.row([
                Cell::from(node.node.as_str()),
                Cell::from(name),
                Cell::from(size(image.size)),
                needed,
            ]);
        }
    }
    context.out.table(&table)?;
    report(nodes, context)
}

fn short(id: &str) -> &str {
    let hash = id.strip_prefix("sha256:").unwrap_or(id);
    hash.get(..12).unwrap_or(hash)
}

/// Names the nodes that have not answered.
fn report(nodes: &[StoredImages], context: &mut Context) -> Result<Exit, Failure> {
    for node in nodes {
        if let Some(problem) = &node.problem {
            context.out.note(format!("{}: {problem}", node.node))?;
        }
    }
    Ok(Exit::Ok)
}
