//! Renders service specifications: diffs and summaries.

use dunlin_api::differences;
use dunlin_model::{FileMount, ImageRef, ServiceSpec};
use maud::{Html, html};
use serde_json::Value;

use crate::words;

/// Maximum lines in one diff. A new service has about a hundred fields.
const MOST: usize = 40;

/// The lines that a change adds and removes. Empty if no user-visible field differs.
pub(crate) fn diff(before: &ServiceSpec, after: &ServiceSpec, scale: Option<(u32, u32)>) -> Html {
    let changes = differences(before, after).unwrap_or_default();
    // The name of a mounted file's config ends with a hash of its content, which tells a reader nothing.
    let unnamed = |mount: &FileMount| FileMount {
        source: mount
            .source
            .trim_end_matches(|c: char| c.is_ascii_hexdigit())
            .to_owned(),
        ..mount.clone()
    };
    let has_same_files = before
        .configs
        .iter()
        .map(unnamed)
        .eq(after.configs.iter().map(unnamed));
    let renewed = after
        .configs
        .iter()
        .filter(|mount| has_same_files && !before.configs.contains(mount));
    let changes: Vec<_> = changes
        .into_iter()
        .filter(|change| {
            change.field != "edition" && !(has_same_files && change.field == "configs")
        })
        .collect();
    let scale = scale.filter(|(before, after)| before != after);
    html! {
        @if !changes.is_empty() || scale.is_some() {
            code.diff {
                @for change in changes.iter().take(MOST) {
                    @if let Some(value) = &change.before { del { (change.field) ": " (shown(value)) } }
                    @if let Some(value) = &change.after { ins { (change.field) ": " (shown(value)) } }
                }
                @if let Some((before, after)) = scale {
                    del { "replicas: " (before) }
                    ins { "replicas: " (after) }
                }
            }
        }
        @for mount in renewed { div.soft { (words::plain(mount.target())) " gets other content." } }
        @if before.edition != after.edition && before.configs == after.configs { div.soft { "A secret or config gets other content." } }
        @if changes.len() > MOST { p.soft { "and " (changes.len() - MOST) " more" } }
    }
}

/// Formats a value as in a Compose file: strings have no quotes.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => words::plain(text).into_owned(),
        Value::Array(items) if items.iter().all(Value::is_object) => {
            format!("[{}]", Vec::from_iter(items.iter().map(shown)).join(", "))
        }
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !value.is_null());
            let set = set.map(|(name, value)| format!("{}: {}", words::plain(name), shown(value)));
            format!("{{{}}}", Vec::from_iter(set).join(", "))
        }
        other => other.to_string(),
    }
}

/// A service's image, or the command line of a host process.
pub(crate) fn workload(spec: &ServiceSpec) -> String {
    match spec.image.is_empty() {
        true => spec.command.join(" "),
        false => ImageRef::shown(&spec.image).to_owned(),
    }
}

/// The resources that one replica reserves: `0.5 CPU, 1 GiB`.
pub(crate) fn reserves(spec: &ServiceSpec) -> Option<String> {
    let (cpu, memory) = (spec.reservation.cpu_millis, spec.reservation.memory);
    let cpu = (cpu > 0).then(|| format!("{} CPU", words::cores(cpu)));
    let memory = (memory > 0).then(|| words::bytes(memory));
    let both: Vec<String> = cpu.into_iter().chain(memory).collect();
    (!both.is_empty()).then(|| both.join(", "))
}

/// A prefix of the hash, long enough to distinguish revisions.
pub(crate) fn short(revision: &str) -> &str {
    revision.get(..8).unwrap_or(revision)
}

/// Cuts the digest at the end of a text to twelve digits.
pub(crate) fn short_digest(text: &str) -> &str {
    const PREFIX: &str = "sha256:";
    let end = text.rfind(PREFIX).map(|at| at + PREFIX.len() + 12);
    end.and_then(|end| text.get(..end)).unwrap_or(text)
}
