//! A revision is a hash of the text, so another order or a default that is written out would replace the replicas.

use dunlin_state::model::{
    DEFAULT_NETWORK, FileMount, HealthCheck, HealthTest, RuntimeKind, ServiceSpec,
};

/// Takes each field from `known` in which `spec` says the same in other words.
pub fn respell(spec: &mut ServiceSpec, known: &ServiceSpec) {
    let (ours, theirs) = (plain(spec), plain(known));
    macro_rules! keep {
        ($($($field:ident).+),*) => {$(
            if ours.$($field).+ == theirs.$($field).+ {
                spec.$($field).+.clone_from(&known.$($field).+);
            }
        )*};
    }
    keep!(
        networks,
        ports,
        volumes,
        secrets,
        configs,
        stop_grace_ms,
        health,
        container,
        placement.constraints,
        traffic.endpoint_mode
    );
    // Options need the runtime to be named.
    if spec.container.is_none() && spec.pod.is_none() && !spec.has_many_ports() {
        keep!(runtime);
    }
}

fn plain(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    if spec.runtime == RuntimeKind::Auto && !spec.image.is_empty() {
        spec.runtime = RuntimeKind::Docker;
    }
    if spec
        .networks
        .iter()
        .all(|network| network.to_string() == DEFAULT_NETWORK)
    {
        spec.networks.clear();
    }
    for port in &mut spec.ports {
        let mut all = Vec::from_iter(port.publications());
        all.sort();
        (port.also, port.published, port.host_ip) = (all, None, None);
    }
    spec.ports.sort_by_key(|port| (port.target, port.protocol));
    for mount in &mut spec.volumes {
        for path in [&mut mount.source, &mut mount.target] {
            path.truncate(path.trim_end_matches('/').len());
        }
    }
    spec.volumes.sort_by(|a, b| a.target.cmp(&b.target));
    plain_files(&mut spec.secrets, "/run/secrets/");
    plain_files(&mut spec.configs, "/");
    spec.stop_grace_ms = Some(spec.stop_grace_ms());
    spec.health.iter_mut().for_each(plain_health);
    spec.placement.constraints.sort_by_key(ToString::to_string);
    spec.placement.constraints.dedup();
    spec.traffic
        .endpoint_mode
        .take_if(|mode| *mode == dunlin_state::model::EndpointMode::Vip);
    if let Some(options) = &mut spec.container {
        for capability in options.cap_add.iter_mut().chain(&mut options.cap_drop) {
            *capability = capability.to_ascii_uppercase().replace("CAP_", "");
        }
        for list in [
            &mut options.cap_add,
            &mut options.cap_drop,
            &mut options.extra_hosts,
        ] {
            list.sort();
        }
        for volume in options
            .volume_drivers
            .values_mut()
            .filter(|volume| volume.driver == "local")
        {
            volume.driver.clear();
        }
        options
            .tmpfs_volumes
            .sort_by(|a, b| a.target.cmp(&b.target));
    }
    spec
}

fn plain_files(files: &mut [FileMount], folder: &str) {
    for file in files.iter_mut() {
        if !file.target().starts_with('/') {
            file.target = format!("{folder}{}", file.target());
        }
        (file.uid, file.gid, file.mode) = (
            file.uid.or(Some(0)),
            file.gid.or(Some(0)),
            file.mode.or(Some(0o444)),
        );
    }
    files.sort_by(|a, b| a.target.cmp(&b.target));
}

fn plain_health(check: &mut HealthCheck) {
    if check.test == HealthTest::None {
        *check = HealthCheck::default();
    }
    for (time, default) in [
        (&mut check.interval_ms, HealthCheck::DEFAULT_INTERVAL_MS),
        (&mut check.timeout_ms, HealthCheck::DEFAULT_TIMEOUT_MS),
    ] {
        if *time == 0 {
            *time = default;
        }
    }
    if check.retries == 0 {
        check.retries = HealthCheck::DEFAULT_RETRIES;
    }
    check.successes = check.successes.max(1);
}
