//! Determines which layers an archive omits because the local engine has them.
//!
//! An engine accepts such an archive from any source. Without a check of the layers' ownership, a user who knows the
//! digests of a private image's layers could use them. The engine does not even open the file of a layer that it has, so
//! only a file with the layer's digest shows that the sender has it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::lists::{Index, Listed};
use super::part::Part;
use super::{LayerPaths, Piles, digest, normal};

/// Size limit in bytes for an entry that describes an image. Anything larger is a layer.
pub(super) const MAX_PART: u64 = 1024 * 1024;

/// Limit in bytes for the metadata recorded about all images in an archive.
const MAX_NOTED: usize = 4 * 1024 * 1024;

/// The images in an archive, as its metadata entries describe them.
#[derive(Debug, Default)]
pub(super) struct Described {
    /// The readable parts by digest, and their digests by file.
    parts: BTreeMap<String, Part>,
    files: BTreeMap<PathBuf, String>,
    /// The configuration files that `manifest.json` names, and the digests that `index.json` names.
    configs: Vec<PathBuf>,
    indexed: Vec<String>,
    /// The digests of all entries, uncompressed.
    pub(super) present: BTreeSet<String>,
    /// The layer files of the last image listed. Archives that nodes send contain one image.
    pub(super) listed: LayerPaths,
    noted: usize,
}

impl Described {
    pub(super) fn take_list(&mut self, list: &[Listed]) -> io::Result<()> {
        for Listed { config, layers } in list {
            let layers = layers.iter().flatten();
            self.note(layers.clone())?;
            let plain = |path: &String| Ok(normal(Path::new(path))?.display().to_string());
            self.listed = layers.map(plain).collect::<io::Result<_>>()?;
            self.configs.push(normal(Path::new(config))?);
        }
        Ok(())
    }

    pub(super) fn take_index(&mut self, index: &Index) {
        let images = index.manifests.iter().flatten();
        self.indexed = images.map(|image| image.digest.clone()).collect();
    }

    /// Records another entry, if it is an image's configuration or manifest.
    pub(super) fn take_part(&mut self, name: &Path, bytes: &[u8]) -> io::Result<()> {
        if let Some(part) = Part::parse(bytes) {
            let digest = digest::of(bytes)?;
            let named = part.layers.iter().flatten().chain(&part.manifests);
            self.note(named.chain(&part.config).chain([&digest]))?;
            self.files.insert(name.to_owned(), digest.clone());
            self.parts.insert(digest, part);
        }
        Ok(())
    }

    fn note<'a>(&mut self, texts: impl Iterator<Item = &'a String>) -> io::Result<()> {
        // Count a fixed overhead for each string.
        self.noted += texts.map(|text| text.len() + 64).sum::<usize>() + 64;
        match self.noted > MAX_NOTED {
            true => Err(io::Error::other("it describes too many layers")),
            false => Ok(()),
        }
    }

    /// The layers of each image.
    pub(super) fn images(&self) -> impl Iterator<Item = &Vec<String>> {
        self.parts.values().flat_map(|part| &part.layers)
    }

    /// Whether an engine loads one image from the archive. Its attestations are part of it.
    pub(super) fn is_single(&self) -> bool {
        self.configs.len() == 1 && self.indexed.len() <= 1
    }

    /// Checks that the archive lacks only layers that are `here`, and returns whether it lacks any.
    pub(super) fn check(&self, here: &Piles) -> io::Result<bool> {
        if !self.is_understood() {
            return Err(io::Error::other(
                "the description of an image in it is missing, too large or ambiguous",
            ));
        }
        let mut lacks = false;
        for layers in self.images() {
            let highest = layers
                .iter()
                .rposition(|layer| !self.present.contains(layer));
            if highest.is_some_and(|highest| here.count(layers) <= highest) {
                return Err(io::Error::other("it lacks layers that are not here"));
            }
            lacks |= highest.is_some();
        }
        Ok(lacks)
    }

    /// Whether every part that an engine would read in the archive was read here.
    fn is_understood(&self) -> bool {
        let is_read = |digest: &String| self.parts.contains_key(digest);
        let mut needed = self
            .parts
            .values()
            .flat_map(|part| &part.config)
            .chain(&self.indexed);
        // An index also names the manifests of other platforms, which the sender need not have.
        let mut optional = self.parts.values().flat_map(|part| &part.manifests);
        self.configs
            .iter()
            .all(|file| self.files.contains_key(file))
            && needed.all(is_read)
            && optional.all(|digest| is_read(digest) || !self.present.contains(digest))
    }
}
