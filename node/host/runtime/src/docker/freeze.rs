//! Freezes containers through their engine, so that the engine knows that they are paused.

use std::path::Path;

use dunlin_workloads::WorkloadId;

use super::Inner;
use super::execute::{INSPECT_LIMIT, SILENT};
use super::start::{message, status};
use crate::supervisor::freezer::Target;

impl Inner {
    pub(super) async fn target(&self, id: &WorkloadId) -> Option<Result<Target, String>> {
        let Some(engine) = self.client() else {
            return self.absence().map(Err);
        };
        let name = self.container_of(id);
        let found = match tokio::time::timeout(INSPECT_LIMIT, engine.inspect(&name)).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) if status(&error) == Some(404) => return None,
            Ok(Err(error)) => return Some(Err(message(&error))),
            Err(_elapsed) => return Some(Err(SILENT.to_owned())),
        };
        if engine.remote {
            return Some(Err("its container engine may be on another host".to_owned()));
        }
        // Use the container's id, because its name changes when another attempt reuses it.
        let place = engine
            .place
            .strip_prefix("unix://")
            .unwrap_or(&engine.place);
        Some(Ok(Target::Container {
            engine: Path::new(place).to_owned(),
            name: found.id.unwrap_or(name),
        }))
    }
}
