//! The files of a project as uploaded, and the choice of its Compose file.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use dunlin_api::{DeployRequest, ErrorBody, ErrorCode, FileFault, ProjectQuery, Snapshot};
use dunlin_base::Failure;
use dunlin_compose as compose;
use dunlin_compose::{
    Asked, Choice, ComposeError, Packed, PackedFiles, Project, RegularFile, Withheld,
};
use dunlin_deploy::{Editable, Facts, Kept, Listing, OnDisk, Refusal};
use dunlin_kubernetes::{Given, Stored};
use dunlin_state::model::{CheckoutPath, MAX_LARGE_ITEM_BYTES, SentFolder, Tracking};
use dunlin_storage::archive::{explain, finish, open};
use tar::{Entry, EntryType};

use super::detached;

/// The placeholder directory for files that are uploaded without one. No host has this path, so it cannot refer to a
/// host's files.
pub(super) const NOWHERE: &str = "/<archive>";

/// Maximum entries in an archive.
const MAX_ENTRIES: usize = 10_000;

/// A project's files and the request's options.
pub(super) struct Sent {
    files: PackedFiles,
    withheld: Withheld,
    /// `None` for an archive.
    kept: Option<Kept>,
    /// Whether the files are a stored version without changes.
    is_unedited: bool,
    /// The Compose files and env files, if the request names them.
    compose: Vec<PathBuf>,
    env_files: Vec<PathBuf>,
    /// Additional facts about the project's origin.
    facts: Facts,
    asked: ProjectQuery,
}

impl Sent {
    /// Reads an archive. `is_local` says whether the client is on this host.
    pub(super) fn unpack(
        bytes: &[u8],
        asked: &ProjectQuery,
        is_local: bool,
    ) -> Result<Self, Failure> {
        let root = Path::new(asked.directory.as_deref().unwrap_or(NOWHERE));
        if !root.is_absolute() {
            let text = format!("directory={} is not an absolute path", root.display());
            return Err(Failure::new(ErrorCode::BadRequest, text));
        }
        let entries = entries(bytes)?;
        let mut files = PackedFiles::new(root.join(top(&entries)));
        for (name, packed) in entries {
            files.insert(&root.join(name), packed);
        }
        let paths = |list| split(list).map(PathBuf::from).collect();
        Ok(Self {
            compose: paths(&asked.file),
            env_files: paths(&asked.env_file),
            facts: Facts {
                is_node: is_local && asked.directory.is_some(),
                node_has_directory: asked.directory.is_some(),
                ..Facts::default()
            },
            files,
            withheld: Withheld::default(),
            kept: None,
            is_unedited: false,
            asked: asked.clone(),
        })
    }

    /// Uses files in the form in which the cluster stores them. The request's options override the stored ones.
    pub(super) fn kept(Editable { kept, withheld, .. }: Editable, asked: &ProjectQuery) -> Self {
        let files = kept.files();
        let record_of_kept = kept.file_record();
        let asked = asked.clone();
        Self {
            files,
            withheld,
            kept: Some(kept.clone()),
            is_unedited: false,
            compose: kept.compose,
            env_files: kept.env_files,
            facts: Facts {
                is_kept: true,
                record_of_kept,
                home: kept.home,
                built: kept.built,
                delivered: kept.delivered,
                is_detached: kept.is_detached,
                adaptation: kept.adaptation,
                ..Facts::default()
            },
            asked: ProjectQuery {
                project_name: asked.project_name.or(kept.project),
                namespace: asked.namespace.or(kept.namespace),
                ..asked
            },
        }
    }

    /// Like [`Self::kept`], for a version that the cluster has accepted before.
    pub(super) fn unedited(files: Editable, asked: &ProjectQuery) -> Self {
        Self {
            is_unedited: true,
            ..Self::kept(files, asked)
        }
    }

    /// Like [`Self::kept`], for the files of a commit.
    pub(super) fn committed(kept: Kept, asked: &ProjectQuery) -> Self {
        let mut sent = Self::kept(Editable::new(kept), asked);
        sent.facts.is_commit = true;
        sent
    }

