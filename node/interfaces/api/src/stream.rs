//! Streams of logs and events, with one JSON object per line.

use dunlin_model::{NodeId, ServiceKey, Slot};
use serde::{Deserialize, Serialize};

/// The media type of a stream with one JSON record per line.
pub const LINES_TYPE: &str = "application/x-ndjson";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct LogQuery {
    /// The container of a pod; the main one when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// Only this slot: its number or, for a daemon service, the node's id, unique id prefix or name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<String>,
    /// At most this many recent lines per replica; all retained lines if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tail: Option<u32>,
    /// Only lines written at or after this instant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// Only lines that match this regular expression. Each node filters its own lines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grep: Option<String>,
    /// Start with the lines of past replicas that were replaced, moved or stopped permanently.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub previous: bool,
    /// Whether to keep sending lines as they are written.
    pub follow: bool,
}

/// A line of the log stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum LogRecord {
    /// A line that a replica wrote.
    Line {
        /// Which slot wrote it.
        slot: Slot,
        /// On which node.
        node: NodeId,
        /// That node's name.
        node_name: String,
        /// Standard output or standard error.
        stream: LogStream,
        /// When the line was written.
        at: u64,
        /// The line without its newline. Invalid UTF-8 is replaced.
        text: String,
    },
    /// A node could not be reached, so the lines of its replicas are missing.
    Unreachable {
        /// Which node.
        node: NodeId,
        /// Its name.
        node_name: String,
        /// Why the node could not be reached.
        reason: String,
    },
    /// Lines are missing here: the log was rotated, or the reader was too slow.
    Skipped {
        /// The affected slot.
        slot: Slot,
        /// On which node.
        node: NodeId,
        /// Why lines are missing.
        reason: String,
    },
}

/// The stream to which a replica wrote a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LogStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct EventQuery {
    /// Only events at or after this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// Whether to keep sending events as they happen.
    pub follow: bool,
}

/// An event that a node observed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EventRecord {
    /// When the event happened.
    pub at: u64,
    /// Whether an operator should look at it.
    pub warning: bool,
    /// A description of the event.
    pub text: String,
    /// The service it is about.
    pub service: Option<ServiceKey>,
    /// The slot it is about.
    pub slot: Option<Slot>,
    /// The node it is about.
    pub node: Option<NodeId>,
    /// The name of the node that saw it.
    #[serde(default)]
    pub seen_by: String,
    /// Whether that node could not be reached, so its events are missing; the text gives the reason.
    #[serde(default)]
    pub missing: bool,
}
