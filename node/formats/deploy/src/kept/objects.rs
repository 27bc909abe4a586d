//! Merges the objects of manifests that several nodes have stored at the same time.
//!
//! The stored files are an observed-remove set of YAML documents, one for each object. A version records which write has
//! added each document, and which writes it knows. So the daemon merges without parsing; two documents of one object both
//! stay, and the reader of manifests chooses.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_state::model::ContentId;
use serde::{Deserialize, Serialize};

use super::{File, Kept};

/// The names and texts of files.
type Texts = Vec<(String, String)>;

/// A node, and a number that grows with each of its writes.
type Write = (String, u64);

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Additions {
    /// The newest known write of each node.
    known: BTreeMap<String, u64>,
    /// By the hash of a document. Several nodes may have added the same one.
    writes: BTreeMap<String, Vec<Write>>,
}

impl Additions {
    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    fn knows(&self, (node, number): &Write) -> bool {
        self.known.get(node).is_some_and(|known| known >= number)
    }

    fn of(&self, hash: &str) -> &[Write] {
        self.writes.get(hash).map_or(&[], Vec::as_slice)
    }
}

/// Reading and storing a document again may drop empty lines at its end.
fn hash(document: &str) -> String {
    let mut hash = ContentId::of(document.trim_end().as_bytes()).to_string();
    hash.truncate(16);
    hash
}

fn documents(text: &str) -> impl Iterator<Item = &str> {
    let text = text.strip_prefix("---\n").unwrap_or(text);
    text.split("\n---\n")
        .filter(|document| !document.is_empty())
}

/// The documents of these versions that none of them has removed, each with its file and its writes.
fn surviving(versions: &[&Kept]) -> Vec<(String, String, Vec<Write>)> {
    let texts = Vec::from_iter(versions.iter().map(|version| version.texts()));
    let hashes = Vec::from_iter(texts.iter().map(|texts| {
        let all = texts.iter().flat_map(|(_, text)| documents(text));
        BTreeSet::from_iter(all.map(hash))
    }));
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    for (file, text) in texts.iter().flatten() {
        for document in documents(text).filter(|document| seen.insert(hash(document))) {
            let hash = hash(document);
            let all = || versions.iter().map(|version| &version.additions);
            let is_removed =
                |write: &Write| all().any(|one| one.knows(write) && !one.of(&hash).contains(write));
            let mut writes = Vec::from_iter(all().flat_map(|one| one.of(&hash)).cloned());
            writes.retain(|write| !is_removed(write));
            writes.sort();
            writes.dedup();
            // A document from before these records has no write, and every version has known it.
            if !writes.is_empty() || hashes.iter().all(|hashes| hashes.contains(&hash)) {
                found.push((file.clone(), document.to_owned(), writes));
            }
        }
    }
    found
}

impl Kept {
    /// The names and texts of the manifests.
    pub fn texts(&self) -> Texts {
        let named = |path: &Path| Some((self.name_of(path), self.text(path)?.to_owned()));
        self.compose.iter().filter_map(|path| named(path)).collect()
    }

    /// The same version with other manifests.
    #[must_use]
    pub fn with_texts(&self, texts: Texts) -> Self {
        let files = texts
            .into_iter()
            .map(|(name, text)| (self.folder().join(name), File::new(text.into_bytes())));
        let files = BTreeMap::from_iter(files);
        Self {
            compose: files.keys().cloned().collect(),
            files,
            ..self.clone()
        }
    }

    /// The objects of concurrent versions, each as a file of its own. Those of the first version come first.
    pub fn merged(versions: &[&Self]) -> Texts {
        let all = surviving(versions).into_iter();
        all.map(|(file, document, _)| {
            (
                file,
                format!(
                    "---\n{}\n",
                    document.strip_suffix('\n').unwrap_or(&document)
                ),
            )
        })
        .collect()
    }

    /// Records in packed files that they replace these versions, and that `node` adds their other documents at `now`.
    pub fn following(packed: &[u8], versions: &[&Self], node: &str, now: u64) -> Option<Vec<u8>> {
        let mut new = Self::unpack(packed)?;
        let mut known = BTreeMap::<String, u64>::new();
        for (node, number) in versions.iter().flat_map(|version| &version.additions.known) {
            let newest = known.entry(node.clone()).or_default();
            *newest = (*newest).max(*number);
        }
        // The time keeps the numbers growing when a project is removed and deployed again.
        let number = known
            .get(node)
            .map_or(now, |last| now.max(last.saturating_add(1)));
        let earlier = surviving(versions).into_iter();
        let earlier =
            BTreeMap::from_iter(earlier.map(|(_, document, writes)| (hash(&document), writes)));
        let mut writes = BTreeMap::new();
        for hash in new
            .texts()
            .iter()
            .flat_map(|(_, text)| documents(text))
            .map(hash)
        {
            let own = earlier.get(&hash).cloned().unwrap_or_else(|| {
                known.insert(node.to_owned(), number);
                vec![(node.to_owned(), number)]
            });
            writes.insert(hash, own);
        }
        new.additions = Additions { known, writes };
        new.pack()
    }
}
