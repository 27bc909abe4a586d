//! Tracks image layers, so that a transfer includes only the layers that the other node lacks.
//!
//! An image is a pile of layers. A node that has the lower layers, from an earlier version or from the base image,
//! accepts an archive without them, because its engine does not look for layers that it has. An archive maps files to
//! layers only at its end. The mapping is therefore remembered from earlier transfers, or else read from an export that
//! is discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_files::image::{LayerPaths, MAX_PILES, Pile, Piles, layer_paths, piles};

use super::super::Engine;
use super::{Image, Images, peers};

/// The file names of layers in this engine's archives.
#[derive(Debug, Clone, Default)]
pub(super) struct LayerFiles(Arc<Mutex<BTreeMap<Pile, String>>>);

impl LayerFiles {
    /// The files of an image's layers that need not be sent, if all of them are known.
    fn of(&self, image: &Image, count: usize) -> Option<BTreeSet<String>> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let layers = image.layers();
        let (there, others) = layers.split_at(count);
        let files = keys(image).zip(there);
        // Duplicate layers share one file.
        let files = files.filter(|(_, layer)| !others.contains(layer));
        files.map(|(key, _)| known.get(&key).cloned()).collect()
    }

    pub(super) fn learn(&self, image: &Image, files: LayerPaths) {
        if files.len() != image.layers().len() {
            return;
        }
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX_PILES {
            known.clear();
        }
        known.extend(keys(image).zip(files));
    }
}

/// The piles of an image. Some engines name the file of the highest layer after the whole image.
fn keys(image: &Image) -> impl Iterator<Item = Pile> {
    let layers = image.layers();
    let highest = layers.len().saturating_sub(1);
    let own = *blake3::hash(image.id().as_bytes()).as_bytes();
    let piles = piles(layers).enumerate();
    piles.map(move |(nth, pile)| if nth == highest { own } else { pile })
}

impl Images {
    /// The files to leave out of an image's archive for a node that has these piles.
    pub(super) async fn spared(
        &self,
        engine: &Engine,
        image: &Image,
        there: &Piles,
    ) -> BTreeSet<String> {
        let count = there.count(image.layers());
        if let Some(files) = self.files.of(image, count) {
            return files;
        }
        match layer_paths(peers::export(engine, image.id())).await {
            Ok(paths) => self.files.learn(image, paths),
            Err(error) => tracing::debug!(%error, "an archive does not say what its files are"),
        }
        self.files.of(image, count).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::{ImageInspect, ImageInspectRootFs};

    use super::*;

    fn texts(all: &[&str]) -> Vec<String> {
        all.iter().map(|text| (*text).to_owned()).collect()
    }

    fn image(id: &str, layers: &[&str]) -> Image {
        Image {
            reference: String::new(),
            found: ImageInspect {
                id: Some(id.to_owned()),
                root_fs: Some(ImageInspectRootFs {
                    layers: Some(texts(layers)),
                    ..ImageInspectRootFs::default()
                }),
                ..ImageInspect::default()
            },
        }
    }

    #[test]
    fn the_files_of_an_earlier_version_are_known_in_the_next() {
        let files = LayerFiles::default();
        let (first, next) = (image("1", &["a", "b"]), image("2", &["a", "c"]));
        assert_eq!(files.of(&next, 0), Some(BTreeSet::new()));
        assert_eq!(files.of(&next, 1), None);
        files.learn(&first, texts(&["1/layer.tar", "2/layer.tar"]));
        let known = files.of(&next, 1).unwrap();
        assert_eq!(Vec::from_iter(known), ["1/layer.tar"]);
        assert_eq!(
            files.of(&next, 2),
            None,
            "its highest may have another name"
        );
        let twice = image("3", &["a", "a"]);
        assert_eq!(files.of(&twice, 1), Some(BTreeSet::new()));
    }
}
