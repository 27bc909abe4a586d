//! Image archives, as engines write and read them.
//!
//! An archive may name tags, and the engine would apply them: an `nginx:1` from elsewhere would replace the local one.
//! So tags are stripped from incoming archives, and their images are found by content.

mod digest;
mod lacking;
mod lists;
mod part;
mod piles;
mod sent;

use std::collections::BTreeSet;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tar::{Builder, Entry, EntryType, Header};
use tokio::sync::oneshot;

use crate::archive::{HeaderLimit, PIECE, PieceReader, PieceWriter, build, finish, open, pieces};
use lacking::{Described, MAX_PART};
use lists::{Index, Listed};
pub use piles::{MAX_PILES, Pile, Piles, piles};
pub use sent::{SentImage, spared_files};

/// Size limit in bytes for the entries that name tags. They have one line per image.
const MAX_LIST: u64 = 1024 * 1024;

/// Maximum number of entries in an archive. There are a few for each layer of each image.
const MAX_ENTRIES: usize = 65_536;

/// The entries that name tags. The last is an older form of the first.
const MANIFEST: &str = "manifest.json";
const INDEX: &str = "index.json";
const REPOSITORIES: &str = "repositories";

const BLOCK: u64 = 512;

/// The entries to remove from an archive, in addition to its tags.
#[derive(Debug, Clone)]
pub enum Omitted {
    /// These files.
    Files(BTreeSet<String>),
    /// All entries except the image lists.
    Content,
    /// None, and an empty file stands for each layer that the sender has omitted. Podman needs a file for every layer,
    /// but reads only those that it lacks.
    AsEmpty,
}

impl Omitted {
    pub fn nothing() -> Self {
        Self::Files(BTreeSet::new())
    }

    fn has(&self, name: &Path) -> bool {
        match self {
            Self::Files(files) => name.to_str().is_some_and(|name| files.contains(name)),
            Self::Content => true,
            Self::AsEmpty => false,
        }
    }
}

/// The files of an image's layers in its archive, the lowest first.
pub type LayerPaths = Vec<String>;

/// A summary of an archive's content.
#[derive(Debug, Default)]
pub struct Seen {
    /// The layer files of the archive's first image.
    pub paths: LayerPaths,
    /// The layers of each image in the archive.
    pub images: Vec<Vec<String>>,
    /// Whether the archive omitted some layers.
    pub lacks: bool,
    /// Whether an engine loads one image from it.
    pub is_single: bool,
}

/// Reads an archive with one image, and returns the file of each layer.
pub async fn layer_paths(image: BoxStream<'static, io::Result<Bytes>>) -> io::Result<LayerPaths> {
    let (sender, seen) = oneshot::channel();
    let rest = rewritten(image, Omitted::Content, None, sender);
    rest.try_for_each(|_piece| std::future::ready(Ok(())))
        .await?;
    let cut = |_closed| io::Error::from(io::ErrorKind::UnexpectedEof);
    seen.await.map(|seen| seen.paths).map_err(cut)
}

/// Rewrites an archive without its tags and the `omitted` entries. If `here` is given, the archive may lack only those
/// layers. A damaged archive ends the stream with an error. At the end, a summary is sent to `seen`.
pub fn rewritten(
    mut image: BoxStream<'static, io::Result<Bytes>>,
    omitted: Omitted,
    here: Option<Piles>,
    seen: oneshot::Sender<Seen>,
) -> impl stream::Stream<Item = io::Result<Bytes>> + Send + 'static {
    let (raw, from) = pieces();
    let (to, cleaned) = pieces();
    let feeding = async move {
        while let Some(piece) = image.next().await {
            if raw.send(piece).await.is_err() {
                return;
            }
        }
    };
    let cleaning = tokio::task::spawn_blocking(move || {
        let end = to.clone();
        let out = BufWriter::with_capacity(PIECE, PieceWriter(to));
        match rewrite(PieceReader::new(from), out, (&omitted, here.as_ref())) {
            Ok(all) => drop(seen.send(all)),
            Err(error) => drop(end.blocking_send(Err(error))),
        }
    });
    // The feeding future is part of the stream, so that both stop when the reader drops it.
    let fed = stream::once(async move {
        feeding.await;
        // After a panic the channel is closed, and the archive is truncated.
        let _done = cleaning.await;
    });
    let fed = fed.filter_map(|()| std::future::ready(None));
    let cleaned = stream::unfold(cleaned, |mut cleaned| async move {
        cleaned.recv().await.map(|piece| (piece, cleaned))
    });
    stream::select(cleaned, fed)
}

