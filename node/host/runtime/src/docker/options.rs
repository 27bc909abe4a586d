//! The container-only options of a specification: privileges, devices and kernel limits.

use std::collections::{BTreeMap, HashMap};

use bollard::models::{
    ContainerCreateBody, DeviceMapping, DeviceRequest, HostConfig, HostConfigCgroupnsModeEnum,
    Mount, MountTmpfsOptions, MountType, ResourcesBlkioWeightDevice, ResourcesUlimits,
    ThrottleDevice,
};
use dunlin_state::model::{
    self, BlkioConfig, ContainerOptions, NetworkMode, PullPolicy, ServiceSpec,
};

/// The pull policy. `None` means that the image is pulled only if it is missing.
pub(super) fn pull_policy(spec: &ServiceSpec) -> Option<PullPolicy> {
    spec.container.as_ref()?.pull_policy
}

/// Adds these options to the request that creates the container.
pub(super) fn apply(body: &mut ContainerCreateBody, spec: &ServiceSpec) {
    let Some(options) = spec.container.as_deref() else {
        return;
    };
    if options.no_entrypoint && body.entrypoint.is_none() {
        body.entrypoint = Some(Vec::new());
    }
    if options.no_command && body.cmd.is_none() {
        body.cmd = Some(Vec::new());
    }
    body.domainname.clone_from(&options.domainname);
    body.tty = Some(options.tty);
    body.open_stdin = Some(options.stdin_open);
    let host = body.host_config.take().unwrap_or_default();
    let mut host = with_rights(options, with_limits(options, host));
    host.mounts
        .get_or_insert_default()
        .extend(options.tmpfs_volumes.iter().map(tmpfs));
    host.tmpfs = filled(options.tmpfs.iter().map(|text| {
        let (path, settings) = text.split_once(':').unwrap_or((text, ""));
        (path.to_owned(), settings.to_owned())
    }));
    bind(options, &mut host);
    add_names(options, &mut host);
    body.host_config = Some(host);
    match &options.network_mode {
        None => {}
        Some(NetworkMode::Host) => leave_bridges(body, "host"),
        Some(NetworkMode::None) => leave_bridges(body, "none"),
        Some(NetworkMode::Service(_)) => share_network(body),
    }
}

/// Applies mount options. Only the engine's older bind syntax supports SELinux labels.
fn bind(options: &ContainerOptions, host: &mut HostConfig) {
    let (mut mounts, mut binds) = (Vec::new(), Vec::new());
    for mut mount in host.mounts.take().unwrap_or_default() {
        let target = mount.target.clone().unwrap_or_default();
        let is_bind = mount.typ == Some(MountType::BIND);
        match options.mounts.get(&target) {
            None => mounts.push(mount),
            Some(special) if !is_bind => {
                if special.nocopy {
                    mount.volume_options.get_or_insert_default().no_copy = Some(true);
                }
                if !special.subpath.is_empty() {
                    let options = mount.volume_options.get_or_insert_default();
                    options.subpath = Some(special.subpath.clone());
                }
                mounts.push(mount);
            }
            Some(special) if special.selinux.is_empty() => {
                let propagation = special.propagation.clone().into();
                let options = mount.bind_options.get_or_insert_default();
                options.propagation = serde_json::from_value(propagation).ok();
                if special.must_exist {
                    options.create_mountpoint = None;
                }
                mounts.push(mount);
            }
            Some(special) => {
                let read_only = mount.read_only == Some(true);
                let access = if read_only { "ro" } else { "rw" };
                let words = [access, &special.selinux, &special.propagation];
                let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
                let source = mount.source.unwrap_or_default();
                binds.push(format!("{source}:{target}:{}", words.join(",")));
            }
        }
    }
    host.mounts = Some(mounts);
    if !binds.is_empty() {
        host.binds.get_or_insert_default().extend(binds);
    }
}

/// A container outside Dunlin's bridges cannot publish ports through them.
fn leave_bridges(body: &mut ContainerCreateBody, mode: &str) {
    let host = body.host_config.get_or_insert_default();
    host.network_mode = Some(mode.to_owned());
    host.port_bindings = None;
}

/// Clears the network settings, which belong to the container that owns the network. The engine rejects them for a
/// container that joins it. The owner is looked up at start.
fn share_network(body: &mut ContainerCreateBody) {
    body.exposed_ports = None;
    body.hostname = None;
    body.domainname = None;
    let host = body.host_config.get_or_insert_default();
    host.port_bindings = None;
    host.dns = None;
    host.dns_search = None;
    host.dns_options = None;
    host.extra_hosts = None;
}