    pub(super) fn listing(&self) -> Listing {
        Listing {
            is_found: Some(self.asked.file.is_none()),
            drops_profiles: true,
            ..Listing::default()
        }
    }

    /// The request's options.
    pub(super) fn asked(&self) -> &ProjectQuery {
        &self.asked
    }

    /// Reads the project, with its services in this namespace if one is given.
    pub(super) fn read(&self, namespace: Option<&str>) -> Result<Project, Failure> {
        let profiles = self.asked.profile.iter();
        let variables = profiles.map(|names| ("COMPOSE_PROFILES".to_owned(), names.clone()));
        let variables: BTreeMap<String, String> = variables.collect();
        let files = match self.compose.is_empty() {
            true => compose::find_files_in(&self.files, Path::new(""), &self.env_files, &variables),
            false => self.compose.clone(),
        };
        if files.is_empty() {
            let failure = Failure::new(ErrorCode::BadRequest, "the archive has no Compose file");
            let hint = "pack compose.yaml, or name another file with `file=NAME`";
            return Err(Failure(failure.0.with_hint(hint)));
        }
        let choice = self.choice();
        let asked = Asked {
            project: self.asked.project_name.as_deref(),
            namespace,
            env_files: &self.env_files,
            choice: choice.as_ref(),
            is_look: false,
        };
        let project = match dunlin_kubernetes::are_manifests(&self.files, &files) {
            true if self.is_unedited => dunlin_kubernetes::load_stored(&self.files, &files, &asked),
            true => dunlin_kubernetes::load(
                &self.files,
                &files,
                &asked,
                &Vec::from_iter(split(&self.asked.skip).map(str::to_owned)),
            ),
            false => self.withheld.load(&self.files, &files, &asked, &variables),
        };
        if let Some(kept) = &self.kept {
            let mut project = project.map_err(|faults| detached::refused(faults, kept))?;
            detached::mount_files(&mut project, kept, &self.files)?;
            kept.adaptation.apply(&mut project);
            return Ok(project);
        }
        let project = project.map_err(|faults| refused(&faults))?;
        self.check_name(&project)?;
        // Above the placeholder, `..` and `../..` would be the same directory.
        if self.asked.directory.is_none()
            && project
                .origin
                .relative
                .iter()
                .any(|path| !path.starts_with(NOWHERE))
        {
            let failure = Failure::new(
                ErrorCode::BadRequest,
                "a relative mount leads out of the archive, and the request names no home; nothing was changed",
            );
            return Err(Failure(failure.0.with_hint(
                "add `directory=/PATH` to the request, the folder on the node that `.` means",
            )));
        }
        Ok(project)
    }

    /// Reads uploaded manifests together with the stored objects of their project. `None` for other files, which are the
    /// whole project.
    pub(super) fn merged(
        &self,
        stored: impl FnOnce(&Given) -> Result<Option<Stored>, Failure>,
    ) -> Result<Option<Project>, Failure> {
        let paths = match self.compose.is_empty() {
            true => compose::find_files_in(
                &self.files,
                Path::new(""),
                &self.env_files,
                &BTreeMap::new(),
            ),
            false => self.compose.clone(),
        };
        if self.kept.is_some() || !dunlin_kubernetes::are_manifests(&self.files, &paths) {
            return Ok(None);
        }
        let asked = Asked {
            project: self.asked.project_name.as_deref(),
            namespace: self.asked.namespace.as_deref(),
            ..Asked::default()
        };
        let skip = Vec::from_iter(split(&self.asked.skip).map(str::to_owned));
        let Some(given) = Given::read(&self.files, &paths, &asked, &skip) else {
            return Ok(None);
        };
        let Some(stored) = stored(&given)? else {
            return Ok(None);
        };
        let project = given
            .apply(
                &self.files,
                &paths,
                &skip,
                &stored,
                self.asked.remove_orphans,
            )
            .map_err(|faults| refused(&faults))?;
        self.check_name(&project)?;
        Ok(Some(project))
    }

