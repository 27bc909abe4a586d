//! Chooses the GPUs for a container that requests a number of them.
//!
//! NVIDIA's driver gives the first GPUs to every container that requests a count. Services that reserve GPUs would
//! share those while the others sit idle. So each container is assigned GPUs that no other container of this node has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bollard::models::{ContainerCreateBody, ContainerSummaryStateEnum, DeviceRequest};
use dunlin_workloads::Workload;
use tokio::sync::MutexGuard;
use tracing::warn;

use super::naming::gpus_label;
use super::{Engine, Inner};

impl Inner {
    /// Assigns GPUs to a container that is about to be created. The returned guard blocks other assignments until then.
    pub(super) async fn choose_gpus(
        &self,
        engine: &Engine,
        workload: &Workload,
        body: &mut ContainerCreateBody,
    ) -> Option<MutexGuard<'_, ()>> {
        workload.spec.container.as_ref()?.gpu_need()?;
        let total = count(Path::new("/dev"));
        let host = body.host_config.as_mut()?;
        let requests = host.device_requests.as_mut()?;
        if total < 2 || engine.remote {
            return None;
        }
        let guard = self.gpus.lock().await;
        let list = match engine.list(&self.owner.filter()).await {
            Ok(list) => list,
            Err(error) => {
                // Let the driver choose.
                warn!(%error, "cannot see which GPUs other containers have");
                return None;
            }
        };
        let mut taken = BTreeMap::new();
        for container in list {
            let runs = container.state == Some(ContainerSummaryStateEnum::RUNNING);
            let labels = container.labels.unwrap_or_default();
            let own = labels.get(&gpus_label()).map(String::as_str);
            for gpu in own.unwrap_or_default().split(',') {
                if let Ok(gpu) = gpu.parse::<u32>() {
                    *taken.entry(gpu).or_insert(false) |= runs;
                }
            }
        }
        let given = assign(requests, total, &taken);
        if !given.is_empty() {
            let given: Vec<String> = given.iter().map(u32::to_string).collect();
            let labels = body.labels.get_or_insert_default();
            labels.insert(gpus_label(), given.join(","));
        }
        Some(guard)
    }
}

/// Counts the NVIDIA GPUs that have a device node.
fn count(dev: &Path) -> u32 {
    let entries = std::fs::read_dir(dev).into_iter().flatten().flatten();
    let cards = entries.filter(|entry| {
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("nvidia"));
        number.is_some_and(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()))
    });
    u32::try_from(cards.count()).unwrap_or(u32::MAX)
}

/// Replaces GPU counts with device ids, and returns all ids in the requests. `taken` lists the GPUs of other
/// containers, each with whether one of those containers is running. A stopped container may start again.
fn assign(
    requests: &mut [DeviceRequest],
    total: u32,
    taken: &BTreeMap<u32, bool>,
) -> BTreeSet<u32> {
    let named = requests.iter().flat_map(|r| r.device_ids.iter().flatten());
    let mut given: BTreeSet<u32> = named.filter_map(|id| id.parse().ok()).collect();
    for request in requests.iter_mut().filter(|request| is_of_nvidia(request)) {
        let count = request.count.and_then(|count| usize::try_from(count).ok());
        let Some(count) = count.filter(|count| *count > 0) else {
            continue;
        };
        let mut free: Vec<u32> = (0..total).filter(|gpu| !given.contains(gpu)).collect();
        free.sort_by_key(|gpu| (taken.get(gpu).map(|runs| 1 + u8::from(*runs)), *gpu));
        if free.len() < count {
            continue;
        }
        free.truncate(count);
        request.count = None;
        request.device_ids = Some(free.iter().map(u32::to_string).collect());
        given.extend(free);
    }
    given
}

fn is_of_nvidia(request: &DeviceRequest) -> bool {
    let driver = request.driver.as_deref().unwrap_or_default();
    let mut capabilities = request.capabilities.iter().flatten().flatten();
    matches!(driver, "" | "nvidia") && capabilities.any(|word| word == "gpu")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(count: i64) -> DeviceRequest {
        DeviceRequest {
            count: Some(count),
            capabilities: Some(vec![vec!["gpu".to_owned()]]),
            ..DeviceRequest::default()
        }
    }

    fn chosen(count: i64, taken: &[(u32, bool)]) -> Vec<u32> {
        let taken = taken.iter().copied().collect();
        let given = assign(&mut [request(count)], 4, &taken);
        given.into_iter().collect()
    }

    #[test]
    fn a_container_gets_gpus_that_no_other_one_has() {
        assert_eq!(chosen(1, &[]), [0]);
        assert_eq!(chosen(2, &[(0, true), (2, true)]), [1, 3]);
        // A stopped container may restart, but its GPU is reused before those of running containers.
        assert_eq!(chosen(3, &[(0, true), (1, false)]), [1, 2, 3]);
        assert!(chosen(-1, &[]).is_empty());
        assert!(chosen(5, &[]).is_empty());
    }

    #[test]
    fn the_engine_gets_their_names_in_place_of_a_number() {
        let mut requests = [request(1), request(-1)];
        assign(&mut requests, 2, &BTreeMap::from([(0, true)]));
        assert_eq!(requests[0].count, None);
        assert_eq!(requests[0].device_ids, Some(vec!["1".to_owned()]));
        assert_eq!(requests[1], request(-1));
        let mut named = [DeviceRequest {
            device_ids: Some(vec!["0".to_owned()]),
            ..request(1)
        }];
        named[0].count = None;
        let given = assign(&mut named, 2, &BTreeMap::new());
        assert_eq!(given, BTreeSet::from([0]));
    }
}