fn with_rights(options: &ContainerOptions, host: HostConfig) -> HostConfig {
    let some = |list: &Vec<String>| (!list.is_empty()).then(|| list.clone());
    let (by_name, by_path): (Vec<_>, Vec<_>) = options
        .devices
        .iter()
        .partition(|d| is_qualified(&d.source));
    let mut requests: Vec<DeviceRequest> = options
        .gpus
        .iter()
        .map(|gpus| {
            let mut request = device_request(gpus);
            let capabilities = request.capabilities.get_or_insert_default();
            capabilities.resize_with(1, Vec::new);
            capabilities[0].push("gpu".to_owned());
            request
        })
        .chain(options.reserved_devices.iter().map(device_request))
        .collect();
    if !by_name.is_empty() {
        requests.push(DeviceRequest {
            driver: Some("cdi".to_owned()),
            device_ids: Some(by_name.iter().map(|d| d.source.clone()).collect()),
            ..DeviceRequest::default()
        });
    }
    let devices = by_path.into_iter().map(|device| DeviceMapping {
        path_on_host: Some(device.source.clone()),
        path_in_container: Some(device.target.clone()),
        cgroup_permissions: Some(match device.permissions.as_str() {
            "" => "rwm".to_owned(),
            permissions => permissions.to_owned(),
        }),
    });
    HostConfig {
        annotations: filled(options.annotations.clone()),
        cap_add: some(&options.cap_add),
        cap_drop: some(&options.cap_drop),
        cgroupns_mode: match options.cgroup.as_deref() {
            Some("host") => Some(HostConfigCgroupnsModeEnum::HOST),
            Some("private") => Some(HostConfigCgroupnsModeEnum::PRIVATE),
            Some(_) | None => None,
        },
        cgroup_parent: options.cgroup_parent.clone(),
        device_cgroup_rules: some(&options.device_cgroup_rules),
        device_requests: (!requests.is_empty()).then_some(requests),
        devices: (!options.devices.is_empty()).then(|| devices.collect()),
        group_add: some(&options.group_add),
        ipc_mode: options.ipc.clone(),
        pid_mode: options.pid.clone(),
        privileged: Some(options.privileged),
        readonly_rootfs: Some(options.read_only),
        runtime: options.runtime.clone(),
        security_opt: some(&options.security_opt),
        storage_opt: filled(options.storage_opt.clone()),
        sysctls: filled(options.sysctls.clone()),
        userns_mode: options.userns_mode.clone(),
        uts_mode: options.uts.clone(),
        ..host
    }
}

fn with_limits(options: &ContainerOptions, host: HostConfig) -> HostConfig {
    let ulimits = options
        .ulimits
        .iter()
        .map(|(name, limit)| ResourcesUlimits {
            name: Some(name.clone()),
            soft: Some(limit.soft()),
            hard: Some(limit.hard()),
        });
    let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let host = match &options.blkio_config {
        Some(config) => with_disks(config, host),
        None => host,
    };
    HostConfig {
        cpu_period: options.cpu_period,
        cpu_quota: options.cpu_quota,
        cpu_realtime_period: options.cpu_rt_period,
        cpu_realtime_runtime: options.cpu_rt_runtime,
        cpu_shares: options.cpu_shares,
        cpuset_cpus: options.cpuset.clone(),
        init: options.init,
        memory_swap: options.memswap_limit.or(host.memory_swap),
        memory_swappiness: options.mem_swappiness,
        oom_kill_disable: options.oom_kill_disable.then_some(true),
        oom_score_adj: options.oom_score_adj,
        pids_limit: options.pids_limit,
        shm_size: options.shm_size.map(size),
        ulimits: (!options.ulimits.is_empty()).then(|| ulimits.collect()),
        ..host
    }
}

fn with_disks(config: &BlkioConfig, host: HostConfig) -> HostConfig {
    let rates = |rates: &BTreeMap<String, u64>| {
        let rates = rates.iter().map(|(path, rate)| ThrottleDevice {
            path: Some(path.clone()),
            rate: i64::try_from(*rate).ok(),
        });
        Some(rates.collect()).filter(|rates: &Vec<_>| !rates.is_empty())
    };
    let weights = config.weight_device.iter();
    let weights = weights.map(|(path, weight)| ResourcesBlkioWeightDevice {
        path: Some(path.clone()),
        weight: usize::try_from(*weight).ok(),
    });
    HostConfig {
        blkio_weight: config.weight,
        blkio_weight_device: Some(weights.collect()).filter(|w: &Vec<_>| !w.is_empty()),
        blkio_device_read_bps: rates(&config.device_read_bps),
        blkio_device_write_bps: rates(&config.device_write_bps),
        blkio_device_read_iops: rates(&config.device_read_iops),
        blkio_device_write_iops: rates(&config.device_write_iops),
        ..host
    }
}

