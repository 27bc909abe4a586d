//! A node's report that it cannot tell whether a followed tag has a newer image.

use serde::{Deserialize, Serialize};

use crate::ServiceKey;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UncheckedTag {
    pub service: ServiceKey,
    /// Whether the registry refused, rather than failed to answer.
    pub refused: bool,
    /// At most [`crate::MAX_ALERT_TEXT`] bytes.
    pub reason: String,
    /// The first failure, in milliseconds since the Unix epoch.
    pub since: u64,
}

impl UncheckedTag {
    /// Maximum number in one report.
    pub const MAX: usize = 256;
}
