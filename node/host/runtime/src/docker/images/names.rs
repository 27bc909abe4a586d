//! Remembers registry images that were received from other nodes.
//!
//! An engine knows an image's digest only if it pulled the image from the registry itself. Images that arrived as
//! archives are found through this table.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_state::model::ImageRef;

use super::super::kept::Kept;

/// The table's file in the data directory. Without it, such images would be fetched again.
const FILE: &str = "images-from-nodes.json";

/// Number of entries from which the names of deleted images are pruned.
const MANY: usize = 1_000;

/// The engine's ids of images, by repository and digest.
#[derive(Debug)]
pub(super) struct Names(Kept<BTreeMap<String, String>>);

impl Names {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self(Kept::read(data_dir, FILE))
    }

    pub(super) fn id_of(&self, image: &str) -> Option<String> {
        self.0.get().get(&name(image)?).cloned()
    }

    pub(super) async fn learn(&self, image: &str, id: &str) {
        if let Some(name) = name(image) {
            let change = |known: &mut BTreeMap<String, String>| {
                known.insert(name, id.to_owned());
            };
            self.0.change(change).await;
        }
    }

    /// Whether the table is large enough to prune.
    pub(super) fn are_many(&self) -> bool {
        self.0.get().len() >= MANY
    }

    /// Forgets all images but these.
    pub(super) async fn keep(&self, images: &BTreeSet<String>) {
        let is_there = |_: &String, id: &mut String| images.contains(id);
        self.0.change(|known| known.retain(is_there)).await;
    }
}

fn name(image: &str) -> Option<String> {
    let parts = ImageRef::new(image);
    Some(format!("{}@{}", parts.repository(), parts.digest?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_image_is_found_by_each_spelling_of_its_name_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let names = Names::read(dir.path());
        names.learn("nginx:1@sha256:aa", "sha256:1d").await;
        names.learn("nginx:1", "sha256:2d").await;
        let names = Names::read(dir.path());
        let id = Some("sha256:1d".to_owned());
        assert_eq!(names.id_of("docker.io/library/nginx:2@sha256:aa"), id);
        assert_eq!(names.id_of("nginx:1"), None, "a tag may mean another one");
        assert_eq!(names.id_of("other@sha256:aa"), None);
        names.keep(&BTreeSet::new()).await;
        assert_eq!(names.id_of("nginx@sha256:aa"), None);
    }
}
