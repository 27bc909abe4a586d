//! Images that the caller builds from a folder of the project. A dry run assumes that a build would produce the image
//! that is already deployed.

mod command;

use std::collections::BTreeMap;

use dunlin_api::Snapshot;
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{Constraint, ConstraintOp, ImageRef, ServiceKey, ServiceSpec};

use crate::{Built, Facts, images, migration, pin};

pub use crate::images::siblings;
pub use crate::pods::with_parts;
pub use command::{name_contexts, order, words};

/// When images with `build:` are built, whatever the file's `pull_policy` says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum BuildWhen {
    Always,
    /// Only if there is no image of that name: deployed, on the caller's machine or in a registry.
    Missing,
    Never,
}

/// Prefix of the content hash in the tag of an image that was built for a project.
const TAG: &str = "dunlin-";

/// Hexadecimal digits of the content hash in an image tag.
const TAG_DIGITS: usize = 12;

/// Whether a deploy has built this image. Its tag names its content, so no registry has a newer one.
pub fn is_built(image: &str) -> bool {
    ImageRef::new(image).local_id().is_some() && has_content_tag(image)
}

pub(crate) fn has_content_tag(image: &str) -> bool {
    let tag = ImageRef::new(image).tag;
    tag.is_some_and(|tag| tag.starts_with(TAG))
}

/// Assigns the built images to their services. Returns whether all images have been built.
pub(crate) fn find(
    project: &mut Project,
    (facts, is_look): (&Facts, bool),
    snapshot: &Snapshot,
) -> bool {
    let mut made = Vec::new();
    for index in 0..project.services.len() {
        let service = &project.services[index];
        if service.build.is_none() {
            continue;
        }
        let known = snapshot.service(&service.key).map(|known| &known.spec);
        let (name, before) = (name_of(project, service), known.map(|known| &known.image));
        let prefix = tagged(&name, "");
        let built = facts.built.get(&service.key);
        let spec = &mut project.services[index].spec;
        let known = known.filter(|known| built.is_some() || known.image.starts_with(&prefix));
        match (built, known) {
            (Some(built), _) if built.pushed().is_some() => {}
            (Some(built), known) => give(spec, built, known),
            (None, Some(known)) if is_look || facts.is_kept => take_over(spec, known),
            (None, None) if is_look => {}
            (None, _) => return false,
        }
        if spec.image.starts_with(&prefix) {
            made.push((name, spec.clone(), before != Some(&spec.image)));
        }
    }
    share_by_name(project, &made, snapshot);
    share_with_steps(project);
    true
}

fn give(spec: &mut ServiceSpec, built: &Built, known: Option<&ServiceSpec>) {
    let Built::Image {
        image,
        digest,
        node,
        arch,
    } = built
    else {
        return;
    };
    if let Some(known) = known.filter(|known| known.image == *image) {
        // The service has this image already, and keeps running unchanged.
        return take_over(spec, known);
    }
    settle(spec, image);
    if let Some(digest) = digest {
        pin(spec, digest, arch.as_slice());
    } else if let Some(node) = node {
        let only = Constraint::new("node.id", ConstraintOp::Equal, node.to_string());
        spec.placement.constraints.push(only);
    }
}

/// A service that names the image of another's build gets that very image, since a node tags no build of a commit. Each of
/// `made` is a name, the specification with the image, and whether that image is new.
fn share_by_name(project: &mut Project, made: &[(String, ServiceSpec, bool)], snapshot: &Snapshot) {
    for service in project
        .services
        .iter_mut()
        .filter(|one| one.build.is_none() && one.written.has_image)
    {
        let named = &service.spec.image;
        let is_it = |name: &str| {
            ImageRef::new(named).digest.is_none() && ImageRef::is_same_tag(name, named)
        };
        let Some((name, builder, is_new)) = made.iter().find(|(name, ..)| is_it(name)) else {
            continue;
        };
        if *is_new || !migration::has_plain_name(&service.key, name, snapshot) {
            take_over(&mut service.spec, builder);
        }
    }
}

