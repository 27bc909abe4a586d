//! `dunlin compose pull`

use std::collections::BTreeSet;

use clap::Args;
use dunlin_api::{Exit, ImageLook, ImageQuestion};
use dunlin_compose::{Project, ProjectService};
use dunlin_deploy::builds::name_of;
use dunlin_state::model::{ImageRef, RuntimeKind};

use crate::commands::deploy::{self, FileArgs, FileOptions, logins};
use crate::commands::operation;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin compose pull`.
#[derive(Debug, Args)]
pub struct PullArgs {
    /// Leave out the images that can be built
    #[arg(long)]
    pub ignore_buildable: bool,
    /// End with 0 even if an image cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Print only failures
    #[arg(short, long)]
    pub quiet: bool,
    /// The services; by default all of the project
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub(super) async fn run(
    args: &PullArgs,
    options: &FileOptions,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let file = FileArgs {
        options: options.clone(),
        ..FileArgs::default()
    };
    let file = file.only(&args.services, args.include_deps);
    let project = deploy::look_as_written(&file, context)?;
    let pulled = project.services.iter().filter(|one| is_pulled(one));
    let images: BTreeSet<&str> = pulled
        .map(|one| one.spec.image.as_str())
        .filter(|image| !(args.ignore_buildable && is_buildable(image, &project)))
        .collect();
    let registries = images.iter().map(|image| ImageRef::new(image).registry());
    let namespace = &project.namespace;
    logins::bring(&registries.collect(), (namespace, &project.name), context).await?;
    if !args.quiet {
        for image in &images {
            context.out.note(format!("pulling {image}"))?;
        }
    }
    let questions = images.iter().map(|image| ImageQuestion {
        image: (*image).to_owned(),
        look: ImageLook::Pull,
        known: None,
        updates_of: None,
    });
    let client = operation::patient(&context.client);
    let mut exit = Exit::Ok;
    for answer in client.images(namespace, questions.collect()).await? {
        let Some(reason) = answer.reason else {
            continue;
        };
        let text = format!("cannot pull {}: {reason}", answer.image);
        if args.ignore_pull_failures || is_buildable(&answer.image, &project) {
            context.out.note(format!("warning: {text}"))?;
        } else {
            context.out.note(text)?;
            exit = Exit::Failed;
        }
    }
    Ok(exit)
}

fn is_pulled(service: &ProjectService) -> bool {
    service.written.has_image
        && service.spec.runtime != RuntimeKind::Process
        && !matches!(service.written.pull.as_deref(), Some("never" | "build"))
}

fn is_buildable(image: &str, project: &Project) -> bool {
    let mut built = project.services.iter().filter(|one| one.build.is_some());
    built.any(|one| ImageRef::is_same_tag(&name_of(project, one), image))
}
