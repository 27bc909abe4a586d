//! Resolves the tags of images to digests once for each deploy, so that all nodes run the same image.
//!
//! A tag that the project already uses keeps its digest, so deploying the same file again changes nothing, unless a
//! newer image was pulled or built under that tag on the connected node. `--pull always`, `pull_policy: always` and
//! `dunlin restart` ask the registry again. A new tag gets the digest of the connected node's image, as with Docker
//! Compose, or else the registry's. A tag that neither the registry nor any node has is an error before anything is
//! sent. If the registry does not answer, the tag is stored without a digest, and each node pulls it by itself.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{ImageContent, ImageLook, ImageQuestion, KnownService, Snapshot};
use dunlin_compose::units::duration_ms;
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{
    ImageRef, PullPolicy, RuntimeKind, ServiceKey, ServiceSpec, TagRange, VolumeMount, pin,
};

use crate::binds::holds;
use crate::{Built, Facts, Pull, Refusal, migration};

/// The lookup needed for one image of the file.
#[derive(Debug, Default)]
struct Wanted {
    /// Whether the registry's digest takes precedence over the known one.
    newest: bool,
    /// The digest that the service was deployed with.
    known: Option<Deployed>,
    /// The digest of a build that the caller has pushed under the tag.
    pushed: Option<String>,
}

#[derive(Debug, Clone)]
struct Deployed {
    /// For a sidecar, the service that it is part of.
    service: ServiceKey,
    digest: String,
}

impl Wanted {
    fn known_digest(&self) -> Option<&str> {
        self.known.as_ref().map(|known| known.digest.as_str())
    }
}

/// What a service's tag is pinned to.
#[derive(Debug)]
struct Content<'f> {
    digest: String,
    /// The lookup that knows its architectures.
    answer: &'f ImageContent,
}

/// The lookups of a deploy so far.
#[derive(Debug, Default)]
struct Lookups<'f> {
    contents: BTreeMap<ServiceKey, Content<'f>>,
    open: Vec<ImageQuestion>,
    /// The tags that could not be resolved.
    unknown: Vec<&'f ImageContent>,
    notes: Vec<String>,
}

impl<'f> Lookups<'f> {
    /// The answer to a question. One that was not asked yet becomes open.
    fn ask(&mut self, question: ImageQuestion, facts: &'f Facts) -> Option<&'f ImageContent> {
        let answer = facts.answer(&question);
        if answer.is_none() && !self.open.contains(&question) {
            self.open.push(question);
        }
        answer?.as_ref()
    }

    /// Chooses the digest for a service that runs `known`, given the answer about its tag.
    fn choose(
        &mut self,
        want: &Wanted,
        known: Option<&Deployed>,
        answer: &'f ImageContent,
        facts: &'f Facts,
    ) -> Option<Content<'f>> {
        let content = |digest: &String, answer| Content {
            digest: digest.clone(),
            answer,
        };
        // Where the registry fails, the node answers with its own build, which may be an old one.
        let is_newest = want.newest && !answer.local;
        let newest = answer.digest.as_ref().filter(|_| is_newest);
        if let Some(digest) = newest.or(want.pushed.as_ref()) {
            return Some(content(digest, answer));
        }
        let Some(known) = known else {
            return answer.digest.as_ref().map(|digest| content(digest, answer));
        };
        let differs = answer.digest.as_ref().is_some_and(|on| *on != known.digest);
        // Stored files are deployed again by a rollback, which has just returned the service to its earlier image.
        if !differs || facts.is_kept {
            return Some(content(&known.digest, answer));
        }
        let question = ImageQuestion {
            known: Some(known.digest.clone()),
            updates_of: Some(known.service.name().to_owned()),
            ..on_node(&answer.image)
        };
        let newer = self.ask(question, facts)?;
        if let Some(reason) = &newer.skipped {
            let name = known.service.name();
            self.notes.push(format!(
                "{name} keeps its image, since {reason}; pull or build the tag again to deploy it"
            ));
        }
        Some(content(
            newer.digest.as_ref().unwrap_or(&known.digest),
            newer,
        ))
    }
}

