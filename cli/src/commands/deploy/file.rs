//! Finds and loads the Compose files of a command.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_api::ErrorCode;
use dunlin_api::client::ClientError;
use dunlin_compose::{
    self as compose, Asked, Choice, ComposeError, Disk, DiskRecorder, Files, Project, Recording,
};
use dunlin_deploy::{Listing, NamedFiles, Source, Submission};
use dunlin_kubernetes::{Given, are_manifests};

use crate::context::Context;
use crate::environment::variables;
use crate::failure::Failure;

/// Arguments that select the Compose files and their variables.
#[derive(Debug, Clone, Default, Args)]
pub struct FileArgs {
    /// The Compose file, or '-' for standard input; by default those of the project's last deploy, the files in
    /// COMPOSE_FILE, or compose.yaml, compose.yml, docker-compose.yml or docker-compose.yaml in this or a parent folder,
    /// plus its override file
    #[arg(value_name = "FILE", conflicts_with = "file")]
    pub path: Option<PathBuf>,
    /// The options shared with commands that have other positional arguments.
    #[command(flatten)]
    pub options: FileOptions,
    /// The selected services; `None` means all.
    #[arg(skip)]
    pub choice: Option<Choice>,
    /// A last file, which overrides the others.
    #[arg(skip)]
    pub overlay: Option<PathBuf>,
    /// Variables in addition to the shell's.
    #[arg(skip)]
    pub assumed: BTreeMap<String, String>,
    /// How these files relate to those that the project has on record.
    #[arg(skip)]
    pub listing: Listing,
}

/// The options of [`FileArgs`] without the positional file argument.
#[derive(Debug, Clone, Default, Args)]
pub struct FileOptions {
    /// The Compose file, or a file or folder of Kubernetes' manifests; later Compose files override earlier ones
    #[arg(short, long, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Read variables from this file instead of the .env next to the Compose file; if repeated, later files override
    /// earlier ones. By default the files in COMPOSE_ENV_FILES
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Also include services with this profile, or '*' for all; overrides COMPOSE_PROFILES
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Name of the project, which overrides `name:` in the file and the folder's name
    #[arg(short, long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Leave this object of Kubernetes' manifests out, or all of this kind
    #[arg(long, value_name = "KIND[/NAME]", value_delimiter = ',')]
    pub skip: Vec<String>,
}

impl FileArgs {
    /// Selects some services of the file, optionally with their dependencies. An empty list selects all.
    pub(in crate::commands) fn only(&self, names: &[String], with_needed: bool) -> Self {
        let choice = Choice {
            names: names.to_vec(),
            with_needed,
        };
        Self {
            choice: (!names.is_empty()).then_some(choice),
            ..self.clone()
        }
    }
}

/// Reads the selected services without loading secrets and similar files, which may be missing on this machine.
pub(in crate::commands) fn look(
    args: &FileArgs,
    context: &mut Context,
) -> Result<Project, Failure> {
    let project = look_as_written(args, context)?;
    Ok(Project {
        services: compose::folded(&project.services),
        ..project
    })
}

/// Like [`look`], with sidecars as entries of their own.
pub(in crate::commands) fn look_as_written(
    args: &FileArgs,
    context: &mut Context,
) -> Result<Project, Failure> {
    let mut project = look_at_all(args, context)?;
    if let Some(choice) = &args.choice {
        dunlin_deploy::choose(&mut project, choice)?;
    }
    Ok(project)
}

/// Like [`look`], for a command that needs only the names of the project and its services.
pub(in crate::commands) fn look_at_names(
    options: &FileOptions,
    context: &mut Context,
) -> Result<Project, Failure> {
    let (args, namespace) = (
        FileArgs {
            options: options.clone(),
            ..FileArgs::default()
        },
        context.namespace.clone(),
    );
    load(&args, (namespace.as_deref(), Purpose::Names), context)
}

/// Like [`look_as_written`], also with the services that are not selected.
pub(super) fn look_at_all(args: &FileArgs, context: &mut Context) -> Result<Project, Failure> {
    let namespace = context.namespace.clone();
    load(args, (namespace.as_deref(), Purpose::Look), context)
}

/// Reads all services of the files, also those that are not selected, into this namespace.
pub(super) fn read_all(
    args: &FileArgs,
    namespace: &str,
    context: &mut Context,
) -> Result<Project, Failure> {
    load(args, (Some(namespace), Purpose::Deploy(&Disk)), context)
}

