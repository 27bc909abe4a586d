//! Decides whether the image that a tag names on this node is newer than the one that a service runs.
//!
//! Docker Compose runs whatever the tag names on its one host. Here each node has its own copy of a tag, and most are
//! old: updates, rollbacks and deploys through other nodes move no tag. So a copy counts only if it came after the
//! service's image.

use dunlin_api::{ImageContent, ImageQuestion};
use dunlin_base::Context;
use dunlin_base::clock::wall_millis;
use dunlin_core::engine::Engine;
use dunlin_runtime::TagComparison;
use dunlin_state::desired::Aspect;
use dunlin_state::model::{ImageRef, ServiceKey, ServiceSpec};
use serde_json::Value;

/// The images of a service.
#[derive(Debug, Default)]
struct ImageHistory {
    running: String,
    /// When the service got that image.
    since: Option<u64>,
    /// The digests that it has run.
    earlier: Vec<String>,
    /// The digests that were rolled back.
    rejected: Vec<String>,
}

impl ImageHistory {
    /// `known` tells the service's containers apart.
    fn of(engine: &Engine, key: &ServiceKey, known: Option<&str>) -> Option<Self> {
        let service = engine.desired().services.get(key)?;
        let mut containers = service.spec.containers();
        let container = containers.find(|one| ImageRef::new(&one.image).digest == known);
        let running = &container.unwrap_or(&service.spec).image;
        // The images of sidecars are parts of the specification.
        let aspect = if *running == service.spec.image {
            Aspect::Image
        } else {
            Aspect::Spec
        };
        let entries = engine.history(key).into_iter();
        let entries = entries.filter(|entry| entry.aspect == aspect && !entry.lost);
        let mut history = Self {
            running: running.clone(),
            rejected: service.rejected_images().map(str::to_owned).collect(),
            ..Self::default()
        };
        let mut has_it = true;
        for entry in entries {
            let images = entry.value.map(images_in).unwrap_or_default();
            has_it &= images.contains(running);
            if has_it {
                history.since = Some(entry.time);
            }
            let digests = images.iter().filter_map(|one| ImageRef::new(one).digest);
            history.earlier.extend(digests.map(str::to_owned));
        }
        Some(history)
    }

    fn is_before(&self, time: Option<u64>) -> bool {
        time.zip(self.since).is_some_and(|(at, since)| at > since)
    }
}

