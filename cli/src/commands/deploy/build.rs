//! Builds service images from the project's folders, as `docker compose up` does.
//!
//! The user's `docker` command builds, so the user's own cache, builders and permissions apply. The connected node
//! receives the image unless it uses the same engine, and passes it on to the nodes that need it. The tag identifies
//! the image's content: a deploy replaces the replicas only if a file has changed.

pub(super) mod borrowed;
mod local;
mod origin;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use dunlin_api::{ImageLook, ImageQuestion};
use dunlin_compose::{Build, CONTEXT_OF_SERVICE, Project, ProjectService};
use dunlin_deploy::builds::{BuildWhen, name_contexts, name_of, order, tagged};
use dunlin_deploy::{Built, Options, Pull};
use dunlin_state::model::{ImageRef, ServiceKey};

pub(in crate::commands) use self::local::LocalImage;
use self::origin::{Origin, Running};
use self::survey::{Survey, question};
use super::file::{self, FileArgs};
use super::images::ask;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments that say when images are built.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct BuildFlags {
    /// Build each image that has `build:`, even if a registry has it
    #[arg(long)]
    pub build: bool,
    /// Build no image; if one is missing, change nothing
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// Build only the images that are missing, as before a one-off run
    #[arg(long, hide = true, conflicts_with_all = ["build", "no_build"])]
    pub build_missing: bool,
}

impl BuildFlags {
    pub(super) fn when(self) -> Option<BuildWhen> {
        let always = self.build.then_some(BuildWhen::Always);
        let never = self.no_build.then_some(BuildWhen::Never);
        let missing = self.build_missing.then_some(BuildWhen::Missing);
        always.or(never).or(missing)
    }

    pub(in crate::commands) fn words(self) -> Option<String> {
        self.when().map(|when| match when {
            BuildWhen::Always => "--build".to_owned(),
            BuildWhen::Missing => "--build-missing".to_owned(),
            BuildWhen::Never => "--no-build".to_owned(),
        })
    }
}

/// What the command line adds to the builds of the file.
#[derive(Debug, Default)]
pub(in crate::commands) struct Overrides {
    pub(in crate::commands) arguments: BTreeMap<String, String>,
    pub(in crate::commands) no_cache: bool,
    pub(in crate::commands) pull: bool,
    pub(in crate::commands) is_quiet: bool,
}

/// One image of this machine, for all services that share it.
struct SharedImage<'p> {
    /// `None` if the image is there already.
    build: Option<Build>,
    names: Vec<String>,
    services: Vec<&'p ProjectService>,
}

impl<'p> SharedImage<'p> {
    /// Adds a service to the image that has its build, or to a new one.
    fn add(all: &mut Vec<Self>, service: &'p ProjectService, project: &Project, is_built: bool) {
        let name = name_of(project, service);
        let mut build = service.build.clone().filter(|_| is_built);
        if let Some(build) = &mut build {
            name_contexts(build, project);
        }
        let is_it = |one: &&mut Self| one.build == build && (is_built || one.names[0] == name);
        let Some(shared) = all.iter_mut().find(is_it) else {
            return all.push(Self {
                build,
                names: vec![name],
                services: vec![service],
            });
        };
        shared.services.push(service);
        if !shared.names.contains(&name) {
            shared.names.push(name);
        }
    }

    async fn make(&self, overrides: &Overrides, context: &mut Context) -> Result<(), Failure> {
        let names = self.names.join(", ");
        let Some(mut build) = self.build.clone() else {
            let text = format!("using {names} as this machine has it; --build builds it again");
            return Ok(context.out.note(text)?);
        };
        let tags = build.lists.entry("tags").or_default();
        tags.extend_from_slice(&self.names[1..]);
        build.no_cache |= overrides.no_cache;
        build.pull |= overrides.pull;
        for (name, value) in &overrides.arguments {
            build.args.insert(name.clone(), Some(value.clone()));
            let label = local::OWN_ARGUMENTS.to_owned();
            build.labels.insert(label, self.names.join(","));
        }
        if !overrides.is_quiet {
            context.out.note(format!("building {names}"))?;
        }
        local::build(&build, &self.names[0], overrides.is_quiet).await
    }
}

