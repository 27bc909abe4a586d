//! Finds and loads the Compose files of a command.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_compose::{self as compose, Choice, ComposeError, Project};

use crate::context::Context;
use crate::environment::variables;
use crate::failure::Failure;

/// Arguments that select the Compose files and their variables.
#[derive(Debug, Clone, Default, Args)]
pub struct FileArgs {
    /// The Compose file, or '-' for standard input; by default the files in COMPOSE_FILE, or compose.yaml, compose.yml,
    /// docker-compose.yml or docker-compose.yaml in this or a parent folder, plus its override file
    #[arg(value_name = "FILE", conflicts_with = "file")]
    pub path: Option<PathBuf>,
    /// The options shared with commands that have other positional arguments.
    #[command(flatten)]
    pub options: FileOptions,
    /// The selected services; `None` means all.
    #[arg(skip)]
    pub choice: Option<Choice>,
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
    pub(super) fn only(&self, names: &[String], with_needed: bool) -> Self {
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
pub(super) fn look_as_written(args: &FileArgs, context: &mut Context) -> Result<Project, Failure> {
    let namespace = context.namespace.clone();
    let mut project = load(args, (namespace.as_deref(), true), context)?;
    if let Some(choice) = &args.choice {
        dunlin_deploy::choose(&mut project, choice)?;
    }
    Ok(project)
}

/// Reads the files, or prints all their errors. Unqualified names belong to `namespace`, or else to the project's
/// namespace.
pub(super) fn read(
    args: &FileArgs,
    namespace: Option<&str>,
    context: &mut Context,
) -> Result<Project, Failure> {
    load(args, (namespace, false), context)
}

fn load(
    args: &FileArgs,
    (namespace, is_look): (Option<&str>, bool),
    context: &mut Context,
) -> Result<Project, Failure> {
    let mut variables = variables();
    let options = &args.options;
    let env_files = env_files(&options.env_file, &variables);
    if !options.profile.is_empty() {
        let active = options.profile.join(",");
        variables.insert("COMPOSE_PROFILES".to_owned(), active);
    }
    let named: Vec<PathBuf> = args.path.iter().chain(&options.file).cloned().collect();
    let files = match named.is_empty() {
        true => compose::find_files(Path::new("."), &env_files, &variables),
        false => named,
    };
    let Some(first) = files.first() else {
        return Err(Failure::Usage {
            message: "there is no Compose file here".to_owned(),
            hint: Some("name one with `-f FILE`".to_owned()),
        });
    };
    let asked = compose::Asked {
        project: options.project_name.as_deref(),
        namespace,
        env_files: &env_files,
        choice: args.choice.as_ref(),
        is_look,
    };
    let project = match dunlin_kubernetes::are_manifests(&compose::Disk, &files) {
        true => dunlin_kubernetes::load(&compose::Disk, &files, &asked, &options.skip),
        false if !options.skip.is_empty() => {
            return Err(Failure::usage(
                "--skip is for Kubernetes' manifests; --only chooses services of a Compose file",
            ));
        }
        false => compose::load(&files, &asked, &variables),
    };
    project.map_err(|faults| refuse(first, &faults, context))
}

/// The namespace of the project in the current folder, if there is one and its files can be read.
pub(crate) fn namespace_here() -> Option<String> {
    let variables = variables();
    let env_files = env_files(&[], &variables);
    let files = compose::find_files(Path::new("."), &env_files, &variables);
    files.first()?;
    let asked = compose::Asked {
        env_files: &env_files,
        is_look: true,
        ..compose::Asked::default()
    };
    let project = compose::load(&files, &asked, &variables).ok()?;
    Some(project.namespace)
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
    let each: Vec<String> = faults.iter().map(ToString::to_string).collect();
    if context.json {
        return Failure::usage(each.join("\n"));
    }
    for fault in each {
        if let Err(error) = context.out.note(fault + "\n") {
            return error.into();
        }
    }
    let count = match faults.len() {
        1 => "a fault".to_owned(),
        more => format!("{more} faults"),
    };
    let what = match path.exists() || path == Path::new("-") {
        true => format!("has {count}"),
        false => "does not exist".to_owned(),
    };
    Failure::usage(format!("{} {what}; nothing was changed", path.display()))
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
