//! Tracks image layers, so that a transfer includes only the layers that the other node lacks.
//!
//! An image is a pile of layers. A node that has the lower layers, from an earlier version or from the base image,
//! accepts an archive without them, because its engine does not look for layers that it has. An archive maps files to
//! layers only at its end. The mapping is therefore remembered from earlier transfers, or else read from an export that
//! is discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use data_encoding::BASE64URL_NOPAD;

use super::super::Engine;
use super::archive::{self, LayerPaths};
use super::{Image, Images, peers};

/// Maximum number of piles that are remembered or sent to another node: enough for hundreds of images.
const MANY: usize = 4_096;

/// Length in bytes of the name that identifies a pile to another node. If two names collide, the engine misses a layer
/// and the whole image is sent.
const NAME: usize = 6;

/// A hash of a layer and all layers below it.
type Pile = [u8; 32];

fn piles(layers: &[String]) -> impl Iterator<Item = Pile> {
    let mut below = blake3::Hasher::new();
    layers.iter().map(move |layer| {
        below.update(layer.as_bytes());
        *below.finalize().as_bytes()
    })
}

/// The piles that a node has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Piles(BTreeSet<[u8; NAME]>);

impl Piles {
    pub(super) fn add(&mut self, layers: &[String]) {
        let room = MANY.saturating_sub(self.0.len());
        self.0.extend(piles(layers).take(room).map(name));
    }

    /// Counts the layers of an image, from the lowest up, that the node has.
    pub(super) fn count(&self, layers: &[String]) -> usize {
        let found = piles(layers).map(name).collect::<Vec<_>>();
        let highest = found.iter().rposition(|pile| self.0.contains(pile));
        highest.map_or(0, |nth| nth + 1)
    }
}

fn name(pile: Pile) -> [u8; NAME] {
    let mut name = [0; NAME];
    name.copy_from_slice(&pile[..NAME]);
    name
}

impl Piles {
    pub fn encode(&self) -> String {
        let bytes: Vec<u8> = self.0.iter().flatten().copied().collect();
        BASE64URL_NOPAD.encode(&bytes)
    }

    /// Decodes the list from another node. Invalid input gives an empty list.
    pub fn decode(text: &str) -> Self {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).unwrap_or_default();
        let names = bytes.chunks_exact(NAME).take(MANY);
        Self(names.filter_map(|name| name.try_into().ok()).collect())
    }
}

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
        if known.len() >= MANY {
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
        match archive::layer_paths(peers::export(engine, image.id())).await {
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
    fn a_node_has_the_layers_that_lie_on_the_same_ones() {
        let mut piles = Piles::default();
        piles.add(&texts(&["a", "b", "c"]));
        piles.add(&texts(&["x"]));
        let piles = Piles::decode(&piles.encode());
        for (layers, count) in [
            (&["a", "b", "d"][..], 2),
            (&["a", "b", "c"], 3),
            (&["b", "c"], 0),
            (&["x", "a"], 1),
            (&[], 0),
        ] {
            assert_eq!(piles.count(&texts(layers)), count, "{layers:?}");
        }
        assert_eq!(Piles::decode("no piles!"), Piles::default());
        let mut all = Piles::default();
        all.add(&vec!["a".to_owned(); 2 * MANY]);
        assert_eq!(all.0.len(), MANY);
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