/// Pins each image to a digest, keeping its tag. If lookups are still needed, returns them and pins nothing.
pub(crate) fn settle(
    project: &mut Project,
    (facts, when): (&Facts, Option<Pull>),
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<Vec<ImageQuestion>, Refusal> {
    for service in &mut project.services {
        name_id(&mut service.spec);
        keep_version(service, snapshot);
    }
    let mut lookups = look_up(project, when, facts, snapshot)?;
    for question in unpinned(project, &lookups.contents, snapshot) {
        lookups.ask(question, facts);
    }
    for service in &project.services {
        if stays_plain(service, when, snapshot) {
            lookups.ask(newer_than_plain(service, snapshot), facts);
        }
    }
    if !lookups.open.is_empty() {
        return Ok(lookups.open);
    }
    if facts.is_unbuilt {
        check_unbuilt(project, &lookups.unknown)?;
    }
    report(&lookups.unknown, when, notes)?;
    lookups.notes.dedup();
    notes.extend(lookups.notes);
    for service in &mut project.services {
        if let Some(content) = lookups.contents.get(&service.key) {
            pin(&mut service.spec, &content.digest, &content.answer.archs);
            note_volumes(&mut service.spec, &content.answer.volumes);
        }
        let is_plain = stays_plain(service, when, snapshot);
        keep_tag(service, facts, snapshot);
        if is_plain {
            take_newer(service, facts, snapshot);
        }
        suit(service, snapshot, notes);
    }
    Ok(Vec::new())
}

/// Lets a service that will write to a volume of its image start beside the other data of its project.
fn note_volumes(spec: &mut ServiceSpec, paths: &[String]) {
    let is_open = |path: &String| {
        let own = VolumeMount::anonymous(path);
        let mut mounts = spec.volumes.iter();
        !spec.policy.is_disposable(&own)
            && !mounts.any(|mount| VolumeMount::anonymous(&mount.target).source == own.source)
    };
    spec.policy.has_image_volumes = spec.may_keep_anonymous() && paths.iter().any(is_open);
}

fn look_up<'f>(
    project: &Project,
    when: Option<Pull>,
    facts: &'f Facts,
    snapshot: &Snapshot,
) -> Result<Lookups<'f>, Refusal> {
    let mut users: BTreeMap<&str, BTreeMap<&ServiceKey, Wanted>> = BTreeMap::new();
    // A plan does not build. No registry is asked for a name that the file has not given.
    let is_unbuilt = |service: &ProjectService| {
        service.build.is_some()
            && !service.written.has_image
            && !facts.built.contains_key(&service.key)
    };
    for service in project.services.iter().filter(|one| !is_unbuilt(one)) {
        let pushed = facts.built.get(&service.key).and_then(Built::pushed);
        let wanted = want(service, when, snapshot);
        if let Some(mut wanted) = wanted.or(pushed.map(|_| Wanted::default())) {
            wanted.pushed = pushed.map(str::to_owned);
            let of_tag = users.entry(&service.spec.image).or_default();
            of_tag.insert(&service.key, wanted);
        }
    }
    let mut lookups = Lookups::default();
    for (image, users) in users {
        let known = users.values().find_map(|one| one.known.clone());
        let want = Wanted {
            newest: users.values().any(|one| one.newest),
            known: known.or_else(|| known_in_project(image, project, snapshot)),
            pushed: users.values().find_map(|one| one.pushed.clone()),
        };
        let Some(answer) = lookups.ask(question(image, &want, when), facts) else {
            continue;
        };
        lookups.notes.extend(unchecked(&want, answer, when)?);
        if answer.digest.is_none() && want.known.is_none() && want.pushed.is_none() {
            lookups.unknown.push(answer);
        }
        for (key, own) in users {
            // Services with one tag may run different contents, and must not get each other's. A new one joins the first.
            let known = own.known.as_ref().or(want.known.as_ref());
            if let Some(content) = lookups.choose(&want, known, answer, facts) {
                lookups.contents.insert(key.clone(), content);
            }
        }
    }
    Ok(lookups)
}

/// Refuses `--no-build` if the image of a service with `build:` cannot be found.
fn check_unbuilt(project: &Project, unknown: &[&ImageContent]) -> Result<(), Refusal> {
    let mut buildable = project.services.iter().filter(|one| one.build.is_some());
    let lacking = buildable.find_map(|one| unknown.iter().find(|of| of.image == one.spec.image));
    let Some(lacking) = lacking else {
        return Ok(());
    };
    let image = &lacking.image;
    let reason = lacking.reason.as_deref().unwrap_or("no node has it");
    let text = format!("cannot find the image {image}: {reason}; nothing was changed");
    Err(Refusal::new(text).hint("push the image first, or deploy without --no-build"))
}

