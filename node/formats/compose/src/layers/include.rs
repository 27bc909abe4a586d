//! `include`: files that add their services, volumes and other declarations to the project.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::super::dotenv::read_env_file;
use super::super::fault::Position;
use super::super::interpolate::Variables;
use super::super::read::View;
use super::super::report::Report;
use super::super::source::Source;
use super::super::support::INCLUDE;
use super::super::tree::{Node, Value};
use super::merge::{merged, settled};
use super::{Loading, Place, get, paths, with};

/// The sections that an included file adds to the project.
const SECTIONS: [&str; 7] = [
    "services", "volumes", "networks", "secrets", "configs", "jobs", "models",
];

const MAX_DEPTH: usize = 16;

#[derive(Default)]
struct Entry {
    /// The files. Later ones override earlier ones.
    paths: Vec<PathBuf>,
    /// Base directory for relative paths. Defaults to the directory of the first file.
    directory: Option<PathBuf>,
    /// The environment files. Defaults to `.env` in the base directory.
    env_files: Option<Vec<PathBuf>>,
}

impl Loading<'_> {
    /// Returns the document with its includes merged in. The document's own values take precedence.
    pub(super) fn included(
        &mut self,
        document: Rc<Node>,
        place: &Place<'_>,
        report: &mut Report,
    ) -> Option<Rc<Node>> {
        let Some(include) = get(&document, "include") else {
            return Some(document);
        };
        let view = View {
            node: &include.value,
            path: "include".to_owned(),
            key_at: include.at,
        };
        let mut whole = with(&document, "include", None);
        if view.is_null() {
            return Some(whole);
        }
        for item in report.list(&view) {
            let entry = read(&item, place, report)?;
            let brought = self.entry(&entry, place, item.at(), report)?;
            for section in SECTIONS {
                let Some(theirs) = get(&brought, section) else {
                    continue;
                };
                let value = match get(&whole, section).filter(|own| !is_null(&own.value)) {
                    None => Rc::clone(&theirs.value),
                    Some(own) => {
                        let mut at = vec![Rc::from(section)];
                        merged(&theirs.value, &own.value, &mut at, report)?
                    }
                };
                whole = with(&whole, section, Some(value));
            }
        }
        Some(whole)
    }

    /// The merged tree of an entry's files, with paths rewritten so that they resolve correctly from the including
    /// file.
    fn entry(
        &mut self,
        entry: &Entry,
        place: &Place<'_>,
        at: Position,
        report: &mut Report,
    ) -> Option<Rc<Node>> {
        let main = entry.paths.first()?;
        if place.chain.contains(main) || place.chain.len() == MAX_DEPTH {
            let text = format!("{} includes itself", main.display());
            report.error(at, "include", text);
            return None;
        }
        let directory = match &entry.directory {
            Some(directory) => directory.clone(),
            None => main.parent().map(Path::to_path_buf).unwrap_or_default(),
        };
        let variables = self.variables(entry, &directory, place.variables, at, report)?;
        let mut chain = place.chain.clone();
        chain.push(main.clone());
        let inner = Place {
            directory: Some(directory.clone()),
            variables: &variables,
            chain,
        };
        let mut whole = None;
        for path in &entry.paths {
            let file = self.open(path, at, report)?;
            whole = self.layer(file, &inner, whole, report)?;
        }
        let whole = whole.as_ref().and_then(settled);
        let Some(whole) = whole else {
            report.error(at, "include", format!("{} is empty", main.display()));
            return None;
        };
        note_variables(&whole, &variables, report);
        Some(paths::resolved(&whole, &directory))
    }

    /// The variables from the entry's own environment files, overridden by the project's variables.
    fn variables(
        &self,
        entry: &Entry,
        directory: &Path,
        known: &Variables,
        at: Position,
        report: &mut Report,
    ) -> Option<Variables> {
        let usual = [directory.join(".env")];
        let (files, required) = match &entry.env_files {
            Some(files) => (&files[..], true),
            None => (&usual[..], false),
        };
        let mut found = Variables::new();
        for path in files {
            let name = path.display().to_string();
            match self.files.read_variables(path) {
                Ok(text) => {
                    let source = Source::new(&name, &text);
                    let mut inner = Report::new(&source);
                    read_env_file(&mut inner, &text, false, known, &mut found);
                    if let Err(errors) = inner.finish() {
                        errors.into_iter().for_each(|error| report.push(error));
                        return None;
                    }
                }
                Err(error) if !required && error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => {
                    report.unreadable(at, "include", Path::new(&name), &error);
                    return None;
                }
            }
        }
        found.extend(known.clone());
        Some(found)
    }
}

/// Secrets and configs are read after all files are merged, but take their variables from their own file's.
fn note_variables(document: &Node, variables: &Variables, report: &mut Report) {
    for section in ["secrets", "configs"]
        .into_iter()
        .filter_map(|section| get(document, section))
    {
        let Value::Map(items) = &section.value.value else {
            continue;
        };
        for field in items
            .iter()
            .filter_map(|item| get(&item.value, "environment"))
        {
            if let Value::Text(name) = &field.value.value
                && let Some(value) = variables.get(name)
            {
                report
                    .included
                    .entry(field.value.at)
                    .or_insert_with(|| value.clone());
            }
        }
    }
}

fn is_null(node: &Node) -> bool {
    matches!(node.value, Value::Null)
}

fn read(item: &View<'_>, place: &Place<'_>, report: &mut Report) -> Option<Entry> {
    let from = |path: &str| match &place.directory {
        Some(directory) => directory.join(path),
        None => PathBuf::from(path),
    };
    let mut entry = Entry::default();
    if !item.is_map() {
        entry.paths.push(from(local(item, report)?));
        return Some(entry);
    }
    for (key, field) in report.section(item, &INCLUDE) {
        match key {
            "path" => {
                for path in one_or_more(&field, report) {
                    entry.paths.push(from(local(&path, report)?));
                }
            }
            "project_directory" => entry.directory = report.line(&field).map(from),
            "env_file" => {
                let files = one_or_more(&field, report);
                let files = files.iter().filter_map(|file| report.line(file));
                // Users write `/dev/null` to mean "no file".
                let files = files.filter(|file| *file != "/dev/null").map(from);
                entry.env_files = Some(files.collect());
            }
            _ => report.unhandled(&field),
        }
    }
    if entry.paths.is_empty() {
        report.fault(item, "include needs the path of a file");
        return None;
    }
    Some(entry)
}

fn one_or_more<'n>(view: &View<'n>, report: &mut Report) -> Vec<View<'n>> {
    match view.is_list() {
        true => report.list(view),
        false => vec![view.clone()],
    }
}

/// Accepts only a local path. Docker Compose would fetch other paths from the network.
fn local<'n>(view: &View<'n>, report: &mut Report) -> Option<&'n str> {
    let path = report.line(view)?;
    let remote = path.contains("://") || path.starts_with("git@") || path.starts_with("oci:");
    if remote {
        let hint = "fetch it, and name the file here";
        let text = format!("'{path}' is not a file of this machine");
        report.fault_hint(view, text, hint);
        return None;
    }
    Some(path)
}
