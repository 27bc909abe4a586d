//! `dunlin image permit`

use clap::Args;
use dunlin_api::{Exit, PermitImagesRequest};
use dunlin_state::model::ImagePolicy;

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin image permit`.
#[derive(Debug, Args)]
pub struct PermitArgs {
    /// The whole new list: repositories such as nginx, paths such as 'ghcr.io/acme/*', or NAME@DIGEST
    #[arg(value_name = "IMAGE")]
    images: Vec<String>,
    /// Also permit built and pushed images with these names
    #[arg(long, requires = "images")]
    local: bool,
    /// Also permit services that run as processes of the host
    #[arg(long, conflicts_with = "all")]
    processes: bool,
    /// Set the list although present services could not start again
    #[arg(short, long, requires = "images")]
    force: bool,
    /// Remove the list
    #[arg(long, conflicts_with = "images")]
    all: bool,
}

pub(super) async fn run(args: &PermitArgs, context: &mut Context) -> Result<Exit, Failure> {
    if context.namespace.is_some() && (args.all || args.processes || !args.images.is_empty()) {
        return Err(Failure::usage(
            "the list of permitted images is for the whole cluster; name no namespace",
        ));
    }
    if args.all {
        context.client.permit_all_images().await?;
    } else if args.processes || !args.images.is_empty() {
        let policy = ImagePolicy {
            permitted: args.images.clone(),
            local: args.local,
            processes: args.processes,
        };
        context
            .client
            .permit_images(&PermitImagesRequest {
                policy,
                force: args.force,
            })
            .await?;
    }
    let now = context.client.permitted_images().await?;
    match &now.policy {
        _ if context.json => context.out.json(&now)?,
        Some(policy) => policy
            .in_words()
            .try_for_each(|entry| context.out.line(entry))?,
        None => context.out.line("all images are permitted")?,
    }
    for why in &now.forbidden {
        context.out.note(format!("warning: no node starts {why}"))?;
    }
    Ok(Exit::Ok)
}
