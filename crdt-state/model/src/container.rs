//! The options of a specification that only a container engine supports: privileges, devices, kernel limits.
//!
//! The fields have the names and forms of Compose's keys, so that the stored form reads like the source file. Fields
//! with default values are not serialized, so a specification that uses none of them keeps its revision.

mod support;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{HealthCheck, NetworkOptions, RuntimeKind, ServiceSpec};

/// Options of a container engine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ContainerOptions {
    /// Annotations for the OCI runtime.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Block I/O weights and limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blkio_config: Option<Box<BlkioConfig>>,
    /// Mount options, by path in the container.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, MountOptions>,
    /// Linux capabilities added to the default set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_add: Vec<String>,
    /// Linux capabilities dropped from the default set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_drop: Vec<String>,
    /// The cgroup namespace: `host` or `private`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cgroup: Option<String>,
    /// The container's parent cgroup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cgroup_parent: Option<String>,
    /// Whether the image's command is cleared.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_command: bool,
    /// Whether the image's entry point is cleared.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_entrypoint: bool,
    /// Microseconds over which `cpu_quota` counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_period: Option<i64>,
    /// Microseconds of processor time in each period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_quota: Option<i64>,
    /// The period for realtime tasks, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_rt_period: Option<i64>,
    /// Microseconds of processor time for realtime tasks in each period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_rt_runtime: Option<i64>,
    /// Weight among containers that compete for processors; 1024 is usual.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_shares: Option<i64>,
    /// The processors that the container may run on, such as `0-2,4`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpuset: Option<String>,
    /// Device cgroup rules for the kinds of devices that the container may use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_cgroup_rules: Vec<String>,
    /// Devices of the host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceMapping>,
    /// DNS servers used in place of the cluster's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<String>,
    /// Options of the resolver.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_opt: Vec<String>,
    /// DNS search domains, tried after those of the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_search: Vec<String>,
    /// The container's domain name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domainname: Option<String>,
    /// Extra entries for `/etc/hosts`, as `name=address`; `host-gateway` stands for the host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extra_hosts: Vec<String>,
    /// GPUs requested with `gpus`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<DeviceRequest>,
    /// Supplementary groups of the container's user.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub group_add: Vec<String>,
    /// Whether a small init process reaps orphans and forwards signals; the engine's default when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// The IPC namespace: `private`, `shareable`, `none`, `host` or `service:NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipc: Option<String>,
    /// The logging driver and its options.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logging: Option<Logging>,
    /// Overrides for the settings of the image's health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_health: Option<HealthTimes>,
    /// The container's MAC address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mac_address: Option<String>,
    /// Limit for memory and swap together, in bytes; -1 for unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memswap_limit: Option<i64>,
    /// How readily the container's memory is swapped out, 0 to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem_swappiness: Option<i64>,
    /// A network other than those of the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_mode: Option<NetworkMode>,
    /// Options for each network, by its name in the specification.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub network_options: BTreeMap<String, NetworkOptions>,
    /// Whether the OOM killer is disabled for the container.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub oom_kill_disable: bool,
    /// Adjustment of the OOM score, -1000 to 1000; a higher value is killed sooner when the host runs out of memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oom_score_adj: Option<i64>,
    /// The PID namespace: `host` or `service:NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pid: Option<String>,
    /// Maximum number of processes; -1 for unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids_limit: Option<i64>,
    /// Commands that run in the container after it has started.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub post_start: Vec<LifecycleHook>,
    /// Commands that run in the container before it is asked to stop.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pre_stop: Vec<LifecycleHook>,
    /// Whether the container has full privileges on the host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub privileged: bool,
    /// When the image is pulled; by default only when it is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pull_policy: Option<PullPolicy>,
    /// Whether the root file system is read-only.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Devices that `deploy.resources.reservations` asks for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reserved_devices: Vec<DeviceRequest>,
    /// The OCI runtime, such as `nvidia`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
    /// Options of the host's security modules.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub security_opt: Vec<String>,
    /// Bytes of shared memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<u64>,
    /// Whether standard input stays open.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stdin_open: bool,
    /// Options of the storage driver.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub storage_opt: BTreeMap<String, String>,
    /// Kernel parameters in the container's namespaces.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// File systems in memory, as `path` or `path:options`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tmpfs: Vec<String>,
    /// File systems in memory that are declared under `volumes`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tmpfs_volumes: Vec<TmpfsVolume>,
    /// Whether the container has a terminal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tty: bool,
    /// Resource limits of the container's processes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// `host` disables the engine's user namespace remapping for the container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub userns_mode: Option<String>,
    /// The UTS namespace: `host` shares the host's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uts: Option<String>,
    /// Volumes that an engine driver creates on each node, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volume_drivers: BTreeMap<String, VolumeDriver>,
}