/// Docker takes the id of an image in place of its name. No registry has such an image, so nodes lend it to each other.
fn name_id(spec: &mut ServiceSpec) {
    let id = spec.image.trim_start_matches("sha256:").to_owned();
    if id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        spec.image = format!("{id:.12}");
        pin(spec, &format!("{}sha256:{id}", ImageRef::LOCAL), &[]);
    }
}

/// Copies the architecture constraint of an image that the service already has. If no node has a matching architecture,
/// nodes may still run the image by emulation.
fn suit(service: &mut ProjectService, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let known = deployed(&service.key, snapshot).map(|known| &known.spec);
    let known = known.filter(|known| known.image == service.spec.image);
    let placement = &mut service.spec.placement;
    if let Some(known) = known.filter(|_| placement.for_image.is_none()) {
        placement.for_image.clone_from(&known.placement.for_image);
        return;
    }
    let mut nodes = snapshot.nodes.iter();
    let unmet = placement
        .for_image
        .take_if(|needed| !nodes.any(|node| holds(needed, node)));
    if let Some(needed) = unmet {
        let (image, archs) = (ImageRef::shown(&service.spec.image), needed.value());
        notes.push(format!("warning: {image} is for {archs}, and no node is"));
    }
}

/// A service that follows a range of versions keeps the version it has reached, unless the file names a newer one.
fn keep_version(service: &mut ProjectService, snapshot: &Snapshot) {
    let range = service.spec.policy.follow_tag.as_deref();
    let range = range.and_then(|range| TagRange::new(range).ok());
    let Some((range, known)) = range.zip(snapshot.service(&service.key)) else {
        return;
    };
    let known = ImageRef::new(&known.spec.image);
    let written = ImageRef::new(&service.spec.image);
    if written.digest.is_some() || written.repository() != known.repository() {
        return;
    }
    if let Some(tag) = range.newest(written.tag, known.tag) {
        service.spec.image = format!("{}:{tag}", written.name);
    }
}

fn question(image: &str, want: &Wanted, when: Option<Pull>) -> ImageQuestion {
    if let Some(pushed) = want.pushed.as_ref().filter(|_| !want.newest) {
        // Only its architectures are open.
        return ImageQuestion {
            look: ImageLook::NodeFirst,
            ..on_node(&ImageRef::pinned(image, pushed))
        };
    }
    ImageQuestion {
        image: image.to_owned(),
        look: match (want.newest, &want.known, when) {
            (true, ..) => ImageLook::RegistryFirst,
            (false, None, Some(Pull::Missing | Pull::Always) | None) => ImageLook::NodeFirst,
            (false, ..) => ImageLook::Node,
        },
        known: want.known_digest().map(str::to_owned),
        updates_of: None,
    }
}

/// Whether the service has a plain tag because no node could look it up at its first deploy.
fn stays_plain(service: &ProjectService, when: Option<Pull>, snapshot: &Snapshot) -> bool {
    let spec = &service.spec;
    let is_tag = !spec.image.is_empty()
        && spec.runtime != RuntimeKind::Process
        && ImageRef::new(&spec.image).digest.is_none();
    let known = deployed(&service.key, snapshot);
    is_tag
        && known.is_some_and(|known| !migration::was_never_pinned(known))
        && want(service, when, snapshot).is_none()
}

fn newer_than_plain(service: &ProjectService, snapshot: &Snapshot) -> ImageQuestion {
    let known = deployed(&service.key, snapshot).map_or(&service.key, |known| &known.service);
    let part = service.written.part.as_ref();
    let whole = part.map_or(known, |part| &part.of);
    ImageQuestion {
        updates_of: Some(whole.name().to_owned()),
        ..on_node(&service.spec.image)
    }
}

/// Pins a plain tag to an image that was built on this node, or that a user has pulled there since the deploy.
fn take_newer(service: &mut ProjectService, facts: &Facts, snapshot: &Snapshot) {
    let answer = facts
        .answer(&newer_than_plain(service, snapshot))
        .and_then(Option::as_ref);
    if let Some(answer) = answer.filter(|_| !facts.is_kept)
        && let Some(digest) = &answer.digest
    {
        pin(&mut service.spec, digest, &answer.archs);
    }
}