/// The blocking form of [`rewritten`].
///
/// # Errors
/// When the archive is damaged or refused. The output then has no lists of images, so an engine loads nothing.
pub fn rewrite(
    from: impl Read,
    to: impl Write,
    (omitted, here): (&Omitted, Option<&Piles>),
) -> io::Result<Seen> {
    let limit = HeaderLimit::default();
    let mut archive = open(limit.reader(from))?;
    build(to, |out| {
        let entries = limit.entries(archive.entries()?);
        let (described, lists) = pass(entries, out, omitted, here.is_some())?;
        finish(archive)?;
        let lacks = here.map_or(Ok(false), |here| described.check(here))?;
        for (mut header, name, list) in lists {
            header.set_size(list.len() as u64);
            out.append_data(&mut header, name, &list[..])?;
        }
        Ok(Seen {
            images: described.images().cloned().collect(),
            is_single: described.is_single(),
            paths: described.listed,
            lacks,
        })
    })
}

/// The lists of images as the engine will get them.
type Lists = Vec<(Header, PathBuf, Vec<u8>)>;

fn pass<'a, R: Read + 'a>(
    entries: impl Iterator<Item = io::Result<Entry<'a, R>>>,
    out: &mut Builder<impl Write>,
    omitted: &Omitted,
    verifies: bool,
) -> io::Result<(Described, Lists)> {
    let (mut names, mut lists) = (Names::default(), Lists::new());
    let mut described = Described::default();
    for entry in entries {
        let mut entry = entry?;
        if entry.path_bytes() != entry.header().path_bytes() {
            return Err(io::Error::other("a name in it is too long for an image"));
        }
        let kind = entry.header().entry_type();
        let name = normal(&entry.path()?)?;
        if name.as_os_str().is_empty() && kind.is_dir() {
            continue;
        }
        names.take(&name, kind)?;
        // Build a new header, so that the engine reads exactly the name that was checked here.
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(entry.header().mode()?);
        header.set_size(0);
        if is_link(kind) {
            let target = entry.link_name()?.unwrap_or_default();
            out.append_link(&mut header, &name, target)?;
            continue;
        }
        let size = entry.size();
        match name.to_str() {
            Some(MANIFEST | INDEX) if size > MAX_LIST => {
                return Err(io::Error::other("its list of images has more than 1 MiB"));
            }
            Some(MANIFEST) => {
                let list: Vec<Listed> = serde_json::from_reader(BufReader::new(entry))?;
                described.take_list(&list)?;
                lists.push((header, name, serde_json::to_vec(&list)?));
            }
            Some(INDEX) => {
                let index: Index = serde_json::from_reader(BufReader::new(entry))?;
                described.take_index(&index);
                lists.push((header, name, serde_json::to_vec(&index)?));
            }
            text if text == Some(REPOSITORIES) || omitted.has(&name) => {
                io::copy(&mut entry, &mut io::sink())?;
            }
            // Engines ignore the size of a folder, and would read its content as further entries.
            _ if kind.is_dir() => out.append_data(&mut header, &name, io::empty())?,
            _ => {
                header.set_size(size);
                let mut start = Vec::new();
                if size <= MAX_PART {
                    entry.read_to_end(&mut start)?;
                    described.take_part(&name, &start)?;
                }
                let content = start.as_slice().chain(&mut entry);
                match verifies {
                    true => drop(
                        described
                            .present
                            .insert(append_hashed(out, header, &name, content)?),
                    ),
                    false => out.append_data(&mut header, &name, content)?,
                }
            }
        }
    }
    if matches!(omitted, Omitted::AsEmpty) {
        append_empty(out, &described.listed, names)?;
    }
    Ok((described, lists))
}

