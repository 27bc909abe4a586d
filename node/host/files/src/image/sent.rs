//! Image archives that users send to a node, without the layers that the node already has.

use std::collections::BTreeSet;
use std::io;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::oneshot;

use super::{LayerPaths, Omitted, layer_paths, rewritten};
use crate::archive::PIECE;

/// An archive that is being sent.
pub struct SentImage(BoxStream<'static, io::Result<Bytes>>);

impl SentImage {
    /// Wraps the archive that an engine writes, omitting the files in `spared`.
    pub fn new(from: impl AsyncRead + Send + Unpin + 'static, spared: BTreeSet<String>) -> Self {
        let (sender, _seen) = oneshot::channel();
        let omitted = Omitted::Files(spared);
        Self(rewritten(read(from), omitted, None, sender).boxed())
    }

    /// Returns the next piece. This method is cancel-safe.
    pub async fn next(&mut self) -> Option<io::Result<Bytes>> {
        self.0.next().await
    }
}

/// The files of an image's archive that a node does not need if it has the lowest `there` layers.
///
/// # Errors
/// When the archive cannot be read.
pub async fn spared_files(
    from: impl AsyncRead + Send + Unpin + 'static,
    layers: &[String],
    there: usize,
) -> io::Result<BTreeSet<String>> {
    let paths = layer_paths(read(from)).await?;
    Ok(match paths.len() == layers.len() {
        true => spared(layers, paths, there).collect(),
        false => BTreeSet::new(),
    })
}

/// Duplicate layers share one file.
pub(super) fn spared(
    layers: &[String],
    paths: LayerPaths,
    there: usize,
) -> impl Iterator<Item = String> {
    let (first, others) = layers.split_at(there.min(layers.len()));
    let files = paths.into_iter().zip(first);
    files.filter_map(|(path, layer)| (!others.contains(layer)).then_some(path))
}

fn read(from: impl AsyncRead + Send + Unpin + 'static) -> BoxStream<'static, io::Result<Bytes>> {
    let pieces = stream::try_unfold(from, async |mut from| {
        let mut piece = BytesMut::with_capacity(PIECE);
        let count = from.read_buf(&mut piece).await?;
        Ok((count > 0).then(|| (piece.freeze(), from)))
    });
    pieces.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_that_is_needed_above_is_not_spared_below() {
        let texts = |all: &[&str]| {
            all.iter()
                .map(|text| (*text).to_owned())
                .collect::<Vec<_>>()
        };
        let (layers, paths) = (texts(&["a", "b", "a"]), texts(&["1", "2", "3"]));
        let of = |there| spared(&layers, paths.clone(), there).collect::<Vec<_>>();
        assert_eq!(of(2), ["2"]);
        assert_eq!(of(9), ["1", "2", "3"]);
        assert!(of(0).is_empty());
    }
}