/// Weights and limits for block devices.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BlkioConfig {
    /// Weight among containers that compete for disks, 10 to 1000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<u16>,
    /// Weights for single devices.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub weight_device: BTreeMap<String, u64>,
    /// Limit for bytes read per second, by device.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub device_read_bps: BTreeMap<String, u64>,
    /// Limit for bytes written per second, by device.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub device_write_bps: BTreeMap<String, u64>,
    /// Limit for read operations per second, by device.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub device_read_iops: BTreeMap<String, u64>,
    /// Limit for write operations per second, by device.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub device_write_iops: BTreeMap<String, u64>,
}

/// A command that is executed in a running container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LifecycleHook {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Environment variables in addition to the container's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, String>,
    /// Whether the command has full privileges on the host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub privileged: bool,
    /// The user to run as; the container's when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The working directory; the container's when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
}

/// Overrides for the image's own health check; absent values come from the image.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HealthTimes {
    /// Time between two checks, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// Timeout of a check, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Consecutive failures after which the container is unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// Time after the start in which failures do not count, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_period_ms: Option<u64>,
    /// Time between two checks during the start period, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_interval_ms: Option<u64>,
}

impl HealthTimes {
    pub fn put_into(&self, check: &mut HealthCheck) {
        let Self {
            interval_ms,
            timeout_ms,
            retries,
            start_period_ms,
            start_interval_ms,
        } = self;
        let times = [
            (interval_ms, &mut check.interval_ms),
            (timeout_ms, &mut check.timeout_ms),
            (start_period_ms, &mut check.start_period_ms),
            (start_interval_ms, &mut check.start_interval_ms),
        ];
        for (own, of_check) in times {
            *of_check = own.unwrap_or(*of_check);
        }
        check.retries = retries.unwrap_or(check.retries);
    }
}

/// The driver with which the engine creates a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeDriver {
    /// The driver; `local` when empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub driver: String,
    /// Options of the driver.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

impl VolumeDriver {
    /// Whether another program than the container engine provides the volume.
    pub fn is_plugin(&self) -> bool {
        !["", "local", super::DockerRecord::ENGINE_VOLUME].contains(&self.driver.as_str())
    }

    /// The name that users know it by: the driver's own, or for `local` the type of file system, such as `nfs`.
    pub fn shown(&self) -> &str {
        match (self.driver.as_str(), self.options.get("type")) {
            ("" | "local", Some(kind)) if kind != "none" => kind,
            ("" | super::DockerRecord::ENGINE_VOLUME, _) => "local",
            (name, _) => name,
        }
    }
}

/// Options of a mount.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MountOptions {
    /// Whether a new volume starts empty, without a copy of the image's files at the mount point.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub nocopy: bool,
    /// Mount propagation mode, such as `rslave`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub propagation: String,
    /// SELinux relabeling: private to one container (`Z`) or shared (`z`).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub selinux: String,
    /// The folder in the volume that is mounted instead of the whole volume.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subpath: String,
    /// Whether the source folder of a bind mount must already exist.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub must_exist: bool,
}

/// A device of the host in a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceMapping {
    /// Its path on the host, or a name of the Container Device Interface.
    pub source: String,
    /// Its path in the container.
    pub target: String,
    /// Any of `rwm`: read, write, mknod; all when empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub permissions: String,
}

/// Devices that a driver of the engine chooses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceRequest {
    /// Required capabilities, such as `gpu`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub capabilities: Vec<String>,
    /// Number of devices; -1 for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<i64>,
    /// Ids of specific devices, in place of a count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_ids: Vec<String>,
    /// The driver, such as `nvidia`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<String>,
    /// Options of the driver.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// Logging configuration of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Logging {
    /// The engine's driver; `json-file` when empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub driver: String,
    /// Options of the driver.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// A network mode that bypasses the cluster's networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum NetworkMode {
    /// The host's network.
    Host,
    /// No network.
    None,
    /// The network of a replica of the named service, in the same namespace and on the same node.
    Service(String),
}

