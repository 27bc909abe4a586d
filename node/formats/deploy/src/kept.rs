//! A project's files as stored in the cluster, so that users can open them on any node, edit them, and deploy them
//! again with the same meaning.

mod edit;
mod found;
mod objects;
mod passwords;
mod secrets;
mod versions;

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use dunlin_api::{DeployRequest, Snapshot, StoredFile};
use dunlin_compose::{
    Packed, PackedFiles, Project, ProjectItem, RegularFile, Sources, Withheld, read_variables,
    write_variables,
};
use dunlin_state::model::{ItemKind, MAX_ITEM_BYTES, ProjectFiles, ProjectKey, ServiceKey};
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use serde::{Deserialize, Serialize};

use crate::ownership::checkouts;
use crate::{Built, Facts, FileRecord, Listing, OnDisk, Options, PROJECT_LABEL};

pub use edit::Editable;
pub use found::{Earlier, Found};
pub use secrets::KeptSecret;
pub use versions::{Marks, Versions, mark};

/// Limit in bytes for all files, uncompressed.
const MAX_BYTES: u64 = 4 << 20;

/// The pseudo-file with the environment variables that the project was deployed with. No host has a file of this name.
const ENVIRONMENT: &str = StoredFile::SHELL;

/// The mode for files with irrelevant permissions.
const MODE: u32 = 0o644;

/// The files of a project, and the options of its deploy. Without `Debug`, since they may hold passwords.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Kept {
    /// The Compose files; later ones override earlier ones. Empty if the project's files are too large to keep.
    pub compose: Vec<PathBuf>,
    pub env_files: Vec<PathBuf>,
    /// Set if the caller gave it outside the files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The deploying user's home directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<PathBuf>,
    files: BTreeMap<PathBuf, File>,
    /// The images that were built for these files.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub built: BTreeMap<ServiceKey, Built>,
    /// See [`Facts::delivered`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub delivered: BTreeMap<String, String>,
    /// See [`Facts::is_detached`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_detached: bool,
    #[serde(skip_serializing_if = "crate::Adaptation::is_empty")]
    pub adaptation: crate::Adaptation,
    /// The files of the checkout, which an edit of the stored ones does not change.
    #[serde(skip_serializing_if = "Option::is_none")]
    record: Option<FileRecord>,
    version: versions::Version,
    #[serde(skip_serializing_if = "objects::Additions::is_empty")]
    additions: objects::Additions,
    /// Newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Kept>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct File {
    content: Content,
    /// Its permission bits, user and group.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    access: Option<(u32, u32, u32)>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Content {
    Text(String),
    Bytes(Vec<u8>),
}

impl File {
    fn new(bytes: Vec<u8>) -> Self {
        let content = match String::from_utf8(bytes) {
            Ok(text) => Content::Text(text),
            Err(error) => Content::Bytes(error.into_bytes()),
        };
        Self {
            content,
            access: None,
        }
    }

    fn bytes(&self) -> Vec<u8> {
        match &self.content {
            Content::Text(text) => text.clone().into_bytes(),
            Content::Bytes(bytes) => bytes.clone(),
        }
    }
}

impl Kept {
    /// Limit in bytes for the compressed files of all versions.
    pub const MAX_PACKED: usize = MAX_ITEM_BYTES * ProjectFiles::MAX_PARTS;

    /// A project that consists of a single Compose file.
    pub fn of_text(path: &Path, text: &str) -> Self {
        let file = File::new(text.as_bytes().to_vec());
        Self {
            compose: vec![path.to_path_buf()],
            files: BTreeMap::from([(path.to_path_buf(), file)]),
            ..Self::default()
        }
    }

