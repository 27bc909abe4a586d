//! Recognizes services that an earlier release deployed from the same file.
//!
//! Releases without projects ignored much of a file, such as container options and anonymous volumes. Their replicas
//! keep running when the file is deployed again, and get the full specification when they are next recreated. If the
//! user has changed the file in the meantime, the replicas are replaced.

use std::collections::BTreeSet;

use dunlin_api::{DeployService, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::{
    FileMount, ItemKind, MountKind, Protocol, PublishMode, RuntimeKind, ServiceKey, ServiceSpec,
    VolumeMount, networks_of,
};

use crate::contents::{Contents, mounts as files};
use crate::decide::shown;

/// Marks the services of a file that an earlier release deployed. Returns a note about those that lack some settings
/// until they are recreated.
pub(crate) fn keep_replicas(
    services: &mut [DeployService],
    project: &Project,
    contents: &Contents,
    snapshot: &Snapshot,
) -> Option<String> {
    let mut waiting = Vec::new();
    for service in services {
        let known = snapshot.service(&service.service);
        let Some(known) = known.filter(|known| known.project().is_none()) else {
            continue;
        };
        let has_changed = files(&known.spec).any(|(kind, file)| {
            let item = file.item(service.service.namespace());
            item.is_ok_and(|item| contents.changed.contains(&(kind, item)))
        });
        if !has_changed && is_same(&service.service, &known.spec, &service.spec) {
            service.runs_on = true;
            if is_incomplete(&known.spec, &service.spec) {
                waiting.push(shown(&service.service, project));
            }
        }
    }
    (!waiting.is_empty()).then(|| {
        format!(
            "{}: the replicas of an earlier release run on, without some options of the file that it did not \
             know; `dunlin restart --no-pull {}` makes new ones with all of them",
            waiting.join(", "),
            waiting.join(" ")
        )
    })
}

/// Whether an earlier release made `known` from the same file that this release turns into `ours`.
fn is_same(service: &ServiceKey, known: &ServiceSpec, ours: &ServiceSpec) -> bool {
    program(service, known, ours) == program(service, ours, ours)
        && ports(known) == ports(ours)
        && has_same_mounts(known, ours)
}

/// The fields that both releases interpret alike, as text. `${COMPOSE_PROJECT_NAME}` was empty in the earlier release.
fn program(service: &ServiceKey, spec: &ServiceSpec, ours: &ServiceSpec) -> String {
    // An image runs in a container even if no runtime is given.
    let runtime = match spec.runtime {
        RuntimeKind::Auto if !spec.image.is_empty() => RuntimeKind::Docker,
        runtime => runtime,
    };
    let fields = serde_json::json!([
        [spec.image, spec.entrypoint, spec.command, spec.environment],
        [spec.labels, spec.working_dir, spec.user, spec.hostname],
        [
            spec.mode,
            runtime,
            spec.job,
            spec.secret_signal,
            spec.stop_signal
        ],
        [spec.reservation, spec.limit],
        [spec.health, spec.readiness, spec.liveness],
        networks_of(service, &spec.networks),
    ]);
    let project = ours
        .policy
        .project
        .as_deref()
        .filter(|name| !name.is_empty());
    match project {
        Some(project) => fields.to_string().replace(project, ""),
        None => fields.to_string(),
    }
}

/// Whether replicas of the earlier specification lack some settings.
fn is_incomplete(known: &ServiceSpec, ours: &ServiceSpec) -> bool {
    known.container != ours.container || known.volumes.len() < ours.volumes.len()
}

/// A port by its number in the container and its first publication; earlier releases support only one.
type Port<'s> = (u16, Protocol, Option<(u16, Option<&'s str>, bool)>);

fn ports(spec: &ServiceSpec) -> BTreeSet<Port<'_>> {
    let ports = spec.ports.iter().map(|port| {
        let by_host = port.publish_mode == PublishMode::Host;
        let published = port.published;
        let published = published.map(|number| (number, port.host_ip.as_deref(), by_host));
        (port.target, port.protocol, published)
    });
    ports.collect()
}

