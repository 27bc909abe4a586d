//! Keys that only a container engine understands, and passes to the kernel unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dunlin_state::model::{
    ContainerOptions, DeviceMapping, DeviceRequest, Logging, NetworkMode, PullPolicy, TmpfsVolume,
    Ulimit,
};

use super::deploy::labels;
use super::lifecycle::lifecycle;
use super::names::{self, Names};
use super::read::View;
use super::report::Report;
use super::scalar::canonical;
use super::support::{DEVICE, DEVICES, LOGGING, TMPFS, ULIMIT};
use super::{Scope, blkio};
use crate::units::bytes;

/// Reads one key of a service into its container options. Returns `false` if the key is not such an option.
pub(super) fn read(
    report: &mut Report,
    (scope, names): (&Scope<'_>, &Names),
    name: &str,
    field: &View<'_>,
    into: &mut ContainerOptions,
) -> bool {
    is_text(report, names, name, field, into)
        || is_number(report, name, field, into)
        || is_list(report, scope, name, field, into)
}

fn is_text(
    report: &mut Report,
    names: &Names,
    name: &str,
    field: &View<'_>,
    into: &mut ContainerOptions,
) -> bool {
    let slot = match name {
        "cgroup" => &mut into.cgroup,
        "cgroup_parent" => &mut into.cgroup_parent,
        "cpuset" => &mut into.cpuset,
        "domainname" => &mut into.domainname,
        "mac_address" => &mut into.mac_address,
        "runtime" => &mut into.runtime,
        "userns_mode" => &mut into.userns_mode,
        "uts" => &mut into.uts,
        "ipc" | "pid" => {
            let mode = report.parsed_given(field, |text| shared(names, text));
            *(if name == "ipc" {
                &mut into.ipc
            } else {
                &mut into.pid
            }) = mode;
            return true;
        }
        "network_mode" => {
            let mode = report.parsed_given(field, |text| network_mode(names, text));
            into.network_mode = mode.flatten();
            return true;
        }
        "pull_policy" => {
            into.pull_policy = pull_policy(report, field);
            return true;
        }
        "logging" => {
            into.logging = Some(logging(report, field));
            return true;
        }
        _ => return false,
    };
    *slot = report.given(field).map(str::to_owned);
    true
}

fn is_number(
    report: &mut Report,
    name: &str,
    field: &View<'_>,
    into: &mut ContainerOptions,
) -> bool {
    let flag = match name {
        "oom_kill_disable" => Some(&mut into.oom_kill_disable),
        "privileged" => Some(&mut into.privileged),
        "read_only" => Some(&mut into.read_only),
        "stdin_open" => Some(&mut into.stdin_open),
        "tty" => Some(&mut into.tty),
        _ => None,
    };
    if let Some(flag) = flag {
        *flag = report.flag(field).unwrap_or(false);
        return true;
    }
    let slot = match name {
        "cpu_period" => &mut into.cpu_period,
        "cpu_quota" => &mut into.cpu_quota,
        "cpu_rt_period" => &mut into.cpu_rt_period,
        "cpu_rt_runtime" => &mut into.cpu_rt_runtime,
        "cpu_shares" => &mut into.cpu_shares,
        "mem_swappiness" => &mut into.mem_swappiness,
        "oom_score_adj" => &mut into.oom_score_adj,
        "pids_limit" => &mut into.pids_limit,
        "init" => {
            into.init = report.flag(field);
            return true;
        }
        "shm_size" => {
            into.shm_size = report.parsed(field, bytes);
            return true;
        }
        "memswap_limit" => {
            into.memswap_limit = report.parsed(field, |text| match text {
                "-1" => Ok(-1),
                size => bytes(size).map(|size| i64::try_from(size).unwrap_or(i64::MAX)),
            });
            return true;
        }
        _ => return false,
    };
    *slot = report.number(field, i64::MIN, i64::MAX);
    true
}

fn is_list(
    report: &mut Report,
    scope: &Scope<'_>,
    name: &str,
    field: &View<'_>,
    into: &mut ContainerOptions,
) -> bool {
    let slot = match name {
        "cap_add" => &mut into.cap_add,
        "cap_drop" => &mut into.cap_drop,
        "device_cgroup_rules" => &mut into.device_cgroup_rules,
        "dns" => &mut into.dns,
        "dns_opt" => &mut into.dns_opt,
        "dns_search" => &mut into.dns_search,
        "group_add" => &mut into.group_add,
        "tmpfs" => &mut into.tmpfs,
        "blkio_config" => {
            into.blkio_config = Some(Box::new(blkio::read(report, field)));
            return true;
        }
        "annotations" => {
            into.annotations = labels(report, field);
            return true;
        }
        "storage_opt" => {
            into.storage_opt = labels(report, field);
            return true;
        }
        "sysctls" => {
            into.sysctls = labels(report, field);
            return true;
        }
        "devices" => {
            into.devices = devices(report, field);
            return true;
        }
        "extra_hosts" => {
            into.extra_hosts = extra_hosts(report, field);
            return true;
        }
        "gpus" => {
            into.gpus = gpus(report, field);
            return true;
        }
        "post_start" => {
            into.post_start = lifecycle(report, field);
            return true;
        }
        "pre_stop" => {
            into.pre_stop = lifecycle(report, field);
            return true;
        }
        "security_opt" => {
            into.security_opt = security_opt(report, scope, field);
            return true;
        }
        "ulimits" => {
            into.ulimits = ulimits(report, field);
            return true;
        }
        _ => return false,
    };
    let texts = report.texts(field);
    // As in Compose, duplicate entries are dropped.
    let mut seen = BTreeSet::new();
    *slot = texts
        .into_iter()
        .filter(|text| seen.insert(text.clone()))
        .collect();
    true
}

/// Parses `host`, or the namespace of another service, given by service name or container name.
fn shared(names: &Names, text: &str) -> Result<String, String> {
    match other(names, text)? {
        Some(service) => Ok(format!("{}{service}", ContainerOptions::OF_SERVICE)),
        None => Ok(text.to_owned()),
    }
}

fn network_mode(names: &Names, text: &str) -> Result<Option<NetworkMode>, String> {
    if let Some(service) = other(names, text)? {
        return Ok(Some(NetworkMode::Service(service)));
    }
    match text {
        "host" => Ok(Some(NetworkMode::Host)),
        "none" => Ok(Some(NetworkMode::None)),
        "bridge" | "default" => Ok(None),
        _ => Err(format!(
            "unknown network mode '{text}'; use 'host', 'none', 'bridge' or 'service:NAME'"
        )),
    }
}

/// Resolves `service:NAME` or `container:NAME` to a service.
fn other(names: &Names, text: &str) -> Result<Option<String>, String> {
    if let Some(service) = text.strip_prefix("service:") {
        return match names::label(service) {
            Some(label) if names.has(service) => Ok(Some(label)),
            Some(_) | None => Err(format!("the file has no service '{service}'")),
        };
    }
    let Some(container) = text.strip_prefix("container:") else {
        return Ok(None);
    };
    match names.of_container(container) {
        Some(label) => Ok(Some(label)),
        None => Err(format!(
            "no service of the file has the container name '{container}'; name a service of this \
             file with 'service:NAME'"
        )),
    }
}

fn pull_policy(report: &mut Report, view: &View<'_>) -> Option<PullPolicy> {
    let text = report.given(view)?;
    match text {
        "always" => Some(PullPolicy::Always),
        "never" => Some(PullPolicy::Never),
        // Images that must be built are reported where `build` is read.
        "missing" | "if_not_present" | "build" => None,
        "daily" | "weekly" => Some(PullPolicy::Always),
        every if every.starts_with("every_") => Some(PullPolicy::Always),
        _ => {
            let hint = "use 'missing', 'always', 'never', 'daily', 'weekly' or 'every_12h'";
            report.fault_hint(view, format!("unknown pull policy '{text}'"), hint);
            None
        }
    }
}

fn logging(report: &mut Report, view: &View<'_>) -> Logging {
    let mut logging = Logging::default();
    for (key, field) in report.section(view, &LOGGING) {
        match key {
            "driver" => logging.driver = report.given(&field).unwrap_or_default().to_owned(),
            "options" if field.is_null() => {}
            "options" => logging.options = labels(report, &field),
            _ => report.unhandled(&field),
        }
    }
    logging
}

fn devices(report: &mut Report, view: &View<'_>) -> Vec<DeviceMapping> {
    let mut devices: Vec<DeviceMapping> = Vec::new();
    for item in report.list(view) {
        let device = match item.is_map() {
            true => long_device(report, &item),
            false => report.given(&item).map(short_device),
        };
        let Some(device) = device else {
            continue;
        };
        match devices.iter_mut().find(|d| d.target == device.target) {
            Some(known) => *known = device,
            None => devices.push(device),
        }
    }
    devices
}

/// `SOURCE[:TARGET[:PERMISSIONS]]`
fn short_device(text: &str) -> DeviceMapping {
    let mut parts = text.splitn(3, ':');
    let source = parts.next().unwrap_or_default().to_owned();
    let target = parts.next().unwrap_or(&source).to_owned();
    DeviceMapping {
        target,
        permissions: parts.next().unwrap_or("rwm").to_owned(),
        source,
    }
}

fn long_device(report: &mut Report, view: &View<'_>) -> Option<DeviceMapping> {
    let mut device = DeviceMapping::default();
    for (key, field) in report.section(view, &DEVICE) {
        let slot = match key {
            "source" => &mut device.source,
            "target" => &mut device.target,
            "permissions" => &mut device.permissions,
            _ => {
                report.unhandled(&field);
                continue;
            }
        };
        *slot = report.given(&field).unwrap_or_default().to_owned();
    }
    if device.source.is_empty() || device.target.is_empty() {
        report.fault(view, "a device needs a source and a target");
        return None;
    }
    Some(device)
}

fn gpus(report: &mut Report, view: &View<'_>) -> Vec<DeviceRequest> {
    if view.as_text() == Some("all") {
        return vec![DeviceRequest {
            count: Some(-1),
            ..DeviceRequest::default()
        }];
    }
    device_requests(report, view)
}

/// Reads the list under `gpus` or `deploy.resources.reservations.devices`.
pub(super) fn device_requests(report: &mut Report, view: &View<'_>) -> Vec<DeviceRequest> {
    let mut requests = Vec::new();
    for item in report.list(view) {
        let mut request = DeviceRequest::default();
        for (key, field) in report.section(&item, &DEVICES) {
            match key {
                "capabilities" => request.capabilities = report.texts(&field),
                "driver" => request.driver = report.given(&field).map(str::to_owned),
                "count" => {
                    request.count = report.parsed(&field, |text| match text {
                        "all" | "-1" => Ok(-1),
                        number => number.parse::<u32>().map(i64::from).map_err(|_none| {
                            format!("'{number}' is not a number of devices; write one, or 'all'")
                        }),
                    });
                }
                "device_ids" => request.device_ids = report.texts(&field),
                "options" => request.options = labels(report, &field),
                _ => report.unhandled(&field),
            }
        }
        if request.count.is_none() && request.device_ids.is_empty() {
            request.count = Some(-1);
        }
        requests.push(request);
    }
    requests
}

/// Reads `extra_hosts` into sorted `name=address` entries.
pub(super) fn extra_hosts(report: &mut Report, view: &View<'_>) -> Vec<String> {
    let mut hosts = BTreeSet::new();
    let mut add = |report: &mut Report, item: &View<'_>, name: &str, addresses: &str| {
        for address in addresses.split(',').map(str::trim) {
            let bare = address.strip_prefix('[').and_then(|a| a.strip_suffix(']'));
            let bare = bare.unwrap_or(address);
            if name.is_empty() || name.contains([':', '=']) {
                report.fault(item, format!("'{name}' is not the name of a host"));
            } else if bare == "host-gateway" || bare.parse::<IpAddr>().is_ok() {
                hosts.insert(format!("{name}={bare}"));
            } else {
                let text = format!("'{address}' is neither an address nor 'host-gateway'");
                report.fault(item, text);
            }
        }
    };
    if view.is_map() {
        for (name, item) in report.mapping(view) {
            for address in report.texts(&item) {
                add(report, &item, name, &address);
            }
        }
        return hosts.into_iter().collect();
    }
    for item in report.list(view) {
        let Some(text) = report.given(&item) else {
            continue;
        };
        // An IPv6 address contains colons too, so try '=' first.
        match text.split_once('=').or_else(|| text.split_once(':')) {
            Some((name, addresses)) => add(report, &item, name, addresses),
            None => report.fault_hint(
                &item,
                format!("'{text}' has no address"),
                "write 'name=192.0.2.1', or 'name=host-gateway'",
            ),
        }
    }
    hosts.into_iter().collect()
}