/// The tag of a service that was deployed without a digest and gets one now.
fn known_tag<'s>(
    service: &ProjectService,
    digest: Option<&str>,
    snapshot: &'s Snapshot,
) -> Option<&'s str> {
    let known = &snapshot.service(&service.key)?.spec.image;
    let is_open = digest.is_some() && ImageRef::new(known).digest.is_none();
    (is_open && ImageRef::is_same_tag(known, &service.spec.image)).then_some(known)
}

/// Lookups of the node's own image for each tag that was deployed without a digest.
fn unpinned(
    project: &Project,
    contents: &BTreeMap<ServiceKey, Content<'_>>,
    snapshot: &Snapshot,
) -> Vec<ImageQuestion> {
    let tags = project.services.iter().filter_map(|service| {
        let digest = contents.get(&service.key).map(|one| one.digest.as_str());
        let named = ImageRef::new(&service.spec.image).digest;
        known_tag(service, digest.or(named), snapshot)
    });
    tags.map(on_node).collect()
}

fn on_node(image: &str) -> ImageQuestion {
    ImageQuestion {
        image: image.to_owned(),
        look: ImageLook::Node,
        known: None,
        updates_of: None,
    }
}

/// Leaves a tag that was deployed without a digest unpinned if the node has the same content for it.
fn keep_tag(service: &mut ProjectService, facts: &Facts, snapshot: &Snapshot) {
    let digest = ImageRef::new(&service.spec.image).digest;
    let Some(known) = known_tag(service, digest, snapshot) else {
        return;
    };
    let answer = facts.answer(&on_node(known)).and_then(Option::as_ref);
    if answer.is_some_and(|answer| answer.digest.as_deref() == digest) {
        known.clone_into(&mut service.spec.image);
    }
}

/// The registries from which nodes fetch images of the project.
pub fn registries(project: &Project) -> BTreeSet<String> {
    let specs = project.services.iter().map(|service| &service.spec);
    let fetched = specs.filter(|spec| {
        let is_here = ImageRef::new(&spec.image).local_id().is_some();
        spec.runtime != RuntimeKind::Process && !spec.image.is_empty() && !is_here
    });
    fetched
        .map(|spec| ImageRef::new(&spec.image).registry())
        .collect()
}

/// The lookup needed for a service's image; `None` if the image has a digest or stays unpinned.
fn want(service: &ProjectService, when: Option<Pull>, snapshot: &Snapshot) -> Option<Wanted> {
    let spec = &service.spec;
    let is_named = ImageRef::new(&spec.image).digest.is_some();
    // Built images are pinned by the build step.
    if spec.image.is_empty() || spec.runtime == RuntimeKind::Process || is_named {
        return None;
    }
    let policy = spec.container.as_ref().and_then(|c| c.pull_policy);
    let newest = match when {
        Some(when) => when == Pull::Always,
        None => policy == Some(PullPolicy::Always) && !is_recent(service, snapshot),
    };
    let known = known(service, snapshot);
    if matches!(known, Some(None)) && !newest {
        // The tag was deployed without a digest, as when no registry answered. The replicas keep running unchanged.
        return None;
    }
    Some(Wanted {
        newest,
        known: known.flatten(),
        pushed: None,
    })
}

/// Whether the pull policy is periodic, such as `daily`, and the service has changed within that period, so that the
/// registry was asked then.
fn is_recent(service: &ProjectService, snapshot: &Snapshot) -> bool {
    let period = service.written.pull.as_deref().and_then(period_ms);
    let Some((period, known)) = period.zip(snapshot.service(&service.key)) else {
        return false;
    };
    snapshot.at.saturating_sub(known.changed_at.unwrap_or(0)) < period
}

/// Milliseconds between registry lookups for `daily`, `weekly` or `every_12h`.
fn period_ms(policy: &str) -> Option<u64> {
    const DAY: u64 = 86_400_000;
    match policy {
        "daily" => Some(DAY),
        "weekly" => Some(7 * DAY),
        other => duration_ms(other.strip_prefix("every_")?).ok(),
    }
}

