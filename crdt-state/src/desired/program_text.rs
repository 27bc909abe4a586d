//! Text that quotes a user's program.

use super::trust::TrustRecords;

/// It may hold a password, and every node reads a node's report, also those outside the service's pools. So this type has
/// no `Display` and no `Serialize`: a report gets its text only from [`Self::for_all_nodes`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProgramText {
    /// Dunlin's own words, such as the exit code.
    summary: String,
    output: String,
}

impl ProgramText {
    pub fn new(summary: impl Into<String>, output: impl Into<String>) -> Self {
        Self {
            summary: summary.into(),
            output: output.into(),
        }
    }

    /// A line of a log.
    pub fn line(output: impl Into<String>) -> Self {
        Self::new("", output)
    }

    /// Puts more of Dunlin's own words in front.
    #[must_use]
    pub fn after(mut self, words: &str) -> Self {
        self.summary.insert_str(0, words);
        self
    }

    /// Leaves the output out if some node may not read the namespace.
    pub fn for_all_nodes(&self, trust: &TrustRecords, namespace: &str) -> String {
        match self.output.is_empty() || trust.all_may_know(namespace) {
            true => self.for_log_readers(),
            false => self.summary.clone(),
        }
    }

    /// For this node's log, and for a caller who may read the service's log.
    pub fn for_log_readers(&self) -> String {
        let parts = [self.summary.as_str(), &self.output];
        Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(": ")
    }
}

impl From<String> for ProgramText {
    fn from(summary: String) -> Self {
        Self::new(summary, "")
    }
}

impl From<&str> for ProgramText {
    fn from(summary: &str) -> Self {
        Self::new(summary, "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::Setting;
    use crate::model::{DEFAULT_POOL, NodeId};

    #[test]
    fn output_is_left_out_while_a_node_is_outside_the_pools() {
        let text = ProgramText::new("exit code 1", "password").after("check: ");
        for (pool, shown) in [
            (DEFAULT_POOL, "check: exit code 1: password"),
            ("vans", "check: exit code 1"),
        ] {
            let (since, narrowed) = (1, 1);
            let pool = Setting::Pool(NodeId::from_bytes([1; 32]), pool.to_owned());
            let trust = TrustRecords {
                settings: [Setting::Tight { since, narrowed }, pool]
                    .into_iter()
                    .collect(),
                ..TrustRecords::default()
            };
            assert_eq!(text.for_all_nodes(&trust, "shop"), shown);
        }
    }
}
