//! `dunlin compose pull`

use std::collections::BTreeSet;

use clap::Args;
use dunlin_api::{Exit, ImageContent, ImageLook, ImageQuestion, KnownService};
use dunlin_compose::{Project, ProjectService};
use dunlin_deploy::Pull;
use dunlin_deploy::builds::{name_of, tagged};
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
    if !args.quiet {
        for image in &images {
            context.out.note(format!("pulling {image}"))?;
        }
    }
    let mut exit = Exit::Ok;
    for answer in pull(&images, &project, context).await? {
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

/// Docker Compose's forced pull moves the tag, so a service that a command leaves as it is gets that image at its next
/// deploy. A deploy alone pulls by digest. `when` is the value of `--pull`.
pub(super) async fn for_others(
    chosen: &Project,
    when: Option<Pull>,
    others: &[&KnownService],
    context: &mut Context,
) {
    let is_forced = |one: &&ProjectService| match when {
        Some(when) => when == Pull::Always,
        None => one.written.pull.as_deref() == Some("always"),
    };
    let is_shared = |image: &&str| {
        let built = tagged(image, "");
        let mut theirs = others.iter().map(|other| &other.spec.image);
        theirs.any(|their| ImageRef::is_same_tag(their, image) || their.starts_with(&built))
    };
    let pulled = chosen.services.iter().filter(|one| is_pulled(one));
    let images = pulled.filter(is_forced).map(|one| one.spec.image.as_str());
    let images: BTreeSet<&str> = images.filter(is_shared).collect();
    if !images.is_empty() {
        // The deploy asks the registry too, and reports its failures.
        let _reported_later = pull(&images, chosen, context).await;
    }
}

/// Has the connected node pull the tags.
async fn pull(
    images: &BTreeSet<&str>,
    project: &Project,
    context: &mut Context,
) -> Result<Vec<ImageContent>, Failure> {
    let registries = images.iter().map(|image| ImageRef::new(image).registry());
    let namespace = &project.namespace;
    logins::bring(&registries.collect(), (namespace, &project.name), context).await?;
    let questions = images.iter().map(|image| ImageQuestion {
        image: (*image).to_owned(),
        look: ImageLook::Pull,
        known: None,
        updates_of: None,
    });
    let client = operation::patient(&context.client);
    Ok(client.images(namespace, questions.collect()).await?)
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
