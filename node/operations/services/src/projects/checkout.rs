//! Reads a project from a checked-out commit, in the planner.
//!
//! The project sees the repository at its default folder, which is the same on every node. [`Checkout::real`] is the only
//! way from there to this host's disk, and refuses every path and link that leads out of the repository.

mod mounts;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_api::{AnswerChoice, DeployRequest, ErrorBody, ErrorCode, ProjectEdit};
use dunlin_base::{Answer, Failure};
use dunlin_compose::{
    Asked, Build, CONTEXT_OF_SERVICE, ComposeError, Disk, Files, PackedFiles, Project,
    find_files_in, load_from, read_variables, write_variables,
};
use dunlin_deploy::builds::{name_of, order, words};
use dunlin_deploy::{Built, Kept};
use dunlin_kubernetes::are_manifests;
use dunlin_state::desired::check_confined;
use dunlin_state::model::{GitQuestion, GitRecord, ProjectKey, ServiceKey};
use serde::{Deserialize, Serialize};

use super::detached::{self};
use super::unfetched::Unfetched;

/// The parameter of the choice that lets services reach beyond their containers.
pub(crate) const HOST_ACCESS: &str = "host_access";

/// The error for a path that the commit has, but this node does not.
const UNFETCHED: ErrorKind = ErrorKind::Unsupported;

/// The variable with the hash of the commit. It has a file of its own, since `env_file: .env` would restart all services.
const COMMIT: &str = "SOURCE_COMMIT";
const COMMIT_FILE: &str = ".env.commit";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Checkout {
    pub(crate) project: ProjectKey,
    /// The work tree, without links in its path.
    pub(crate) tree: PathBuf,
    pub(crate) unfetched: Unfetched,
    /// The Compose file, a manifest, or their folder.
    pub(crate) path: String,
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) built: BTreeMap<ServiceKey, Built>,
    pub(crate) host_access: bool,
    /// Whether an earlier commit has deployed services.
    pub(crate) has_deployed: bool,
    pub(crate) approved: Vec<GitQuestion>,
    pub(crate) adaptation: dunlin_deploy::Adaptation,
    /// The commit's hash.
    pub(crate) commit: String,
    /// The files that were laid over the commit.
    pub(crate) sealed: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct BuildOrder {
    pub(crate) service: ServiceKey,
    pub(crate) image: String,
    /// The build's own tag. With the file's `image:` it could replace an image of other projects.
    pub(crate) tag: String,
    /// The arguments of `docker`, and its standard input.
    pub(crate) words: Vec<String>,
    pub(crate) input: String,
    /// The path of the Dockerfile, unless it is the input.
    pub(crate) file: Option<String>,
    pub(crate) arguments: BTreeMap<String, String>,
    /// What the names of further contexts stand for.
    pub(crate) contexts: BTreeMap<String, String>,
    /// The targets of the mounts that this build puts into the image.
    pub(crate) mounts: Vec<String>,
}

/// Records the files that the project reads.
struct Reading<'a> {
    checkout: &'a Checkout,
    /// The `.env` that gets the repository's stored variables.
    env: PathBuf,
    kept: RefCell<Kept>,
}

fn normal(path: &Path) -> PathBuf {
    PackedFiles::new("/").absolute(path).unwrap_or_default()
}

/// A `.env` with the stored variables in place of its own. They come first, since the file may refer to them.
fn overridden(file: &str, stored: &BTreeMap<String, String>) -> String {
    let mut text = write_variables(stored);
    for line in file.trim_start_matches('\u{feff}').lines() {
        let sets_one =
            read_variables(line).is_ok_and(|set| set.keys().any(|name| stored.contains_key(name)));
        // The line may be part of a quoted value.
        if !sets_one || read_variables(&text).is_err() {
            text.extend([line, "\n"]);
        }
    }
    // The last value wins against one of several lines.
    let read = read_variables(&text).unwrap_or_default();
    text + &write_variables(
        stored
            .iter()
            .filter(|(name, value)| read.get(*name) != Some(*value)),
    )
}

fn refusal(text: String) -> Failure {
    Failure::new(ErrorCode::Refused, text)
}

/// Offers to add no missing file, since only a commit can do that.
fn refused(mut faults: Vec<ComposeError>, kept: &Kept) -> Failure {
    for fault in &mut faults {
        fault.missing = None;
    }
    detached::refused(faults, kept)
}

