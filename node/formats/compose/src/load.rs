//! Finds the files of a project and loads them together.

use std::collections::BTreeMap;
use std::io::Error;
use std::path::{Path, PathBuf};

use super::disk::{Disk, Look};
use super::dotenv::read_env_file;
use super::fault::{ComposeError, Position};
use super::project::parse_merged;
use super::report::Report;
use super::source::Source;
use super::sources::Recorder;
use super::{Choice, Context, Files, Project};

/// The file name that stands for standard input.
pub(super) const STDIN: &str = "-";

/// The file names that Compose looks for, in order of preference.
const FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// The names of override files, in order of preference.
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Whether Compose looks for both names in the same role: as the first file, or as its override file.
pub fn are_usual_names(one: &str, other: &str) -> bool {
    [FILE_NAMES, OVERRIDE_NAMES]
        .iter()
        .any(|names| names.contains(&one) && names.contains(&other))
}

pub fn find_file(directory: &Path) -> Option<PathBuf> {
    find(directory, &FILE_NAMES, &Disk)
}

fn find(directory: &Path, names: &[&str], files: &dyn Files) -> Option<PathBuf> {
    let mut candidates = names.iter().map(|name| directory.join(name));
    candidates.find(|path| files.is_file(path))
}

/// Finds the Compose files for a directory. These are the files named by `COMPOSE_FILE`, which may also be set in
/// `env_files` or else in the directory's `.env`. Otherwise they are the Compose file in this directory or a parent,
/// and its override file.
pub fn find_files(
    directory: &Path,
    env_files: &[PathBuf],
    environment: &BTreeMap<String, String>,
) -> Vec<PathBuf> {
    find_files_in(&Disk, directory, env_files, environment)
}

/// Like [`find_files`], but searches `files`.
pub fn find_files_in(
    files: &dyn Files,
    directory: &Path,
    env_files: &[PathBuf],
    environment: &BTreeMap<String, String>,
) -> Vec<PathBuf> {
    // A faulty file is reported later, when the project is loaded.
    let variables =
        all_variables(files, Some(directory), env_files, environment).unwrap_or_default();
    if let Some(list) = variables
        .get("COMPOSE_FILE")
        .filter(|list| !list.is_empty())
    {
        let separator = variables.get("COMPOSE_PATH_SEPARATOR");
        let separator = separator
            .filter(|s| !s.is_empty())
            .map_or(if cfg!(windows) { ";" } else { ":" }, String::as_str);
        return list
            .split(separator)
            .map(|path| directory.join(path))
            .collect();
    }
    let absolute = files.absolute(directory);
    let absolute = absolute.unwrap_or_else(|_| directory.to_path_buf());
    for above in absolute.ancestors() {
        // Keep paths as short as possible, because they appear in messages.
        let above = if above == absolute { directory } else { above };
        if let Some(file) = find(above, &FILE_NAMES, files) {
            return std::iter::once(file)
                .chain(find(above, &OVERRIDE_NAMES, files))
                .collect();
        }
    }
    Vec::new()
}

/// A command's options for loading a project.
#[derive(Debug, Clone, Copy, Default)]
pub struct Asked<'a> {
    pub project: Option<&'a str>,
    pub namespace: Option<&'a str>,
    /// Environment files that replace `.env`.
    pub env_files: &'a [PathBuf],
    /// The services that the command applies to. `None` means all.
    pub choice: Option<&'a Choice>,
    /// Whether the command only inspects the project. The content of secrets and configs may then be missing.
    pub is_look: bool,
}

/// Reads Compose files. Later files override earlier ones, and `-` means standard input. Variables come from
/// `environment` and, with lower precedence, from the files that `asked` names or else from `.env` beside the first
/// Compose file. Relative paths start from that file's directory too.
pub fn load(
    paths: &[PathBuf],
    asked: &Asked<'_>,
    environment: &BTreeMap<String, String>,
) -> Result<Project, Vec<ComposeError>> {
    let look = Look {
        needs_variables: true,
    };
    let files: &dyn Files = if asked.is_look { &look } else { &Disk };
    load_from(files, paths, asked, environment)
}

/// Like [`load`], for a command that needs only names. The environment files of services may be missing.
pub fn load_for_names(
    paths: &[PathBuf],
    asked: &Asked<'_>,
    environment: &BTreeMap<String, String>,
) -> Result<Project, Vec<ComposeError>> {
    load_from(
        &Look {
            needs_variables: false,
        },
        paths,
        asked,
        environment,
    )
}

/// Like [`load`], but reads from `files`.
pub fn load_from(
    files: &dyn Files,
    paths: &[PathBuf],
    asked: &Asked<'_>,
    environment: &BTreeMap<String, String>,
) -> Result<Project, Vec<ComposeError>> {
    let recorder = Recorder::new(files);
    let project = read(&recorder, paths, asked, environment)?;
    Ok(Project {
        sources: recorder.sources(paths, asked, environment, &project),
        ..project
    })
}