/// Reads the files for a deploy, or prints all their errors. Returns the project too, unless they are manifests.
pub(super) fn record(
    args: &FileArgs,
    context: &mut Context,
) -> Result<(NamedFiles, Recording, Option<Project>), Failure> {
    let (mut named, disk) = (
        find(args, context.namespace.as_deref())?,
        DiskRecorder::default(),
    );
    let is_manifests = are_manifests(&disk, &named.paths);
    // Manifests may refer to stored objects, so only the daemon can tell all their faults.
    let project = match is_manifests
        && Given::read(&disk, &named.paths, &asked(&named), &named.skip).is_some()
    {
        true => None,
        false => Some(load(
            args,
            (named.namespace.as_deref(), Purpose::Deploy(&disk)),
            context,
        )?),
    };
    for path in named.paths.iter_mut().chain(&mut named.env_files) {
        *path = Recording::spelled(path).into();
    }
    Ok((named, disk.finish(), project.filter(|_| !is_manifests)))
}

/// The Compose files that the arguments name or find.
pub(super) fn paths(args: &FileArgs) -> Vec<PathBuf> {
    find(args, None).unwrap_or_default().paths
}

/// The name of the Compose project, even if its files cannot be read as they are. `None` for manifests.
pub(super) fn project_name(args: &FileArgs) -> Option<String> {
    let variables = args.variables();
    // A folder whose files all have other names still gives the project its own.
    let named = find(args, None).unwrap_or_else(|_no_file| NamedFiles {
        paths: vec!["compose.yaml".into()],
        env_files: env_files(&args.options.env_file, &variables),
        project: args.options.project_name.clone(),
        ..NamedFiles::default()
    });
    if are_manifests(&Disk, &named.paths) {
        return None;
    }
    compose::project_name(&Disk, &named.paths, &asked(&named), &variables)
}

/// Reads the project for its name and namespace, and reports no fault.
pub(super) fn origin_of(args: &FileArgs) -> Option<Project> {
    let named = find(args, None).ok()?;
    compose::load_for_names(&named.paths, &asked(&named), &args.variables()).ok()
}

/// The objects of the submitted manifests.
pub(super) fn given(sent: &Submission) -> Option<Given> {
    match &sent.source {
        Source::Files(named) => Given::read(&sent.disk, &named.paths, &asked(named), &named.skip),
        Source::Arguments { .. } | Source::Without { .. } => None,
    }
}

/// The variables of the shell, and those of the project's `.env` if there is a project.
pub(in crate::commands) fn project_variables(options: &FileOptions) -> BTreeMap<String, String> {
    let named = find(
        &FileArgs {
            options: options.clone(),
            ..FileArgs::default()
        },
        None,
    )
    .unwrap_or_default();
    let first = named
        .paths
        .first()
        .and_then(|path| Disk.absolute(path).ok());
    compose::all_variables(
        &Disk,
        first.as_deref().and_then(Path::parent),
        &named.env_files,
        &variables(),
    )
    .unwrap_or_else(|_| variables())
}

impl FileArgs {
    /// Whether there is a file to read.
    pub(in crate::commands) fn exist(&self) -> bool {
        find(self, None).is_ok()
    }

    /// The shell's variables, with the profiles of the command line.
    pub(super) fn variables(&self) -> BTreeMap<String, String> {
        let (mut variables, profiles) = (variables(), self.options.profile.join(","));
        variables.extend((!profiles.is_empty()).then(|| ("COMPOSE_PROFILES".to_owned(), profiles)));
        variables.extend(self.assumed.clone());
        variables
    }
}

#[derive(Clone, Copy)]
enum Purpose<'a> {
    Deploy(&'a dyn Files),
    Look,
    Names,
}

fn find(args: &FileArgs, namespace: Option<&str>) -> Result<NamedFiles, Failure> {
    let (variables, options) = (args.variables(), &args.options);
    let env_files = env_files(&options.env_file, &variables);
    let mut paths = Vec::from_iter(args.path.iter().chain(&options.file).cloned());
    if paths.is_empty() {
        paths = compose::find_files(Path::new("."), &env_files, &variables);
    }
    if paths.is_empty() {
        return Err(Failure::Usage {
            message: "there is no Compose file here".to_owned(),
            hint: Some("name one with `-f FILE`; for a deployed project, `dunlin compose -p PROJECT` needs none".to_owned()),
        });
    }
    paths.extend(args.overlay.clone());
    Ok(NamedFiles {
        paths,
        env_files,
        project: options.project_name.clone(),
        namespace: namespace.map(str::to_owned),
        skip: options.skip.clone(),
    })
}

