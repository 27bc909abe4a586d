//! Resolves the sources of bind mounts.

use std::collections::BTreeMap;
use std::path::{Component, MAIN_SEPARATOR, Path, PathBuf};

use crate::read::View;
use crate::report::Report;

/// Makes a path absolute, with the project's directory or with `HOME`.
pub(super) fn host_path(
    report: &mut Report,
    (directory, variables): (Option<&Path>, &BTreeMap<String, String>),
    view: &View<'_>,
    path: &str,
) -> Option<String> {
    let full = match path.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            let Some(home) = variables.get("HOME") else {
                report.fault_hint(
                    view,
                    "HOME is not set, so '~' cannot be expanded",
                    crate::interpolate::SET_IT,
                );
                return None;
            };
            PathBuf::from(format!("{home}{rest}"))
        }
        Some(_) | None => match directory {
            _ if path.starts_with('/') => PathBuf::from(path),
            Some(directory) => directory.join(path),
            None => {
                let hint = "use an absolute path, or name the file instead of passing it through \
                            standard input";
                report.fault_hint(
                    view,
                    "a relative path needs a Compose file in a directory",
                    hint,
                );
                return None;
            }
        },
    };
    // The paths of included files have been joined to their directory already, which leaves their dots.
    let is_joined = directory.is_some_and(|own| own.parent().is_some() && full.starts_with(own))
        && path.split('/').any(|part| matches!(part, "." | ".."));
    if is_joined || !path.starts_with(['/', '~']) {
        report.relative.insert(normal(&full));
    }
    Some(normal(&full))
}

pub(super) fn is_path(source: &str) -> bool {
    source.starts_with(['/', '.', '~'])
}

/// The path without `.` and `..`. Links are not followed: the path is for another host.
pub fn normal(path: &Path) -> String {
    let mut out = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                out.pop();
            }
            Component::Prefix(_) | Component::RootDir | Component::Normal(_) => {
                out.push(component);
            }
        }
    }
    out.to_string_lossy().replace(MAIN_SEPARATOR, "/")
}