fn append_empty(
    out: &mut Builder<impl Write>,
    layers: &[String],
    mut names: Names,
) -> io::Result<()> {
    for layer in layers {
        let name = normal(Path::new(layer))?;
        if !names.all.contains(&name) {
            names.take(&name, EntryType::Regular)?;
            let mut header = Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(0);
            out.append_data(&mut header, name, io::empty())?;
        }
    }
    Ok(())
}

/// Appends a file and returns its digest. A decompressor pulls the content, so the builder writes only the header.
fn append_hashed(
    out: &mut Builder<impl Write>,
    mut header: Header,
    name: &Path,
    content: impl Read,
) -> io::Result<String> {
    out.append_data(&mut header, name, io::empty())?;
    let digest = digest::copy(content, out.get_mut())?;
    let padding = header.size()?.wrapping_neg() % BLOCK;
    io::copy(&mut io::repeat(0).take(padding), out.get_mut())?;
    Ok(digest)
}

/// The name under which an engine unpacks an entry: `./a//b` is `a/b`.
fn normal(path: &Path) -> io::Result<PathBuf> {
    let mut name = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(part) => name.push(part),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir | Component::Prefix(_) => {
                let text = format!("'{}' in it leads elsewhere", path.display());
                return Err(io::Error::other(text));
            }
        }
    }
    Ok(name)
}

/// Engines write duplicate layers as links.
fn is_link(kind: EntryType) -> bool {
    kind.is_symlink() || kind.is_hard_link()
}

/// The names seen in an archive. An engine unpacks entries in order, so a link or a duplicate entry could install an
/// image list that was not checked.
#[derive(Debug, Default)]
struct Names {
    all: BTreeSet<PathBuf>,
    links: BTreeSet<PathBuf>,
}

impl Names {
    fn take(&mut self, name: &Path, kind: EntryType) -> io::Result<()> {
        let is_list = [MANIFEST, INDEX, REPOSITORIES]
            .iter()
            .any(|list| name == Path::new(list));
        let is_known = kind.is_file() || (!is_list && (kind.is_dir() || is_link(kind)));
        let mut above = name.ancestors().skip(1);
        let fault = if !is_known {
            "is no file"
        } else if above.any(|above| self.links.contains(above)) {
            "is behind a link"
        } else if !self.all.insert(name.to_owned()) && !kind.is_dir() {
            "is there twice"
        } else if self.all.len() > MAX_ENTRIES {
            "is one too many"
        } else {
            if is_link(kind) {
                self.links.insert(name.to_owned());
            }
            return Ok(());
        };
        let text = format!("'{}' in it {fault}", name.display());
        Err(io::Error::other(text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tar::Archive;

    use super::*;

    fn archive(entries: &[(&str, &[u8])]) -> Vec<u8> {
        let mut out = Builder::new(Vec::new());
        for (path, bytes) in entries {
            let mut header = Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(bytes.len() as u64);
            out.append_data(&mut header, path, *bytes).unwrap();
        }
        out.into_inner().unwrap()
    }

    async fn cleaned(archive: &[u8]) -> io::Result<Vec<u8>> {
        let pieces: Vec<io::Result<Bytes>> = archive
            .chunks(1_000)
            .map(|piece| Ok(Bytes::copy_from_slice(piece)))
            .collect();
        let (sender, _seen) = oneshot::channel();
        let pieces = stream::iter(pieces).boxed();
        let cleaned = rewritten(pieces, Omitted::nothing(), None, sender);
        let pieces: Vec<Bytes> = cleaned.try_collect().await?;
        Ok(pieces.concat())
    }

    // docs/operate/security.md: an image under another's name
    #[tokio::test]
    async fn an_image_from_elsewhere_brings_no_tags_and_all_its_layers() {
        let layer = vec![7; 300_000];
        let manifest = json!([{ "Config": "a.json", "RepoTags": ["nginx:1"], "repotags": ["nginx:2"], "Layers": ["l"] }]);
        let index = json!({ "schemaVersion": 2, "Manifests": ["nginx"], "manifests": [{
            "mediaType": "stays",
            "size": 1,
            "digest": "sha256:0",
            "annotations": { "io.containerd.image.name": "nginx:1" },
            "ANNOTATIONS": { "io.containerd.image.name": "nginx:2" },
        }] });
        let whole = archive(&[
            ("l", &layer),
            ("manifest.json", manifest.to_string().as_bytes()),
            ("repositories", b"{\"nginx\":{\"1\":\"a\"}}"),
            ("index.json", index.to_string().as_bytes()),
        ]);
        let cleaned = cleaned(&whole).await.unwrap();
        let mut archive = Archive::new(&cleaned[..]);
        let mut found = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).unwrap();
            found.push((entry.path().unwrap().display().to_string(), bytes));
        }
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["l", "manifest.json", "index.json"]);
        assert_eq!(found[0].1, layer);
        for (_, list) in &found[1..] {
            let text = std::str::from_utf8(list).unwrap();
            assert!(!text.contains("nginx"), "{text}");
        }
        assert!(found[2].1.windows(5).any(|w| w == b"stays"));
    }