/// Whether the same volumes, paths, secrets and configs are mounted. A small host file may now be a config or secret,
/// and earlier releases ignored anonymous volumes.
fn has_same_mounts(known: &ServiceSpec, ours: &ServiceSpec) -> bool {
    let volumes = |spec: &ServiceSpec| -> BTreeSet<(String, String, bool)> {
        let named = spec
            .volumes
            .iter()
            .filter(|mount| mount.kind() != MountKind::Anonymous);
        let place = |m: &VolumeMount| (m.target.clone(), m.source.clone(), m.read_only);
        named.map(place).collect()
    };
    let mounted = |spec: &ServiceSpec| -> BTreeSet<(String, ItemKind, String)> {
        let place = |(kind, file): (ItemKind, &FileMount)| {
            (file.target().to_owned(), kind, file.source.clone())
        };
        files(spec).map(place).collect()
    };
    let (volumes_before, volumes_now) = (volumes(known), volumes(ours));
    let (files_before, files_now) = (mounted(known), mounted(ours));
    let left = volumes_before.difference(&volumes_now);
    let is_file =
        |(_, source, read_only): &&(String, String, bool)| *read_only && source.starts_with('/');
    let left: Vec<&str> = left
        .filter(is_file)
        .map(|(target, ..)| target.as_str())
        .collect();
    let came = files_now.difference(&files_before);
    let mut came: Vec<&str> = came.map(|(target, ..)| target.as_str()).collect();
    came.sort_unstable();
    volumes_now.is_subset(&volumes_before)
        && volumes_now.len() + left.len() == volumes_before.len()
        && files_before.is_subset(&files_now)
        && came == left
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(json: serde_json::Value) -> ServiceSpec {
        serde_json::from_value(json).unwrap()
    }

    type Change = fn(&mut ServiceSpec);

    #[test]
    fn the_same_file_is_recognized_and_a_changed_one_is_not() {
        let known = serde_json::json!({
            "image": "a:1",
            "environment": { "A": "1", "P": "-1" },
            "policy": { "project": "shop" },
            "ports": [{ "target": 80, "published": 8080 }],
            "volumes": [
                { "source": "shop_data", "target": "/data" },
                { "source": "/srv/site.conf", "target": "/etc/site.conf", "read_only": true },
            ],
            "configs": [{ "source": "c1" }],
        });
        let earlier = spec(known.clone());
        let read_anew: [Change; 8] = [
            |_| {},
            |spec| spec.runtime = RuntimeKind::Docker,
            |spec| drop(spec.environment.insert("P".to_owned(), "shop-1".to_owned())),
            |spec| spec.restart.condition = dunlin_state::model::RestartCondition::OnFailure,
            |spec| spec.container.get_or_insert_default().tty = true,
            |spec| {
                spec.networks
                    .extend("default".parse::<dunlin_state::model::Network>())
            },
            |spec| spec.volumes.push(VolumeMount::anonymous("/cache")),
            |spec| {
                spec.volumes.pop();
                spec.configs.push(FileMount {
                    source: "site.conf.0123".to_owned(),
                    target: "/etc/site.conf".to_owned(),
                    ..FileMount::default()
                });
            },
        ];
        let changed: [Change; 10] = [
            |spec| spec.image = "a:2".to_owned(),
            |spec| drop(spec.environment.insert("A".to_owned(), "2".to_owned())),
            |spec| spec.command.push("serve".to_owned()),
            |spec| spec.ports[0].published = Some(8081),
            |spec| drop(spec.volumes.remove(0)),
            |spec| drop(spec.volumes.pop()),
            |spec| spec.volumes[0].source = "shop_other".to_owned(),
            |spec| spec.volumes[1].source = "/srv/other.conf".to_owned(),
            |spec| spec.configs.clear(),
            |spec| spec.limit.memory = 1 << 30,
        ];
        let service = "default/web".parse().unwrap();
        for (changes, expected) in [(&read_anew[..], true), (&changed, false)] {
            for (number, change) in changes.iter().enumerate() {
                let mut ours = spec(known.clone());
                change(&mut ours);
                let found = is_same(&service, &earlier, &ours);
                assert_eq!(found, expected, "{number}: {ours:?}");
            }
        }
    }
}
