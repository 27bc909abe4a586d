//! `dunlin compose build`

use clap::Args;
use dunlin_api::Exit;

use super::once::variables;
use crate::commands::deploy::build::{self, Overrides};
use crate::commands::deploy::{self, FileArgs, FileOptions};
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin compose build`.
#[derive(Debug, Args)]
pub struct BuildArgs {
    /// Set a build argument; deploys keep such an image until the next `build` or `--build`
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Pull newer versions of base images
    #[arg(long)]
    pub pull: bool,
    /// Show the output only of a build that fails
    #[arg(short, long)]
    pub quiet: bool,
    /// Also build the images of the services' dependencies
    #[arg(long)]
    pub with_dependencies: bool,
    /// The services; by default all of the project
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub(super) async fn run(
    args: &BuildArgs,
    options: &FileOptions,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let file = FileArgs {
        options: options.clone(),
        ..FileArgs::default()
    };
    let overrides = Overrides {
        arguments: variables(&args.build_arg, &deploy::project_variables(options)),
        no_cache: args.no_cache,
        pull: args.pull,
        is_quiet: args.quiet,
    };
    let file = file.only(&args.services, args.with_dependencies);
    build::only(&file, &overrides, context).await?;
    Ok(Exit::Ok)
}
