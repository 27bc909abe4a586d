//! Removes images that Dunlin fetched or built, once they are no longer needed.
//!
//! Other images stay: those with a tag that [`deploy` did not create](is_built), and those that were present before a
//! service named them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use bollard::models::ImageSummary;
use bollard::query_parameters::{ListImagesOptions, RemoveImageOptions};
use dunlin_state::model::ImageRef;
use serde::{Deserialize, Serialize};

use super::super::super::ImageSettings;
use super::super::kept::Kept;
use super::super::start::status;
use super::super::{DockerRuntime, Engine};
use super::disks::is_full;
use super::{Images, with_tag};

/// The table's file in the data directory. Without it, images would never be removed.
const FILE: &str = "images-brought.json";

/// Replicas that start within this time share one check of the disk.
const BATCH: Duration = Duration::from_secs(1);

/// The prefix of the hash in the tag of an image that was built for a project, and the length of the hash.
const BUILT: &str = "dunlin-";
const BUILT_DIGITS: usize = 12;

/// The record of an image that Dunlin fetched or built.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Note {
    /// The name by which the image was fetched, if the engine stores it under that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tag: Option<String>,
    /// When the image became unneeded, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unneeded: Option<u64>,
}

type Notes = BTreeMap<String, Note>;

#[derive(Debug)]
pub(super) struct Brought(Kept<Notes>);

impl Brought {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self(Kept::read(data_dir, FILE))
    }

    /// Remembers an image that was not here before.
    pub(super) async fn note(&self, id: &str, image: &str) {
        let parts = ImageRef::new(image);
        let tag = parts.digest.is_none().then(|| image.to_owned());
        let note = Note {
            tag,
            unneeded: None,
        };
        let change = |notes: &mut Notes| drop(notes.insert(id.to_owned(), note));
        self.0.change(change).await;
    }
}

/// An image that Dunlin may remove.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Removable {
    id: String,
    /// When the image became unneeded.
    unneeded: u64,
    /// The image's tags, all of which Dunlin created.
    tags: Vec<String>,
}

