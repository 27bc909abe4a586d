//! Takes over the guards and the engine's volumes that earlier releases have left on this host.

use std::path::Path;

use bollard::models::VolumeCreateRequest;

use super::Engine;
use super::start::refused;
use crate::StartError;

/// Ends the guard that release 0.4.0 has started for a container. Call it once the guard of `record` runs.
///
/// That guard reads its record from the data disk, and would kill at the last deadline there. Without the record it exits.
pub(super) fn end_other_guard(data_dir: &Path, container: &str, record: &Path) {
    let on_disk = data_dir.join("fences").join(container);
    if on_disk != record {
        // The disk may hang, and must not delay a renewal.
        tokio::task::spawn_blocking(move || {
            on_disk.exists() && std::fs::remove_file(on_disk).is_ok()
        });
    }
}

/// Whether a plugin's volume exists under the name in `request`, which contains the node. Releases before 0.3.0 gave such
/// names, and the plugin may find the data only by them.
pub(super) async fn keeps_name_of_node(
    engine: &Engine,
    request: &VolumeCreateRequest,
) -> Result<bool, StartError> {
    let name = request.name.as_deref().unwrap_or_default();
    match engine.client.inspect_volume(name).await {
        // A plugin may describe its volume in a form that the client's types lack.
        Ok(_) | Err(bollard::errors::Error::JsonDataError { .. }) => Ok(true),
        Err(bollard::errors::Error::DockerResponseServerError {
            status_code: 404, ..
        }) => Ok(false),
        Err(error) => Err(refused("find a volume for", &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_on_the_data_disk_is_removed_unless_it_is_in_use() {
        let data_dir = tempfile::tempdir().unwrap();
        let on_disk = data_dir.path().join("fences/db");
        std::fs::create_dir(data_dir.path().join("fences")).unwrap();
        std::fs::write(&on_disk, "{}").unwrap();
        let stays = |record: &Path| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .max_blocking_threads(1)
                .build()
                .unwrap();
            runtime.block_on(async {
                end_other_guard(data_dir.path(), "db", record);
                // The only thread takes its tasks in order.
                tokio::task::spawn_blocking(|| ()).await.unwrap();
            });
            on_disk.exists()
        };
        assert!(stays(&on_disk));
        assert!(!stays(&data_dir.path().join("volatile/fences/db")));
    }
}
