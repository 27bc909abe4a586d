//! Recognizes what earlier releases have deployed.

use dunlin_state::model::{DockerRecord, ServiceSpec};

/// Whether an earlier release has given a stack's service the routes of another proxy's labels, without being asked. The
/// service keeps them.
pub(crate) fn has_unasked_routes(present: &ServiceSpec) -> bool {
    present.traffic.http.iter().any(|route| route.yields)
        && !present.all_labels().contains_key(DockerRecord::PROXY)
}
