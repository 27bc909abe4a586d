//! Projects whose files are on no host, because they were typed in the panel or come from git.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_api::{AnswerChoice, DeployRequest, ErrorBody, ErrorCode, ProjectEdit, Snapshot};
use dunlin_base::{Answer, Failure};
use dunlin_compose::{
    Asked, ComposeError, Files as _, Packed, PackedFiles, Position, Project, Warning, name_in,
};
use dunlin_deploy::{Editable, Kept, Refusal};
use dunlin_kubernetes::are_manifests;
use dunlin_state::model::{MAX_LARGE_ITEM_BYTES, ProjectKey, VolumeMount, is_file_name};

use super::sent::{self, NOWHERE};

/// Each file of a mounted folder becomes a config.
pub(super) const MAX_MOUNTED: usize = 50;

const TOO_MUCH: &str = "put such files into an image, or mount an absolute path of the node; from git, a mount with :ro may have any size";

fn refusal(text: String, hint: &str) -> Failure {
    Failure(
        ErrorBody::new(
            ErrorCode::BadRequest,
            format!("{text}; nothing was changed"),
        )
        .with_hint(hint),
    )
}

/// The files after a user's changes.
pub(super) fn edited(stored: Option<Kept>, edit: &ProjectEdit) -> Answer<Editable> {
    let (nowhere, is_new) = (Path::new(NOWHERE), stored.is_none());
    let bad = |text| Failure::new(ErrorCode::BadRequest, text);
    let mut kept = stored.unwrap_or_else(|| Kept::of_text(&nowhere.join(ProjectEdit::COMPOSE), ""));
    if kept.folder().starts_with(nowhere) {
        let name = match &edit.project {
            Some(name) => name.clone(),
            None => {
                let mut typed = Editable::new(kept.clone());
                typed.apply(edit).map_err(|refusal| refusal.body())?;
                if are_manifests(&typed.kept.files(), &typed.kept.compose) {
                    return Err(bad("the project needs a name: fill it in".to_owned()));
                }
                let asked = Asked {
                    env_files: &typed.kept.env_files,
                    ..Asked::default()
                };
                let name = name_in(&typed.kept.files(), &typed.kept.compose[0], &asked)
                    .map_err(|faults| refused(faults, &kept))?;
                name.ok_or_else(|| bad("the project needs a name: fill it in, or write `name:` into the Compose file".to_owned()))?
            }
        };
        let project =
            ProjectKey::new(edit.namespace.as_deref().unwrap_or_default(), &name).map_err(bad)?;
        project.check_new().map_err(bad)?;
        kept.detach(nowhere, &project);
    }
    let mut files = if is_new {
        Editable::new(kept)
    } else {
        Editable::open(kept)
    };
    files.apply(edit).map_err(|refusal| refusal.body())?;
    if are_manifests(&files.kept.files(), &files.kept.compose) {
        add_manifests(&mut files.kept, edit)?;
    }
    Ok(files)
}

/// Manifests name no other files, so each new file is a manifest too.
fn add_manifests(kept: &mut Kept, edit: &ProjectEdit) -> Answer<()> {
    let written = edit
        .files
        .iter()
        .filter(|(_, text)| text.as_ref().is_some_and(|text| !text.trim().is_empty()));
    for (name, _) in written {
        let path = PackedFiles::new(kept.folder())
            .absolute(Path::new(name))
            .unwrap_or_default();
        if kept.env_files.contains(&path) {
            return Err(refusal(
                "manifests take no variables".to_owned(),
                "write them into a ConfigMap or a Secret",
            ));
        }
        if !kept.compose.contains(&path) {
            kept.compose.push(path);
        }
    }
    Ok(())
}

fn offer(name: String) -> AnswerChoice {
    AnswerChoice {
        parameter: ProjectEdit::ADD_FILE.to_owned(),
        meaning: format!("adds {name} to the project"),
        value: name,
    }
}

/// Names files as the project does.
pub(super) fn refused(mut faults: Vec<ComposeError>, kept: &Kept) -> Failure {
    let (folder, mut choices) = (format!("{}/", kept.folder().display()), Vec::new());
    for fault in &mut faults {
        fault.file = kept.name_of(Path::new(&fault.file));
        if let Some(path) = &fault.missing {
            let name = kept.name_of(
                &PackedFiles::new(kept.folder())
                    .absolute(path)
                    .unwrap_or_default(),
            );
            (fault.message, fault.hint) = (format!("the project has no file {name}"), None);
            choices.extend(Some(offer(name)).filter(|new| !choices.contains(new)));
        }
        if folder.len() > 2 {
            fault.message = fault.message.replace(&folder, "");
        }
    }
    Failure(ErrorBody {
        choices,
        ..sent::refused(&faults).0
    })
}