impl Checkout {
    fn real(&self, path: &Path) -> io::Result<PathBuf> {
        // One error for all, so that a commit does not learn which files the host has.
        let absent = || io::Error::new(ErrorKind::NotFound, "the repository has no such file");
        let path = normal(path);
        let named = path
            .strip_prefix(self.project.managed_home())
            .map_err(|_outside| absent())?;
        let real = self
            .tree
            .join(named)
            .canonicalize()
            .ok()
            .filter(|real| real.starts_with(&self.tree));
        match self
            .unfetched
            .at(real.as_deref().map_or(named, |real| self.within(real)))
        {
            Some(why) => Err(io::Error::new(UNFETCHED, why)),
            None => real.ok_or_else(absent),
        }
    }

    fn within<'a>(&self, real: &'a Path) -> &'a Path {
        real.strip_prefix(&self.tree).unwrap_or(real)
    }

    fn reading(&self, folder: &Path) -> Reading<'_> {
        Reading {
            checkout: self,
            env: folder.join(ProjectEdit::VARIABLES),
            kept: RefCell::default(),
        }
    }

    /// Collects the manifests of a file or folder.
    fn manifests(&self, named: &Path, real: &Path) -> Answer<Kept> {
        if let Some(name) = self.variables.keys().next() {
            return Err(refusal(format!(
                "manifests take no variables: remove {name} from the repository's settings"
            )));
        }
        if let Some(why) = self.unfetched.below(self.within(real), "") {
            return Err(refusal(why));
        }
        let (reading, top) = (self.reading(named), self.project.managed_home());
        let asked = Asked {
            project: Some(&self.project.name),
            namespace: Some(&self.project.namespace),
            ..Asked::default()
        };
        dunlin_kubernetes::load(&reading, &[named.to_owned()], &asked, &[]).map_err(|faults| {
            refused(faults, &Kept::of_text(&top.join(ProjectEdit::COMPOSE), ""))
        })?;
        let mut kept = reading.kept.into_inner();
        let files = kept.files();
        kept.compose = files
            .below(&top)
            .map(|(path, _)| path.to_owned())
            .filter(|path| files.is_file(path))
            .collect();
        kept.adaptation.preview.clone_from(&self.adaptation.preview);
        kept.detach(&top, &self.project);
        Ok(kept)
    }

    /// A build would succeed with an empty folder or a pointer, and its image would be wrong.
    fn check_whole(&self, context: &Path) -> Result<(), String> {
        let ignored = self
            .real(&context.join(".dockerignore"))
            .and_then(|real| Disk.read(&real))
            .unwrap_or_default();
        let lack = self
            .real(context)
            .ok()
            .and_then(|real| self.unfetched.below(self.within(&real), &ignored));
        lack.map_or(Ok(()), |why| {
            Err(format!(
                "lacks files: {why}; commit the files themselves, or name the path in .dockerignore"
            ))
        })
    }

    /// Collects the Compose files, and those that they name or mount.
    pub(super) fn read(&self) -> Answer<Kept> {
        let named = normal(&self.project.managed_home().join(&self.path));
        let real = self.real(&named).map_err(|error| match error.kind() {
            UNFETCHED => refusal(error.to_string()),
            _ => refusal(format!("the repository has no {}", self.path)),
        })?;
        let folder = named.parent().filter(|_| real.is_file()).unwrap_or(&named);
        let reading = self.reading(folder);
        let none = BTreeMap::new();
        let compose = match real.is_file() {
            true => vec![named.clone()],
            false => find_files_in(&reading, folder, &[], &none),
        };
        let is_found = compose
            .first()
            .is_some_and(|first| first.starts_with(folder));
        // The top folder has many other files of YAML and JSON below it.
        let depth = if real == self.tree { 1 } else { 3 };
        if (real.is_file() || !is_found) && self.reading(folder).has_manifest(&named, depth) {
            return self.manifests(&named, &real);
        }
        if !is_found {
            return Err(refusal(format!(
                "the repository has no compose.yaml, docker-compose.yml or manifest in ./{}: give the path of its Compose file or manifests, or for a lone Dockerfile a host name with --http",
                self.path
            )));
        }
        let mut env_files =
            Vec::from_iter(reading.exists(&reading.env).then(|| reading.env.clone()));
        // Otherwise every commit would be a new version of the project's files.
        if compose
            .iter()
            .chain(&env_files)
            .any(|file| reading.read(file).is_ok_and(|text| text.contains(COMMIT)))
        {
            env_files.insert(0, folder.join(COMMIT_FILE));
        }
        let asked = Asked {
            project: Some(&self.project.name),
            namespace: Some(&self.project.namespace),
            env_files: &env_files,
            ..Asked::default()
        };
        reading.kept.borrow_mut().compose.clone_from(&compose);
        let project = load_from(&reading, &compose, &asked, &none)
            .map_err(|faults| refused(faults, &reading.kept.borrow()))?;
        let in_images = reading.mounts(&project)?;
        let mut kept = reading.kept.into_inner();
        kept.adaptation = dunlin_deploy::Adaptation {
            in_images,
            ..self.adaptation.clone()
        };
        (kept.env_files, kept.built) = (env_files, self.built.clone());
        kept.detach(&self.project.managed_home(), &self.project);
        Ok(kept)
    }

    /// The builds that are still to do, in their order.
    pub(super) fn builds(
        &self,
        project: &Project,
        kept: &dunlin_deploy::Adaptation,
    ) -> Answer<Vec<BuildOrder>> {
        let mut orders = Vec::new();
        for service in order(project)
            .into_iter()
            .map(|index| &project.services[index])
        {
            let Some(mut build) = service.build.clone().filter(|build| {
                !build.context.is_empty() && !self.built.contains_key(&service.key)
            }) else {
                continue;
            };
            let (name, tag) = (&service.written.name, self.tag(&service.written.name));
            self.confine_build(&mut build)
                .map_err(|why| refusal(format!("the build of {name} {why}")))?;
            let file = build
                .dockerfile
                .clone()
                .filter(|_| build.dockerfile_inline.is_none());
            let (words, input) = (
                words(&build, &tag),
                build.dockerfile_inline.unwrap_or_default(),
            );
            orders.push(BuildOrder {
                service: service.key.clone(),
                image: name_of(project, service),
                tag,
                words,
                input,
                file,
                arguments: build
                    .args
                    .into_iter()
                    .filter_map(|(name, value)| Some((name, value?)))
                    .collect(),
                contexts: build.additional_contexts.into_iter().collect(),
                mounts: Vec::new(),
            });
        }
        for service in project
            .services
            .iter()
            .filter(|service| !self.built.contains_key(&service.key))
        {
            if let Some(mounts) = kept.in_images.get(&service.written.name) {
                orders.push(self.layer(project, service, mounts)?);
            }
        }
        Ok(orders)
    }

    fn tag(&self, service: &str) -> String {
        format!("dunlin-build/{}:{service}", GitRecord::id(&self.project))
    }

    /// Points a build at the work tree, and refuses its ways to the host.
    fn confine_build(&self, build: &mut Build) -> Result<(), String> {
        let real = |path: &Path| {
            let shown = path
                .strip_prefix(self.project.managed_home())
                .unwrap_or(path)
                .display();
            self.real(path)
                .map(|real| real.display().to_string())
                .map_err(|error| match error.kind() {
                    UNFETCHED => format!("lacks files: {error}"),
                    _ => format!("needs {shown}, which is not in the repository"),
                })
        };
        let context = PathBuf::from(&build.context);
        build.context = real(&context)?;
        self.check_whole(&context)?;
        if Path::new(&build.context).join(".dockerignore").is_symlink() {
            real(&context.join(".dockerignore"))?;
        }
        if build.dockerfile_inline.is_none() {
            build.dockerfile = Some(real(
                &context.join(build.dockerfile.as_deref().unwrap_or("Dockerfile")),
            )?);
        }
        for (name, place) in &mut build.additional_contexts {
            if name.contains('=') {
                return Err(format!("has a context with the invalid name '{name}'"));
            } else if let Some(service) = place.strip_prefix(CONTEXT_OF_SERVICE) {
                *place = format!("docker-image://{}", self.tag(service));
            } else if !place.starts_with("docker-image://") {
                self.check_whole(Path::new(place))?;
                *place = real(Path::new(place))?;
            }
        }
        let has_network = build
            .network
            .as_deref()
            .is_some_and(|network| !matches!(network, "default" | "none"));
        let listed = ["ssh", "entitlements"].map(|key| (key, build.lists.contains_key(key)));
        let mut keys = listed.into_iter().chain([
            ("secrets", !build.secrets.is_empty()),
            ("network", has_network),
        ]);
        if let Some((key, _)) = keys.find(|(_, is_set)| *is_set) {
            return Err(format!(
                "has '{key}', which a node does not allow: build this image in a pipeline"
            ));
        }
        // Caches can be folders of the host. Neither they nor further tags change the image.
        build
            .lists
            .retain(|key, _| matches!(*key, "platforms" | "no_cache_filter"));
        // These arguments choose the program that reads the Dockerfile, and whose caches it uses. Attestations name programs too.
        build.args.retain(|name, value| {
            value.is_some() && !name.starts_with("BUILDKIT_") && !name.contains('=')
        });
        (build.sbom, build.provenance) = (None, None);
        Ok(())
    }

    /// A commit that asks for host access waits until a person approves it.
    pub(super) fn confine(&self, request: &DeployRequest) -> Answer<()> {
        for service in request
            .services
            .iter()
            .filter(|service| !self.host_access && !service.stopped)
        {
            if let Err(escape) = check_confined(&service.spec) {
                return Err(ask_for_hosts(&format!(
                    "{} needs access to its host: {escape}",
                    service.service.name()
                )));
            }
        }
        Ok(())
    }
}

