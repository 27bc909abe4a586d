//! Records the machine's load and the versions of its programs.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use super::results::Circumstances;

/// Records how busy the machine is during a measurement.
#[derive(Debug)]
pub(super) struct Watch {
    start: Instant,
    date: String,
    load: f64,
    waited: f64,
}

impl Watch {
    pub(super) fn begin() -> Self {
        Self {
            start: Instant::now(),
            date: output("date", &["-u", "+%Y-%m-%d %H:%M UTC"]),
            load: load(),
            waited: waited(),
        }
    }

    pub(super) fn end(self, root: &Path) -> Circumstances {
        let taken = self.start.elapsed().as_secs_f64();
        Circumstances {
            date: self.date,
            commit: commit(root),
            processors: processors(),
            seconds: taken.round() as u64,
            quick: false,
            imported: false,
            load: [self.load, load()],
            waiting: ((waited() - self.waited) / taken.max(1e-9) * 100.0).round(),
        }
    }
}

/// The version number in the first line that a program prints.
pub(super) fn version(program: &Path, arguments: &[&str]) -> String {
    let said = output(&program.display().to_string(), arguments);
    let first = said.lines().next().unwrap_or_default();
    // Skips the program's name before the number.
    let from = first.find(|c: char| c.is_ascii_digit()).unwrap_or(0);
    let number = first[from..].split([' ', ',']).next();
    number.unwrap_or_default().to_owned()
}

/// The checked-out commit, marked if the code differs from it. Changes in `docs` do not count: each comparison makes some.
fn commit(root: &Path) -> String {
    let root = root.display().to_string();
    let commit = output("git", &["-C", &root, "describe", "--always"]);
    let changed = ["-C", &root, "diff", "--name-only", "HEAD", "--", ":!docs"];
    match output("git", &changed).is_empty() {
        true => commit,
        false => format!("{commit}-dirty"),
    }
}

fn output(program: &str, arguments: &[&str]) -> String {
    let said = Command::new(program).args(arguments).output();
    let text = said.map(|o| {
        let text = if o.stdout.is_empty() {
            o.stderr
        } else {
            o.stdout
        };
        String::from_utf8_lossy(&text).trim().to_owned()
    });
    text.unwrap_or_default()
}

fn processors() -> Option<String> {
    let text = fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = text.lines().find(|line| line.starts_with("model name"))?;
    let count = std::thread::available_parallelism().ok()?;
    Some(format!("{count} cores of {}", line.split_once(": ")?.1))
}

fn load() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let first = text.split(' ').next();
    first.and_then(|word| word.parse().ok()).unwrap_or(f64::NAN)
}

/// Available memory in bytes.
pub(super) fn free_memory() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with("MemAvailable"));
    let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1_024
}

/// Seconds since boot in which some task waited for a processor.
fn waited() -> f64 {
    let text = fs::read_to_string("/proc/pressure/cpu").unwrap_or_default();
    let total = text
        .lines()
        .find(|line| line.starts_with("some"))
        .and_then(|line| line.rsplit('=').next()?.parse::<f64>().ok());
    total.unwrap_or(0.0) / 1e6
}
