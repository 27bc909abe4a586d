//! Resolves an image's tag, so that a deploy can pin its content.

use dunlin_state::model::ImageRef;

use super::super::Engine;
use super::registry::{ASK_PATIENTLY, Refusal};
use super::{Image, Images, with_tag};

/// The content that an image tag refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// The digest in the image's registry.
    Registry(String),
    /// The [content hash](ImageRef::content) of an image that was built or loaded on this node.
    Here(String),
    /// The image is not on this node, and its registry reports that it does not exist.
    Absent(String),
    /// The registry did not answer in time, so it may have the image.
    Silent(String),
    Unknown(String),
}

impl From<Refusal> for Found {
    fn from(refusal: Refusal) -> Self {
        if refusal.is_absence() {
            Self::Absent(refusal.reason)
        } else if refusal.is_silence {
            Self::Silent(refusal.reason)
        } else {
            Self::Unknown(refusal.reason)
        }
    }
}

/// Where to resolve an image tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    Here,
    /// On this node, and in the registry if the image is missing here, as Docker Compose does.
    HereFirst,
    /// In the registry; if it refuses or cannot be reached, only an image that was built or loaded on this node counts.
    RegistryFirst,
    /// On this node, after a pull of the tag.
    Pull,
}

impl Images {
    /// Resolves an image tag to its content. `known` is the digest that a service has, if any.
    pub(super) async fn look_up(
        &self,
        engine: &Engine,
        (image, known): (&str, Option<&str>),
        namespace: &str,
        look: Look,
    ) -> Found {
        let image = with_tag(image);
        let asked = match look {
            Look::RegistryFirst => Some(
                self.ask_within(ASK_PATIENTLY, engine, &image, namespace)
                    .await,
            ),
            Look::Here | Look::HereFirst | Look::Pull => None,
        };
        let refusal = match asked {
            Some(Ok(meaning)) => return Found::Registry(meaning.digest),
            Some(Err(refusal)) => Some(refusal),
            None => None,
        };
        let here = self.find(engine, &image).await.ok().flatten();
        if let Some(here) = &here {
            self.sightings.note(&image, here).await;
        }
        // A client then sends its own copy of what another namespace has uploaded.
        let here = here.filter(|here| {
            !matches!(digest(here, &image, known), Digest::None)
                || self.permits.permission(here.id(), namespace)
                    != super::permits::Permission::Unknown
        });
        let origin = |here: &Image| match digest(here, &image, known) {
            // Podman gives built images a digest too.
            Digest::Pulled(digest) if engine.is_podman && known != Some(&digest) => {
                Digest::Perhaps(digest)
            }
            origin => origin,
        };
        match (here, look, refusal) {
            (.., Some(refusal)) if refusal.is_silence => refusal.into(),
            // An image from an earlier pull says nothing about the tag's present content.
            (Some(here), _, Some(refusal)) => match origin(&here) {
                Digest::None => own(&here),
                Digest::Perhaps(_)
                    if !is_pulled(known) && (known.is_some() || refusal.is_final) =>
                {
                    own(&here)
                }
                Digest::Pulled(_) | Digest::Perhaps(_) => Found::Unknown(refusal.reason),
            },
            (Some(here), ..) => match origin(&here) {
                Digest::Pulled(digest) => Found::Registry(digest),
                // A service that has its image from a registry keeps it, unless the one here was built here.
                Digest::Perhaps(digest)
                    if matches!(look, Look::HereFirst | Look::Pull) || is_pulled(known) =>
                {
                    let named = format!("{}@{digest}", ImageRef::new(&image).name);
                    match self.ask(engine, &named, namespace).await {
                        Ok(meaning) => Found::Registry(meaning.digest),
                        Err(refusal) if !refusal.is_final && is_pulled(known) => {
                            Found::Unknown(refusal.reason)
                        }
                        Err(_refusal) => own(&here),
                    }
                }
                Digest::Perhaps(_) | Digest::None => own(&here),
            },
            (None, Look::Here, _) => Found::Unknown("it is not on this node".to_owned()),
            (None, _, Some(refusal)) => refusal.into(),
            (None, ..) => match self.ask(engine, &image, namespace).await {
                Ok(meaning) => Found::Registry(meaning.digest),
                Err(refusal) => {
                    // The service gets no digest, so only the tag can show a later pull.
                    if !refusal.is_final {
                        self.sightings.note_absence(&image).await;
                    }
                    refusal.into()
                }
            },
        }
    }