impl Reading<'_> {
    fn has_manifest(&self, path: &Path, depth: usize) -> bool {
        let Some(entries) = self.entries(path) else {
            return are_manifests(self, &[path.to_owned()]);
        };
        let may_have = |entry: &&PathBuf| {
            !self.is_file(entry)
                || entry
                    .extension()
                    .is_some_and(|end| ["yaml", "yml", "json"].iter().any(|known| end == *known))
        };
        depth > 0
            && entries
                .iter()
                .filter(may_have)
                .any(|entry| self.has_manifest(entry, depth - 1))
    }

    fn is_of_commit(&self, path: &Path) -> bool {
        normal(path) == self.env.with_file_name(COMMIT_FILE)
    }

    fn has_variables(&self, path: &Path) -> bool {
        !self.checkout.variables.is_empty() && normal(path) == self.env
    }
}

impl Files for Reading<'_> {
    fn has_command_line(&self) -> bool {
        false
    }

    fn read_bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        let (mut bytes, mode) = match self.checkout.real(path) {
            _ if self.is_of_commit(path) => (
                format!("{COMMIT}={}\n", self.checkout.commit).into_bytes(),
                0,
            ),
            Err(error) if error.kind() != UNFETCHED && self.has_variables(path) => (Vec::new(), 0),
            Err(absent) => return Err(absent),
            Ok(real) => (
                Disk.read_bytes(&real)?,
                real.metadata()?.permissions().mode(),
            ),
        };
        if self.has_variables(path) {
            bytes =
                overridden(&String::from_utf8_lossy(&bytes), &self.checkout.variables).into_bytes();
        }
        self.kept.borrow_mut().insert(
            normal(path),
            bytes.clone(),
            if mode & 0o100 == 0 { 0o644 } else { 0o755 },
        );
        Ok(bytes)
    }

    fn exists(&self, path: &Path) -> bool {
        self.is_file(path) || self.checkout.real(path).is_ok()
    }

    fn entries(&self, folder: &Path) -> Option<Vec<PathBuf>> {
        let entries = self.checkout.real(folder).ok()?.read_dir().ok()?;
        entries
            .map(|entry| Some(folder.join(entry.ok()?.file_name())))
            .collect()
    }

    fn is_file(&self, path: &Path) -> bool {
        self.is_of_commit(path)
            || self.has_variables(path)
            || self
                .checkout
                .real(path)
                .map_or_else(|error| error.kind() == UNFETCHED, |real| real.is_file())
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(normal(path))
    }
}

/// The question for a commit with this escape.
pub(crate) fn ask_for_hosts(escape: &str) -> Failure {
    let (what, meaning) = (
        escape.split(';').next().unwrap_or_default(),
        "gives this and all later commits access to the hosts",
    );
    let choice = AnswerChoice {
        parameter: HOST_ACCESS.to_owned(),
        value: "true".to_owned(),
        meaning: meaning.to_owned(),
    };
    Failure(ErrorBody {
        choices: vec![choice],
        ..refusal(format!("{what}; an approval {meaning}")).0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_variables_replace_those_of_the_file() {
        let stored = BTreeMap::from([("A".to_owned(), "x".to_owned())]);
        assert_eq!(
            overridden("A=repo\nB='\nA=text\n'", &stored),
            "A=\"x\"\nB='\nA=text\n'\n"
        );
        assert_eq!(
            read_variables(&overridden("A='two\nlines'", &stored)).unwrap(),
            stored
        );
    }
}
