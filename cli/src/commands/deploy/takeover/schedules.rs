//! Reads what this host runs on a schedule: cron jobs, systemd's timers, and the scripts that they name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const CRON_FOLDERS: [&str; 7] = [
    "/etc/cron.d",
    "/etc/cron.hourly",
    "/etc/cron.daily",
    "/etc/cron.weekly",
    "/etc/cron.monthly",
    "/var/spool/cron",
    "/var/spool/cron/crontabs",
];

const UNITS: &str = "/etc/systemd/system";

/// A larger file is no script that a person has written.
const MAX_BYTES: u64 = 256 * 1024;

#[derive(Debug, Clone)]
pub(super) struct Script {
    pub(super) path: String,
    /// Without comments, and with the values of its constants.
    pub(super) text: String,
}

impl Script {
    pub(super) fn new(path: impl Into<String>, text: &str) -> Self {
        let lines = text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'));
        let lines: Vec<&str> = lines.collect();
        Self {
            path: path.into(),
            text: fill_in(&lines.join("\n").replace("\\\n", " ")),
        }
    }

    fn read(path: &Path) -> Option<Self> {
        let about = std::fs::metadata(path).ok()?;
        if !about.is_file() || about.len() > MAX_BYTES {
            return None;
        }
        let text = std::fs::read_to_string(path).ok()?;
        Some(Self::new(path.display().to_string(), &text))
    }
}

pub(super) struct Variable<'a> {
    pub(super) name: &'a str,
    default: Option<&'a str>,
    pub(super) after: &'a str,
}

fn is_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Reads what follows a `$`.
pub(super) fn split_variable(text: &str) -> Variable<'_> {
    let braced = text.strip_prefix('{').and_then(|rest| rest.split_once('}'));
    let inner = braced.map_or(text, |(inner, _)| inner);
    let rest = inner.trim_start_matches(is_of_name);
    Variable {
        name: &inner[..inner.len() - rest.len()],
        default: braced.and(rest.strip_prefix(":-")),
        after: braced.map_or(rest, |(_, after)| after),
    }
}

/// Replaces the variables whose values the script itself has assigned.
fn fill_in(text: &str) -> String {
    let mut known: BTreeMap<&str, String> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut filled = String::new();
    for command in text.split_inclusive(['\n', ';']) {
        filled += &replace(command, &known);
        let Some((left, right)) = command.split_once('=') else {
            continue;
        };
        let name = left.split_whitespace().last().unwrap_or_default();
        let value = match right.strip_prefix(['"', '\'']) {
            Some(quoted) => quoted.split(['"', '\'']).next(),
            None => right.split([' ', '\t', '\n', ';']).next(),
        };
        let value = replace(value.unwrap_or_default(), &known);
        // A variable that is assigned twice may have either value.
        if seen.insert(name) && name.chars().all(is_of_name) && !value.contains(['(', '`']) {
            known.insert(name, value);
        } else {
            known.remove(name);
        }
    }
    filled
}

fn replace(text: &str, known: &BTreeMap<&str, String>) -> String {
    let mut parts = text.split('$');
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let variable = split_variable(part);
        let value = known.get(variable.name).map(String::as_str);
        replaced.extend(match value.or(variable.default) {
            Some(value) => [value, variable.after],
            None => ["$", part],
        });
    }
    replaced
}

/// The words of a shell command, without quotes and operators.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || "\"'`;&|()<>=,".contains(c));
    words.filter(|word| !word.is_empty())
}

fn entries(folder: &str) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Leaves out what the user may not read.
pub(super) fn read() -> Vec<Script> {
    let timers = entries(UNITS).filter(|path| path.extension().is_some_and(|end| end == "timer"));
    let units = timers.map(|timer| timer.with_extension("service"));
    let tables = CRON_FOLDERS.into_iter().flat_map(entries);
    let paths = tables.chain(units).chain([PathBuf::from("/etc/crontab")]);
    let mut scripts: Vec<Script> = paths.filter_map(|path| Script::read(&path)).collect();
    // Only root can read the spool.
    if !crate::context::is_root()
        && let Ok(own) = std::process::Command::new("crontab").arg("-l").output()
    {
        let text = String::from_utf8_lossy(&own.stdout);
        scripts.push(Script::new("your crontab", &text));
    }
    let lines = scripts.iter().flat_map(|script| script.text.lines());
    let named: BTreeSet<PathBuf> = lines.flat_map(paths_of).collect();
    scripts.extend(named.iter().filter_map(|path| Script::read(path)));
    scripts
}

/// The files that a line may run, as in `cd /srv/shop && ./backup.sh >> /var/log/backup.log`.
fn paths_of(line: &str) -> Vec<PathBuf> {
    let command = line.split('>').next().unwrap_or_default();
    let mut folder = Path::new("/");
    let mut previous = "";
    let mut paths = Vec::new();
    for word in words(command) {
        if previous == "cd" {
            folder = Path::new(word);
        } else if word.contains('/') || Path::new(word).extension().is_some_and(|end| end == "sh") {
            paths.push(folder.join(word).components().collect());
        }
        previous = word;
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_its_scripts_and_not_its_log() {
        let line = "0 3 * * * root cd /srv/shop && ./backup.sh; /opt/after >> /var/log/backup.log";
        let expected = ["/srv/shop/backup.sh", "/opt/after"].map(PathBuf::from);
        assert_eq!(paths_of(line), expected);
    }
}
