//! `environment` and `env_file`.

use std::collections::BTreeMap;
use std::path::Path;

use super::Scope;
use super::dotenv::read_env_file;
use super::interpolate::Variables;
use super::read::View;
use super::report::Report;
use super::source::Source;
use super::support::ENV_FILE;

/// Variables that the daemon sets for each replica; a value given here would be replaced.
const RESERVED_PREFIX: &str = "DUNLIN_";

/// The variables of a service: those from `env_file`, overridden by those from `environment`.
pub(super) fn environment(
    report: &mut Report,
    scope: &Scope<'_>,
    files: Option<&View<'_>>,
    own: Option<&View<'_>>,
) -> Variables {
    let mut values: BTreeMap<String, Option<String>> = BTreeMap::new();
    for (name, value, item) in own.map(|v| report.assignments(v)).unwrap_or_default() {
        if name.starts_with(RESERVED_PREFIX) {
            let text = format!("{name} is set by Dunlin for each replica and will be replaced");
            report.warn_key(&item, text);
        }
        let value = value.or_else(|| scope.variables.get(&name).cloned());
        if value.is_none() {
            let text = format!("{name} has no value and is not set here, so it was left out");
            report.unset(item.key_at, &item.path, &name, text);
        }
        // If a name appears twice, the later value wins.
        values.insert(name, value);
    }
    let mut variables = Variables::new();
    if let Some(view) = files {
        // Environment files may also refer to the service's own variables.
        let own = values.iter();
        let mut known: Variables = own
            .filter_map(|(name, value)| Some((name.clone(), value.clone()?)))
            .collect();
        known.extend(scope.variables.clone());
        env_files(report, scope, &known, view, &mut variables);
    }
    for (name, value) in values {
        match value {
            Some(value) => drop(variables.insert(name, value)),
            None => drop(variables.remove(&name)),
        }
    }
    variables
}

pub(super) fn label_files(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Variables {
    let mut labels = Variables::new();
    env_files(report, scope, &Variables::new(), view, &mut labels);
    labels
}

fn env_files(
    report: &mut Report,
    scope: &Scope<'_>,
    known: &Variables,
    view: &View<'_>,
    into: &mut Variables,
) {
    let items = if view.is_list() {
        report.list(view)
    } else {
        vec![view.clone()]
    };
    for item in items {
        let mut path = None;
        let mut required = true;
        let mut raw = false;
        if item.is_map() {
            for (key, field) in report.section(&item, &ENV_FILE) {
                match key {
                    "path" => path = report.filled(&field).map(|text| (text, field)),
                    "required" => required = report.flag(&field).unwrap_or(true),
                    "format" => raw = report.choice(&field, &[("raw", true)]).unwrap_or(false),
                    _ => report.unhandled(&field),
                }
            }
            if path.is_none() {
                report.fault(&item, "env_file needs a path");
            }
        } else {
            path = report.filled(&item).map(|text| (text, item.clone()));
        }
        if let Some((path, place)) = path {
            let wanted = EnvFile {
                path,
                required,
                raw,
            };
            env_file(report, scope, (known, &wanted), &place, into);
        }
    }
}

struct EnvFile<'a> {
    path: &'a str,
    required: bool,
    raw: bool,
}

fn env_file(
    report: &mut Report,
    scope: &Scope<'_>,
    (known, wanted): (&Variables, &EnvFile<'_>),
    view: &View<'_>,
    into: &mut Variables,
) {
    let path = Path::new(wanted.path);
    if !path.is_absolute() && scope.directory.is_none() {
        let text = "a relative env_file needs a Compose file that is in a directory";
        let hint = "name the file instead of passing it through standard input";
        report.fault_hint(view, text, hint);
        return;
    }
    let full = scope.directory.unwrap_or(Path::new("/")).join(path);
    let text = match scope.files.read_variables(&full) {
        Ok(text) => text,
        Err(error) => {
            let missing = error.kind() == std::io::ErrorKind::NotFound;
            if wanted.required && !scope.files.may_lack_variables() || !missing {
                report.unreadable(view.at(), &view.path, &full, &error);
            }
            return;
        }
    };
    let name = full.display().to_string();
    let source = Source::new(&name, &text);
    let mut inner = Report::new(&source);
    inner.guard = report.guard;
    read_env_file(&mut inner, &text, wanted.raw, known, into);
    report.marked.append(&mut inner.marked);
    match inner.finish() {
        Ok(warnings) => warnings.into_iter().for_each(|w| report.push_warning(w)),
        Err(errors) => errors.into_iter().for_each(|e| report.push(e)),
    }
}
