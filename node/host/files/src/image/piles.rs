//! Identifies an image layer together with the layers below it, as engines store it.

use std::collections::BTreeSet;

use data_encoding::BASE64URL_NOPAD;

/// Maximum number of piles that are remembered or sent to another node: enough for hundreds of images.
pub const MAX_PILES: usize = 4_096;

/// Length in bytes of the name that identifies a pile to another node. If two names collide, the engine misses a layer
/// and the whole image is sent.
const NAME: usize = 6;

/// A hash of a layer and all layers below it.
pub type Pile = [u8; 32];

pub fn piles(layers: &[String]) -> impl Iterator<Item = Pile> {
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
    pub fn add(&mut self, layers: &[String]) {
        let room = MAX_PILES.saturating_sub(self.0.len());
        self.0.extend(piles(layers).take(room).map(name));
    }

    /// Counts the layers of an image, from the lowest up, that the node has.
    pub fn count(&self, layers: &[String]) -> usize {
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
        let names = bytes.as_chunks::<NAME>().0.iter().take(MAX_PILES);
        Self(names.copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(all: &[&str]) -> Vec<String> {
        all.iter().map(|text| (*text).to_owned()).collect()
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
        all.add(&vec!["a".to_owned(); 2 * MAX_PILES]);
        assert_eq!(all.0.len(), MAX_PILES);
    }
}