    /// Collects the source files of `project`, and the bind-mounted files that `decided` uploads.
    fn of(project: &Project, decided: &Project, facts: &Facts) -> Self {
        let sources = &project.sources;
        let read = sources.files.iter();
        let mut files: BTreeMap<PathBuf, File> = read
            .map(|(path, bytes)| (path.clone(), File::new(bytes.clone())))
            .collect();
        for (path, found) in &facts.paths {
            if let OnDisk::File(file) = found
                && mounts(decided, path, |source| facts.local(source))
                    < mounts(project, path, |source| source)
            {
                let access = Some((file.mode, file.uid, file.gid));
                let content = File::new(file.bytes.clone()).content;
                files.insert(PathBuf::from(path), File { content, access });
            }
        }
        let mut env_files = sources.env_files.clone();
        if !sources.variables.is_empty() {
            let text = write_variables(&sources.variables);
            let path = PathBuf::from(ENVIRONMENT);
            files.insert(path.clone(), File::new(text.into_bytes()));
            // Add the file first, because files refer to earlier variables, and last, because the last value wins.
            env_files.retain(|file| *file != path);
            env_files.insert(0, path.clone());
            env_files.push(path);
        }
        Self {
            compose: sources.compose.clone(),
            env_files,
            project: sources.project.clone(),
            namespace: sources.namespace.clone(),
            home: facts.home.clone(),
            files,
            built: facts
                .built
                .iter()
                .map(|(key, built)| (key.clone(), built.lasting()))
                .collect(),
            delivered: decided
                .services
                .iter()
                .flat_map(|one| &one.spec.policy.mounts)
                .flat_map(|record| record.delivered.clone())
                .collect(),
            is_detached: facts.is_detached,
            adaptation: facts.adaptation.clone(),
            ..Self::default()
        }
    }

    /// Decodes the files that [`item`] has packed.
    pub fn unpack(bytes: &[u8]) -> Option<Self> {
        let mut text = Vec::new();
        let mut unpacked = ZlibDecoder::new(bytes).take(MAX_BYTES);
        unpacked.read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    }

    fn pack(&self) -> Option<Vec<u8>> {
        let text = serde_json::to_vec(self).ok()?;
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&text).ok()?;
        let packed = encoder.finish().ok()?;
        (text.len() as u64 <= MAX_BYTES && packed.len() <= Self::MAX_PACKED).then_some(packed)
    }

    /// Which files and profiles the deploy had. Without a stored record, the stored files show most of that.
    pub fn file_record(&self) -> Option<FileRecord> {
        if self.record.is_some() || self.is_detached || self.compose.is_empty() {
            return self.record.clone();
        }
        let is_real = |path: &&PathBuf| {
            *path != Path::new(ENVIRONMENT) && *path != Path::new(Withheld::APART)
        };
        let shell = self.text(Path::new(ENVIRONMENT)).unwrap_or_default();
        let profiles = shell
            .lines()
            .find(|line| line.starts_with(crate::file_list::PROFILES));
        let files = self.files.iter();
        let sources = Sources {
            compose: self.compose.clone(),
            env_files: self.env_files.iter().filter(is_real).cloned().collect(),
            files: files
                .map(|(path, file)| (path.clone(), file.bytes()))
                .collect(),
            variables: profiles
                .and_then(|line| read_variables(line).ok())
                .unwrap_or_default(),
            ..Sources::default()
        };
        Some(FileRecord::of(&sources, &Listing::default()))
    }

    /// Records in packed files that a confined `author` has written them, whatever they say themselves. `before` is the
    /// record that they replace.
    pub fn attributed(packed: Vec<u8>, author: &str, before: Option<&FileRecord>) -> Vec<u8> {
        let Some(mut kept) = Self::unpack(&packed) else {
            return packed;
        };
        kept.earlier.clear();
        kept.record = kept.file_record();
        if let Some(record) = &mut kept.record {
            record.attribute(author, before);
        }
        let without_files = Self {
            record: kept.record.clone(),
            version: kept.version.clone(),
            ..Self::default()
        };
        kept.pack()
            .or_else(|| kept.without_values().pack())
            .or_else(|| without_files.pack())
            .unwrap_or_default()
    }

    pub fn text(&self, path: &Path) -> Option<&str> {
        match &self.files.get(path)?.content {
            Content::Text(text) => Some(text),
            Content::Bytes(_) => None,
        }
    }

    /// A mounted file keeps its permissions.
    fn write(&mut self, path: &Path, text: &str) {
        let access = self.files.get(path).and_then(|file| file.access);
        self.files.insert(
            path.to_path_buf(),
            File {
                access,
                ..File::new(text.into())
            },
        );
    }

    pub fn insert(&mut self, path: PathBuf, bytes: Vec<u8>, mode: u32) {
        self.files.insert(
            path,
            File {
                access: Some((mode, 0, 0)),
                ..File::new(bytes)
            },
        );
    }

    /// The folder of the first Compose file.
    pub fn folder(&self) -> &Path {
        self.compose
            .first()
            .and_then(|path| path.parent())
            .unwrap_or(Path::new("/"))
    }

    /// Moves the files from the folder `from` to the project's [managed home](ProjectKey::managed_home).
    pub fn detach(&mut self, from: &Path, project: &ProjectKey) {
        let to = project.managed_home();
        let moved = |path: &PathBuf| {
            path.strip_prefix(from)
                .map_or_else(|_outside| path.clone(), |rest| to.join(rest))
        };
        self.files = self
            .files
            .iter()
            .map(|(path, file)| (moved(path), file.clone()))
            .collect();
        for path in self.compose.iter_mut().chain(&mut self.env_files) {
            *path = moved(path);
        }
        self.home = to.parent().map(Path::to_path_buf);
        self.project = Some(project.name.clone());
        self.is_detached = true;
    }

    /// The files at their original paths.
    pub fn files(&self) -> PackedFiles {
        let mut files = PackedFiles::stored();
        for (path, file) in &self.files {
            let (mode, uid, gid) = file.access.unwrap_or((MODE, 0, 0));
            let file = RegularFile {
                bytes: file.bytes(),
                mode,
                uid,
                gid,
            };
            files.insert(path, Packed::File(file));
        }
        files
    }
}

