//! Reads the projects that earlier releases have stored.

use std::collections::BTreeMap;

use dunlin_api::ProjectVersion;
use dunlin_state::desired::Service;
use dunlin_state::model::ServiceKey;

/// Whether a project's files are manifests. Earlier releases stored them without the label that says so.
pub(crate) fn are_of_manifests(services: &BTreeMap<ServiceKey, Service>) -> bool {
    !services.is_empty()
        && services
            .values()
            .all(|service| service.spec.is_of_kubernetes())
}

/// Earlier releases recorded no time for a version. That of the newest one is when the files were `written`.
pub(crate) fn date_newest(versions: &mut [ProjectVersion], written: u64) {
    if let Some(newest) = versions.first_mut().filter(|newest| newest.at == 0) {
        newest.at = written;
    }
}