/// Whether `deploy` created this tag when it built an image.
pub(super) fn is_built(tag: &str) -> bool {
    let hash = ImageRef::new(tag)
        .tag
        .and_then(|tag| tag.strip_prefix(BUILT));
    hash.is_some_and(|hash| {
        hash.len() == BUILT_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Records images that have lost their tags to a rebuild with the same content. In containerd's store, every build
/// has a new id.
fn adopt_rebuilt(
    notes: &mut Notes,
    images: &[ImageSummary],
    content: impl Fn(&str) -> Option<String>,
) {
    let built = images
        .iter()
        .filter(|image| image.repo_tags.iter().any(|tag| is_built(tag)));
    let built: BTreeSet<String> = built.filter_map(|image| content(&image.id)).collect();
    for image in images.iter().filter(|image| names(image).is_empty()) {
        if content(&image.id).is_some_and(|content| built.contains(&content)) {
            notes.entry(image.id.clone()).or_default();
        }
    }
}

/// Records which images are unneeded, and returns those that Dunlin may remove, longest unneeded first.
fn review(
    notes: &mut Notes,
    images: &[ImageSummary],
    needed: &BTreeSet<String>,
    now: u64,
) -> Vec<Removable> {
    let there: BTreeSet<&str> = images.iter().map(|image| image.id.as_str()).collect();
    notes.retain(|id, _| there.contains(id.as_str()));
    let mut removable = Vec::new();
    for image in images {
        let is_tag = |tag: &&String| *tag != "<none>:<none>";
        let tags: Vec<String> = image.repo_tags.iter().filter(is_tag).cloned().collect();
        let is_built = tags.iter().any(|tag| is_built(tag));
        let note = notes.get(&image.id).cloned();
        let Some(mut note) = note.or_else(|| is_built.then(Note::default)) else {
            continue;
        };
        // Podman and containerd's store list digests among the tags, and Podman spells names out.
        let is_own = |tag: &String| {
            let is_fetched = note.tag.iter().any(|own| ImageRef::is_same_tag(own, tag));
            self::is_built(tag) || tag.contains('@') || is_fetched
        };
        let is_free = !needed.contains(&image.id) && tags.iter().all(is_own);
        note.unneeded = is_free.then(|| note.unneeded.unwrap_or(now));
        if let Some(unneeded) = note.unneeded {
            removable.push(Removable {
                id: image.id.clone(),
                unneeded,
                tags,
            });
        }
        notes.insert(image.id.clone(), note);
    }
    removable.sort_by(|one, other| (one.unneeded, &one.id).cmp(&(other.unneeded, &other.id)));
    removable
}

/// Why a node's images cannot be listed or removed.
type Trouble = String;

/// An image of this node's engine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredImage {
    /// The engine's id for the image.
    pub id: String,
    /// The image's tags, or the names by which it was fetched.
    pub names: Vec<String>,
    /// Size in bytes, including layers shared with other images.
    pub size: u64,
    /// Whether Dunlin fetched or built the image, and may remove it.
    pub brought: bool,
    /// Whether a service or a retained revision needs the image.
    pub needed: bool,
    /// When the image became unneeded, in milliseconds since the Unix epoch.
    pub unneeded: Option<u64>,
}

impl DockerRuntime {
    /// Waits until a replica takes an image while the disk is fuller than the setting allows.
    pub(crate) async fn image_disk_fills(&self) {
        let images = &self.inner.images;
        loop {
            images.used.notified().await;
            tokio::time::sleep(BATCH).await;
            if let Some(engine) = self.inner.client()
                && is_full(&engine, images.settings.full).await
            {
                return;
            }
        }
    }

    /// The images of the engine. `needed` are the names of those that services need.
    pub(crate) async fn stored_images(
        &self,
        needed: &BTreeSet<String>,
        now: u64,
    ) -> Result<Vec<StoredImage>, Trouble> {
        let engine = self.inner.client().ok_or(super::NO_ENGINE)?;
        let images = &self.inner.images;
        let needed = images.ids_of(&engine, needed).await?;
        let listed = list(&engine).await?;
        let mut notes = images.brought.0.get().clone();
        adopt_rebuilt(&mut notes, &listed, |id| images.contents.of(id));
        let removable = review(&mut notes, &listed, &needed, now);
        let removable: BTreeMap<&str, u64> = removable
            .iter()
            .map(|image| (image.id.as_str(), image.unneeded))
            .collect();
        let stored = listed.iter().map(|image| StoredImage {
            id: image.id.clone(),
            names: names(image),
            size: u64::try_from(image.size).unwrap_or(0),
            brought: notes.contains_key(&image.id),
            needed: needed.contains(&image.id),
            unneeded: removable.get(image.id.as_str()).copied(),
        });
        Ok(stored.collect())
    }

    /// Removes images that have been unneeded for `keep` milliseconds, or for the configured time. While the disk is
    /// full, also removes other unneeded images. Returns the removed images.
    pub(crate) async fn sweep_images(
        &self,
        needed: &BTreeSet<String>,
        now: u64,
        keep: Option<u64>,
    ) -> Result<Vec<StoredImage>, Trouble> {
        let engine = self.inner.client().ok_or(super::NO_ENGINE)?;
        let images = &self.inner.images;
        images.uploads.clear();
        let ImageSettings {
            keep: usual, full, ..
        } = images.settings;
        let keep = keep.map_or(usual, Duration::from_millis).as_millis();
        // An image that arrives after this listing is not considered.
        let listed = list(&engine).await?;
        let needed = images.ids_of(&engine, needed).await?;
        let mut removable = Vec::new();
        let change = |notes: &mut Notes| {
            adopt_rebuilt(notes, &listed, |id| images.contents.of(id));
            removable = review(notes, &listed, &needed, now);
        };
        images.brought.0.change(change).await;
        let mut removed = Vec::new();
        for image in removable {
            let is_due = u128::from(now.saturating_sub(image.unneeded)) >= keep;
            if !is_due && !is_full(&engine, full).await {
                break;
            }
            if !remove(&engine, &image).await {
                continue;
            }
            let found = listed.iter().find(|one| one.id == image.id);
            removed.extend(found.map(|found| StoredImage {
                names: names(found),
                size: u64::try_from(found.size).unwrap_or(0),
                brought: true,
                unneeded: Some(image.unneeded),
                id: image.id,
                needed: false,
            }));
        }
        Ok(removed)
    }
}

impl Images {
    /// The engine's ids of the images that references name.
    async fn ids_of(
        &self,
        engine: &Engine,
        images: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, Trouble> {
        // An image with unknown content may be one that a service names.
        let mut ids = self
            .unknown(engine)
            .await
            .map_err(|error| error.to_string())?;
        for image in images {
            let found = self.find(engine, &with_tag(image)).await;
            let found = found.map_err(|error| error.to_string())?;
            ids.extend(found.map(|found| found.id().to_owned()));
        }
        Ok(ids)
    }
}

/// The ids of all images, or `None` if the engine does not list them.
pub(super) async fn ids(engine: &Engine) -> Option<BTreeSet<String>> {
    let listed = list(engine).await.ok()?;
    Some(listed.into_iter().map(|image| image.id).collect())
}

async fn list(engine: &Engine) -> Result<Vec<ImageSummary>, Trouble> {
    let listed = engine.client.list_images(None::<ListImagesOptions>).await;
    listed.map_err(|error| error.to_string())
}

fn names(image: &ImageSummary) -> Vec<String> {
    let known = |names: &[String]| -> Vec<String> {
        let known = names.iter().filter(|name| !name.contains("<none>"));
        known.cloned().collect()
    };
    let tags = known(&image.repo_tags);
    match tags.is_empty() {
        false => tags,
        true => known(&image.repo_digests),
    }
}

/// Removes an image, unless a container uses it or it has gained another tag.
async fn remove(engine: &Engine, image: &Removable) -> bool {
    let names = match image.tags.is_empty() {
        true => std::slice::from_ref(&image.id),
        false => &image.tags,
    };
    for name in names {
        let removed = engine
            .client
            .remove_image(name, None::<RemoveImageOptions>, None);
        // The last tag takes the digests of its repository with it.
        if let Err(error) = removed.await
            && status(&error) != Some(404)
        {
            tracing::debug!(image = name, %error, "an unused image could not be removed");
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn image(id: &str, tags: &[&str]) -> ImageSummary {
        ImageSummary {
            id: id.to_owned(),
            repo_tags: tags.iter().map(|&tag| tag.to_owned()).collect(),
            ..ImageSummary::default()
        }
    }

    fn ids(removable: &[Removable]) -> Vec<(&str, u64)> {
        let removable = removable.iter();
        removable
            .map(|one| (one.id.as_str(), one.unneeded))
            .collect()
    }

    #[test]
    fn only_what_dunlin_brought_and_nothing_needs_may_go() {
        let images = [
            image("fetched", &[]),
            image("needed", &[]),
            image("tagged", &["nginx:1"]),
            image("by-tag", &["redis:7"]),
            image("of-others", &[]),
            image("built", &["shop-web:dunlin-0123456789ab"]),
            image(
                "newest",
                &["shop-web:latest", "shop-web:dunlin-ba9876543210"],
            ),
            image("like-built", &["shop-web:dunlin-next"]),
        ];
        let mut notes = Notes::default();
        for (id, tag) in [
            ("fetched", None),
            ("needed", None),
            ("tagged", None),
            ("by-tag", Some("redis:7".to_owned())),
            ("gone", None),
        ] {
            let unneeded = None;
            notes.insert(id.to_owned(), Note { tag, unneeded });
        }
        let mut needed = BTreeSet::from(["needed".to_owned()]);
        let first = review(&mut notes, &images, &needed, DAY);
        assert_eq!(
            ids(&first),
            [("built", DAY), ("by-tag", DAY), ("fetched", DAY)]
        );
        assert!(!notes.contains_key("gone"));

        needed.insert("built".to_owned());
        let next = review(&mut notes, &images, &needed, 2 * DAY);
        assert_eq!(ids(&next), [("by-tag", DAY), ("fetched", DAY)]);
        needed.clear();
        let last = review(&mut notes, &images, &needed, 3 * DAY);
        let expected = [
            ("by-tag", DAY),
            ("fetched", DAY),
            ("built", 3 * DAY),
            ("needed", 3 * DAY),
        ];
        assert_eq!(ids(&last), expected, "the longest unneeded goes first");
    }

    #[test]
    fn a_digest_is_no_tag_and_a_rebuild_leaves_nothing_behind() {
        let images = [
            image("pulled", &["host/web@sha256:1"]),
            image("tagged", &["host/web@sha256:2", "mine:1"]),
            image("b1", &[]),
            image("b2", &["web:latest", "web:dunlin-0123456789ab"]),
            image("other", &[]),
        ];
        let mut notes =
            Notes::from(["pulled", "tagged"].map(|id| (id.to_owned(), Note::default())));
        adopt_rebuilt(&mut notes, &images, |id| Some(id[..1].to_owned()));
        let removable = review(&mut notes, &images, &BTreeSet::new(), DAY);
        assert_eq!(ids(&removable), [("b1", DAY), ("pulled", DAY)]);
    }
}
