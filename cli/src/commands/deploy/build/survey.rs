//! Looks up the facts that decide an image's [`Origin`]: in the cluster, on this machine, and in registries.
//!
//! No lookup moves a tag of this machine, which may name a build that exists nowhere else.

use std::collections::BTreeMap;

use dunlin_api::{ImageContent, ImageLook, ImageQuestion, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_deploy::builds::{BuildWhen, name_of, siblings, tagged, with_parts};
use dunlin_deploy::{Kind, Options, Pull};
use dunlin_state::model::{ImageRef, ServiceKey};

use super::local::{LocalImage, succeeds};
use super::origin::{Origin, Running, Situation, Unknown};
use crate::commands::deploy::{images, logins};
use crate::context::Context;
use crate::failure::Failure;

/// What is known about one name of an image.
#[derive(Debug, Default)]
struct Named {
    local: Option<LocalImage>,
    /// The node's answer about the registry.
    remote: Option<ImageContent>,
    in_registry: Option<bool>,
    is_pushed: Option<bool>,
    /// The registry's digest of the local image.
    pushed: Option<String>,
}

/// The image of a deployed service.
#[derive(Debug)]
pub(super) struct DeployedImage {
    /// For a sidecar, the service that it is part of.
    service: ServiceKey,
    pub(super) image: String,
    pub(super) digest: Option<String>,
    pub(super) running: Running,
}

pub(super) struct Survey<'p> {
    project: &'p Project,
    options: &'p Options,
    snapshot: Snapshot,
    names: BTreeMap<String, Named>,
}

impl<'p> Survey<'p> {
    pub(super) async fn new(
        project: &'p Project,
        options: &'p Options,
        context: &Context,
    ) -> Result<Self, Failure> {
        let snapshot = context.client.snapshot(&Default::default()).await?;
        Ok(Self {
            project,
            options,
            snapshot: with_parts(project, &snapshot).into_owned(),
            names: BTreeMap::new(),
        })
    }

    /// The service as it is deployed with an image of this name. A new service joins another that has the name.
    pub(super) fn deployed(&self, service: &ProjectService) -> Option<DeployedImage> {
        let name = name_of(self.project, service);
        let others = self.project.services.iter();
        let others = others.filter(|other| name_of(self.project, other) == name);
        let of = |key: &ServiceKey, image: &str| {
            Some(DeployedImage {
                service: key.clone(),
                image: ImageRef::shown(image).to_owned(),
                digest: ImageRef::new(image).digest.map(str::to_owned),
                running: running(image, &name)
                    .filter(|running| service.written.has_image || *running == Running::Built)?,
            })
        };
        let in_file = std::iter::once(service).chain(others).find_map(|one| {
            let image = &self.snapshot.service(&one.key)?.spec.image;
            let part = one.written.part.as_ref();
            of(part.map_or(&one.key, |part| &part.of), image)
        });
        in_file.or_else(|| {
            let mut all = siblings(self.project, &self.snapshot).into_iter();
            all.find_map(|known| of(&known.service, &known.spec.image))
        })
    }

    /// The registry's digest of this machine's image, once the origin is [`Origin::Pushed`].
    pub(super) fn pushed(&self, name: &str) -> Option<String> {
        self.names.get(name)?.pushed.clone()
    }

    pub(super) async fn origin(
        &mut self,
        service: &ProjectService,
        context: &Context,
    ) -> Result<Origin, Failure> {
        let name = name_of(self.project, service);
        let mut situation = self.situation(service, context).await?;
        let namespace = &self.project.namespace;
        let named = self.names.entry(name.clone()).or_default();
        loop {
            let unknown = match situation.origin() {
                Ok(origin) => return Ok(origin),
                Err(unknown) => unknown,
            };
            let remote = match named.remote.take() {
                Some(remote) => remote,
                None => {
                    ask(
                        question(&name, ImageLook::RegistryFirst),
                        namespace,
                        context,
                    )
                    .await?
                }
            };
            let current = remote.digest.as_deref().filter(|_| !remote.local);
            if unknown == Unknown::InRegistry {
                let is_new = situation.running == Running::Nothing;
                let in_registry =
                    current.is_some() || (!remote.absent && named.is_listed(&name, is_new).await);
                if !in_registry && remote.silent {
                    return Err(undecided(&remote));
                }
                situation.in_registry = Some(in_registry);
            } else {
                situation.is_pushed = Some(named.find_pushed(&name, current).await);
                situation.is_current = named.pushed.as_deref() == current;
            }
            named.remote = Some(remote);
        }
    }