/// When an image is pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum PullPolicy {
    /// Before each start.
    Always,
    /// Never.
    Never,
}

/// A file system in memory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TmpfsVolume {
    /// The mount point in the container.
    pub target: String,
    /// Size limit in bytes; unlimited when zero.
    #[serde(skip_serializing_if = "is_zero")]
    pub size: u64,
    /// Permission bits; octal 1777 when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
    /// Whether the mount is read-only.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
fn is_zero(size: &u64) -> bool {
    *size == 0
}

/// A resource limit of processes; -1 for unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Ulimit {
    /// One value for both the soft and the hard limit.
    Both(i64),
    /// Separate soft and hard limits.
    Each {
        /// The limit that applies initially.
        soft: i64,
        /// The ceiling to which a process may raise the soft limit.
        hard: i64,
    },
}

impl Ulimit {
    pub fn soft(self) -> i64 {
        match self {
            Self::Both(limit) | Self::Each { soft: limit, .. } => limit,
        }
    }

    pub fn hard(self) -> i64 {
        match self {
            Self::Both(limit) | Self::Each { hard: limit, .. } => limit,
        }
    }
}

impl ContainerOptions {
    /// Adds the options to `spec`, which then needs a container engine and a node that supports them. Default options
    /// leave `spec` unchanged.
    pub fn put_into(self, spec: &mut ServiceSpec) {
        if self == Self::default() {
            return;
        }
        for constraint in self.constraints() {
            if !spec.placement.constraints.contains(&constraint) {
                spec.placement.constraints.push(constraint);
            }
        }
        spec.container = Some(Box::new(self));
        if spec.runtime == RuntimeKind::Auto {
            spec.runtime = RuntimeKind::Docker;
        }
    }

    /// The services of the same namespace that this container shares kernel namespaces with. A replica must run on a
    /// node that has a replica of each.
    pub fn joined(&self) -> impl Iterator<Item = &str> {
        let network = match &self.network_mode {
            Some(NetworkMode::Service(name)) => Some(name.as_str()),
            Some(NetworkMode::Host | NetworkMode::None) | None => None,
        };
        let others = [&self.ipc, &self.pid].into_iter().flatten();
        let others = others.filter_map(|mode| mode.strip_prefix(Self::OF_SERVICE));
        network.into_iter().chain(others)
    }

    /// Whether it may change its routes and its packet filter. A VPN client does, and lets out only its own subnets.
    pub fn manages_its_network(&self) -> bool {
        self.privileged || self.cap_add.iter().any(|name| Self::gives_net_admin(name))
    }

    /// Whether this entry of `cap_add` gives the capability `NET_ADMIN`.
    pub fn gives_net_admin(name: &str) -> bool {
        let name = name.to_ascii_uppercase();
        name.ends_with("NET_ADMIN") || name == "ALL"
    }

    /// Prefix of a service name in an option that shares that service's kernel namespace.
    pub const OF_SERVICE: &'static str = "service:";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_says_nothing_is_not_stored() {
        let mut spec = ServiceSpec::default();
        ContainerOptions::default().put_into(&mut spec);
        assert_eq!(spec, ServiceSpec::default());
        let text = serde_json::to_string(&ContainerOptions::default()).unwrap();
        assert_eq!(text, "{}");
    }

    #[test]
    fn it_is_stored_as_compose_writes_it() {
        let json = serde_json::json!({
            "cap_add": ["NET_ADMIN"],
            "devices": [{"source": "/dev/a", "target": "/dev/b", "permissions": "r"}],
            "network_mode": {"service": "vpn"},
            "ulimits": {"nofile": {"soft": 1, "hard": 2}, "nproc": 3},
        });
        let options: ContainerOptions = serde_json::from_value(json.clone()).unwrap();
        let limits: Vec<(i64, i64)> = options
            .ulimits
            .values()
            .map(|limit| (limit.soft(), limit.hard()))
            .collect();
        assert_eq!(limits, [(1, 2), (3, 3)]);
        assert_eq!(serde_json::to_value(options).unwrap(), json);
    }
}
