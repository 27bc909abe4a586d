//! Reads what this host runs on a schedule: cron jobs, systemd's timers, and the scripts that they name.

use std::collections::BTreeSet;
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
    /// Without comments.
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
            text: lines.join("\n").replace("\\\n", " "),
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