fn read(
    files: &dyn Files,
    paths: &[PathBuf],
    asked: &Asked<'_>,
    environment: &BTreeMap<String, String>,
) -> Result<Project, Vec<ComposeError>> {
    let (path, overrides) = match paths.split_first() {
        Some((first, more)) => (first.as_path(), more),
        None => (Path::new(FILE_NAMES[0]), paths),
    };
    let name = path.display().to_string();
    let stdin = path == Path::new(STDIN);
    let file = if stdin { "standard input" } else { &name };
    let whole = |error: Error| {
        let source = Source::new(file, "");
        vec![source.unreadable(Position::default(), "", Path::new(file), &error)]
    };
    let text = files.read(path).map_err(whole)?;
    let full = files.absolute(path).map_err(whole)?;
    let directory = full.parent().filter(|_| !stdin).map(Path::to_path_buf);
    let mut variables = all_variables(files, directory.as_deref(), asked.env_files, environment)?;
    variables.retain(|name, _| files.confidential_variable(name).is_none());
    let read = |variables: &BTreeMap<String, String>| {
        let context = Context {
            file,
            directory: directory.as_deref(),
            project: asked.project,
            namespace: asked.namespace,
            variables,
            files,
        };
        parse_merged(&text, overrides, &context, asked.choice)
    };
    let project = read(&variables)?;
    match asked.choice.and_then(|choice| choice.profiles(&project)) {
        Some(profiles) => {
            variables.insert("COMPOSE_PROFILES".to_owned(), profiles);
            read(&variables)
        }
        None => Ok(project),
    }
}

/// The variables from `env_files`, or else from the directory's `.env`, overridden by those of the environment.
pub fn all_variables(
    files: &dyn Files,
    directory: Option<&Path>,
    env_files: &[PathBuf],
    environment: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Vec<ComposeError>> {
    let usual = directory.map(|directory| directory.join(".env"));
    let usual = usual.filter(|path| env_files.is_empty() && files.exists(path));
    let mut variables = BTreeMap::new();
    for path in env_files.iter().chain(&usual) {
        // Users write `/dev/null` to mean "no file".
        if path != Path::new("/dev/null") {
            add_variables(files, path, environment, &mut variables)?;
        }
    }
    variables.extend(environment.clone());
    Ok(variables)
}

/// Adds the variables from a file of `NAME=VALUE` lines.
fn add_variables(
    files: &dyn Files,
    path: &Path,
    environment: &BTreeMap<String, String>,
    into: &mut BTreeMap<String, String>,
) -> Result<(), Vec<ComposeError>> {
    let name = path.display().to_string();
    let text = files.read_project_variables(path).map_err(|error| {
        vec![Source::new(&name, "").unreadable(Position::default(), "", path, &error)]
    })?;
    let source = Source::new(&name, &text);
    let mut report = Report::new(&source);
    read_env_file(&mut report, &text, false, environment, into);
    report.finish().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_variables_take_the_place_of_the_usual_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for (name, text) in [
            (".env", "DEBUG=1"),
            ("prod.env", "A=prod\nB=first"),
            ("more.env", "B=more$A\nOUT=file"),
        ] {
            std::fs::write(path(name), text).unwrap();
        }
        let outside = BTreeMap::from([("OUT".to_owned(), "shell".to_owned())]);
        let read = |files: &[PathBuf]| {
            let found = all_variables(&Disk, Some(folder.path()), files, &outside).unwrap();
            let found = found.iter().map(|(name, value)| format!("{name}={value}"));
            found.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(read(&[]), "DEBUG=1 OUT=shell");
        assert_eq!(read(&[PathBuf::from("/dev/null")]), "OUT=shell");
        assert_eq!(read(&[path("prod.env")]), "A=prod B=first OUT=shell");
        let both = read(&[path("prod.env"), path("more.env")]);
        assert_eq!(both, "A=prod B=moreprod OUT=shell");
        assert!(all_variables(&Disk, None, &[path("lost")], &outside).is_err());
    }

    #[test]
    fn a_chosen_service_needs_no_active_profile() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("compose.yaml");
        let text = "services: {web: {image: a}, tool: {image: a, profiles: [dev]}}";
        std::fs::write(&path, text).unwrap();
        let names = |choice: Option<&Choice>| {
            let asked = Asked {
                choice,
                ..Asked::default()
            };
            let project = load(std::slice::from_ref(&path), &asked, &BTreeMap::new()).unwrap();
            let services = project.services.into_iter();
            services.map(|s| s.written.name).collect::<Vec<_>>()
        };
        assert_eq!(names(None), ["web"]);
        let tool = Choice {
            names: vec!["tool".to_owned()],
            with_needed: true,
        };
        assert_eq!(names(Some(&tool)), ["web", "tool"]);
    }

    #[test]
    fn the_files_of_a_project_are_found_as_compose_finds_them() {
        let folder = tempfile::tempdir().unwrap();
        let write =
            |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        let names = |variables: &[(&str, &str)]| {
            let variables = variables
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
            let files = find_files(folder.path(), &[], &variables.collect());
            let name = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
            files.iter().map(name).collect::<Vec<_>>()
        };
        write("docker-compose.yml", "");
        assert_eq!(names(&[]), ["docker-compose.yml"]);
        write("compose.yaml", "");
        write("compose.override.yaml", "");
        assert_eq!(names(&[]), ["compose.yaml", "compose.override.yaml"]);
        let two = [
            ("COMPOSE_FILE", "a.yml,b.yml"),
            ("COMPOSE_PATH_SEPARATOR", ","),
        ];
        assert_eq!(names(&two), ["a.yml", "b.yml"]);
        write(".env", "COMPOSE_FILE=c.yml");
        assert_eq!(names(&[]), ["c.yml"]);
        let inner = folder.path().join("inner");
        std::fs::create_dir(&inner).unwrap();
        let above = find_files(&inner, &[], &BTreeMap::new());
        assert_eq!(above.len(), 2, "{above:?}");
    }
}
