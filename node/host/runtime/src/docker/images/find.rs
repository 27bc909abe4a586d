//! Finding an image in the engine: by its tag, the digest of its registry, or its content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, ImageConfig, ImageInspect};
use bollard::query_parameters::{InspectImageOptions, ListImagesOptions, RemoveContainerOptions};
use dunlin_state::model::ImageRef;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;

use super::super::Engine;
use super::super::start::status;
use super::Images;
use super::Piles;
use super::permits::Permission;

/// Number of images that are inspected concurrently.
const AT_ONCE: usize = 8;

#[derive(Debug, Clone)]
pub(in super::super) struct Image {
    pub(in super::super) reference: String,
    pub(in super::super) found: ImageInspect,
}

impl Image {
    pub(super) fn id(&self) -> &str {
        self.found.id.as_deref().unwrap_or_default()
    }

    /// The image's layers, lowest first.
    pub(super) fn layers(&self) -> &[String] {
        let layers = self
            .found
            .root_fs
            .as_ref()
            .and_then(|fs| fs.layers.as_ref());
        layers.map_or(&[], Vec::as_slice)
    }

    pub(super) fn is_built_for_another(&self, namespace: &str) -> bool {
        let owner = self
            .found
            .config
            .as_ref()
            .and_then(|config| config.labels.as_ref()?.get(ImageRef::OWNER));
        owner.is_some_and(|owner| owner != dunlin_state::model::template_namespace(namespace))
    }

    pub(super) fn content(&self) -> Option<String> {
        ImageRef::content(&serde_json::to_value(&self.found).ok()?)
    }

    /// Whether `local_id` refers to this image.
    fn is(&self, local_id: &str) -> bool {
        self.id() == local_id || self.content().as_deref() == Some(local_id)
    }
}

/// A cache of image contents, keyed by the engine's image ids. The content of an id never changes.
#[derive(Debug, Default)]
pub(super) struct Contents(Mutex<BTreeMap<String, Content>>);

#[derive(Debug)]
struct Content {
    hash: String,
    layers: Vec<String>,
}

impl Contents {
    pub(super) fn of(&self, id: &str) -> Option<String> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(id).map(|content| content.hash.clone())
    }

    fn id_of(&self, content: &str) -> Option<String> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = known.iter();
        known.find_map(|(id, of)| (of.hash == content).then(|| id.clone()))
    }

    /// Forgets images that no longer exist, and returns the ids that are not cached yet.
    fn missing(&self, there: BTreeSet<String>) -> BTreeSet<String> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|id, _| there.contains(id));
        let missing = there.into_iter().filter(|id| !known.contains_key(id));
        missing.collect()
    }

    fn learn(&self, image: &Image) {
        if let Some(hash) = image.content() {
            let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let layers = image.layers().to_owned();
            known.insert(image.id().to_owned(), Content { hash, layers });
        }
    }

    fn piles(&self, is_meant: impl Fn(&str) -> bool) -> Piles {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut piles = Piles::default();
        let meant = known.iter().filter(|(id, _)| is_meant(id));
        meant.for_each(|(_, content)| piles.add(&content.layers));
        piles
    }
}

impl Images {
    /// Resolves a reference to an image, if the engine has it.
    pub(super) async fn find(&self, engine: &Engine, image: &str) -> Result<Option<Image>, Error> {
        let parts = ImageRef::new(image);
        let Some(id) = parts.local_id() else {
            let named = match parts.digest {
                Some(digest) => format!("{}@{digest}", parts.name),
                None => image.to_owned(),
            };
            if let Some(found) = inspect(engine, &named, image).await? {
                return Ok(Some(found));
            }
            return match self.names.id_of(image) {
                Some(id) => inspect(engine, &id, &id).await,
                None => Ok(None),
            };
        };
        // Prefer the tag, which users see, as long as it refers to the same image here.
        let tagged = ImageRef::shown(image);
        let found = inspect(engine, tagged, tagged).await?;
        match found.filter(|found| found.is(id)) {
            Some(found) => Ok(Some(found)),
            None if id.starts_with(ImageRef::CONTENT) => self.search(engine, id).await,
            None => inspect(engine, id, id).await,
        }
    }

    async fn search(&self, engine: &Engine, content: &str) -> Result<Option<Image>, Error> {
        if let Some(id) = self.contents.id_of(content)
            && let Some(found) = inspect(engine, &id, &id).await?
        {
            return Ok(Some(found));
        }
        self.look_at_all(engine).await?;
        match self.contents.id_of(content) {
            Some(id) => inspect(engine, &id, &id).await,
            None => Ok(None),
        }
    }

    /// The layers that the engine has, each with those below it.
    pub(super) async fn piles(&self, engine: &Engine) -> Result<Piles, Error> {
        self.look_at_all(engine).await?;
        Ok(self.contents.piles(|_all| true))
    }

