//! Keys that only a container engine understands.

use super::{Entry, Section, no, skip, yes};

pub const BLKIO: Section = Section {
    path: "services.<name>.blkio_config",
    keys: &[
        yes("weight", ""),
        yes("weight_device", ""),
        yes("device_read_bps", ""),
        yes("device_write_bps", ""),
        yes("device_read_iops", ""),
        yes("device_write_iops", ""),
    ],
};

pub const BLKIO_WEIGHT: Section = Section {
    path: "services.<name>.blkio_config.weight_device[]",
    keys: &[yes("path", ""), yes("weight", "")],
};

/// An entry in one of the rate lists of `blkio_config`.
pub const BLKIO_RATE: Section = Section {
    path: "services.<name>.blkio_config.<rate>[]",
    keys: &[yes("path", ""), yes("rate", "")],
};

pub const DEVICE: Section = Section {
    path: "services.<name>.devices[]",
    keys: &[yes("source", ""), yes("target", ""), yes("permissions", "")],
};

/// An entry of `gpus`, and of `deploy.resources.reservations.devices`.
pub const DEVICES: Section = Section {
    path: "services.<name>.gpus[]",
    keys: &[
        yes("capabilities", ""),
        yes("driver", ""),
        yes("count", ""),
        yes("device_ids", ""),
        yes("options", ""),
    ],
};

pub const LOGGING: Section = Section {
    path: "services.<name>.logging",
    keys: &[
        yes(
            "driver",
            "a logging driver of the container engine; `dunlin logs` shows what the engine can read back",
        ),
        yes("options", "logs are bounded even without options"),
    ],
};

pub const TMPFS: Section = Section {
    path: "services.<name>.volumes[].tmpfs",
    keys: &[yes("size", ""), yes("mode", "")],
};

pub const ULIMIT: Section = Section {
    path: "services.<name>.ulimits.<limit>",
    keys: &[yes("soft", ""), yes("hard", "")],
};

pub(super) const UMASK: Entry = no(
    "umask",
    "files would get other permissions than it asks for; call `umask` in the entrypoint or the command",
);

pub const PRE_START: Section = Section {
    path: "services.<name>.pre_start[]",
    keys: &[
        yes(
            "image",
            "the step inherits the service's `entrypoint`, `command` and `user` with any image, but not from a process",
        ),
        yes(
            "per_replica",
            "`true` runs the step as an init container of each new replica, whose network settings, `sysctls` and `platform` it shares",
        ),
        yes("volumes", "each replaces the service's mount at its target"),
        yes(
            "networks",
            "beside the service's; a step has no aliases and no fixed address",
        ),
        yes(
            "network_mode",
            "`service:NAME` only if the service joins NAME",
        ),
        yes("ipc", "likewise"),
        yes("pid", "likewise"),
        yes(
            "labels",
            "those of the service that begin with `dunlin.` or `traefik.` are not inherited",
        ),
        yes("cpus", "a limit under `deploy` is not inherited"),
        yes("mem_limit", "likewise"),
        yes(
            "mem_reservation",
            "not inherited, since the replicas hold theirs while the step of an update runs",
        ),
        yes("mac_address", "likewise"),
        yes("gpus", "likewise, if they have a `count`"),
        yes("annotations", ""),
        yes("blkio_config", ""),
        yes("cap_add", ""),
        yes("cap_drop", ""),
        yes("cgroup", ""),
        yes("cgroup_parent", ""),
        yes("command", ""),
        yes("configs", ""),
        yes("cpu_period", ""),
        yes("cpu_quota", ""),
        yes("cpu_rt_period", ""),
        yes("cpu_rt_runtime", ""),
        yes("cpu_shares", ""),
        yes("cpuset", ""),
        yes("device_cgroup_rules", ""),
        yes("devices", ""),
        yes("dns", ""),
        yes("dns_opt", ""),
        yes("dns_search", ""),
        yes("domainname", ""),
        yes("entrypoint", ""),
        yes("env_file", ""),
        yes("environment", ""),
        yes("extra_hosts", ""),
        yes("group_add", ""),
        yes("hostname", ""),
        yes("init", ""),
        yes("label_file", ""),
        yes("logging", ""),
        yes("mem_swappiness", ""),
        yes("memswap_limit", ""),
        yes("oom_kill_disable", ""),
        yes("oom_score_adj", ""),
        yes("pids_limit", ""),
        yes("platform", ""),
        yes("privileged", ""),
        yes("pull_policy", ""),
        yes("read_only", ""),
        yes("runtime", ""),
        yes("secrets", ""),
        yes("security_opt", ""),
        yes("shm_size", ""),
        yes("stop_grace_period", ""),
        yes("stop_signal", ""),
        yes("storage_opt", ""),
        yes("sysctls", ""),
        yes("tmpfs", ""),
        yes("ulimits", ""),
        yes("user", ""),
        yes("userns_mode", ""),
        yes("uts", ""),
        yes("working_dir", ""),
        skip("cpu_count", "use `cpus`"),
        skip("cpu_percent", "use `cpus`"),
        skip("credential_spec", ""),
        skip("isolation", ""),
        skip("models", ""),
        skip("pull_refresh_after", ""),
        skip("use_api_socket", ""),
        UMASK,
        no(
            "volumes_from",
            "a step has the volumes of its service; name further ones under `volumes`",
        ),
    ],
};

/// An entry of `post_start` and `pre_stop`.
pub const LIFECYCLE: Section = Section {
    path: "services.<name>.post_start[]",
    keys: &[
        yes("command", ""),
        yes("user", ""),
        yes("privileged", ""),
        yes("working_dir", ""),
        yes("environment", ""),
    ],
};