    /// Builds an archive with exactly these entry names. Each file names the tag `nginx:1`, and each link points to
    /// `to`.
    fn odd(entries: &[(&str, EntryType)], to: &str) -> Vec<u8> {
        let mut out = Builder::new(Vec::new());
        for (name, kind) in entries {
            let manifest = json!([{ "Config": "a.json", "RepoTags": ["nginx:1"] }]).to_string();
            let bytes = if kind.is_file() {
                manifest.as_bytes()
            } else {
                &[]
            };
            let mut header = Header::new_gnu();
            let field = &mut header.as_gnu_mut().unwrap().name;
            field[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            if is_link(*kind) {
                header.set_link_name(to).unwrap();
            }
            header.set_mode(0o644);
            header.set_size(bytes.len() as u64);
            header.set_cksum();
            out.append(&header, bytes).unwrap();
        }
        out.into_inner().unwrap()
    }

    // docs/operate/security.md: an image under another's name
    #[tokio::test]
    async fn no_spelling_of_a_name_brings_a_tag() {
        let (file, folder, link) = (EntryType::Regular, EntryType::Directory, EntryType::Symlink);
        for name in [
            "./manifest.json",
            "/manifest.json",
            ".//manifest.json",
            "manifest.json/.",
        ] {
            let whole = odd(&[("./", folder), (name, file), ("b/", folder)], "");
            let cleaned = cleaned(&whole).await.unwrap();
            let text = String::from_utf8_lossy(&cleaned);
            assert!(text.contains("a.json") && !text.contains("nginx"), "{name}");
        }
        let refused: [&[(&str, EntryType)]; 5] = [
            &[("a/../manifest.json", file)],
            &[("a", file), ("manifest.json", link)],
            &[("a", file), ("manifest.json", EntryType::Link)],
            &[("b", link), ("b/manifest.json", file)],
            &[("a", file), ("./a", file)],
        ];
        for entries in refused {
            assert!(cleaned(&odd(entries, "a")).await.is_err(), "{entries:?}");
        }
        let twice = odd(
            &[("a/layer.tar", file), ("b/layer.tar", link)],
            "../a/layer.tar",
        );
        let cleaned = cleaned(&twice).await.unwrap();
        let mut archive = Archive::new(&cleaned[..]);
        let last = archive.entries().unwrap().last().unwrap().unwrap();
        let target = last.link_name().unwrap().unwrap();
        assert_eq!(target.to_str(), Some("../a/layer.tar"));
    }

    #[tokio::test]
    async fn an_archive_that_is_cut_or_damaged_ends_with_an_error() {
        let whole = archive(&[("l", &vec![7; 100_000])]);
        assert!(cleaned(&whole[..50_000]).await.is_err(), "cut");
        let list = archive(&[("manifest.json", b"no list")]);
        assert!(cleaned(&list).await.is_err(), "damaged");
    }

    /// Uploads an image in Docker's layout and in OCI's, and returns for each whether it lacks layers.
    fn upload(config: &str, layers: [&[u8]; 2], here: &Piles) -> [Option<bool>; 2] {
        let hash = |text: &str| digest::of(text.as_bytes()).unwrap();
        let manifest = json!({ "config": { "digest": hash(config) } }).to_string();
        let image = json!({ "mediaType": "m", "size": 1, "digest": hash(&manifest) });
        let index = json!({ "schemaVersion": 2, "manifests": [image] });
        let list = json!([{ "Config": "c", "Layers": ["1", "2"] }]);
        [(MANIFEST, list, ""), (INDEX, index, &manifest)].map(|(name, list, manifest)| {
            let whole = archive(&[
                (name, list.to_string().as_bytes()),
                ("c", config.as_bytes()),
                ("m", manifest.as_bytes()),
                ("1", layers[0]),
                ("2", layers[1]),
            ]);
            let (mut checked, mut plain) = (Vec::new(), Vec::new());
            let seen = rewrite(&whole[..], &mut checked, (&Omitted::nothing(), Some(here)));
            rewrite(&whole[..], &mut plain, (&Omitted::nothing(), None)).unwrap();
            match seen {
                Ok(_) => assert_eq!(checked, plain),
                Err(_) => assert!(!String::from_utf8_lossy(&checked).contains(name)),
            }
            seen.ok().map(|seen| seen.lacks)
        })
    }

    // docs/operate/security.md: layers of private images by their digests
    #[test]
    fn an_archive_may_lack_only_layers_that_are_here() {
        let layers = [b"a", b"b"].map(|layer| digest::of(&layer[..]).unwrap());
        let rootfs = json!({ "diff_ids": layers });
        let config = json!({ "rootfs": rootfs }).to_string();
        let (nothing, mut lower) = (Piles::default(), Piles::default());
        lower.add(&layers[..1]);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(b"a").unwrap();
        let (gzip, zstd) = (
            gzip.finish().unwrap(),
            zstd::encode_all(&b"b"[..], 1).unwrap(),
        );
        assert_eq!(upload(&config, [b"a", b"b"], &nothing), [Some(false); 2]);
        assert_eq!(upload(&config, [&gzip, &zstd], &nothing), [Some(false); 2]);
        assert_eq!(upload(&config, [b"", b"b"], &lower), [Some(true); 2]);
        assert_eq!(upload(&config, [b"", b"b"], &nothing), [None; 2]);
        assert_eq!(upload(&config, [b"a", b""], &lower), [None; 2]);
        for hidden in [
            format!(" {config}"),
            config.replace("rootfs", "RootFS"),
            config.replace("diff_ids", "diff_id\u{17f}"),
            format!(r#"{{"rootfs":{rootfs},"rootfs":{{}}}}"#),
            format!("{config}{}", " ".repeat(1 << 20)),
        ] {
            assert_eq!(
                upload(&hidden, [b"", b""], &nothing),
                [None; 2],
                "{hidden:.200}"
            );
        }
    }

    // docs/operate/security.md: an image under another's name
    #[tokio::test]
    async fn a_folder_hides_no_entries() {
        let hidden = odd(&[(MANIFEST, EntryType::Regular)], "");
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Directory);
        header.set_mode(0o755);
        header.set_size(hidden.len() as u64);
        let mut out = Builder::new(Vec::new());
        out.append_data(&mut header, "a", &hidden[..]).unwrap();
        let cleaned = cleaned(&out.into_inner().unwrap()).await.unwrap();
        assert!(!String::from_utf8_lossy(&cleaned).contains("nginx"));
    }

    // docs/operate/security.md: small input, much work
    #[test]
    fn an_endless_name_is_refused() {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::GNULongName);
        header.set_size(1 << 28);
        header.set_cksum();
        let from = header.as_bytes().chain(io::repeat(b'a'));
        let error = rewrite(from, io::sink(), (&Omitted::nothing(), None)).unwrap_err();
        assert!(error.to_string().contains("8 MiB of headers"), "{error}");
    }

    #[test]
    fn an_empty_file_can_stand_for_an_omitted_layer() {
        let list = json!([{ "Config": "c", "Layers": ["1", "2", "1"] }]).to_string();
        let (sent, mut filled) = (
            archive(&[(MANIFEST, list.as_bytes()), ("2", b"new")]),
            Vec::new(),
        );
        rewrite(&sent[..], &mut filled, (&Omitted::AsEmpty, None)).unwrap();
        let mut filled = Archive::new(&filled[..]);
        let entries = filled.entries().unwrap().flatten();
        let found = entries.map(|entry| {
            format!(
                "{} {}",
                entry.path().unwrap().display(),
                entry.size().min(9)
            )
        });
        assert_eq!(Vec::from_iter(found), ["2 3", "1 0", "manifest.json 9"]);
    }
}