/// The secret with the files of a project; `None` for a project that was parsed from a string.
pub(crate) fn item<'a>(
    project: &Project,
    record: Option<FileRecord>,
    decided: &Project,
    (options, facts): (&Options, &Facts),
    (request, snapshot): (&DeployRequest, &Snapshot),
    removes: impl Iterator<Item = &'a ServiceKey>,
) -> Option<ProjectItem> {
    if project.sources.compose.is_empty() {
        return None;
    }
    let key = ProjectKey::new(&decided.namespace, &decided.name).ok()?;
    let mut version = versions::Version::of(&key, request, snapshot);
    version.removes.extend(removes.cloned());
    let mut kept = Kept {
        record: record.clone(),
        version: version.clone(),
        ..Kept::of(project, decided, facts)
    };
    kept.version.secrets = secrets::of(decided, (options, facts), snapshot);
    let mut labels = BTreeMap::from([(PROJECT_LABEL.to_owned(), decided.name.clone())]);
    labels.extend(checkouts::labels(
        project,
        &options.checkout,
        facts,
        snapshot,
    ));
    let packed = kept
        .pack()
        .or_else(|| kept.without_values().pack())
        .or_else(|| {
            let omitted = crate::manifests::stored::OMITTED_LABEL;
            labels.insert(omitted.to_owned(), "true".to_owned());
            Kept {
                record,
                version,
                ..Kept::default()
            }
            .pack()
        });
    if project.origin.is_manifests {
        labels.insert(
            ProjectFiles::OBJECTS_LABEL.to_owned(),
            ProjectFiles::FIRST_PART.to_owned(),
        );
    }
    if project.origin.has_persistent_volumes {
        labels.insert(
            crate::manifests::stored::VOLUMES_LABEL.to_owned(),
            "true".to_owned(),
        );
    }
    Some(ProjectItem {
        kind: ItemKind::Secret,
        key: ProjectFiles::key(&decided.namespace, &decided.name)?,
        value: packed?,
        labels,
    })
}

/// How many services mount this path of a host.
fn mounts<'a>(project: &'a Project, path: &str, local: impl Fn(&'a str) -> &'a str) -> usize {
    let mounts = project.services.iter().flat_map(|s| &s.spec.volumes);
    mounts
        .filter(|mount| mount.kind().is_bind() && local(&mount.source) == path)
        .count()
}

#[cfg(test)]
mod tests {
    use dunlin_api::{ImageContent, Snapshot};
    use dunlin_compose::{Asked, find_files, load, load_from};

    use super::*;
    use crate::tests::{known_service, node};
    use crate::{Deployment, Options, Undecided, decide};

