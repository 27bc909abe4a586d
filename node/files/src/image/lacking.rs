//! Determines which layers an archive omits because the local engine has them.
//!
//! An engine accepts such an archive from any source. Without a check of the layers' ownership, a user who knows the
//! digests of a private image's layers could use them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{LayerPaths, Piles, normal};

/// Size limit in bytes for an entry that describes an image. Anything larger is a layer.
pub(super) const MAX_PART: u64 = 1024 * 1024;

/// Limit in bytes for the metadata recorded about all images in an archive.
const MAX_NOTED: usize = 4 * 1024 * 1024;

/// The images in an archive, as its metadata entries describe them.
#[derive(Debug, Default)]
pub(super) struct Described {
    /// The layers of each image configuration, keyed by its file.
    pub(super) configs: BTreeMap<PathBuf, Vec<String>>,
    /// For each image, the file of its configuration and the files of its layers.
    images: Vec<(PathBuf, LayerPaths)>,
    /// The layer files of the last image listed. Archives that nodes send contain one image.
    pub(super) listed: LayerPaths,
    noted: usize,
}

impl Described {
    /// Records the images in `list`, which is the whole of `manifest.json`.
    pub(super) fn take_list(&mut self, list: &Value) -> io::Result<()> {
        for image in list.as_array().into_iter().flatten() {
            let config = image.get("Config").and_then(Value::as_str);
            let layers = texts(image.get("Layers"), |layer| {
                layer.as_str().map(str::to_owned)
            });
            self.take_image(config.unwrap_or_default(), layers)?;
        }
        let listed = self.images.last().map(|(_, layers)| layers.clone());
        self.listed = listed.unwrap_or_default();
        Ok(())
    }

    /// Records another entry, if it is an image's configuration or manifest.
    pub(super) fn take_part(&mut self, name: &Path, bytes: &[u8]) -> io::Result<()> {
        if !bytes.starts_with(b"{") {
            return Ok(());
        }
        let Ok(part) = serde_json::from_slice::<Value>(bytes) else {
            return Ok(());
        };
        if let Some(layers) = part.pointer("/rootfs/diff_ids") {
            let layers = texts(Some(layers), |layer| layer.as_str().map(str::to_owned));
            self.note(&layers)?;
            self.configs.insert(name.to_owned(), layers);
        }
        let blob = |part: &Value| {
            let digest = part.get("digest")?.as_str()?;
            Some(format!("blobs/{}", digest.replacen(':', "/", 1)))
        };
        if let Some(config) = part.get("config").and_then(blob) {
            self.take_image(&config, texts(part.get("layers"), blob))?;
        }
        Ok(())
    }

    fn take_image(&mut self, config: &str, layers: Vec<String>) -> io::Result<()> {
        self.note(&layers)?;
        let plain = |path: &String| Ok(normal(Path::new(path))?.display().to_string());
        let layers = layers.iter().map(plain).collect::<io::Result<_>>()?;
        self.images.push((normal(Path::new(config))?, layers));
        Ok(())
    }

    fn note(&mut self, texts: &[String]) -> io::Result<()> {
        // Count a fixed overhead for each string.
        self.noted += texts.iter().map(|text| text.len() + 64).sum::<usize>() + 64;
        match self.noted > MAX_NOTED {
            true => Err(io::Error::other("it describes too many layers")),
            false => Ok(()),
        }
    }

    /// The images that have layers missing from the archive.
    pub(super) fn lacking(&self, files: &BTreeSet<PathBuf>) -> io::Result<Vec<Lacking>> {
        let images = self.images.iter().filter_map(|(config, layers)| {
            let is_there = |layer: &String| files.contains(Path::new(layer));
            let highest = layers.iter().rposition(|layer| !is_there(layer))?;
            let layers = self.configs.get(config);
            let unknown = || io::Error::other("it lacks layers, and does not say which");
            Some(layers.ok_or_else(unknown).map(|layers| Lacking {
                layers: layers.clone(),
                count: highest + 1,
            }))
        });
        images.collect()
    }
}

/// An image with layers missing from its archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lacking {
    layers: Vec<String>,
    /// Number of layers, from the lowest up, that must be present locally.
    count: usize,
}

impl Lacking {
    pub(super) fn check(&self, there: &Piles) -> io::Result<()> {
        match there.count(&self.layers) < self.count {
            true => Err(io::Error::other("it lacks layers that are not here")),
            false => Ok(()),
        }
    }
}

fn texts(list: Option<&Value>, text: impl Fn(&Value) -> Option<String>) -> Vec<String> {
    let list = list.and_then(Value::as_array).into_iter().flatten();
    // A value that is not a string names no file, so it counts as missing.
    list.map(|one| text(one).unwrap_or_default()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn files(names: &[&str]) -> BTreeSet<PathBuf> {
        names.iter().map(PathBuf::from).collect()
    }

    // docs/operate/security.md: layers of private images by their digests
    #[test]
    fn an_archive_may_lack_only_layers_that_are_here() {
        let config = json!({ "rootfs": { "diff_ids": ["sha256:a", "sha256:b"] } }).to_string();
        let mut docker = Described::default();
        docker
            .take_part(Path::new("c.json"), config.as_bytes())
            .unwrap();
        let list = json!([{ "Config": "c.json", "Layers": ["./1/layer.tar", "2/layer.tar"] }]);
        docker.take_list(&list).unwrap();
        let mut oci = Described::default();
        oci.take_part(Path::new("blobs/sha256/c"), config.as_bytes())
            .unwrap();
        let manifest = json!({
            "config": { "digest": "sha256:c" },
            "layers": [{ "digest": "sha256:1" }, { "digest": "sha256:2" }],
        });
        let manifest = manifest.to_string();
        oci.take_part(Path::new("blobs/sha256/m"), manifest.as_bytes())
            .unwrap();

        let mut there = Piles::default();
        there.add(&["sha256:a".to_owned()]);
        for (described, layers) in [
            (docker, ["1/layer.tar", "2/layer.tar"]),
            (oci, ["blobs/sha256/1", "blobs/sha256/2"]),
        ] {
            assert_eq!(described.lacking(&files(&layers)).unwrap(), []);
            let lower = described.lacking(&files(&layers[1..])).unwrap();
            assert!(lower[0].check(&there).is_ok());
            assert!(lower[0].check(&Piles::default()).is_err());
            let upper = described.lacking(&files(&layers[..1])).unwrap();
            assert!(upper[0].check(&there).is_err());
        }
    }

    #[test]
    fn an_archive_that_does_not_say_what_it_lacks_is_refused() {
        let mut described = Described::default();
        let list = json!([{ "Config": "c.json", "Layers": ["1/layer.tar", 7] }]);
        described.take_list(&list).unwrap();
        assert!(described.lacking(&files(&["1/layer.tar"])).is_err());
        let many: Vec<String> = (0..100_000).map(|nth| nth.to_string()).collect();
        let list = json!([{ "Config": "c.json", "Layers": many }]);
        assert!(described.take_list(&list).is_err());
    }
}