fn asked(named: &NamedFiles) -> Asked<'_> {
    Asked {
        project: named.project.as_deref(),
        namespace: named.namespace.as_deref(),
        env_files: &named.env_files,
        ..Asked::default()
    }
}

/// Unqualified names belong to `namespace`, or else to the project's namespace.
fn load(
    args: &FileArgs,
    (namespace, purpose): (Option<&str>, Purpose<'_>),
    context: &mut Context,
) -> Result<Project, Failure> {
    let (named, variables) = (find(args, namespace)?, args.variables());
    let asked = Asked {
        choice: args.choice.as_ref(),
        is_look: !matches!(purpose, Purpose::Deploy(_)),
        ..asked(&named)
    };
    let (paths, skip) = (&named.paths, &named.skip);
    let project = match purpose {
        _ if are_manifests(&Disk, paths) => dunlin_kubernetes::load(&Disk, paths, &asked, skip),
        _ if !skip.is_empty() => {
            return Err(Failure::usage(
                "--skip is for Kubernetes' manifests; --only chooses services of a Compose file",
            ));
        }
        Purpose::Deploy(files) => compose::load_from(files, paths, &asked, &variables),
        Purpose::Look => compose::load(paths, &asked, &variables),
        Purpose::Names => compose::load_for_names(paths, &asked, &variables),
    };
    project.map_err(|faults| refuse(&paths[0], &faults, context))
}

/// The namespace of the project in the current folder, if there is one and its files can be read.
pub(crate) fn namespace_here() -> Option<String> {
    project_here().map(|project| project.namespace)
}

pub(crate) fn project_here() -> Option<Project> {
    let variables = variables();
    let env_files = env_files(&[], &variables);
    let files = compose::find_files(Path::new("."), &env_files, &variables);
    files.first()?;
    let asked = Asked {
        env_files: &env_files,
        is_look: true,
        ..Asked::default()
    };
    compose::load(&files, &asked, &variables).ok()
}

/// The files that replace `.env`: those on the command line, or else the comma-separated list in `COMPOSE_ENV_FILES`.
fn env_files(given: &[PathBuf], variables: &BTreeMap<String, String>) -> Vec<PathBuf> {
    if !given.is_empty() {
        return given.to_vec();
    }
    let list = variables.get("COMPOSE_ENV_FILES");
    let names = list.into_iter().flat_map(|list| list.split(','));
    names
        .filter(|name| !name.is_empty())
        .map(PathBuf::from)
        .collect()
}

pub(super) fn refuse(path: &Path, faults: &[ComposeError], context: &mut Context) -> Failure {
    let each = Vec::from_iter(faults.iter().map(ToString::to_string));
    refuse_with(path, each.join("\n\n"), each.len(), context)
}

/// What the daemon finds wrong with the files is a usage error, like what this machine finds.
pub(super) fn refused(error: ClientError, source: &Source, context: &mut Context) -> Failure {
    match (error, source) {
        (ClientError::Answered(body), Source::Files(named)) if !body.faults.is_empty() => {
            refuse_with(&named.paths[0], body.message, body.faults.len(), context)
        }
        (ClientError::Answered(body), _) if body.code == ErrorCode::BadRequest => Failure::Usage {
            message: body.message,
            hint: body.hint,
        },
        (other, _) => other.into(),
    }
}

fn refuse_with(path: &Path, faults: String, count: usize, context: &mut Context) -> Failure {
    if context.json {
        return Failure::usage(faults);
    }
    if let Err(error) = context.out.note(faults + "\n") {
        return error.into();
    }
    let count = match count {
        1 => "a fault".to_owned(),
        more => format!("{more} faults"),
    };
    let what = match path.exists() || path == Path::new("-") {
        true => format!("has {count}"),
        false => "does not exist".to_owned(),
    };
    let name = path.to_string_lossy();
    let hint = match !path.exists() && name != "-" && !name.contains(['.', '/']) {
        true => {
            format!(". For one service of this folder's file, use `dunlin deploy --only {name}`")
        }
        false => String::new(),
    };
    Failure::usage(format!("{name} {what}; nothing was changed{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_files_of_the_command_line_replace_those_of_the_variable() {
        let variables = [("COMPOSE_ENV_FILES".to_owned(), "a.env,,b.env".to_owned())].into();
        assert_eq!(
            env_files(&[], &variables),
            ["a.env", "b.env"].map(PathBuf::from)
        );
        let given = [PathBuf::from("c.env")];
        assert_eq!(env_files(&given, &variables), given);
    }
}
