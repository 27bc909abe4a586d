//! `docker stack deploy` for a project that a Compose file has created. The project keeps its dialect, so Swarm's defaults
//! are taken out again.

use std::path::Path;

use dunlin_compose::stack::{ENGINE_SOCKETS, role_constraint};
use dunlin_state::model::{
    DockerRecord, ImageRef, RestartCondition, RestartPolicy, ServiceSpec, UpdatePolicy, VolumeMount,
};
use serde_json::Value;

use crate::json::Json;

/// Returns warnings.
pub(super) fn reread(spec: &mut ServiceSpec, sent: &Value, present: &ServiceSpec) -> Vec<String> {
    let container = &sent["TaskTemplate"]["ContainerSpec"];
    spec.labels = sent["Labels"].pairs();
    spec.labels.extend(container["Labels"].pairs());
    spec.labels.retain(|name, _| {
        ![DockerRecord::STACK, DockerRecord::STACK_IMAGE].contains(&name.as_str())
    });
    // The client sends no `container_name` and no `links`.
    spec.traffic.names.remove(sent["Name"].text());
    spec.traffic
        .names
        .extend(present.traffic.names.iter().cloned());
    let variables = container["Env"]
        .items()
        .iter()
        .filter_map(|pair| pair.text().split_once('='));
    spec.environment = variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    spec.hostname = container["Hostname"].as_str().map(str::to_owned);
    if ImageRef::is_same_tag(&spec.image, &present.image)
        && ImageRef::new(&spec.image)
            .digest
            .is_none_or(|digest| Some(digest) == ImageRef::new(&present.image).digest)
    {
        spec.image.clone_from(&present.image);
        spec.placement
            .for_image
            .clone_from(&present.placement.for_image);
    }
    policies(spec, sent, present);
    for port in &mut spec.ports {
        let mut listed = sent["EndpointSpec"]["Ports"].items().iter();
        port.published.take_if(|number| {
            !listed.any(|sent| sent["PublishedPort"] == *number) && port.also.is_empty()
        });
    }
    let mut warnings = mounts(spec, present);
    let is_new_role = |one: &mut _| {
        [true, false].map(role_constraint).contains(one)
            && !present.placement.constraints.contains(one)
    };
    if spec
        .placement
        .constraints
        .extract_if(.., is_new_role)
        .count()
        > 0
    {
        warnings.push("the constraint on node.role was ignored, since `dunlin deploy` has created this project; use a label".to_owned());
    }
    warnings
}

fn policies(spec: &mut ServiceSpec, sent: &Value, present: &ServiceSpec) {
    let (restart, usual) = (
        &sent["TaskTemplate"]["RestartPolicy"],
        RestartPolicy::default(),
    );
    if restart.is_null() && spec.job.is_none() {
        // The client sends nothing for `restart: "no"` either.
        spec.restart.condition = match present.restart.condition {
            RestartCondition::Never => RestartCondition::Never,
            _ => RestartCondition::OnFailure,
        };
    }
    spec.rollback.take_if(|_| sent["RollbackConfig"].is_null());
    let monitor = UpdatePolicy::default().monitor_ms;
    let times = [
        (
            &restart["Delay"],
            Some(&mut spec.restart.delay_ms),
            usual.delay_ms,
        ),
        (
            &restart["Window"],
            Some(&mut spec.restart.window_ms),
            usual.window_ms,
        ),
        (
            &sent["UpdateConfig"]["Monitor"],
            Some(&mut spec.update.monitor_ms),
            monitor,
        ),
        (
            &sent["RollbackConfig"]["Monitor"],
            spec.rollback.as_mut().map(|policy| &mut policy.monitor_ms),
            monitor,
        ),
    ];
    for (sent, time, default) in times {
        if let Some(time) = time {
            *time = sent
                .as_u64()
                .map_or(default, |nanos| nanos.div_ceil(crate::json::NANOS_PER_MS));
        }
    }
    if spec.restart == present.restart
        && spec.job.as_ref().map(|job| job.completions)
            == present.job.as_ref().map(|job| job.completions)
    {
        spec.job.clone_from(&present.job);
    }
}

/// A folder keeps the service on its host, and a small file travels as a config or secret.
fn mounts(spec: &mut ServiceSpec, present: &ServiceSpec) -> Vec<String> {
    let (mut options, mut warnings) = (spec.container.take().unwrap_or_default(), Vec::new());
    for mut mount in std::mem::take(&mut spec.volumes) {
        let device = options
            .volume_drivers
            .get(&mount.source)
            .and_then(|driver| driver.options.get("device"));
        let is_same = |known: &&VolumeMount| match mount.source == DockerRecord::NODE_SOCKET {
            true => ENGINE_SOCKETS.contains(&known.source.as_str()),
            false => {
                known.kind().is_bind()
                    && Path::new(&known.source) == Path::new(device.unwrap_or(&mount.source))
            }
        };
        if let Some(known) = present.volumes.iter().find(is_same) {
            options.volume_drivers.remove(&mount.source);
            (mount.source, mount.allow_empty) = (known.source.clone(), known.allow_empty);
            mount.part_of.clone_from(&known.part_of);
            let before = present
                .container
                .as_ref()
                .and_then(|all| all.mounts.get(&known.target));
            options
                .mounts
                .entry(mount.target.clone())
                .or_default()
                .must_exist = before.is_some_and(|before| before.must_exist);
        }
        let mut files = [
            (&mut spec.secrets, &present.secrets),
            (&mut spec.configs, &present.configs),
        ]
        .into_iter();
        match files.find_map(|(own, known)| {
            Some((
                own,
                known
                    .iter()
                    .find(|file| mount.kind().is_bind() && file.target == mount.target)?,
            ))
        }) {
            Some((own, file)) => {
                own.retain(|other| other != file);
                own.push(file.clone());
                options.mounts.remove(&mount.target);
                warnings.push(format!("{} keeps the content that `dunlin deploy` has stored, and only that command reads it again", mount.target));
            }
            None => spec.volumes.push(mount),
        }
    }
    options
        .mounts
        .retain(|_, options| *options != Default::default());
    spec.container = Some(options);
    keep_with_files(spec, present);
    warnings
}

fn keep_with_files(spec: &mut ServiceSpec, present: &ServiceSpec) {
    if spec.host_volumes().next().is_some() {
        spec.require(dunlin_state::model::ContainerOptions::constraint(7));
    }
    if present.files_node().is_some()
        && spec.host_files().next().is_some()
        && !spec
            .placement
            .constraints
            .iter()
            .any(|one| one.names_nodes())
    {
        spec.placement.constraints.extend(
            present
                .placement
                .constraints
                .iter()
                .filter(|one| one.names_nodes())
                .cloned(),
        );
    }
}
