//! `dunlin bundle`: brings a site its state and images in a file.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dunlin_api::BundleOrder;
use dunlin_api::Exit;
use tokio::fs::File;

use super::volume::{feed, receive_file, with};
use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct BundleArgs {
    #[command(subcommand)]
    command: BundleCommand,
}

#[derive(Debug, Subcommand)]
enum BundleCommand {
    /// On an admin's node: write a signed file with everything that a site of leaves should run
    Create {
        /// The site, which is the label zone of its leaves
        site: String,
        /// The file to write
        file: PathBuf,
        /// Leave out the images, for a site that has them or can pull them
        #[arg(long)]
        without_images: bool,
    },
    /// On a leaf: take the state and images of a bundle. An old, foreign or damaged one changes nothing
    Apply {
        /// The file that `dunlin bundle create` wrote
        file: PathBuf,
    },
}

pub async fn run(args: BundleArgs, context: &mut Context) -> Result<Exit, Failure> {
    let said = match args.command {
        BundleCommand::Create {
            site,
            file,
            without_images,
        } => {
            let (_input, output) = context
                .client
                .create_bundle(&BundleOrder {
                    site: site.clone(),
                    without_images,
                })
                .await?;
            receive_file(output, &file, context).await?;
            format!(
                "The bundle for {site} is in {}; `dunlin bundle apply` takes it at the site",
                file.display()
            )
        }
        BundleCommand::Apply { file } => {
            let mut opened = File::open(&file)
                .await
                .map_err(|error| with(&file, error))?;
            let (mut input, output) = context.client.apply_bundle().await?;
            feed(Some(&mut opened), &mut input, output, context).await?;
            "The site has the state of the bundle; `dunlin status` shows how its services follow"
                .to_owned()
        }
    };
    context.out.note(said)?;
    Ok(Exit::Ok)
}