/// Adds DNS settings and host entries. The cluster's DNS settings come first, so that services resolve.
fn add_names(options: &ContainerOptions, host: &mut HostConfig) {
    let add = |known: &mut Option<Vec<String>>, more: &Vec<String>| {
        if !more.is_empty() {
            known.get_or_insert_default().extend(more.iter().cloned());
        }
    };
    add(&mut host.dns, &options.dns);
    add(&mut host.dns_search, &options.dns_search);
    add(&mut host.dns_options, &options.dns_opt);
    // The engine separates name and address with a colon. The stored form uses '=', because IPv6 addresses contain
    // colons.
    let hosts = options.extra_hosts.iter().map(|h| h.replacen('=', ":", 1));
    add(&mut host.extra_hosts, &hosts.collect());
}

fn device_request(request: &model::DeviceRequest) -> DeviceRequest {
    let some = |list: &Vec<String>| (!list.is_empty()).then(|| list.clone());
    DeviceRequest {
        capabilities: some(&request.capabilities).map(|list| vec![list]),
        // Request all devices if neither a count nor ids are given.
        count: match request.device_ids.is_empty() {
            true => Some(request.count.unwrap_or(-1)),
            false => request.count,
        },
        device_ids: some(&request.device_ids),
        driver: request.driver.clone(),
        options: filled(request.options.clone()),
    }
}

/// Whether this is a Container Device Interface name, such as `vendor.com/class=name`.
fn is_qualified(device: &str) -> bool {
    !device.starts_with('/') && device.contains('/') && device.contains('=')
}

fn tmpfs(volume: &model::TmpfsVolume) -> Mount {
    Mount {
        typ: Some(MountType::TMPFS),
        target: Some(volume.target.clone()),
        read_only: Some(volume.read_only),
        tmpfs_options: Some(MountTmpfsOptions {
            size_bytes: (volume.size > 0).then(|| i64::try_from(volume.size).unwrap_or(i64::MAX)),
            mode: volume.mode.map(i64::from),
            options: None,
        }),
        ..Mount::default()
    }
}