    fn deploy(project: &Project, mut facts: Facts, snapshot: &Snapshot) -> Deployment {
        loop {
            match decide(project, &Options::default(), &facts, snapshot) {
                Ok(deployment) => return deployment,
                Err(Undecided::Images(lookup)) => {
                    let answers = lookup.questions.into_iter();
                    let answers = answers.map(|question| (question, Some(ImageContent::default())));
                    facts.images.extend(answers);
                }
                Err(other) => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn kept_files_mean_the_same_elsewhere() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for (name, text) in [
            (".env", "TAG=$RELEASE\n"),
            ("web.env", "A=1\n"),
            ("site.conf", "listen 80\n"),
            (
                "compose.yaml",
                "name: shop # ours\nservices:\n  web:\n    image: 'web:$TAG'\n    env_file: web.env\n    \
                 environment: {ODD: $ODD}\n    volumes: ['./site.conf:/etc/site.conf:ro', './data:/data']\n",
            ),
        ] {
            std::fs::write(path(name), text).unwrap();
        }
        let odd = "a\"b\\ $TAG 'c'\nd\\";
        let environment = [("RELEASE", "7"), ("ODD", odd)];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let environment = BTreeMap::from(environment);
        let compose = find_files(folder.path(), &[], &environment);
        let project = load(&compose, &Asked::default(), &environment).unwrap();
        assert_eq!(project.services[0].spec.environment["ODD"], odd);
        let conf = path("site.conf").to_string_lossy().into_owned();
        let file = RegularFile {
            bytes: b"listen 80\n".to_vec(),
            mode: 0o644,
            ..RegularFile::default()
        };
        let facts = Facts {
            is_node: false,
            paths: BTreeMap::from([(conf, OnDisk::File(file))]),
            ..Facts::default()
        };
        let cluster = Snapshot {
            nodes: vec![node("n1"), node("n2")],
            ..Snapshot::default()
        };
        let first = deploy(&project, facts, &cluster);
        let item = first.files.unwrap();
        assert_eq!(item.key.to_string(), "shop/compose.shop");

        let kept = Kept::unpack(&item.value).unwrap();
        assert!(kept.text(&kept.compose[0]).unwrap().contains("# ours"));
        let files = kept.files();
        let asked = Asked {
            env_files: &kept.env_files,
            ..Asked::default()
        };
        let again = load_from(&files, &kept.compose, &asked, &BTreeMap::new()).unwrap();
        let mounts = again.services[0].spec.volumes.iter();
        let paths = mounts.filter_map(|mount| match files.get(Path::new(&mount.source))? {
            Packed::File(file) => Some((mount.source.clone(), OnDisk::File(file.clone()))),
            _ => None,
        });
        let facts = Facts {
            is_kept: true,
            record_of_kept: kept.file_record(),
            paths: paths.collect(),
            ..Facts::default()
        };
        let mut then = cluster;
        let service = &first.request.services[0];
        let known = known_service(&service.service.to_string(), service.spec.clone());
        then.services.push(known);
        let second = deploy(&again, facts, &then);
        assert_eq!(second.request.services, first.request.services);
        let mut again = Kept::unpack(&second.files.unwrap().value).unwrap();
        assert_eq!(again.version.found.take().unwrap().marks.len(), 1);
        assert!(again == kept, "kept once more, it is the same");
    }

    #[test]
    fn files_that_are_stored_without_a_record_give_one() {
        let stored = serde_json::json!({
            "compose": ["/srv/shop/compose.yaml", "/srv/shop/ops/staging.yaml"],
            "env_files": [ENVIRONMENT, "/srv/shop/staging.env", "/etc/shop.env", ENVIRONMENT],
            "files": {ENVIRONMENT: {"content": "A=\"1\"\nCOMPOSE_PROFILES=\"mail,debug\"\n"}},
        });
        let kept: Kept = serde_json::from_value(stored).unwrap();
        let list = kept.file_record().unwrap().list;
        assert_eq!(list.compose, ["compose.yaml", "ops/staging.yaml"]);
        assert_eq!(list.env_files, ["staging.env", "/etc/shop.env"]);
        assert_eq!(list.profiles, ["mail", "debug"]);
        assert_eq!(list.folder, "/srv/shop");
    }

    #[test]
    fn too_much_is_not_kept() {
        let mut noise = 1u64;
        let long = (0..Kept::MAX_PACKED / 2).map(|_| {
            noise = noise
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            char::from(b'a' + (noise >> 60) as u8).to_string() + &(noise >> 40).to_string()
        });
        let kept = Kept::of_text(Path::new("/compose.yaml"), &long.collect::<String>());
        assert_eq!(kept.pack(), None);
        assert!(Kept::unpack(b"no such thing").is_none());
    }
}