/// Reads `security_opt`. A seccomp profile is a file on this machine, so its content is sent to the nodes.
fn security_opt(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Vec<String> {
    let mut options = Vec::new();
    for item in report.list(view) {
        let Some(text) = report.given(&item) else {
            continue;
        };
        let profile = match text.split_once(['=', ':']) {
            Some(("seccomp", "unconfined" | "builtin")) => None,
            Some(("seccomp", file)) if !file.starts_with('{') => Some(file),
            Some(_) | None => None,
        };
        let Some(file) = profile else {
            options.push(text.to_owned());
            continue;
        };
        let path = scope
            .directory
            .unwrap_or(std::path::Path::new("/"))
            .join(file);
        let read = scope.files.read(&path).map_err(|error| error.to_string());
        let json = read.and_then(|text| {
            serde_json::from_str::<serde_json::Value>(&text).map_err(|error| error.to_string())
        });
        match json {
            Ok(json) => options.push(format!("seccomp={json}")),
            Err(error) => {
                let text = format!("cannot read the profile {}: {error}", path.display());
                report.fault(&item, text);
            }
        }
    }
    options
}

pub(super) fn ulimits(report: &mut Report, view: &View<'_>) -> BTreeMap<String, Ulimit> {
    let mut limits = BTreeMap::new();
    for (name, item) in report.mapping(view) {
        if !item.is_map() {
            let limit = report.number(&item, -1, i64::MAX);
            limits.extend(limit.map(|limit| (name.to_owned(), Ulimit::Both(limit))));
            continue;
        }
        let (mut soft, mut hard) = (None, None);
        for (key, field) in report.section(&item, &ULIMIT) {
            match key {
                "soft" => soft = report.number(&field, -1, i64::MAX),
                "hard" => hard = report.number(&field, -1, i64::MAX),
                _ => report.unhandled(&field),
            }
        }
        match (soft, hard) {
            (Some(soft), Some(hard)) => {
                limits.insert(name.to_owned(), Ulimit::Each { soft, hard });
            }
            _ => report.fault(
                &item,
                "a limit needs 'soft' and 'hard', or one number for both",
            ),
        }
    }
    limits
}

pub(super) fn tmpfs_volumes(report: &mut Report, view: &View<'_>) -> Vec<TmpfsVolume> {
    let mut found = Vec::new();
    if !view.is_list() {
        return found;
    }
    for item in report.list(view).iter().filter(|item| item.is_map()) {
        let fields = report.mapping(item);
        let of = |name: &str| fields.iter().find(|(key, _)| *key == name).map(|(_, f)| f);
        if of("type").and_then(View::as_text) != Some("tmpfs") {
            continue;
        }
        let mut volume = TmpfsVolume::default();
        match of("target").and_then(|target| report.line(target)) {
            Some(target) if target.starts_with('/') => target.clone_into(&mut volume.target),
            Some(_) | None => {
                report.fault(item, "a tmpfs volume needs an absolute path as its target");
                continue;
            }
        }
        volume.read_only = of("read_only")
            .and_then(|f| report.flag(f))
            .unwrap_or(false);
        for (key, field) in of("tmpfs")
            .map(|f| report.section(f, &TMPFS))
            .unwrap_or_default()
        {
            match key {
                "size" => volume.size = report.parsed(&field, bytes).unwrap_or_default(),
                "mode" => volume.mode = mode(report, &field),
                _ => report.unhandled(&field),
            }
        }
        found.push(volume);
    }
    found
}

/// Reads a file mode. YAML parses it as a number first, which is octal only if it begins with a zero.
fn mode(report: &mut Report, view: &View<'_>) -> Option<u32> {
    report.line(view)?;
    let mode = canonical(view.node).parse::<u32>().ok();
    let mode = mode.filter(|mode| *mode <= 0o7777);
    if mode.is_none() {
        report.fault(
            view,
            "this is not a mode; write one in base 8, such as 01777",
        );
    }
    mode
}
