//! Reads specifications that earlier releases have stored.

use crate::{Pod, ServiceSpec};

impl ServiceSpec {
    /// Whether a release without pods has rewritten a pod's specification, and left out what it did not know.
    pub fn has_lost_pod(&self) -> bool {
        self.pod.is_none() && self.placement.constraints.contains(&Pod::constraint())
    }
}