/// Finds or builds the images of the `wanted` services, and sends the cluster those that it lacks.
pub(super) async fn images(
    project: &Project,
    wanted: &BTreeMap<String, ServiceKey>,
    options: &Options,
    context: &mut Context,
) -> Result<BTreeMap<ServiceKey, Built>, Failure> {
    let mut survey = Survey::new(project, options, context).await?;
    let mut images = BTreeMap::new();
    let mut shared = Vec::new();
    for service in with_bases(project, wanted.keys()) {
        let origin = survey.origin(service, context).await?;
        let key = wanted.get(&service.written.name);
        if origin == Origin::Build || (origin == Origin::Local && key.is_some()) {
            SharedImage::add(&mut shared, service, project, origin == Origin::Build);
        } else if let Some(key) = key {
            let name = name_of(project, service);
            images.insert(
                key.clone(),
                unbuilt(service, name, origin, &survey, context)?,
            );
        }
    }
    // One after the other, because a Dockerfile may name the image of an earlier service.
    for one in shared {
        one.make(&Overrides::default(), context).await?;
        let mut users = one.services;
        users.retain(|service| wanted.contains_key(&service.written.name));
        if users.is_empty() {
            continue;
        }
        let local = LocalImage::inspect(&one.names[0]).await?;
        let given = give(&local, &users, project, &survey, context).await?;
        let keys = users.iter().map(|user| wanted[&user.written.name].clone());
        images.extend(keys.zip(given));
    }
    Ok(images)
}

/// Builds the images of the selected services, and leaves them on this machine.
pub(in crate::commands) async fn only(
    file: &FileArgs,
    overrides: &Overrides,
    context: &mut Context,
) -> Result<(), Failure> {
    let project = file::look_at_all(file, context)?;
    let mut chosen = project.clone();
    if let Some(choice) = &file.choice {
        dunlin_deploy::choose(&mut chosen, choice)?;
    }
    let mut shared = Vec::new();
    for service in with_bases(&project, chosen.services.iter().map(|s| &s.written.name)) {
        SharedImage::add(&mut shared, service, &project, true);
    }
    if shared.is_empty() {
        context.out.note("no service has `build:`")?;
    }
    for one in shared {
        one.make(overrides, context).await?;
    }
    Ok(())
}

/// Those of the deployed `services` for which a newer build is at hand.
pub(in crate::commands) async fn outdated(
    services: &[&ProjectService],
    file: &FileArgs,
    pull: Option<Pull>,
    context: &mut Context,
) -> Result<BTreeSet<ServiceKey>, Failure> {
    let Some(first) = services.first() else {
        return Ok(BTreeSet::new());
    };
    let whole = file::read_all(file, first.key.namespace(), context)?;
    let builders = whole.services.iter().filter(|one| one.build.is_some());
    let built: Vec<String> = builders.map(|one| name_of(&whole, one)).collect();
    if built.is_empty() {
        return Ok(BTreeSet::new());
    }
    let options = Options {
        build: Some(BuildWhen::Never),
        pull,
        ..Options::default()
    };
    let mut survey = Survey::new(&whole, &options, context).await?;
    let mut outdated = BTreeSet::new();
    for service in services {
        let name = name_of(&whole, service);
        let is_built = built.iter().any(|one| ImageRef::is_same_tag(one, &name));
        if is_built && survey.replacement(service, context).await?.is_some() {
            outdated.insert(service.key.clone());
        }
    }
    Ok(outdated)
}

/// The services of these names that have a build, each after those whose images it is built on.
fn with_bases<'p, 'n>(
    project: &'p Project,
    names: impl Iterator<Item = &'n String>,
) -> Vec<&'p ProjectService> {
    let mut needed: BTreeSet<&str> = names.map(String::as_str).collect();
    let ordered = order(project).into_iter().map(|at| &project.services[at]);
    let mut services: Vec<&ProjectService> = ordered.filter(|one| one.build.is_some()).collect();
    for service in services.iter().rev() {
        let contexts = service
            .build
            .iter()
            .flat_map(|build| build.additional_contexts.values());
        if needed.contains(&*service.written.name) {
            needed.extend(contexts.filter_map(|text| text.strip_prefix(CONTEXT_OF_SERVICE)));
        }
    }
    services.retain(|service| needed.contains(&*service.written.name));
    services
}