fn filled(pairs: impl IntoIterator<Item = (String, String)>) -> Option<HashMap<String, String>> {
    let map: HashMap<String, String> = pairs.into_iter().collect();
    (!map.is_empty()).then_some(map)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn asked(options: Value) -> Value {
        let options: ContainerOptions = serde_json::from_value(options).unwrap();
        let spec = ServiceSpec {
            container: Some(Box::new(options)),
            ..ServiceSpec::default()
        };
        let mut body = ContainerCreateBody {
            hostname: Some("h".to_owned()),
            exposed_ports: Some(vec!["80/tcp".to_owned()]),
            host_config: Some(HostConfig {
                dns: Some(vec!["10.0.0.1".to_owned()]),
                port_bindings: Some(HashMap::new()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        apply(&mut body, &spec);
        serde_json::to_value(body).unwrap()
    }

    #[test]
    fn a_specification_without_options_changes_nothing() {
        let mut body = ContainerCreateBody::default();
        apply(&mut body, &ServiceSpec::default());
        assert_eq!(body, ContainerCreateBody::default());
    }

    #[test]
    fn rights_and_devices_reach_the_engine() {
        let host = &asked(json!({
            "cap_add": ["NET_ADMIN"], "cap_drop": ["ALL"], "privileged": true, "read_only": true,
            "devices": [{"source": "/dev/a", "target": "/dev/b"}, {"source": "v.com/c=n"}],
            "gpus": [{"count": 2}], "reserved_devices": [{"capabilities": ["gpu"]}],
            "security_opt": ["no-new-privileges:true"], "sysctls": {"net.core.somaxconn": "9"},
            "cgroup": "private", "runtime": "nvidia", "userns_mode": "host",
        }))["HostConfig"];
        assert_eq!(host["CapAdd"], json!(["NET_ADMIN"]));
        assert_eq!(host["CapDrop"], json!(["ALL"]));
        assert_eq!(
            (&host["Privileged"], &host["ReadonlyRootfs"]),
            (&json!(true), &json!(true))
        );
        let device = json!({
            "PathOnHost": "/dev/a", "PathInContainer": "/dev/b", "CgroupPermissions": "rwm",
        });
        assert_eq!(host["Devices"], json!([device]));
        let requests = host["DeviceRequests"].as_array().unwrap();
        assert_eq!(requests[0]["Capabilities"], json!([["gpu"]]));
        assert_eq!(
            (&requests[0]["Count"], &requests[1]["Count"]),
            (&json!(2), &json!(-1))
        );
        assert_eq!(requests[2]["DeviceIDs"], json!(["v.com/c=n"]));
        assert_eq!(host["SecurityOpt"], json!(["no-new-privileges:true"]));
        assert_eq!(host["Sysctls"]["net.core.somaxconn"], "9");
        assert_eq!(
            (&host["Runtime"], &host["CgroupnsMode"]),
            (&json!("nvidia"), &json!("private"))
        );
    }

    #[test]
    fn limits_of_disks_reach_the_engine() {
        let host = &asked(json!({"blkio_config": {
            "weight": 300, "weight_device": {"/dev/a": 400}, "device_write_iops": {"/dev/a": 9},
        }}))["HostConfig"];
        assert_eq!(host["BlkioWeight"], 300);
        let weights = json!([{"Path": "/dev/a", "Weight": 400}]);
        assert_eq!(host["BlkioWeightDevice"], weights);
        let rates = json!([{"Path": "/dev/a", "Rate": 9}]);
        assert_eq!(host["BlkioDeviceWriteIOps"], rates);
        assert_eq!(host["BlkioDeviceReadBps"], Value::Null);
    }

    #[test]
    fn limits_and_files_reach_the_engine() {
        let body = asked(json!({
            "ulimits": {"nofile": {"soft": 1, "hard": 2}}, "shm_size": 64, "pids_limit": 5,
            "tmpfs": ["/run:size=1m", "/tmp"], "tmpfs_volumes": [{"target": "/c", "size": 7}],
            "tty": true, "no_entrypoint": true,
            "extra_hosts": ["a=::1", "host.docker.internal=host-gateway"], "dns": ["192.0.2.1"],
        }));
        let host = &body["HostConfig"];
        assert_eq!(
            host["Ulimits"],
            json!([{"Name": "nofile", "Soft": 1, "Hard": 2}])
        );
        assert_eq!(
            (&host["ShmSize"], &host["PidsLimit"]),
            (&json!(64), &json!(5))
        );
        assert_eq!(host["Tmpfs"], json!({"/run": "size=1m", "/tmp": ""}));
        assert_eq!(host["Mounts"][0]["TmpfsOptions"]["SizeBytes"], 7);
        let hosts = json!(["a:::1", "host.docker.internal:host-gateway"]);
        assert_eq!(host["ExtraHosts"], hosts);
        assert_eq!(host["Dns"], json!(["10.0.0.1", "192.0.2.1"]));
        assert_eq!(
            (&body["Tty"], &body["Entrypoint"]),
            (&json!(true), &json!([]))
        );
    }

    #[test]
    fn bind_mounts_keep_their_labels_and_what_is_mounted_later() {
        let mount = |target: &str| Mount {
            typ: Some(MountType::BIND),
            source: Some("/s".to_owned()),
            target: Some(target.to_owned()),
            read_only: Some(true),
            ..Mount::default()
        };
        let mut host = HostConfig {
            mounts: Some(vec![mount("/a"), mount("/b"), mount("/c")]),
            ..HostConfig::default()
        };
        let binds = json!({"mounts": {"/a": {"propagation": "rslave"}, "/b": {"selinux": "z"}}});
        bind(&serde_json::from_value(binds).unwrap(), &mut host);
        let host = serde_json::to_value(host).unwrap();
        assert_eq!(host["Mounts"][0]["BindOptions"]["Propagation"], "rslave");
        assert_eq!(host["Mounts"][1]["Target"], "/c");
        assert_eq!(host["Binds"], json!(["/s:/b:ro,z"]));
    }

    #[test]
    fn a_network_of_others_has_no_ports_of_its_own() {
        let host = asked(json!({"network_mode": "host"}));
        assert_eq!(host["HostConfig"]["NetworkMode"], "host");
        assert_eq!(host["HostConfig"]["PortBindings"], Value::Null);
        let joined = asked(json!({"network_mode": {"service": "vpn"}}));
        assert_eq!(
            (&joined["Hostname"], &joined["ExposedPorts"]),
            (&Value::Null, &Value::Null)
        );
        assert_eq!(joined["HostConfig"]["Dns"], Value::Null);
    }
}
