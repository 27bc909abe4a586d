//! Parses and validates individual values of a service.

use dunlin_state::model::{Constraint, ConstraintOp};

use super::super::read::View;
use super::super::report::Report;
use super::super::words::{Unsplittable, split};
use crate::units::duration_ms;

/// Longest image reference: those of registries stay below 300 characters.
const MAX_IMAGE_CHARS: usize = 512;

/// Signals that may ask a replica to stop, by name without `SIG` and by number on Linux.
const SIGNALS: &[(&str, u8)] = &[
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ABRT", 6),
    ("KILL", 9),
    ("USR1", 10),
    ("USR2", 12),
    ("ALRM", 14),
    ("TERM", 15),
    ("CONT", 18),
    ("STOP", 19),
    ("TSTP", 20),
    ("TTIN", 21),
    ("TTOU", 22),
    ("WINCH", 28),
    ("PWR", 30),
];

/// Reads a command: a list of words, or a line that is split into words.
pub(in super::super) fn command(report: &mut Report, view: &View<'_>) -> Vec<String> {
    if view.is_null() {
        return Vec::new();
    }
    let words = if view.is_list() {
        let items = report.list(view);
        let words = items.iter().filter_map(|item| report.text(item));
        words.map(str::to_owned).collect()
    } else {
        let Some(line) = report.text(view) else {
            return Vec::new();
        };
        match split(line) {
            Ok(words) => {
                if let Some(c) = words.shell_syntax {
                    let text = format!(
                        "no shell runs this, so '{c}' is passed on as it is: write \
                         [\"sh\", \"-c\", \"…\"] if a shell should"
                    );
                    report.warn(view.at(), &view.path, text);
                }
                words.words
            }
            Err(Unsplittable::Quote(quote)) => {
                report.fault(view, format!("the quote {quote} is not closed"));
                return Vec::new();
            }
            Err(Unsplittable::Backslash) => {
                report.fault(view, "nothing follows the last backslash");
                return Vec::new();
            }
        }
    };
    let words: Vec<String> = words;
    // Compose clears the image's entry point with an empty text as well.
    if words.len() > 1 && words[0].is_empty() {
        report.fault(view, "the program to run is empty");
    }
    match &words[..] {
        [only] if only.is_empty() => Vec::new(),
        _ => words,
    }
}

pub(in super::super) fn image(text: &str) -> Result<String, String> {
    let shown: String = text.chars().take(64).collect();
    let known = |c: char| c.is_ascii_alphanumeric() || "._-/:@[]+".contains(c);
    if let Some(bad) = text.chars().find(|c| !known(*c)) {
        let bad = bad.escape_debug();
        return Err(format!(
            "'{shown}' is not an image reference: it has '{bad}'"
        ));
    }
    let starts = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[');
    let ends = text.ends_with(|c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'));
    if !starts || !ends || text.len() > MAX_IMAGE_CHARS {
        return Err(format!("'{shown}' is not an image reference"));
    }
    Ok(text.to_owned())
}

pub(in super::super) fn signal(text: &str) -> Result<String, String> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let by_name = SIGNALS.iter().find(|(known, _)| *known == name);
    let number = text.parse::<u8>().ok();
    let by_number = SIGNALS.iter().find(|(_, n)| Some(*n) == number);
    match by_name.or(by_number) {
        Some((name, _)) => Ok(format!("SIG{name}")),
        None => Err(format!(
            "'{text}' is not a signal; write for example 'SIGINT'"
        )),
    }
}

/// Longest stop grace period, in milliseconds. A drain waits for it.
const MAX_GRACE_MS: u64 = 3_600_000;

pub(in super::super) fn grace_ms(text: &str) -> Result<u64, String> {
    match duration_ms(text)? {
        ms if ms > MAX_GRACE_MS => Err(format!("'{text}' is longer than an hour")),
        ms => Ok(ms),
    }
}

pub(in super::super) fn absolute(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        Ok(text.to_owned())
    } else {
        Err(format!("'{text}' is not an absolute path"))
    }
}

/// Accepts host names that the kernel allows, beyond RFC 1123: real files use `wiki_db` and `{{.Task.Slot}}`.
pub(in super::super) fn hostname(text: &str) -> Result<String, String> {
    let known = |c: char| c.is_ascii_alphanumeric() || "-_.{} ".contains(c);
    let is_template = text.contains("{{");
    let fits = text.chars().all(known) && (is_template || !text.contains(['{', '}', ' ']));
    if text.len() <= 253 && fits && !text.starts_with(['-', '.']) {
        Ok(text.to_owned())
    } else {
        Err(format!("'{text}' is not a host name (RFC 1123)"))
    }
}

/// `os[/arch[/variant]]`, as constraints. Nodes do not distinguish variants.
pub(in super::super) fn platform(text: &str) -> Result<Vec<Constraint>, String> {
    let parts: Vec<&str> = text.split('/').collect();
    let word = |part: &&str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric());
    if parts.len() > 3 || !parts.iter().all(word) {
        return Err(format!(
            "'{text}' is not a platform; write for example 'linux/arm64'"
        ));
    }
    let keys = ["node.platform.os", "node.platform.arch"];
    let pairs = keys.iter().zip(&parts);
    let constraints = pairs.map(|(key, value)| Constraint::new(*key, ConstraintOp::Equal, *value));
    Ok(constraints.collect())
}