/// The image of a service that gets none from this machine's engine.
fn unbuilt(
    service: &ProjectService,
    name: String,
    origin: Origin,
    survey: &Survey<'_>,
    context: &mut Context,
) -> Result<Built, Failure> {
    let pinned = |image, digest| Built::Image {
        image,
        digest,
        node: None,
        arch: None,
    };
    let written = &service.written.name;
    match (origin, survey.deployed(service)) {
        (Origin::Tag, _) => Ok(Built::Fetched),
        (Origin::Pushed, _) => {
            let digest = survey.pushed(&name);
            Ok(pinned(name, digest))
        }
        (Origin::Deployed, Some(deployed)) => {
            let other = if service.written.has_image {
                ", and --pull always takes the registry's"
            } else {
                ""
            };
            context.out.note(format!(
                "{written} keeps the image of its last build; --build builds it again{other}"
            ))?;
            Ok(pinned(deployed.image, deployed.digest))
        }
        _ => Err(Failure::Refused {
            message: format!("there is no image {name} for {written}; nothing was changed"),
            hint: Some("`dunlin compose build` builds it; or leave --no-build out".to_owned()),
        }),
    }
}

/// Makes sure that the cluster has an image, and returns how each of its `users` names it.
async fn give(
    local: &LocalImage,
    users: &[&ProjectService],
    project: &Project,
    survey: &Survey<'_>,
    context: &mut Context,
) -> Result<Vec<Built>, Failure> {
    let namespace = &project.namespace;
    let tag_of = |user: &&ProjectService| tagged(&name_of(project, user), &local.content);
    let tags: Vec<String> = users.iter().map(tag_of).collect();
    local.tag(&tags.iter().collect()).await?;
    let running = |user: &ProjectService| {
        let deployed = survey.deployed(user);
        deployed.filter(|one| one.digest.as_ref().is_some_and(|digest| local.is(digest)))
    };
    let known = users.iter().find_map(|user| running(user)?.digest);
    let questions = tags.iter().map(|tag| ImageQuestion {
        known: known.clone(),
        ..by_content(tag, local)
    });
    let questions: Vec<ImageQuestion> = questions.collect();
    // The node notes what the file's tags name now, and so can tell when a pull moves one.
    let named = users.iter().filter(|user| user.written.has_image);
    let named = named.map(|user| ImageQuestion {
        known: Some(local.by_content()),
        ..question(&user.spec.image, ImageLook::Node)
    });
    let all = questions.iter().cloned().chain(named).collect();
    let mut found = ask(namespace, all, context).await?;
    found.truncate(questions.len());
    if found.iter().any(|one| one.digest.is_none()) {
        let text = format!("sending {} to the node", tags[0]);
        context.out.note(text)?;
        local.send(namespace, context).await?;
        found = ask(namespace, questions, context).await?;
    }
    let given = users.iter().zip(tags).zip(found);
    let given = given.map(|((user, mut image), found)| {
        // A service that runs this very image keeps its name for it, and so its replicas.
        let digest = match running(user) {
            Some(deployed) => {
                if deployed.running != Running::Built {
                    image = deployed.image;
                }
                deployed.digest
            }
            // If the node does not confirm the content, the engine's id still names the image.
            None => found.digest.or_else(|| Some(local.by_id())),
        };
        Built::Image {
            image,
            digest,
            node: None,
            arch: local.arch.clone(),
        }
    });
    Ok(given.collect())
}

/// An image arrives on a node without its tags.
fn by_content(image: &str, local: &LocalImage) -> ImageQuestion {
    let pinned = ImageRef::pinned(image, &local.by_content());
    question(&pinned, ImageLook::Node)
}