/// Offers to add the files that bind mounts lack.
pub(super) fn lacking(missing: &[(String, String)], kept: &Kept) -> Failure {
    let named = Vec::from_iter(
        missing
            .iter()
            .map(|(path, user)| (kept.name_of(Path::new(path)), user.clone())),
    );
    let mut body = Refusal::of_missing(named.clone())
        .body()
        .with_hint("add them to the project; if a folder is meant, take a named volume");
    let names = BTreeSet::from_iter(named.into_iter().map(|(name, _)| name));
    body.choices = names.into_iter().map(offer).collect();
    Failure(body)
}

fn name_warnings(project: &mut Project, kept: &Kept) {
    for warning in &mut project.warnings {
        warning.file = kept.name_of(Path::new(&warning.file));
    }
}

/// Turns mounts of the project's files, and of its folders with files, into those that a deploy brings to every node.
pub(super) fn mount_files(project: &mut Project, kept: &Kept, files: &PackedFiles) -> Answer<()> {
    name_warnings(project, kept);
    let is_content = |path: &&Path| {
        !kept
            .compose
            .iter()
            .chain(&kept.env_files)
            .any(|own| own == path)
    };
    for service in project.services.iter_mut().filter(|_| kept.is_detached) {
        let mounts = std::mem::take(&mut service.spec.volumes);
        for mount in &mounts {
            if kept.adaptation.is_in_image(&service.written.name, mount) {
                service.spec.volumes.push(mount.clone());
                continue;
            }
            let (source, user) = (Path::new(&mount.source), &service.written.name);
            let is_own = kept.home.iter().any(|home| source.starts_with(home));
            let (is_file, name) = (
                mount.kind().is_bind() && files.is_file(source),
                kept.name_of(source),
            );
            let below = Vec::from_iter(
                files
                    .below(source)
                    .map(|(path, _)| path)
                    .filter(is_content)
                    .filter(|_| is_own),
            );
            if below.len() > MAX_MOUNTED {
                return Err(refusal(
                    format!("{user} mounts ./{name}, which has more than {MAX_MOUNTED} files"),
                    TOO_MUCH,
                ));
            }
            if !mount.read_only && (is_file || !below.is_empty()) {
                project.warnings.push(Warning {
                    file: kept.name_of(&kept.compose[0]),
                    at: Position::default(),
                    path: format!("services.{user}.volumes"),
                    text: format!(
                        "the service {user} can read the project's files at {}, but not change them",
                        mount.target
                    ),
                    excerpt: None,
                    unset: None,
                });
            }
            // The service may write further files into a folder.
            if below.is_empty() || !mount.read_only {
                service.spec.volumes.push(VolumeMount {
                    read_only: mount.read_only || is_file,
                    ..mount.clone()
                });
            }
            for path in below {
                let target = Path::new(&mount.target)
                    .join(path.strip_prefix(source).unwrap_or(path))
                    .display()
                    .to_string();
                if mounts.iter().all(|other| other.target != target) {
                    service.spec.volumes.push(VolumeMount {
                        source: path.display().to_string(),
                        target,
                        read_only: true,
                        ..mount.clone()
                    });
                }
            }
        }
    }
    Ok(())
}

/// Refuses mounts for which the engine would create an empty folder in the place of a file, or of a service's data.
pub(super) fn check_mounts(
    request: &DeployRequest,
    snapshot: &Snapshot,
    kept: &Kept,
    files: &PackedFiles,
) -> Answer<()> {
    let is_own = |mount: &VolumeMount| {
        kept.home
            .iter()
            .any(|home| Path::new(&mount.source).starts_with(home))
    };
    for service in &request.services {
        let user = service.service.name();
        for mount in service
            .spec
            .volumes
            .iter()
            .filter(|mount| mount.kind().is_bind())
        {
            let name = kept.name_of(Path::new(&mount.source));
            if let Some(Packed::File(file)) = files.get(Path::new(&mount.source)) {
                let rule = match mount.target.rsplit('/').next().unwrap_or_default() {
                    _ if file.bytes.len() > MAX_LARGE_ITEM_BYTES => {
                        "a container's file has at most 500 KiB"
                    }
                    name if !is_file_name(name) => {
                        "its name must begin with a letter or digit, and have only those, '_', '.' and '-'"
                    }
                    _ => "another file of the container has that name",
                };
                return Err(refusal(
                    format!("{user} cannot mount {name} at {}: {rule}", mount.target),
                    TOO_MUCH,
                ));
            }
            let mut before = snapshot
                .service(&service.service)
                .into_iter()
                .flat_map(|known| &known.spec.volumes);
            if let Some(old) = before.find(|old| {
                old.kind().is_bind() && old.target == mount.target && is_own(mount) && !is_own(old)
            }) {
                let text = format!(
                    "{user} has its files in {}, but ./{name} now means {}",
                    old.source, mount.source
                );
                return Err(refusal(
                    text,
                    "write the absolute path of its files into the Compose file",
                ));
            }
        }
    }
    Ok(())
}
