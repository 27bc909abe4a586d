//! Tells when a tag of this engine came to name its image, so that a deploy can tell a new image from an old copy.
//!
//! No single source does. Docker records when an image was last tagged, but its classic store omits pulls, and Podman
//! records nothing. Creation times are those of the cache after a rebuild, and 1970 in reproducible builds. So the node
//! also remembers what each tag named at earlier lookups.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use bollard::query_parameters::TagImageOptions;
use dunlin_state::model::{ImageRef, ImageTimes};
use serde::{Deserialize, Serialize};

use super::super::DockerRuntime;
use super::super::kept::Kept;
use super::registry::Refusal;
use super::{Image, NO_ENGINE, PATIENT, sweep, with_tag};

/// The table's file in the data directory.
const FILE: &str = "image-tags.json";

/// Number of tags in the table. The one that has not moved for the longest time gives way.
const MAX_TAGS: usize = 1_000;

/// Number of builds that are remembered for each tag. Besides the deployed one, there are those of one-off runs.
const MAX_BUILDS: usize = 4;

/// What lookups have seen of a tag.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Sighting {
    /// Empty if a lookup has found that the engine lacks the tag.
    content: Option<String>,
    /// The time of the first lookup that found this content.
    since: u64,
    /// The content that the lookup before it found.
    previous: Option<String>,
    /// Whether the node has pulled this content by itself, to start a replica.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_for_replica: bool,
    /// The contents that other machines have built for this tag, oldest first. They arrive without it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    builds: Vec<Build>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Build {
    content: String,
    /// Whether the tag has moved here since the build came.
    is_overtaken: bool,
}

impl Sighting {
    fn move_to(&mut self, content: String, now: u64) {
        self.previous = self.content.replace(content);
        self.since = now;
        self.is_for_replica = false;
        for build in &mut self.builds {
            build.is_overtaken = true;
        }
    }

    fn add_build(&mut self, content: &str) {
        self.previous.take_if(|previous| previous == content);
        self.builds.retain(|build| build.content != content);
        self.builds.push(Build {
            content: content.to_owned(),
            is_overtaken: false,
        });
        if self.builds.len() > MAX_BUILDS {
            self.builds.remove(0);
        }
    }

    /// Whether the tag stood for this content before it got its present one.
    fn follows(&self, content: &str) -> bool {
        let mut overtaken = self.builds.iter().filter(|build| build.is_overtaken);
        self.previous.as_deref() == Some(content) || overtaken.any(|build| build.content == content)
    }
}

fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

#[derive(Debug)]
pub(super) struct Sightings(Kept<BTreeMap<String, Sighting>>);

impl Sightings {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self(Kept::read(data_dir, FILE))
    }

    /// Records what a tag names now.
    pub(super) async fn note(&self, tag: &str, image: &Image) {
        let Some(content) = image.content() else {
            return;
        };
        self.note_content(tag, content).await;
    }

    pub(super) async fn note_absence(&self, tag: &str) {
        self.note_content(tag, String::new()).await;
    }

    async fn note_content(&self, tag: &str, content: String) {
        if self.of(tag).and_then(|seen| seen.content).as_ref() != Some(&content) {
            self.change(tag, |seen| seen.move_to(content, now())).await;
        }
    }

    /// Records the pull for a replica whose image has no digest.
    pub(super) async fn note_own_pull(&self, image: &str, pulled: &Image) {
        let tag = with_tag(image);
        self.note(&tag, pulled).await;
        self.change(&tag, |seen| seen.is_for_replica = true).await;
    }

    async fn change(&self, tag: &str, change: impl FnOnce(&mut Sighting)) {
        let Some(key) = key(tag) else {
            return;
        };
        let change = |all: &mut BTreeMap<String, Sighting>| {
            change(all.entry(key).or_insert_with(|| Sighting {
                since: now(),
                ..Sighting::default()
            }));
            let oldest = all.iter().min_by_key(|(_, seen)| seen.since);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone())
                && all.len() > MAX_TAGS
            {
                all.remove(&oldest);
            }
        };
        self.0.change(change).await;
    }

    fn of(&self, tag: &str) -> Option<Sighting> {
        self.0.get().get(&key(tag)?).cloned()
    }
}

fn key(image: &str) -> Option<String> {
    let parts = ImageRef::new(image);
    let tag = parts.tag.filter(|_| parts.digest.is_none())?;
    Some(format!("{}:{tag}", parts.repository()))
}