/// The deployed service of this name. A one-off run has the image of its service.
pub(crate) fn deployed<'s>(
    service: &ServiceKey,
    snapshot: &'s Snapshot,
) -> Option<&'s KnownService> {
    let served = service.served_by_job().filter(|_| service.is_one_off());
    let own = snapshot.service(service);
    own.or_else(|| snapshot.service(&served?))
}

/// Whether a service already has this tag, and with which digest.
fn known(service: &ProjectService, snapshot: &Snapshot) -> Option<Option<Deployed>> {
    let known = deployed(&service.key, snapshot)?;
    let part = service.written.part.as_ref();
    let digest = ImageRef::new(&known.spec.image).digest;
    let deployed = digest.map(|digest| Deployed {
        service: part.map_or(&known.service, |part| &part.of).clone(),
        digest: digest.to_owned(),
    });
    ImageRef::is_same_tag(&known.spec.image, &service.spec.image).then_some(deployed)
}

/// The deployed services of a project, also those that have left its file or are not chosen. The last changed is first.
pub fn siblings<'s>(project: &Project, snapshot: &'s Snapshot) -> Vec<&'s KnownService> {
    let is_own = |known: &&KnownService| {
        known.service.namespace() == project.namespace
            && known.spec.policy.project.as_ref() == Some(&project.name)
            && !known.service.is_one_off()
    };
    let mut all: Vec<&KnownService> = snapshot.services.iter().filter(is_own).collect();
    all.sort_by_key(|known| std::cmp::Reverse(known.changed_at));
    all
}

/// The content that another service of the project has under a tag. So a renamed service keeps its image.
fn known_in_project(image: &str, project: &Project, snapshot: &Snapshot) -> Option<Deployed> {
    let mut all = siblings(project, snapshot).into_iter();
    let known = all.find(|known| ImageRef::is_same_tag(&known.spec.image, image))?;
    Some(Deployed {
        service: known.service.clone(),
        digest: ImageRef::new(&known.spec.image).digest?.to_owned(),
    })
}

/// Refuses `--pull always` if the registry did not resolve a tag. A file's `pull_policy` only gets a warning, so that
/// the file can be deployed while its registry is down.
fn unchecked(
    want: &Wanted,
    answer: &ImageContent,
    when: Option<Pull>,
) -> Result<Option<String>, Refusal> {
    let known = want.known_digest();
    if !want.newest || answer.digest.is_some() || (answer.absent && known.is_none()) {
        return Ok(None);
    }
    let (image, reason) = (&answer.image, answer.reason.as_deref().unwrap_or_default());
    let text = format!("cannot check {image} for a newer image: {reason}");
    let is_local = known.is_some_and(|known| known.starts_with(ImageRef::LOCAL));
    if when == Some(Pull::Always) && !is_local {
        let hint = "try again later, or deploy without --pull always";
        return Err(Refusal::new(format!("{text}; nothing was changed")).hint(hint));
    }
    Ok(known.map(|_| format!("warning: {text}; the deployed image stays")))
}

/// Reports the tags that could not be resolved, or refuses the deploy.
fn report(
    unknown: &[&ImageContent],
    when: Option<Pull>,
    notes: &mut Vec<String>,
) -> Result<(), Refusal> {
    if unknown.is_empty() {
        return Ok(());
    }
    let named = |answers: &[&ImageContent]| {
        let images: Vec<&str> = answers.iter().map(|a| a.image.as_str()).collect();
        images.join(", ")
    };
    let absent = unknown.iter().copied().filter(|answer| answer.absent);
    let absent: Vec<&ImageContent> = absent.collect();
    if !absent.is_empty() && when != Some(Pull::Never) {
        let text = format!(
            "the registry has no {}; nothing was changed",
            named(&absent)
        );
        let hint = "look for a mistake in the tag, or push the image first";
        return Err(Refusal::new(text).hint(hint));
    }
    let images = named(unknown);
    if when == Some(Pull::Never) {
        return Err(Refusal::new(format!(
            "the node has no image {images}, and --pull never keeps it from asking a registry; nothing was changed"
        )));
    }
    let reasons: BTreeSet<&str> = unknown.iter().filter_map(|a| a.reason.as_deref()).collect();
    let reasons: Vec<&str> = reasons.into_iter().collect();
    let reasons = reasons.join("; ");
    notes.push(format!(
        "warning: cannot ask the registry for {images}, so each node fetches it by its tag: {reasons}"
    ));
    Ok(())
}

#[cfg(test)]
mod tests;
