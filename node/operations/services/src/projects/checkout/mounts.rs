//! Brings the files that services mount from a commit to every node: a few small ones as configs, others in a layer on top
//! of the service's image.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use dunlin_base::Answer;
use dunlin_compose::{Files, Project, ProjectService};
use dunlin_state::model::{RuntimeKind, is_file_name};

use super::{BuildOrder, Checkout, Reading, UNFETCHED, name_of, refusal};
use crate::projects::detached::MAX_MOUNTED;

/// Git needs them to keep an empty folder.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

/// Entries of one mount. Links can form a circle.
const MAX_ENTRIES: usize = 50_000;

impl Checkout {
    /// The files at a path, each as the project and as this host name it.
    fn files_at(&self, path: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
        let (mut open, mut found, mut seen) = (vec![path.to_owned()], Vec::new(), 0);
        while let Some(path) = open.pop() {
            seen += 1;
            match self.real(&path) {
                _ if seen + open.len() > MAX_ENTRIES || path.as_os_str().len() > 1_024 => {
                    return Err(io::Error::other(
                        "it has too many files; build an image with them",
                    ));
                }
                Ok(real) if real.is_dir() => {
                    for entry in real.read_dir()? {
                        let name = entry?.file_name();
                        open.extend(
                            PLACEHOLDERS
                                .iter()
                                .all(|placeholder| name != *placeholder)
                                .then(|| path.join(name)),
                        );
                    }
                }
                Ok(real)
                    if self
                        .sealed
                        .iter()
                        .any(|sealed| self.within(&real) == Path::new(sealed)) =>
                {
                    return Err(io::Error::other(format!(
                        "{} is sealed, and every node can read mounted files; give it to the service below 'secrets'",
                        self.within(&real).display()
                    )));
                }
                Ok(real) => found.push((path, real)),
                Err(error) if error.kind() == UNFETCHED => return Err(error),
                Err(_absent) => {}
            }
        }
        Ok(found)
    }

    /// The build that adds these mounts to a service's image. Its context is a new folder, which no `.dockerignore` thins out.
    pub(super) fn layer(
        &self,
        project: &Project,
        service: &ProjectService,
        mounts: &BTreeMap<String, String>,
    ) -> Answer<BuildOrder> {
        let (name, context) = (
            &service.written.name,
            self.tree.with_file_name("mounts").join(service.key.name()),
        );
        let is_built = service
            .build
            .as_ref()
            .is_some_and(|build| !build.context.is_empty());
        let mut input = format!(
            "FROM {}\n",
            if is_built {
                self.tag(name)
            } else {
                service.spec.image.clone()
            }
        );
        let _absent = fs::remove_dir_all(&context);
        for (number, (target, source)) in mounts.iter().enumerate() {
            let link = |(path, real): (PathBuf, PathBuf)| {
                let to: PathBuf = context
                    .join(number.to_string())
                    .join(path.strip_prefix(source).map_err(io::Error::other)?)
                    .components()
                    .collect();
                fs::create_dir_all(to.parent().unwrap_or(&context))?;
                fs::hard_link(real, to)
            };
            self.files_at(Path::new(source))
                .and_then(|files| files.into_iter().try_for_each(link))
                .map_err(|error| refusal(format!("cannot mount {target} in {name}: {error}")))?;
            input += &format!(
                "COPY {}\n",
                serde_json::json!([number.to_string(), target.replace('$', "\\$")])
            );
        }
        let tag = self.tag(&format!("{name}.mounts"));
        Ok(BuildOrder {
            service: service.key.clone(),
            image: name_of(project, service),
            words: [
                "build",
                "--tag",
                &tag,
                "--file",
                "-",
                &context.to_string_lossy(),
            ]
            .map(str::to_owned)
            .into(),
            tag,
            input,
            file: None,
            arguments: BTreeMap::new(),
            contexts: BTreeMap::new(),
            mounts: mounts.keys().cloned().collect(),
        })
    }
}

impl Reading<'_> {
    /// Reads the files that become configs. Returns the other mounts of each service.
    pub(super) fn mounts(
        &self,
        project: &Project,
    ) -> Answer<BTreeMap<String, BTreeMap<String, String>>> {
        let mut in_images = BTreeMap::<_, BTreeMap<_, _>>::new();
        for ProjectService { spec, written, .. } in &project.services {
            let mut names = BTreeSet::new();
            for mount in &spec.volumes {
                let (source, target) = (Path::new(&mount.source), Path::new(&mount.target));
                let refused = |why: &dyn std::fmt::Display| {
                    refusal(format!(
                        "cannot mount ./{}: {why}",
                        self.kept.borrow().name_of(source)
                    ))
                };
                let mut files = self
                    .checkout
                    .files_at(source)
                    .map_err(|error| refused(&error))?;
                files.retain(|(path, _)| {
                    path == source
                        || *path != self.env && !self.kept.borrow().compose.contains(path)
                });
                let fits = files.len() <= MAX_MOUNTED
                    && files.iter().all(|(path, real)| {
                        let name = if path == source { target } else { path }
                            .file_name()
                            .unwrap_or_default()
                            .to_string_lossy()
                            .into_owned();
                        real.metadata().is_ok_and(|found| {
                            found.len() <= dunlin_state::model::MAX_ITEM_BYTES as u64
                        }) && is_file_name(&name)
                            && names.insert(name)
                    });
                // Another mount above it would hide the files of the image.
                let is_covered = spec
                    .volumes
                    .iter()
                    .any(|other| other != mount && target.starts_with(&other.target));
                if !fits
                    && (mount.read_only || self.is_file(source))
                    && !is_covered
                    && spec.runtime != RuntimeKind::Process
                {
                    in_images
                        .entry(written.name.clone())
                        .or_default()
                        .insert(mount.target.clone(), mount.source.clone());
                } else if files.len() > MAX_MOUNTED {
                    return Err(refused(
                        &"it has too many files, unless a container mounts it with :ro and outside of other mounts",
                    ));
                } else {
                    files
                        .iter()
                        .try_for_each(|(path, _)| self.read_bytes(path).map(drop))
                        .map_err(|error| refused(&error))?;
                }
            }
        }
        Ok(in_images)
    }
}
