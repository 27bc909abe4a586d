//! Detects container options that give access beyond the container.

use std::net::IpAddr;

use super::Escape;
use crate::model::{Cidr, ContainerOptions, Logging, NetworkMode};

/// Capabilities that every container has unless they are dropped.
const USUAL_RIGHTS: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Kernel parameters that are private to each container.
const OWN_SYSCTLS: &[&str] = &[
    "net.",
    "kernel.msg",
    "kernel.sem",
    "kernel.shm",
    "fs.mqueue.",
];

/// Log drivers that keep logs on the node, and their options.
const LOCAL_LOGS: &[&str] = &["", "json-file", "local", "none"];
const LOG_OPTIONS: &[&str] = &[
    "compress", "env", "labels", "max-file", "max-size", "mode", "tag",
];

/// Rejects the options that give access beyond the container.
pub(super) fn check_options(options: &ContainerOptions) -> Result<(), Escape> {
    // List every field, so that adding one forces a decision here.
    let ContainerOptions {
        // See `opens` and `weakens`.
        annotations: _,
        cap_add: _,
        cgroup: _,
        cgroup_parent: _,
        cpu_rt_period: _,
        cpu_rt_runtime: _,
        device_cgroup_rules: _,
        devices: _,
        gpus: _,
        ipc: _,
        logging: _,
        network_mode: _,
        network_options: _,
        oom_kill_disable: _,
        oom_score_adj: _,
        pid: _,
        post_start: _,
        pre_stop: _,
        privileged: _,
        reserved_devices: _,
        runtime: _,
        security_opt: _,
        storage_opt: _,
        sysctls: _,
        userns_mode: _,
        uts: _,
        volume_drivers: _,
        // The container's own environment. The options of bind mounts are checked with their folders.
        mounts: _,
        cap_drop: _,
        dns: _,
        dns_opt: _,
        dns_search: _,
        domainname: _,
        extra_hosts: _,
        group_add: _,
        image_health: _,
        init: _,
        mac_address: _,
        no_command: _,
        no_entrypoint: _,
        pull_policy: _,
        read_only: _,
        stdin_open: _,
        tmpfs: _,
        tmpfs_volumes: _,
        tty: _,
        // The container's share of common resources.
        blkio_config: _,
        cpu_period: _,
        cpu_quota: _,
        cpu_shares: _,
        cpuset: _,
        memswap_limit: _,
        mem_swappiness: _,
        pids_limit: _,
        shm_size: _,
        ulimits: _,
    } = options;
    let escapes = opens(options)
        .into_iter()
        .chain(weakens(options))
        .filter(|(_, leads_out)| *leads_out);
    super::all(escapes.map(|(option, _)| Escape::Option(option)))
}

