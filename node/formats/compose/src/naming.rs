//! Determines the project name.
//!
//! The name is determined before the files are read, because they may refer to it as `${COMPOSE_PROJECT_NAME}`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_state::model::ServiceKey;

use super::interpolate::Variables;
use super::layers;
use super::report::Report;
use super::source::Source;
use super::tree::{self, Budget, Value};
use super::{Asked, ComposeError, Context, Files};

const VARIABLE: &str = "COMPOSE_PROJECT_NAME";

#[derive(Clone)]
pub(super) struct Named {
    pub(super) name: String,
    /// Whether the name comes only from the directory.
    pub(super) is_of_folder: bool,
}

impl Named {
    /// Returns the variables with the project name added.
    pub(super) fn among(&self, variables: &Variables) -> Variables {
        let mut variables = variables.clone();
        variables.insert(VARIABLE.to_owned(), self.name.clone());
        variables
    }
}

/// The project's name, as Compose finds it: from the command line, the variable, the files, or the folder.
pub(super) fn find(text: &str, overrides: &[PathBuf], context: &Context<'_>) -> Named {
    let given = context.project.map(str::to_owned);
    let variable = context.variables.get(VARIABLE);
    let variable = variable.map(|name| fitting(name));
    let variable = variable.filter(|name| !name.is_empty());
    match given.or(variable) {
        Some(name) => Named {
            name,
            is_of_folder: false,
        },
        None => own(text, overrides, context),
    }
}

/// The name that the project has unless the command line or the variable gives one.
pub(super) fn own(text: &str, overrides: &[PathBuf], context: &Context<'_>) -> Named {
    if let Some(name) = of_files(text, overrides, context) {
        return Named {
            name,
            is_of_folder: false,
        };
    }
    let folder = folder(context).map(|name| fitting(&name));
    let folder = folder.filter(|name| !name.is_empty());
    Named {
        name: folder.unwrap_or_else(|| "default".to_owned()),
        is_of_folder: true,
    }
}

/// Docker Compose's name of a project that is named after its folder.
pub(super) fn of_docker(context: &Context<'_>) -> String {
    normal(&folder(context).unwrap_or_default())
}

/// Validates the name from a file. Compose drops characters that are not allowed in a name.
pub(super) fn checked(text: &str) -> Result<String, String> {
    match fitting(text) {
        name if name.is_empty() => Err(format!(
            "'{text}' is not a project name: use a-z, 0-9, '_' and '-', and start with a letter or \
             a digit"
        )),
        name => Ok(name),
    }
}

/// The name from the last file that sets one. Faults are reported later, when the project is loaded.
fn of_files(text: &str, overrides: &[PathBuf], context: &Context<'_>) -> Option<String> {
    let later = overrides.iter().rev();
    let later = later.filter_map(|path| context.files.read(path).ok());
    let mut texts = later.chain([text.to_owned()]);
    texts.find_map(|text| of_text(&text, context.variables))
}

fn of_text(text: &str, variables: &BTreeMap<String, String>) -> Option<String> {
    // Most files set no name, and need not be parsed twice.
    let may_have = |line: &str| line.starts_with(['n', 'N', '"', '\'', '{', '?', '\u{feff}']);
    if text.len() > super::MAX_FILE_BYTES || !text.lines().any(may_have) {
        return None;
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let source = Source::new("", text);
    let mut unseen = Report::new(&source);
    let documents = tree::load(0, variables, &mut Budget::default(), &mut unseen)?;
    let mut documents = documents.iter().rev();
    documents.find_map(
        |document| match &layers::get(document, "name")?.value.value {
            Value::Text(name) => checked(name).ok(),
            _ => None,
        },
    )
}

/// The directory that a project may be named after. For standard input, this is the working directory.
fn folder(context: &Context<'_>) -> Option<String> {
    let here = context.variables.get("PWD").map(Path::new);
    let name = context.directory.or(here)?.file_name()?;
    Some(name.to_string_lossy().into_owned())
}

/// Derives a project name from any text. Compose's normalisation could reduce non-ASCII text to nothing, or to the name
/// of another project, so a hash keeps such names distinct.
pub fn fitting(text: &str) -> String {
    match text.is_ascii() {
        true => normal(text),
        false => ServiceKey::namespace_of(text),
    }
}

/// Normalises a project name as Docker Compose does.
fn normal(text: &str) -> String {
    let kept = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '-');
    let lower = text.to_ascii_lowercase();
    let name: String = lower.chars().filter(kept).take(63).collect();
    name.trim_start_matches(['_', '-']).to_owned()
}

/// The name that a Compose file or its variables give the project, even if the files that it names are missing.
pub fn name_in(
    files: &dyn Files,
    path: &Path,
    asked: &Asked<'_>,
) -> Result<Option<String>, Vec<ComposeError>> {
    let variables =
        super::load::all_variables(files, path.parent(), asked.env_files, &Variables::new())?;
    let (text, file) = (
        files.read(path).unwrap_or_default(),
        path.display().to_string(),
    );
    let context = Context {
        file: &file,
        directory: path.parent(),
        project: None,
        namespace: None,
        variables: &variables,
        files,
    };
    let named = find(&text, &[], &context);
    if named.is_of_folder && text.contains("name:") {
        // A fault of the syntax may hide the name.
        super::parse(&text, &context)?;
    }
    Ok((!named.is_of_folder).then_some(named.name))
}

/// The name that [`load_from`](super::load_from) would give the project, even if its files have faults or are missing.
pub fn project_name(
    files: &dyn Files,
    paths: &[PathBuf],
    asked: &Asked<'_>,
    environment: &Variables,
) -> Option<String> {
    let (first, overrides) = paths.split_first()?;
    let full = files.absolute(first).ok()?;
    let directory = full
        .parent()
        .filter(|_| first != Path::new(super::load::STDIN));
    let variables = super::load::all_variables(files, directory, asked.env_files, environment);
    let context = Context {
        file: "",
        directory,
        project: asked.project,
        namespace: None,
        variables: variables.as_ref().unwrap_or(environment),
        files,
    };
    let text = files.read(first).unwrap_or_default();
    Some(find(&text, overrides, &context).name)
}
