//! Completes a command with the files and profiles that its project has on record.

mod migration;
mod place;

use std::path::{Path, PathBuf};

use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, FileList};
use dunlin_deploy::file_list::{NO_ENV_FILE, PROFILES, STDIN};
use dunlin_state::model::{ProjectKey, ServiceKey};

use self::place::Place;
use super::checkout;
use super::file::{self, FileArgs};
use crate::context::Context;
use crate::failure::Failure;

const FILES: &str = "COMPOSE_FILE";

/// The arguments with the recorded Compose files, env files and profiles, for each kind that they do not name.
pub(in crate::commands) async fn recall(
    args: &FileArgs,
    context: &mut Context,
) -> Result<FileArgs, Failure> {
    let mut given = args.clone();
    given.listing.is_found = Some(!names_files(args));
    given.listing.drops_profiles = !context.is_compose;
    let Some(name) = file::project_name(args) else {
        return Ok(given);
    };
    // Without `-p`, a command of Compose reads what Docker Compose would read.
    let may_add = !context.is_compose || args.options.project_name.is_some();
    for project in projects(&name, context).await {
        let list = match context.client.project_file_list(&project).await {
            Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchRoute => {
                migration::check(args, &project, context).await?;
                continue;
            }
            list => list?,
        };
        if list.compose.is_empty() {
            continue;
        }
        let Some(place) = Place::find(args, &list) else {
            continue;
        };
        let mut plain = given.clone();
        plain.listing.present = place.present(&list);
        if may_add {
            let recalled = Recalled::of(plain.clone(), &list, &place);
            if is_of(&recalled.args, &project, context) {
                check_trusted(&plain, &recalled.args, &list)?;
                return recalled.finish(&name, context);
            }
        }
        if is_of(&plain, &project, context) {
            return Ok(plain);
        }
    }
    Ok(given)
}

/// The projects of this name, the likeliest first. If the daemon does not answer, the command itself says so.
async fn projects(name: &str, context: &Context) -> Vec<ProjectKey> {
    let listed = context.client.projects().await.unwrap_or_default().projects;
    let given = context.namespace.as_ref();
    let mut found: Vec<ProjectKey> = listed
        .into_iter()
        .map(|summary| summary.project)
        .filter(|key| key.name == name && given.is_none_or(|given| *given == key.namespace))
        .collect();
    found.sort_by_key(|key| key.namespace != ServiceKey::namespace_of(name));
    found
}

/// Whether the arguments mean this project. Their files may give it another name or namespace.
fn is_of(args: &FileArgs, project: &ProjectKey, context: &Context) -> bool {
    let is_there = || {
        file::origin_of(args).is_none_or(|read| {
            let may_move = !read.origin.has_namespace;
            read.namespace == project.namespace
                || may_move && project.namespace == ServiceKey::DEFAULT_NAMESPACE
        })
    };
    file::project_name(args).as_ref() == Some(&project.name)
        && (context.namespace.is_some() || is_there())
}

/// Refuses to read further files on the word of a confined user, who could then export them from the project.
fn check_trusted(given: &FileArgs, recalled: &FileArgs, list: &FileList) -> Result<(), Failure> {
    let Some(author) = &list.chosen_by else {
        return Ok(());
    };
    let own = [file::paths(given), given.options.env_file.clone()].concat();
    let files = file::paths(recalled);
    let env_files = &recalled.options.env_file;
    let is_own = |path: &PathBuf| {
        path == Path::new(NO_ENV_FILE) || own.iter().any(|one| place::is_same(one, path))
    };
    if files.iter().chain(env_files).all(is_own) {
        return Ok(());
    }
    let mut named = flags(&files);
    for path in env_files {
        named += &format!(" --env-file {}", place::shown(path));
    }
    Err(Failure::Refused {
        message: format!(
            "{} has chosen the project's files, and could read what you send; nothing was changed",
            crate::progress::printable(author)
        ),
        hint: Some(format!(
            "if these are the right files, name them once: `{named}`"
        )),
    })
}

fn in_shell(args: &FileArgs, variable: &str) -> bool {
    let variables = args.variables();
    variables.get(variable).is_some_and(|list| !list.is_empty())
}

fn names_files(args: &FileArgs) -> bool {
    args.path.is_some() || !args.options.file.is_empty() || in_shell(args, FILES)
}

fn names_env_files(args: &FileArgs) -> bool {
    !args.options.env_file.is_empty() || in_shell(args, "COMPOSE_ENV_FILES")
}

struct Recalled {
    args: FileArgs,
    /// Whether the record has added anything.
    adds: bool,
    /// The recorded files that the command goes without, each with the reason.
    lacks: Vec<String>,
    /// An override file that the project never had, and that may be this checkout's own.
    doubt: Option<Failure>,
}