    /// The origin of the image that would replace the deployed one, if there is such an image without a build.
    pub(super) async fn replacement(
        &mut self,
        service: &ProjectService,
        context: &Context,
    ) -> Result<Option<Origin>, Failure> {
        let deployed = self.deployed(service);
        let runs_build = deployed.is_some_and(|one| one.running == Running::Built);
        let origin = self.origin(service, context).await?;
        let replaces = match origin {
            Origin::Local | Origin::Pushed => true,
            // For any other running image, the daemon compares the tag by itself.
            Origin::Tag => runs_build,
            Origin::Deployed | Origin::Build | Origin::Nowhere => false,
        };
        Ok(replaces.then_some(origin))
    }

    /// The facts that need no registry.
    async fn situation(
        &mut self,
        service: &ProjectService,
        context: &Context,
    ) -> Result<Situation, Failure> {
        let mut situation = asked_for(service, self.options);
        if situation.must_build {
            return Ok(situation);
        }
        let name = name_of(self.project, service);
        if !self.names.contains_key(&name) {
            let named = Named {
                local: LocalImage::inspect(&name).await.ok(),
                ..Named::default()
            };
            self.names.insert(name.clone(), named);
        }
        let local = self.names[&name].local.as_ref();
        situation.has_own_arguments = local.is_some_and(|local| local.has_own_arguments);
        let Some(deployed) = self.deployed(service) else {
            // An image with a digest and without a time of tagging was pulled.
            situation.is_newer_here = local.is_some_and(|local| {
                !situation.has_image || local.digests.is_empty() || local.times.tagged.is_some()
            });
            return Ok(situation);
        };
        situation.running = deployed.running;
        let on_node = newer_on_node(&name, &deployed, context).await?;
        situation.is_newer_on_node = on_node.digest.is_some() && on_node.digest != deployed.digest;
        let runs = deployed.digest.as_deref().unwrap_or_default();
        let other = local.filter(|local| !local.is(runs));
        // Ages are compared, since this machine's clock may differ from the cluster's. Only an engine's clock can be
        // slightly ahead; a time of creation in the future is made up.
        let now = context.out.now();
        let times = other.map(|other| other.times).unwrap_or_default();
        let came = times.tagged.max(times.created.filter(|at| *at <= now));
        let age = came.map(|at| now.saturating_sub(at));
        let mut is_later = age.zip(on_node.deployed_for_ms).is_some_and(|(a, b)| a < b);
        if !is_later && other.is_some() {
            // Docker's classic store records no time for a pull. Only a pull gives a build's name to an older image.
            let built = built_here_at(&deployed, on_node.deployed_for_ms, now).await;
            is_later = built.is_some() && times.tagged < built;
        }
        // If the node shares this machine's engine, it knows more.
        let is_the_nodes = other.zip(on_node.digest.as_ref());
        situation.is_newer_here = is_later
            || (situation.is_newer_on_node && is_the_nodes.is_some_and(|(own, of)| own.is(of)));
        situation.has_own_arguments &= situation.is_newer_here || other.is_none();
        Ok(situation)
    }
}

impl Named {
    /// Asks the registry from this machine, whose user may have a login that the cluster lacks.
    async fn is_listed(&mut self, name: &str, is_new: bool) -> bool {
        if let Some(known) = self.in_registry {
            return known;
        }
        // Only a pull heeds the engine's mirrors and certificates. It would make an old image look new to a later deploy.
        let is_listed = if is_new && self.local.is_none() {
            succeeds(&["pull", "--quiet", name]).await
        } else {
            logins::are_any() && succeeds(&["manifest", "inspect", name]).await
        };
        *self.in_registry.insert(is_listed)
    }