    /// The architectures of an image that is pinned by content, if they are known.
    pub(super) async fn archs(&self, engine: &Engine, image: &str, namespace: &str) -> Vec<String> {
        if ImageRef::new(image).local_id().is_none() {
            let asked = self.ask(engine, image, namespace).await;
            return asked.map_or_else(
                |_unknown| Vec::new(),
                |found| found.archs.into_keys().collect(),
            );
        }
        let here = self.find(engine, image).await.ok().flatten();
        let arch = here.and_then(|here| here.found.architecture);
        arch.into_iter().filter(|arch| !arch.is_empty()).collect()
    }
}

/// Whether a service's digest comes from a registry.
fn is_pulled(known: Option<&str>) -> bool {
    known.is_some_and(|digest| !digest.starts_with(ImageRef::LOCAL))
}

fn own(image: &Image) -> Found {
    match image.content() {
        Some(content) => Found::Here(content),
        None => Found::Unknown("the engine does not say what it holds".to_owned()),
    }
}

/// The registry digest of a local image.
#[derive(Debug, PartialEq)]
enum Digest {
    Pulled(String),
    /// The engine reports such a digest whether or not a registry has the image.
    Perhaps(String),
    None,
}

fn digest(image: &Image, named: &str, known: Option<&str>) -> Digest {
    let repository = ImageRef::new(named).repository();
    let is_same = |other: &str| ImageRef::new(other).repository() == repository;
    let digests = image.found.repo_digests.iter().flatten();
    let digests = digests.filter(|name| is_same(name));
    let digests: Vec<&str> = digests
        .filter_map(|name| ImageRef::new(name).digest)
        .collect();
    // Docker 29 and later say where an image comes from.
    let origin = image.found.identity.as_ref();
    let pulls = origin.and_then(|origin| origin.pull.as_ref());
    let mut pulls = pulls.into_iter().flatten();
    let is_pulled = pulls.any(|pull| pull.repository.as_deref().is_some_and(is_same));
    let deployed = digests.iter().find(|&&digest| known == Some(digest));
    let certain = deployed.or_else(|| {
        let mut digests = digests.iter();
        digests.find(|&&digest| is_pulled || digest != image.id())
    });
    match (certain, digests.first()) {
        (Some(&digest), _) => Digest::Pulled(digest.to_owned()),
        (None, Some(&digest)) => Digest::Perhaps(digest.to_owned()),
        (None, None) => Digest::None,
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::{Identity, ImageInspect, PullIdentity};

    use super::*;

    fn image(digests: &[&str]) -> Image {
        Image {
            reference: String::new(),
            found: ImageInspect {
                id: Some("sha256:1d".to_owned()),
                repo_digests: Some(digests.iter().map(|&d| d.to_owned()).collect()),
                ..ImageInspect::default()
            },
        }
    }

    #[test]
    fn the_engine_names_the_content_of_a_registry() {
        let pulled = image(&["other@sha256:1", "nginx@sha256:2", "nginx@sha256:3"]);
        let of = |image: &Image, named: &str, known| digest(image, named, known);
        let registry = |digest: &str| Digest::Pulled(digest.to_owned());
        let nginx = "docker.io/library/nginx:1";
        assert_eq!(of(&pulled, nginx, None), registry("sha256:2"));
        let other = of(&pulled, "host:5000/nginx:1", None);
        assert_eq!(other, Digest::None, "of another registry");
        assert_eq!(of(&image(&[]), "nginx", None), Digest::None);
    }

    /// With containerd's store an engine shows a digest also for what was built here.
    #[test]
    fn a_digest_that_is_the_id_says_nothing_of_a_registry() {
        let mut built = image(&["nginx@sha256:1d"]);
        let id = "sha256:1d";
        assert_eq!(
            digest(&built, "nginx", None),
            Digest::Perhaps(id.to_owned())
        );
        let pulled = Digest::Pulled(id.to_owned());
        assert_eq!(digest(&built, "nginx", Some(id)), pulled, "it is deployed");
        let from = |repository: &str| {
            let repository = Some(repository.to_owned());
            Some(Identity {
                pull: Some(vec![PullIdentity { repository }]),
                ..Identity::default()
            })
        };
        built.found.identity = from("docker.io/library/nginx");
        assert_eq!(digest(&built, "nginx", None), pulled, "the engine says it");
        built.found.identity = from("ghcr.io/nginx");
        assert_eq!(
            digest(&built, "nginx", None),
            Digest::Perhaps(id.to_owned())
        );
    }
}
