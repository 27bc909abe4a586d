//! Tracks containers that are reused after a user-requested restart, or were resized.
//!
//! Such a restart gives the service a new revision, so that its replicas restart one after another. Their containers
//! were created for the previous revision, and labels cannot be changed. Nothing else differs, however, and the
//! containers' files must be kept. So the container is reused, and its current revision is recorded here. If the record
//! is lost, the replica is restarted once more.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_state::desired::revision_of;
use dunlin_state::model::ServiceSpec;

use super::kept::Kept;

const FILE: &str = "restarted.json";

/// Number of past restarts to check for a matching container. Users may request another restart before the first has
/// finished.
const MOST_BACK: u32 = 8;

/// The current revision of each container, by container id, if it differs from the revision in its labels.
#[derive(Debug)]
pub(super) struct Restarted(Kept<BTreeMap<String, String>>);

impl Restarted {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self(Kept::read(data_dir, FILE))
    }

    /// The current revision of a container. `labelled` is the revision that it was created for.
    pub(super) fn revision(&self, container: &str, labelled: String) -> String {
        self.0.get().get(container).cloned().unwrap_or(labelled)
    }

    /// Records the current revision of a container.
    pub(super) async fn note(&self, container: &str, revision: &str) {
        let (container, revision) = (container.to_owned(), revision.to_owned());
        self.0
            .change(|known| drop(known.insert(container, revision)))
            .await;
    }

    /// Forgets all containers but these.
    pub(super) async fn keep(&self, containers: &BTreeSet<String>) {
        self.0
            .change(|known| known.retain(|container, _| containers.contains(container)))
            .await;
    }
}

/// Whether a container of `revision` can serve a replica of `wanted`: the two may differ only in the restart count.
pub(super) fn is_same(revision: &str, wanted: &str, spec: &ServiceSpec) -> bool {
    let asked = spec.restarts;
    let mut before = (asked.saturating_sub(MOST_BACK)..asked).rev();
    revision == wanted
        || before.any(|restarts| {
            let spec = spec.clone();
            revision_of(&ServiceSpec { restarts, ..spec }) == revision
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_goes_on_after_restarts_and_not_after_a_change() {
        let spec = |image: &str, restarts| ServiceSpec {
            image: image.to_owned(),
            restarts,
            ..ServiceSpec::default()
        };
        let made = revision_of(&spec("a", 0));
        let fits = |spec: &ServiceSpec| is_same(&made, &revision_of(spec), spec);
        assert!(fits(&spec("a", 0)));
        assert!(fits(&spec("a", 2)));
        assert!(!fits(&spec("b", 1)));
        assert!(!fits(&spec("a", MOST_BACK + 1)));
    }

    #[tokio::test]
    async fn what_a_container_runs_for_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        Restarted::read(dir.path()).note("c", "new").await;
        let known = Restarted::read(dir.path());
        assert_eq!(known.revision("c", "old".to_owned()), "new");
        known.keep(&BTreeSet::new()).await;
        assert_eq!(known.revision("c", "old".to_owned()), "old");
    }
}