    /// Like `piles`, but only for images that services of a namespace may use.
    pub(super) async fn piles_for(&self, engine: &Engine, namespace: &str) -> Result<Piles, Error> {
        self.look_at_all(engine).await?;
        let may = |id: &str| self.permits.permission(id, namespace) != Permission::Unknown;
        Ok(self.contents.piles(may))
    }

    /// The ids of images for which the engine does not report the content, except those pulled by digest.
    pub(super) async fn unknown(&self, engine: &Engine) -> Result<BTreeSet<String>, Error> {
        self.look_at_all(engine).await?;
        let listed = engine.client.list_images(None::<ListImagesOptions>).await?;
        let unknown = listed.into_iter().filter(|image| {
            self.contents.of(&image.id).is_none()
                && !image.repo_tags.iter().any(|tag| tag.contains('@'))
        });
        Ok(unknown.map(|image| image.id).collect())
    }

    async fn look_at_all(&self, engine: &Engine) -> Result<(), Error> {
        let listed = engine.client.list_images(None::<ListImagesOptions>).await?;
        let listed = listed.into_iter().map(|image| image.id).collect();
        let looks = stream::iter(self.contents.missing(listed))
            .map(async |id| inspect(engine, &id, &id).await)
            .buffer_unordered(AT_ONCE);
        let learn = async |image: Option<Image>| {
            image.iter().for_each(|image| self.contents.learn(image));
            Ok(())
        };
        looks.try_for_each(learn).await
    }
}

/// Whether the engine has all parts of an image. An engine that stores unpacked images separately from the downloaded
/// layers can run an image that lacks layers, but could not send them to other nodes. Only such engines report missing
/// parts. The others always have all of them.
pub(super) async fn is_whole(engine: &Engine, image: &Image) -> bool {
    let options = ListImagesOptions {
        all: true,
        manifests: true,
        ..ListImagesOptions::default()
    };
    let Ok(listed) = engine.client.list_images(Some(options)).await else {
        return false;
    };
    let mut listed = listed.into_iter();
    let manifests = listed.find(|one| one.id == image.id());
    let manifests = manifests.and_then(|one| one.manifests);
    manifests.is_none_or(|manifests| {
        let mut images = manifests.iter().filter(|one| one.image_data.is_some());
        images.any(|image| image.available)
    })
}

pub(super) async fn inspect(
    engine: &Engine,
    name: &str,
    reference: &str,
) -> Result<Option<Image>, Error> {
    let found = match engine
        .client
        .inspect_image(name, None::<InspectImageOptions>)
        .await
    {
        Ok(found) => found,
        Err(error) if status(&error) == Some(404) => return Ok(None),
        Err(error) => hollow(&error).ok_or(error)?,
    };
    let reference = reference.to_owned();
    Ok(Some(Image { reference, found }))
}

/// The configuration of an image, by its id.
pub(in super::super) async fn config(engine: &Engine, id: &str) -> Option<ImageConfig> {
    let found = inspect(engine, id, id).await.ok()??;
    with_config(engine, found).await.ok()?.found.config
}

/// Parses the response of Docker 25 to 29.0 for an image that got its layers from another image. It has names but no
/// content, in a form that the library cannot parse.
fn hollow(error: &Error) -> Option<ImageInspect> {
    let Error::JsonDataError { contents, .. } = error else {
        return None;
    };
    let mut shown: Value = serde_json::from_str(contents).ok()?;
    shown.as_object_mut()?.remove("RootFS");
    serde_json::from_value(shown).ok()
}

/// Adds the configuration to an image that the engine [reports without one](hollow). It is read from a container of the
/// image, which need not be started.
pub(super) async fn with_config(engine: &Engine, mut image: Image) -> Result<Image, Error> {
    if image.found.os.as_ref().is_some_and(|os| !os.is_empty()) {
        return Ok(image);
    }
    let body = ContainerCreateBody {
        image: Some(image.reference.clone()),
        ..ContainerCreateBody::default()
    };
    let made = engine.client.create_container(None, body).await?;
    let shown = engine.inspect(&made.id).await;
    let options = RemoveContainerOptions {
        v: true,
        ..RemoveContainerOptions::default()
    };
    engine
        .client
        .remove_container(&made.id, Some(options))
        .await?;
    let config = serde_json::to_value(shown?.config);
    image.found.config = config.ok().and_then(|c| serde_json::from_value(c).ok());
    Ok(image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_that_is_shown_without_content_has_its_names() {
        let contents = r#"{"Id":"sha256:1","RepoDigests":["a@sha256:1"],"Os":"","RootFS":{},"Config":{"Cmd":null}}"#;
        let error = Error::JsonDataError {
            message: "missing field `Type`".to_owned(),
            contents: contents.to_owned(),
            column: 1,
        };
        let found = hollow(&error).unwrap();
        assert_eq!(found.id.as_deref(), Some("sha256:1"));
        assert_eq!(found.repo_digests.unwrap(), ["a@sha256:1"]);
    }
}