    /// Whether the registry has the local image. `current` is its digest for the tag.
    async fn find_pushed(&mut self, name: &str, current: Option<&str>) -> bool {
        if let Some(known) = self.is_pushed {
            return known;
        }
        for digest in self.local.iter().flat_map(|local| &local.digests) {
            // A pull by digest moves no tag.
            let pinned = format!("{}@{digest}", ImageRef::new(name).name);
            if current == Some(digest) || succeeds(&["pull", "--quiet", &pinned]).await {
                self.pushed = Some(digest.clone());
                break;
            }
        }
        *self.is_pushed.insert(self.pushed.is_some())
    }
}

/// Without the registry's answer, a build could replace the image that the user means.
fn undecided(answer: &ImageContent) -> Failure {
    let image = &answer.image;
    let reason = answer.reason.as_deref();
    let reason = reason.unwrap_or("its registry does not answer");
    Failure::Refused {
        message: format!(
            "cannot tell whether to pull or to build {image}: {reason}; nothing was changed"
        ),
        hint: Some("try again later, or build it with --build".to_owned()),
    }
}

/// When this machine built the deployed image, unless a rollback has returned the service to it much later.
async fn built_here_at(
    deployed: &DeployedImage,
    deployed_for_ms: Option<u64>,
    now: u64,
) -> Option<u64> {
    /// The longest time from a build until the service has the image.
    const SENDING_MS: u64 = 10 * 60_000;
    if deployed.running != Running::Built {
        return None;
    }
    let own = LocalImage::inspect(&deployed.image).await.ok()?;
    let built = own.times.tagged?;
    let is_its_deploy = now.saturating_sub(built) < deployed_for_ms?.saturating_add(SENDING_MS);
    is_its_deploy.then_some(built)
}

/// What the command line and the file ask for.
fn asked_for(service: &ProjectService, options: &Options) -> Situation {
    let policy = match options.pull {
        Some(Pull::Always) => Some("always"),
        Some(Pull::Missing) => None,
        Some(Pull::Never) => Some("never"),
        None => service.written.pull.as_deref(),
    };
    let no_registry = (policy == Some("never")).then_some(false);
    let is_once = matches!(options.kind, Kind::Once(_));
    let when = options.build.or(is_once.then_some(BuildWhen::Missing));
    let must_not_build = when == Some(BuildWhen::Never);
    let is_policy = service.written.pull.as_deref() == Some("build");
    Situation {
        must_build: when == Some(BuildWhen::Always) || (is_policy && !must_not_build),
        must_not_build,
        builds_missing: when == Some(BuildWhen::Missing),
        wants_newest: policy == Some("always"),
        has_image: service.written.has_image,
        in_registry: no_registry,
        is_pushed: no_registry,
        ..Situation::default()
    }
}

/// What a deployed image has to do with a name.
fn running(image: &str, name: &str) -> Option<Running> {
    if image.starts_with(&tagged(name, "")) {
        Some(Running::Built)
    } else if !ImageRef::is_same_tag(image, name) {
        None
    } else if ImageRef::new(image).local_id().is_some() {
        Some(Running::Loaded)
    } else {
        Some(Running::Pulled)
    }
}

pub(super) fn question(image: &str, look: ImageLook) -> ImageQuestion {
    ImageQuestion {
        image: image.to_owned(),
        look,
        known: None,
        updates_of: None,
    }
}

async fn newer_on_node(
    name: &str,
    deployed: &DeployedImage,
    context: &Context,
) -> Result<ImageContent, Failure> {
    let question = ImageQuestion {
        known: deployed.digest.clone(),
        updates_of: Some(deployed.service.name().to_owned()),
        ..question(name, ImageLook::Node)
    };
    ask(question, deployed.service.namespace(), context).await
}

async fn ask(
    question: ImageQuestion,
    namespace: &str,
    context: &Context,
) -> Result<ImageContent, Failure> {
    let mut answers = images::ask(namespace, vec![question], context).await?;
    Ok(answers.pop().unwrap_or_default())
}
