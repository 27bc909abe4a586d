//! Renders log lines. Program output is always treated as plain text.

use dunlin_api::{ErrorBody, LogRecord};
use dunlin_model::Slot;
use maud::{Html, html};

use crate::parts::prose;
use crate::words;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogFilter {
    /// A regular expression.
    pub grep: String,
    /// One replica; all when empty.
    pub slot: String,
    /// `hour`, `day` or `week`; the newest lines when empty.
    pub since: String,
}

impl LogFilter {
    pub(crate) const TIMES: [(&'static str, &'static str); 4] = [
        ("", "Newest lines"),
        ("hour", "Last hour"),
        ("day", "Last day"),
        ("week", "Last week"),
    ];

    /// Milliseconds to look back.
    pub fn span(&self) -> Option<u64> {
        let hours = match self.since.as_str() {
            "hour" => 1,
            "day" => 24,
            "week" => 24 * 7,
            _ => return None,
        };
        Some(hours * 3_600_000)
    }
}

pub fn log_line(record: &LogRecord) -> Html {
    match record {
        LogRecord::Line {
            slot,
            at,
            text,
            node_name,
            ..
        } => {
            html! {
                li {
                    (words::clock(*at)) " " span title=(words::plain(node_name)) { (slot_name(*slot, node_name)) } " "
                    span { (words::plain(text)) }
                }
            }
        }
        LogRecord::Unreachable {
            node_name, reason, ..
        } => note(&format!(
            "{node_name} does not answer, so its lines are missing: {reason}"
        )),
        LogRecord::Skipped { slot, reason, .. } => {
            note(&format!("lines of replica {slot} are missing: {reason}"))
        }
    }
}

/// A line from Dunlin itself, not from a replica.
pub fn note(text: &str) -> Html {
    html! { li { span {} " " span {} " " span { (prose(text)) } } }
}

/// The final line of a progress page: success or the error.
pub fn outcome(done: Result<(), &ErrorBody>) -> Html {
    match done {
        Ok(()) => note("Done"),
        Err(error) => html! {
            li.err { span {} " " span {} " " span { (prose(&error.message)) @if let Some(hint) = &error.hint { " " (prose(hint)) } } }
        },
    }
}

/// The replica's number, or its node's name for a global service.
fn slot_name(slot: Slot, node: &str) -> String {
    match slot {
        Slot::Replica(index) => format!(".{index}"),
        Slot::Node(_) => words::plain(node).into_owned(),
    }
}
