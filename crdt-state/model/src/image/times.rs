//! The times that an engine reports for an image.

use chrono::DateTime;
use serde_json::Value;

/// In milliseconds since the Unix epoch. Engines write the year 1 or 1970 for a time that they do not know.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ImageTimes {
    pub created: Option<u64>,
    /// When the image last got a tag in this engine, as at the end of each build.
    pub tagged: Option<u64>,
}

impl ImageTimes {
    /// Reads them from an element of the output of `docker image inspect`.
    pub fn of(inspected: &Value) -> Self {
        let time = |pointer| {
            let at = DateTime::parse_from_rfc3339(inspected.pointer(pointer)?.as_str()?).ok()?;
            u64::try_from(at.timestamp_millis())
                .ok()
                .filter(|at| *at > 0)
        };
        Self {
            created: time("/Created"),
            tagged: time("/Metadata/LastTagTime"),
        }
    }
}