/// The images in a version of a service's image or specification.
fn images_in(version: Value) -> Vec<String> {
    if let Value::String(image) = version {
        return vec![image];
    }
    let spec: ServiceSpec = serde_json::from_value(version).unwrap_or_default();
    spec.containers().map(|one| one.image.clone()).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Age {
    Same,
    Newer,
    Older,
    /// Newer only if the registry has this image under the tag.
    Open,
}

fn age(digest: &str, tag: &TagComparison, service: &ImageHistory) -> Age {
    if tag.is_same {
        return Age::Same;
    }
    let has_moved = service.is_before(tag.seen_since);
    // `docker tag app app:backup` also renews the time of an image.
    let is_tagged = service.is_before(tag.times.tagged) && (has_moved || !tag.has_other_tags);
    if is_tagged || (has_moved && tag.follows_running) {
        return Age::Newer;
    }
    let mut known = service.earlier.iter().chain(&service.rejected);
    if known.any(|known| known == digest) {
        return Age::Older;
    }
    let created = tag.times.created;
    let is_made_later = created.zip(tag.running_created).is_some_and(|(a, b)| a > b);
    // After a rollback, the service runs an old image on purpose.
    let is_undated = tag.times.tagged.is_none() && service.rejected.is_empty();
    if service.is_before(created) || (is_undated && is_made_later) {
        return Age::Newer;
    }
    let is_pulled = !digest.starts_with(ImageRef::LOCAL);
    if is_pulled && ImageRef::new(&service.running).local_id().is_none() {
        Age::Open
    } else {
        Age::Older
    }
}

/// For a service without a digest, which no registry could give at its deploy: whether a user has pulled the tag since.
fn is_pulled_since(tag: &TagComparison, service: &ImageHistory) -> bool {
    let has_moved = tag.is_seen_to_move && service.is_before(tag.seen_since);
    let is_tagged = service.is_before(tag.times.tagged) && !tag.has_other_tags;
    !tag.is_for_replica && (has_moved || is_tagged)
}

/// A deploy that gives a build to the cluster names it in a question about the tag.
pub(crate) async fn note_build(context: &Context, question: &ImageQuestion) {
    let known = question.known.as_deref();
    let content = known.and_then(|known| known.strip_prefix(ImageRef::LOCAL));
    if let Some(content) = content.filter(|_| question.updates_of.is_none()) {
        let runtimes = &context.runtimes;
        runtimes.note_image_build(&question.image, content).await;
    }
}

/// Puts the digest of the service that the question names in place of the node's, unless the node's image is newer.
pub(crate) async fn weigh(
    context: &Context,
    namespace: &str,
    question: &ImageQuestion,
    answer: &mut ImageContent,
) -> Option<()> {
    let key = ServiceKey::new(namespace, question.updates_of.as_ref()?).ok()?;
    let asked = key.clone();
    let known = question.known.clone();
    let service = context
        .engine
        .ask(move |engine| ImageHistory::of(engine, &asked, known.as_deref()));
    let service = service.await.ok()??;
    answer.deployed_for_ms = service.since.map(|at| wall_millis().saturating_sub(at));
    let running = ImageRef::new(&service.running).digest;
    let digest = answer
        .digest
        .clone()
        .filter(|one| Some(&**one) != running)?;
    let runtimes = &context.runtimes;
    let image = &question.image;
    let tag = runtimes.compare_image_tag(image, &service.running).await;
    let Some(running) = running else {
        // No registry will ever say that a build has changed. In containerd's store, a pull may look like one.
        let is_build = answer.local && !tag.is_some_and(|tag| tag.is_for_replica);
        if !is_build && !tag.is_some_and(|tag| is_pulled_since(&tag, &service)) {
            answer.digest = None;
        }
        return Some(());
    };
    let age = tag.map_or(Age::Older, |tag| age(&digest, &tag, &service));
    let is_newer = match age {
        Age::Newer => true,
        Age::Same | Age::Older => false,
        Age::Open => {
            let current = runtimes.newest_image(image, namespace).await;
            current.is_ok_and(|current| current.digest == digest)
        }
    };
    if is_newer {
        return Some(());
    }
    if service.rejected.contains(&digest) {
        answer.skipped = Some(format!(
            "the image that {image} names on {} was rolled back",
            context.name
        ));
    } else if answer.local && age == Age::Older {
        answer.skipped = Some(format!("the build of {image} on {} is older", context.name));
    }
    answer.local = running.starts_with(ImageRef::LOCAL);
    answer.digest = Some(running.to_owned());
    Some(())
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::ImageTimes;

    use super::*;

    const BUILT: &str = "id+content:new";
    const PULLED: &str = "sha256:new";

    /// It got its image at 100, and ran another before.
    fn service() -> ImageHistory {
        ImageHistory {
            running: "app:latest@sha256:runs".to_owned(),
            since: Some(100),
            earlier: vec!["sha256:old".to_owned(), "id+content:old".to_owned()],
            rejected: Vec::new(),
        }
    }

    fn tag(created: Option<u64>, tagged: Option<u64>) -> TagComparison {
        TagComparison {
            times: ImageTimes { created, tagged },
            seen_since: Some(200),
            running_created: Some(50),
            ..TagComparison::default()
        }
    }

    #[test]
    fn the_time_of_tagging_decides_whatever_the_time_of_creation() {
        for digest in [BUILT, "id+content:old", "sha256:old"] {
            for created in [None, Some(10), Some(70)] {
                let of = |tagged| age(digest, &tag(created, Some(tagged)), &service());
                assert_eq!(of(150), Age::Newer, "{digest} {created:?}");
                assert_eq!(of(80), Age::Older, "{digest} {created:?}");
            }
        }
    }

    #[test]
    fn a_pull_without_a_time_is_judged_by_what_else_is_known() {
        let of = |digest, created| age(digest, &tag(created, None), &service());
        assert_eq!(of(PULLED, Some(70)), Age::Newer);
        assert_eq!(of(PULLED, Some(10)), Age::Open);
        assert_eq!(of(PULLED, None), Age::Open, "made in 1970");
        assert_eq!(of("sha256:old", Some(70)), Age::Older);
    }

    #[test]
    fn a_tag_that_has_left_the_running_image_is_newer_until_a_rollback() {
        let moved = |seen_since| TagComparison {
            follows_running: true,
            seen_since: Some(seen_since),
            ..tag(None, None)
        };
        assert_eq!(age("id+content:old", &moved(200), &service()), Age::Newer);
        assert_eq!(age("id+content:old", &moved(90), &service()), Age::Older);
    }

    #[test]
    fn after_a_rollback_an_image_between_the_two_does_not_come_unasked() {
        let service = ImageHistory {
            rejected: vec!["sha256:bad".to_owned()],
            ..service()
        };
        assert_eq!(age(PULLED, &tag(Some(70), None), &service), Age::Open);
        assert_eq!(
            age("sha256:bad", &tag(Some(70), None), &service),
            Age::Older
        );
    }

    #[test]
    fn the_registry_does_not_speak_for_a_copy_against_a_build() {
        let service = ImageHistory {
            running: "app:dunlin-01@id+content:01".to_owned(),
            ..service()
        };
        assert_eq!(age(PULLED, &tag(Some(10), None), &service), Age::Older);
    }

    #[test]
    fn a_service_without_a_digest_takes_only_what_a_user_has_pulled() {
        let old_copy = tag(Some(70), None);
        let moved = TagComparison {
            is_seen_to_move: true,
            ..old_copy
        };
        let own = TagComparison {
            is_for_replica: true,
            ..tag(None, Some(150))
        };
        let all = [old_copy, moved, tag(None, Some(150)), own];
        let taken = all.map(|tag| is_pulled_since(&tag, &service()));
        assert_eq!(taken, [false, true, true, false]);
    }

    #[test]
    fn neither_a_push_nor_a_second_name_makes_an_image_new() {
        let pushed = TagComparison {
            is_same: true,
            ..tag(Some(50), Some(150))
        };
        assert_eq!(age(PULLED, &pushed, &service()), Age::Same);
        let renamed = TagComparison {
            has_other_tags: true,
            seen_since: Some(20),
            ..tag(Some(10), Some(150))
        };
        assert_eq!(age("sha256:old", &renamed, &service()), Age::Older);
    }
}