impl Recalled {
    fn of(args: FileArgs, list: &FileList, place: &Place) -> Self {
        let mut recalled = Self {
            args,
            adds: false,
            lacks: Vec::new(),
            doubt: None,
        };
        let has_own_env_files = list.env_files.iter().any(|name| name != ".env");
        if has_own_env_files && !names_env_files(&recalled.args) {
            let mut paths = recalled.take(&list.env_files, place);
            // The `.env` of this checkout is no substitute for those of the project.
            if paths.is_empty() {
                paths.push(NO_ENV_FILE.into());
            }
            recalled.args.options.env_file = paths;
            recalled.adds = true;
        }
        if !names_files(&recalled.args) {
            recalled.add_files(list, place);
        }
        let args = &mut recalled.args;
        let names_profiles =
            !args.options.profile.is_empty() || args.variables().contains_key(PROFILES);
        if !names_profiles && !list.profiles.is_empty() {
            args.options.profile.clone_from(&list.profiles);
            recalled.adds = true;
        }
        recalled
    }

    /// The paths of those files that this checkout has.
    fn take(&mut self, names: &[String], place: &Place) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for name in names.iter().filter(|name| *name != NO_ENV_FILE) {
            match place.path(name) {
                _ if name == STDIN => self.lacks.push("standard input".to_owned()),
                Some(path) if path.exists() => paths.push(path),
                Some(_) => self.lacks.push(format!("{name} (missing here)")),
                None => self.lacks.push(format!(
                    "{name} (outside this checkout, so you must name it)"
                )),
            }
        }
        paths
    }

    fn add_files(&mut self, list: &FileList, place: &Place) {
        let found = file::paths(&self.args);
        let is_found = |path: &PathBuf| found.iter().any(|one| place::is_same(one, path));
        let Some(first) = place.first(list) else {
            return;
        };
        // Without `-p`, the user may well mean the file that has given the project its name.
        if self.args.options.project_name.is_none() && !found.is_empty() && !is_found(&first) {
            return;
        }
        let recorded = self.take(&list.compose, place);
        let was_named = list.is_found == Some(false);
        let has_all = recorded.iter().all(is_found);
        let has_setting = list.is_found == Some(true)
            && file::project_variables(&self.args.options).contains_key(FILES);
        self.args.listing.is_found = list.is_found.or(Some(has_all));
        if was_named || !has_all && !has_setting {
            self.adds |= !has_all || recorded.len() != found.len();
            self.args.options.file = recorded;
            return;
        }
        let is_new = |path: &&PathBuf| !recorded.iter().any(|one| place::is_same(one, path));
        let new: Vec<&PathBuf> = found.iter().filter(is_new).collect();
        self.adds |= !new.is_empty();
        let is_private = |path: &Path| !place.is_last(list) && checkout::is_untracked(path);
        let mut new = new.into_iter().filter(|_| !has_setting);
        if let Some(path) = new.find(|path| list.is_found.is_none() || is_private(path)) {
            self.doubt = Some(Failure::Refused {
                message: format!(
                    "the project was deployed without {}, which this checkout has; nothing was changed",
                    place::shown(path)
                ),
                hint: Some(format!(
                    "`{}` leaves it out; `{}` adds it to the project",
                    flags(&recorded),
                    flags(&found)
                )),
            });
        }
    }

    /// Says which files the command uses, unless they are those that it would find by itself.
    fn finish(self, project: &str, context: &mut Context) -> Result<FileArgs, Failure> {
        if let Some(doubt) = self.doubt {
            return Err(doubt);
        }
        let files = file::paths(&self.args);
        if files.is_empty() || !self.adds && self.lacks.is_empty() {
            return Ok(self.args);
        }
        let names = |paths: &[PathBuf]| -> Vec<String> {
            let real = paths.iter().filter(|path| *path != Path::new(NO_ENV_FILE));
            real.map(|path| place::shown(path)).collect()
        };
        let options = &self.args.options;
        let mut line = format!("project {project} uses {}", names(&files).join(", "));
        for (kind, names) in [
            ("env file", &names(&options.env_file)),
            ("profile", &options.profile),
        ] {
            if !names.is_empty() {
                let plural = if names.len() == 1 { "" } else { "s" };
                line += &format!("; {kind}{plural} {}", names.join(", "));
            }
        }
        if !self.lacks.is_empty() {
            line += &format!("; without {}", self.lacks.join(", "));
        }
        context.out.note(crate::progress::printable(&line))?;
        Ok(self.args)
    }
}

fn flags(paths: &[PathBuf]) -> String {
    let each = paths
        .iter()
        .map(|path| format!("-f {}", place::shown(path)));
    each.collect::<Vec<_>>().join(" ")
}