    /// The selected services; `None` for all.
    pub(super) fn choice(&self) -> Option<Choice> {
        self.asked.only.as_ref().map(|_| Choice {
            names: split(&self.asked.only).map(str::to_owned).collect(),
            with_needed: !self.asked.no_deps,
        })
    }

    /// Refuses a project that would get its name from the placeholder directory.
    fn check_name(&self, project: &Project) -> Result<(), Failure> {
        let directory = project.origin.directory.as_deref();
        if !project.origin.is_of_folder || directory != Some(Path::new(NOWHERE)) {
            return Ok(());
        }
        let failure = Failure::new(ErrorCode::BadRequest, "the project has no name");
        let hint =
            "write `name: NAME` into the Compose file, or add `project_name=NAME` to the request";
        Err(Failure(failure.0.with_hint(hint)))
    }

    /// Collects facts about the paths that the project bind-mounts.
    pub(super) fn facts(&self, project: &Project) -> Facts {
        let mounts = project.services.iter().flat_map(|s| &s.spec.volumes);
        let sources = mounts
            .filter(|mount| mount.kind().is_bind())
            .map(|m| &m.source);
        let paths = sources.filter_map(|path| Some((path.clone(), self.at(path)?)));
        Facts {
            paths: paths.collect(),
            checkouts: project
                .origin
                .relative
                .iter()
                .filter_map(|path| Some((path.clone(), self.folder(Path::new(path))?)))
                .collect(),
            ..self.facts.clone()
        }
    }

    /// The files of a folder of the archive. Stored files have only the parts of a folder that were read.
    fn folder(&self, path: &Path) -> Option<CheckoutPath> {
        let mut folder = SentFolder::default();
        for (inner, packed) in self.files.below(path).filter(|_| self.kept.is_none()) {
            let name = inner.strip_prefix(path).ok()?.to_str()?.to_owned();
            match packed {
                Packed::File(file) => folder.add(
                    name,
                    file.bytes.clone(),
                    (file.mode, file.uid, file.gid),
                    Tracking::Untracked,
                ),
                Packed::Folder => {}
                Packed::TooLarge | Packed::Other => return None,
            }
        }
        Some(CheckoutPath {
            folder: Some(folder),
            ..CheckoutPath::default()
        })
    }

    fn at(&self, path: &str) -> Option<OnDisk> {
        let Some(packed) = self.files.get(Path::new(path)) else {
            // No file of this host is read, and only its own users learn whether one exists.
            let is_missing =
                self.facts.is_node && matches!(Path::new(path).try_exists(), Ok(false));
            let is_own = self.facts.is_detached
                && self
                    .facts
                    .home
                    .iter()
                    .any(|home| Path::new(path).starts_with(home));
            return (is_missing || is_own).then_some(OnDisk::Missing);
        };
        Some(match packed {
            Packed::File(file) if file.bytes.len() <= MAX_LARGE_ITEM_BYTES => {
                OnDisk::File(file.clone())
            }
            Packed::File(_) | Packed::TooLarge => OnDisk::LargeFile,
            Packed::Folder => OnDisk::Folder,
            Packed::Other => OnDisk::Other,
        })
    }

    /// Words a refusal for a user who sees the project's files, but no folder and no command line.
    pub(super) fn explain(&self, refusal: &Refusal) -> Failure {
        match &self.kept {
            Some(kept) if !refusal.missing.is_empty() => detached::lacking(&refusal.missing, kept),
            _ => super::planner::refused(refusal),
        }
    }

    /// Refuses services that would bind-mount a path that exists only among these files.
    pub(super) fn check_paths(
        &self,
        request: &DeployRequest,
        snapshot: &Snapshot,
    ) -> Result<(), Failure> {
        if let Some(kept) = self.kept.as_ref().filter(|kept| kept.is_detached) {
            return detached::check_mounts(request, snapshot, kept, &self.files);
        }
        Ok(())
    }
}

/// Splits a comma-separated parameter.
fn split(list: &Option<String>) -> impl Iterator<Item = &str> {
    let parts = list.iter().flat_map(|list| list.split(','));
    parts.filter(|part| !part.is_empty())
}