/// The image of a tag on this node, beside the image that a service runs. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TagComparison {
    /// Whether both have the same content, perhaps under different digests.
    pub is_same: bool,
    pub times: ImageTimes,
    /// Whether the image has further tags, to which its time of tagging may belong.
    pub has_other_tags: bool,
    /// When a lookup first found this image under the tag.
    pub seen_since: Option<u64>,
    /// Whether the tag named the service's image before that.
    pub follows_running: bool,
    /// Whether an earlier lookup found the tag absent, or with another image.
    pub is_seen_to_move: bool,
    /// Whether the node has pulled this image by itself, to start a replica.
    pub is_for_replica: bool,
    /// When the service's image was created, if this node has it.
    pub running_created: Option<u64>,
}

fn times(image: &Image) -> ImageTimes {
    ImageTimes::of(&serde_json::to_value(&image.found).unwrap_or_default())
}

impl DockerRuntime {
    pub(crate) async fn compare_tag(&self, tag: &str, running: &str) -> Option<TagComparison> {
        let engine = self.inner.client()?;
        let images = &self.inner.images;
        let tag = with_tag(tag);
        let here = images.find(&engine, &tag).await.ok()??;
        // Without a digest, the name of the service's image is only the tag again.
        let there = match ImageRef::new(running).digest {
            Some(_) => images.find(&engine, running).await.ok().flatten(),
            None => None,
        };
        let named = ImageRef::new(running).local_id().map(str::to_owned);
        let content = there.as_ref().and_then(Image::content).or(named);
        let seen = images.sightings.of(&tag);
        let mut tags = here.found.repo_tags.iter().flatten();
        Some(TagComparison {
            is_same: content.is_some() && here.content() == content,
            times: times(&here),
            has_other_tags: tags.any(|other| {
                !other.contains('@')
                    && !sweep::is_built(other)
                    && !ImageRef::is_same_tag(other, &tag)
            }),
            seen_since: seen.as_ref().map(|seen| seen.since),
            is_seen_to_move: seen.as_ref().is_some_and(|seen| seen.previous.is_some()),
            is_for_replica: seen.as_ref().is_some_and(|seen| seen.is_for_replica),
            follows_running: seen
                .zip(content)
                .is_some_and(|(seen, content)| seen.follows(&content)),
            running_created: there.and_then(|there| times(&there).created),
        })
    }

    /// Records that a build of a tag is to run, whatever the tag names here. A lookup of the tag must come first.
    pub(crate) async fn note_build(&self, tag: &str, content: &str) {
        let sightings = &self.inner.images.sightings;
        let add = |seen: &mut Sighting| seen.add_build(content);
        sightings.change(&with_tag(tag), add).await;
    }

    /// Pulls a tag as `docker pull` does, with the namespace's login.
    pub(super) async fn pull_tag(&self, image: &str, namespace: &str) -> Result<(), Refusal> {
        let engine = self.inner.client();
        let engine = engine.ok_or_else(|| Refusal::transient(NO_ENGINE))?;
        let image = with_tag(image);
        let before = sweep::ids(&engine).await;
        let pulled = self.inner.fetch(&engine, &image, namespace, PATIENT);
        let pulled = pulled.await?;
        let images = &self.inner.images;
        images.note(before.as_ref(), &pulled, &image).await;
        let parts = ImageRef::new(&image);
        if parts.digest.is_some() {
            return Ok(());
        }
        // Tagging it once more makes Docker's classic store record the time.
        let options = TagImageOptions {
            repo: Some(parts.name.to_owned()),
            tag: parts.tag.map(str::to_owned),
        };
        let tagged = engine.client.tag_image(pulled.id(), Some(options)).await;
        tagged.map_err(|error| Refusal::from(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pull_follows_only_the_builds_that_came_before_it() {
        let mut seen = Sighting::default();
        seen.add_build("deployed");
        seen.add_build("one-off");
        assert!(!seen.follows("deployed"));
        for pulled in ["first", "second"] {
            seen.move_to(pulled.to_owned(), 1);
            assert!(seen.follows("deployed"));
        }
        seen.add_build("later");
        assert!(!seen.follows("later"));
        seen.add_build("deployed");
        assert!(!seen.follows("deployed"), "the user has built it again");
    }
}