/// Options that give access to the host, and whether each is set.
fn opens(options: &ContainerOptions) -> [(&'static str, bool); 15] {
    let of_host = |mode: &Option<String>| mode.as_deref() == Some("host");
    let of_others =
        |mode: &Option<String>| mode.as_deref().is_some_and(|mode| !is_own_or_named(mode));
    let has_gpus = !(options.gpus.is_empty() && options.reserved_devices.is_empty());
    let has_rules = !options.device_cgroup_rules.is_empty();
    let mut hooks = options.post_start.iter().chain(&options.pre_stop);
    let networks = options.network_options.values();
    let mut subnets = networks.flat_map(|network| {
        let v6 = network.ipv6.as_ref().and_then(|v6| v6.subnet);
        network.subnet.into_iter().chain(v6)
    });
    let of_host_network = options.network_mode == Some(NetworkMode::Host);
    [
        ("privileged", options.privileged),
        ("devices", !options.devices.is_empty()),
        ("device_cgroup_rules", has_rules),
        ("gpus", has_gpus),
        ("network_mode", of_host_network),
        ("pid", of_others(&options.pid)),
        ("ipc", of_others(&options.ipc)),
        ("uts", options.uts.is_some()),
        ("userns_mode", options.userns_mode.is_some()),
        ("cgroup", of_host(&options.cgroup)),
        ("cgroup_parent", options.cgroup_parent.is_some()),
        ("storage_opt", !options.storage_opt.is_empty()),
        // A volume driver mounts whatever its options say, with the host's privileges.
        ("driver_opts", !options.volume_drivers.is_empty()),
        ("privileged", hooks.any(|hook| hook.privileged)),
        // The host could no longer reach the real owners of public addresses.
        ("ipam", subnets.any(|subnet| !is_private(subnet))),
    ]
}

/// Options that weaken the container's isolation or harm others on the host, and whether each is set.
fn weakens(options: &ContainerOptions) -> [(&'static str, bool); 10] {
    let usual = options.cap_add.iter().all(|right| is_usual(right));
    let tight = options.security_opt.iter().all(|option| tightens(option));
    let own = options.sysctls.keys().all(|key| is_own(key));
    let local = options.logging.as_ref().is_none_or(stays_here);
    let spared = options.oom_score_adj.is_some_and(|adj| adj < 0);
    [
        ("cap_add", !usual),
        ("security_opt", !tight),
        ("sysctls", !own),
        // Annotations can make a runtime execute programs on the host.
        ("annotations", !options.annotations.is_empty()),
        ("runtime", options.runtime.is_some()),
        ("logging", !local),
        ("cpu_rt_runtime", options.cpu_rt_runtime.is_some()),
        ("cpu_rt_period", options.cpu_rt_period.is_some()),
        ("oom_kill_disable", options.oom_kill_disable),
        ("oom_score_adj", spared),
    ]
}

/// Whether a PID or IPC mode is private or names a service of the same namespace. Engines accept more modes, such as
/// `container:NAME` for any container of the host.
fn is_own_or_named(mode: &str) -> bool {
    matches!(mode, "" | "none" | "private" | "shareable")
        || mode.starts_with(ContainerOptions::OF_SERVICE)
}

/// Whether a network has private addresses only (RFC 1918, RFC 4193).
fn is_private(network: Cidr) -> bool {
    let private: [(IpAddr, u8); 4] = [
        ([10, 0, 0, 0].into(), 8),
        ([172, 16, 0, 0].into(), 12),
        ([192, 168, 0, 0].into(), 16),
        ([0xfc00, 0, 0, 0, 0, 0, 0, 0].into(), 7),
    ];
    let mut private = private.into_iter();
    private.any(|(address, bits)| {
        let wide = Cidr::new(address, bits);
        bits <= network.prefix() && wide.is_some_and(|wide| wide.contains(network.address()))
    })
}

fn is_usual(right: &str) -> bool {
    let name = right.to_ascii_uppercase();
    USUAL_RIGHTS.contains(&name.strip_prefix("CAP_").unwrap_or(&name))
}

/// Whether a `security_opt` value only restricts the container further.
fn tightens(option: &str) -> bool {
    matches!(
        option,
        "no-new-privileges" | "no-new-privileges:true" | "no-new-privileges=true"
    )
}

fn is_own(sysctl: &str) -> bool {
    // The kernel's tools accept both `/` and `.` as separators.
    let key = sysctl.replace('/', ".");
    OWN_SYSCTLS.iter().any(|own| key.starts_with(own))
}

fn stays_here(logging: &Logging) -> bool {
    let mut options = logging.options.keys();
    LOCAL_LOGS.contains(&logging.driver.as_str())
        && options.all(|option| LOG_OPTIONS.contains(&option.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(json: serde_json::Value) -> Result<(), Escape> {
        check_options(&serde_json::from_value(json).unwrap())
    }

    // docs/operate/security.md: wrong scope
    #[test]
    fn what_leads_out_of_a_container_is_refused() {
        let table = [
            ("privileged", serde_json::json!(true)),
            ("devices", serde_json::json!([{"source": "/dev/sda"}])),
            ("device_cgroup_rules", serde_json::json!(["a *:* rwm"])),
            (
                "gpus",
                serde_json::json!([{"driver": "cdi", "device_ids": ["a/b=c"]}]),
            ),
            ("cap_add", serde_json::json!(["CHOWN", "cap_sys_admin"])),
            ("cap_add", serde_json::json!(["ALL"])),
            ("security_opt", serde_json::json!(["seccomp:unconfined"])),
            (
                "security_opt",
                serde_json::json!(["no-new-privileges:false"]),
            ),
            ("sysctls", serde_json::json!({"kernel.core_pattern": "|/x"})),
            ("network_mode", serde_json::json!("host")),
            ("pid", serde_json::json!("host")),
            ("ipc", serde_json::json!("host")),
            ("pid", serde_json::json!("container:other")),
            ("ipc", serde_json::json!("container:other")),
            ("ipc", serde_json::json!("ns:/proc/1/ns/ipc")),
            ("uts", serde_json::json!("host")),
            ("userns_mode", serde_json::json!("host")),
            ("cgroup", serde_json::json!("host")),
            ("cgroup_parent", serde_json::json!("/")),
            ("annotations", serde_json::json!({"run.oci.handler": "x"})),
            ("runtime", serde_json::json!("own")),
            ("storage_opt", serde_json::json!({"size": "1G"})),
            ("logging", serde_json::json!({"driver": "syslog"})),
            (
                "logging",
                serde_json::json!({"options": {"gelf-address": "udp://a"}}),
            ),
            ("cpu_rt_runtime", serde_json::json!(1)),
            ("cpu_rt_period", serde_json::json!(1)),
            ("oom_kill_disable", serde_json::json!(true)),
            ("oom_score_adj", serde_json::json!(-1)),
        ];
        let further = [
            (
                "driver_opts",
                serde_json::json!({"volume_drivers": {"a": {"options": {"type": "nfs"}}}}),
            ),
            (
                "privileged",
                serde_json::json!({"pre_stop": [{"command": ["a"], "privileged": true}]}),
            ),
            (
                "ipam",
                serde_json::json!({"network_options": {"a": {"subnet": "8.8.8.0/24"}}}),
            ),
            (
                "ipam",
                serde_json::json!({"network_options": {"a": {"ipv6": {"subnet": "2001:db8::/64"}}}}),
            ),
        ];
        for (key, options) in further {
            assert_eq!(check(options), Err(Escape::Option(key)));
        }
        for (key, value) in table {
            let escape = check(serde_json::json!({key: value.clone()}));
            assert_eq!(escape, Err(Escape::Option(key)), "{value}");
        }
    }

    #[test]
    fn what_stays_in_a_container_is_allowed() {
        let options = serde_json::json!({
            "cap_drop": ["ALL"], "cap_add": ["CAP_CHOWN", "net_bind_service"],
            "security_opt": ["no-new-privileges:true"], "read_only": true, "tmpfs": ["/tmp"],
            "sysctls": {"net.core.somaxconn": "1024", "kernel.shmmax": "1"},
            "network_mode": {"service": "vpn"}, "pid": "service:vpn", "ipc": "private",
            "logging": {"driver": "json-file", "options": {"max-size": "10m"}},
            "ulimits": {"nofile": 10}, "oom_score_adj": 500, "cgroup": "private",
            "post_start": [{"command": ["true"], "user": "root"}],
            "network_options": {
                "a": {"internal": true, "subnet": "172.20.0.0/16", "ipv6": {"subnet": "fd12::/64"}},
            },
        });
        assert_eq!(check(options), Ok(()));
    }
}