/// The top-level folder, if all entries are inside one; otherwise an empty path.
fn top(entries: &BTreeMap<PathBuf, Packed>) -> PathBuf {
    let first = |path: &Path| {
        path.components()
            .next()
            .map(|part| PathBuf::from(part.as_os_str()))
    };
    let mut tops = entries.keys().filter_map(|path| first(path));
    let Some(top) = tops.next() else {
        return PathBuf::new();
    };
    let is_folder = !matches!(
        entries.get(&top),
        Some(Packed::File(_) | Packed::TooLarge | Packed::Other)
    );
    match is_folder && tops.all(|other| other == top) {
        true => top,
        false => PathBuf::new(),
    }
}

/// Reads an archive into memory. Nothing is written to disk.
fn entries(bytes: &[u8]) -> Result<BTreeMap<PathBuf, Packed>, Failure> {
    let bad = |text: String| Failure::new(ErrorCode::BadRequest, text);
    let unreadable = |error: std::io::Error| {
        let failure = bad(format!("the archive cannot be read: {error}"));
        Failure(failure.0.with_hint("`tar c compose.yaml …` makes one"))
    };
    let mut archive = open(bytes).map_err(unreadable)?;
    let mut entries = BTreeMap::new();
    let mut failed = None;
    for (count, entry) in archive.entries().map_err(unreadable)?.enumerate() {
        if count == MAX_ENTRIES {
            let text = format!("the archive has more than {MAX_ENTRIES} entries");
            return Err(Failure::new(ErrorCode::TooLarge, text));
        }
        let read = entry.and_then(|entry| Ok((entry.path()?.into_owned(), packed(entry)?)));
        match read {
            Ok((path, packed)) => {
                let name = name(&path)
                    .ok_or_else(|| bad(format!("'{}' leads out of the archive", path.display())))?;
                if !name.as_os_str().is_empty() {
                    entries.insert(name, packed);
                }
            }
            Err(error) => {
                failed = Some(error);
                break;
            }
        }
    }
    match failed {
        Some(error) => Err(unreadable(explain(archive, &error))),
        None => finish(archive).map(|()| entries).map_err(unreadable),
    }
}

/// An entry's path without `.` components; `None` if it could escape the archive.
fn name(path: &Path) -> Option<PathBuf> {
    let parts = path.components();
    let parts = parts.filter(|part| !matches!(part, Component::CurDir));
    parts
        .map(|part| match part {
            Component::Normal(part) => Some(part),
            Component::Prefix(_)
            | Component::RootDir
            | Component::ParentDir
            | Component::CurDir => None,
        })
        .collect()
}

fn packed(mut entry: Entry<'_, impl std::io::Read>) -> std::io::Result<Packed> {
    match entry.header().entry_type() {
        EntryType::Regular | EntryType::Continuous => {}
        EntryType::Directory => return Ok(Packed::Folder),
        _ => return Ok(Packed::Other),
    }
    if entry.size() > compose::MAX_FILE_BYTES as u64 {
        return Ok(Packed::TooLarge);
    }
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut entry, &mut bytes)?;
    let header = entry.header();
    let id = |id: std::io::Result<u64>| id.ok().and_then(|id| u32::try_from(id).ok());
    Ok(Packed::File(RegularFile {
        mode: header.mode()? & 0o777,
        uid: id(header.uid()).unwrap_or_default(),
        gid: id(header.gid()).unwrap_or_default(),
        bytes,
    }))
}

/// Converts Compose errors to an API error, both as text and as a structured list.
pub(super) fn refused(faults: &[ComposeError]) -> Failure {
    let shown: Vec<String> = faults.iter().map(ToString::to_string).collect();
    let each = faults.iter().map(|fault| FileFault {
        file: fault.file.clone(),
        line: fault.at.line,
        column: fault.at.column,
        path: fault.path.clone(),
        message: fault.message.clone(),
        hint: fault.hint.clone(),
        excerpt: fault.excerpt.clone(),
    });
    Failure(ErrorBody {
        faults: each.collect(),
        ..ErrorBody::new(ErrorCode::BadRequest, shown.join("\n\n"))
    })
}