/// The service that builds the image which `service` names, if no chosen one does. `whole` has all services of the file.
pub fn unchosen_builder<'w>(
    service: &ProjectService,
    chosen: &Project,
    whole: &'w Project,
) -> Option<&'w ProjectService> {
    let named = &service.spec.image;
    if service.build.is_some() || ImageRef::new(named).digest.is_some() {
        return None;
    }
    let builds_it = |one: &&ProjectService| {
        one.build.is_some() && ImageRef::is_same_tag(&name_of(whole, one), named)
    };
    let is_chosen = chosen.services.iter().any(|one| builds_it(&one));
    whole.services.iter().find(builds_it).filter(|_| !is_chosen)
}

/// A service that names the build of one that is left out keeps the deployed build, unless the caller has another image.
pub(crate) fn share_unchosen(
    project: &mut Project,
    whole: &Project,
    facts: &Facts,
    snapshot: &Snapshot,
) {
    let builder_of = |one| unchosen_builder(one, project, whole);
    let builders: Vec<Option<&ProjectService>> = project.services.iter().map(builder_of).collect();
    for (service, builder) in project.services.iter_mut().zip(builders) {
        let Some(builder) = builder else {
            continue;
        };
        if facts.built.contains_key(&service.key) {
            service.build.clone_from(&builder.build);
            continue;
        }
        let known = images::deployed(&service.key, snapshot).or(snapshot.service(&builder.key));
        let prefix = tagged(&name_of(whole, builder), "");
        if let Some(known) = known.filter(|known| known.spec.image.starts_with(&prefix)) {
            take_over(&mut service.spec, &known.spec);
        }
    }
}

/// A service's pre-start steps use the image that was built for it, unless they name their own.
fn share_with_steps(project: &mut Project) {
    let built = project.services.iter().filter(|one| one.build.is_some());
    let built: BTreeMap<ServiceKey, ServiceSpec> = built
        .map(|one| (one.key.clone(), one.spec.clone()))
        .collect();
    for service in &mut project.services {
        let whole = service.written.step_of.as_ref();
        if let Some(whole) = whole.and_then(|whole| built.get(whole))
            && !service.written.has_image
        {
            take_over(&mut service.spec, whole);
        }
    }
}

/// The image name that Docker Compose would use.
pub fn name_of(project: &Project, service: &ProjectService) -> String {
    match service.written.has_image {
        true => service.spec.image.clone(),
        false => format!("{}-{}", project.name, service.written.name).to_ascii_lowercase(),
    }
}

/// The name of an image with a tag that identifies its content.
pub fn tagged(name: &str, content: &str) -> String {
    let start = name.rfind('/').map_or(0, |at| at + 1);
    let end = name[start..]
        .find([':', '@'])
        .map_or(name.len(), |at| start + at);
    let digits = content.trim_start_matches(ImageRef::CONTENT);
    let digits: String = digits.chars().take(TAG_DIGITS).collect();
    format!("{}:{TAG}{digits}", &name[..end])
}

fn settle(spec: &mut ServiceSpec, image: &str) {
    image.clone_into(&mut spec.image);
    if let Some(options) = &mut spec.container {
        // No registry has a built image.
        options.pull_policy = None;
    }
}

/// Copies the image and its placement constraints from an existing specification.
fn take_over(spec: &mut ServiceSpec, known: &ServiceSpec) {
    settle(spec, &known.image);
    spec.placement
        .for_image
        .clone_from(&known.placement.for_image);
    let travels = ImageRef::travels();
    let places = &known.placement.constraints;
    // If nodes share the image, a node constraint exists only for the service's files.
    let stays = !places.contains(&travels);
    let places = places
        .iter()
        .filter(|c| **c == travels || (stays && c.key() == "node.id"));
    for place in places {
        if !spec.placement.constraints.contains(place) {
            spec.placement.constraints.push(place.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_of_an_image_identifies_its_content() {
        let content = "content:0123456789abcdef";
        for (name, expected) in [
            ("shop-web", "shop-web:dunlin-0123456789ab"),
            ("host:5000/a/b:latest", "host:5000/a/b:dunlin-0123456789ab"),
            ("host:5000/a", "host:5000/a:dunlin-0123456789ab"),
        ] {
            assert_eq!(tagged(name, content), expected);
        }
    }

    #[test]
    fn a_built_image_differs_from_a_loaded_and_a_pulled_one() {
        assert!(is_built("host:5000/a:dunlin-0123456789ab@id+content:0123"));
        assert!(!is_built("postgres:latest@id+content:0123"));
        assert!(!is_built("host:5000/a:dunlin-demo@sha256:0123"));
        assert!(!is_built(""));
    }
}
