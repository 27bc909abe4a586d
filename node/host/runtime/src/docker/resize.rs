//! Changes the limits of a running container.

use bollard::models::{ContainerUpdateBody, HostConfig};
use dunlin_state::model::ServiceSpec;
use dunlin_workloads::WorkloadId;

use super::Inner;
use super::create::limits;

impl Inner {
    pub(super) async fn resize(
        &self,
        id: &WorkloadId,
        revision: &str,
        spec: &ServiceSpec,
    ) -> Result<(), String> {
        if !spec.companions().is_empty() {
            return Err("it has several containers".to_owned());
        }
        let engine = self
            .client()
            .ok_or("the container engine does not answer")?;
        let name = self.container_of(id);
        let mut wanted = limits(spec.limit);
        if spec.limit_bounds.is_some() && spec.limit.cpu_millis > 0 {
            // The engine cannot remove a limit, so a maximum above what the host has becomes all of its cores.
            let cores = std::thread::available_parallelism()
                .ok()
                .and_then(|cores| i64::try_from(cores.get()).ok());
            wanted.nano_cpus = wanted
                .nano_cpus
                .or(cores.map(|cores| cores * 1_000_000_000));
        }
        let swap = spec
            .container
            .as_ref()
            .and_then(|options| options.memswap_limit);
        let update = ContainerUpdateBody {
            nano_cpus: wanted.nano_cpus,
            memory: wanted.memory,
            memory_swap: swap.or(wanted.memory_swap),
            ..ContainerUpdateBody::default()
        };
        let updated = engine.client.update_container(&name, update).await;
        updated.map_err(|error| error.to_string())?;
        // The engine reports success for what it ignores, such as the removal of a limit.
        let found = engine.inspect(&name).await.unwrap_or_default();
        let amounts =
            |host: &HostConfig| [host.nano_cpus, host.memory].map(Option::unwrap_or_default);
        let is_applied = found.host_config.as_ref().map(amounts) == Some(amounts(&wanted));
        let container = found
            .id
            .filter(|_| is_applied)
            .ok_or("the container engine cannot apply them while it runs")?;
        self.restarted.note(&container, revision).await;
        Ok(())
    }
}
