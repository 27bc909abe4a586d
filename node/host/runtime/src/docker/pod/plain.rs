//! Turns one container of a pod into a workload that needs nothing but the container engine.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::Arc;

use dunlin_state::model::{
    ContainerOptions, EntryValue, NetworkMode, Pod, PodVolume, ServiceSpec, VolumeMount,
};
use dunlin_workloads::{Workload, WorkloadId};

use super::super::volumes::Opened;
use super::disk::{self, Place};
use super::{Inner, holder, memory, policy, variables};
use crate::{StartContext, StartError, environment};

impl Inner {
    /// `owner` is the container whose network it joins.
    pub(super) async fn plain(
        &self,
        whole: &Workload,
        one: &ServiceSpec,
        owner: Option<&WorkloadId>,
        place: &Place,
        context: &StartContext<'_>,
    ) -> Result<Workload, StartError> {
        let mut workload = whole.clone();
        let mut spec = one.clone();
        let pod = one.pod.as_deref().cloned().unwrap_or_default();
        spec.volumes.retain(|mount| !mount.is_of_companion());
        if pod.name == whole.spec.container_name() {
            spec.limit = pod.limit.unwrap_or(spec.limit);
        } else {
            workload.id = whole.id.of_companion(&pod.name);
            workload.part_of = Some(whole.id.clone());
            workload.reports_outputs = false;
            let holds_ports = owner.is_none()
                && (pod.name == holder::NAME
                    || whole
                        .spec
                        .sidecars()
                        .any(|sidecar| sidecar.container_name() == pod.name));
            spec.ports = if holds_ports {
                whole.spec.ports.clone()
            } else {
                Vec::new()
            };
        }
        connect(&mut spec, &whole.spec, owner);
        policy::complete(&mut spec, whole);
        variables::resolve(
            &mut spec,
            &pod,
            &|item| self.files.keys(&whole.id, &whole.spec, item),
            &|value| self.fact(whole, value),
        )
        .map_err(StartError::transient)?;
        workload.spec = Arc::new(spec.clone());
        let engine = self.engine_to_start()?;
        let image = self.image(&engine, &workload, context).await?;
        let of_image = image
            .found
            .config
            .and_then(|config| config.user)
            .unwrap_or_default();
        spec.user =
            user(spec.user.take(), &of_image, pod.non_root).map_err(StartError::permanent)?;
        if !whole.spec.policy.pod.creates.is_empty() && !engine.remote {
            let (own, whole) = (Arc::clone(&workload.spec), Arc::clone(&whole.spec));
            disk::blocking(move || policy::create_paths(&own, &whole)).await?;
        }
        let opened = self.open_volumes(&engine, &workload).await?;
        let (place, whole) = (place.clone(), Arc::clone(&whole.spec));
        let prepared = disk::blocking(move || {
            if pod.kubernetes {
                prepare_claims(&spec, &opened, pod.fs_group)?;
            }
            if let Some(folder) = place.memory.as_ref().filter(|_| memory::is_wanted(&spec)) {
                memory::take_over(&mut spec, folder, &engine.place);
            }
            mount_scratch(&mut spec, (&pod, &whole), &place, &engine.place)?;
            if pod.kubernetes && pod.name != holder::NAME {
                mount_termination_log(&mut spec, &place, &engine.place)?;
            }
            Ok(spec)
        });
        workload.spec = Arc::new(prepared.await?);
        Ok(workload)
    }

    fn fact(&self, whole: &Workload, value: &EntryValue) -> Result<String, String> {
        let is_on_host = whole
            .spec
            .container
            .as_ref()
            .is_some_and(|options| options.network_mode == Some(NetworkMode::Host));
        match value {
            EntryValue::Template(text) => Ok(environment::fill_in(text, whole)),
            EntryValue::PodAddress if !is_on_host => whole.addresses.first().map(|own| own.ip.to_string()).ok_or_else(|| "it asks for its address, which this node cannot choose before the start; `dunlin doctor` says why".to_owned()),
            _ => Ok(host_address(self.host_address).to_string()),
        }
    }
}

/// A host whose address may change has none to advertise. Connecting a UDP socket finds a route, and sends nothing.
fn host_address(advertised: IpAddr) -> IpAddr {
    let routed = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    advertised
        .is_loopback()
        .then(routed)
        .flatten()
        .unwrap_or(advertised)
}

fn prepare_claims(
    spec: &ServiceSpec,
    opened: &[Option<Opened>],
    group: Option<u32>,
) -> std::io::Result<()> {
    for (mount, opened) in spec.volumes.iter().zip(opened) {
        let Some((_, path)) = opened else { continue };
        let options = spec
            .container
            .as_ref()
            .and_then(|options| options.mounts.get(&mount.target));
        disk::prepare(
            path,
            options.map_or("", |options| &options.subpath),
            group.filter(|_| !mount.read_only),
        )?;
    }
    Ok(())
}

/// Programs write to this file before they fail. It is left out where the engine has other files than the daemon.
fn mount_termination_log(
    spec: &mut ServiceSpec,
    place: &Place,
    socket: &str,
) -> std::io::Result<()> {
    const TARGET: &str = "/dev/termination-log";
    let path = place.termination_log(spec.container_name())?;
    let is_covered = |mount: &VolumeMount| std::path::Path::new(TARGET).starts_with(&mount.target);
    if !spec.volumes.iter().any(is_covered) && memory::check_seen(&path, socket).is_ok() {
        spec.volumes.push(VolumeMount {
            source: path.to_string_lossy().into_owned(),
            target: TARGET.to_owned(),
            ..VolumeMount::default()
        });
    }
    Ok(())
}

fn mount_scratch(
    spec: &mut ServiceSpec,
    (pod, whole): (&Pod, &ServiceSpec),
    place: &Place,
    socket: &str,
) -> std::io::Result<()> {
    let lasting = Vec::from_iter(
        whole
            .sidecars()
            .chain([whole])
            .flat_map(|one| &one.pod)
            .flat_map(|pod| &pod.mounts)
            .chain(&pod.mounts),
    );
    for (index, mount) in pod.mounts.iter().enumerate() {
        let volume = match &mount.source {
            PodVolume::Scratch(name) => place.volume(name, false)?,
            PodVolume::Memory(name) => place.volume(name, true)?,
            PodVolume::Folder(_) => continue,
        };
        let source = match lasting.iter().any(|other| other.can_redirect(mount)) {
            true => place.anchor(
                &format!("{}-{index}", pod.name),
                (&volume, &mount.subpath),
                pod.fs_group,
                socket,
            )?,
            false => disk::prepare(&volume, &mount.subpath, pod.fs_group)?,
        };
        spec.volumes.push(VolumeMount {
            source: source.to_string_lossy().into_owned(),
            target: mount.target.clone(),
            read_only: mount.read_only,
            ..VolumeMount::default()
        });
    }
    Ok(())
}

/// Gives a container the pod's network: by joining its owner, or else with the settings of the main container.
fn connect(spec: &mut ServiceSpec, whole: &ServiceSpec, owner: Option<&WorkloadId>) {
    let main = whole.container.as_deref().cloned().unwrap_or_default();
    spec.networks.clone_from(&whole.networks);
    spec.hostname.clone_from(&whole.hostname);
    let options = spec.container.get_or_insert_default();
    let shares_memory =
        whole.is_of_kubernetes() && main.ipc.is_none() && whole.sidecars().next().is_some();
    let Some(owner) = owner.map(|owner| owner.slot.service.name()) else {
        **options = ContainerOptions {
            dns: main.dns,
            dns_opt: main.dns_opt,
            dns_search: main.dns_search,
            domainname: main.domainname,
            extra_hosts: main.extra_hosts,
            mac_address: main.mac_address,
            network_mode: main.network_mode,
            network_options: main.network_options,
            sysctls: main.sysctls,
            ..std::mem::take(options)
        };
        if shares_memory {
            options.ipc = Some("shareable".to_owned());
        }
        return;
    };
    let of_owner = Some(format!("{}{owner}", ContainerOptions::OF_SERVICE));
    options.network_mode = Some(NetworkMode::Service(owner.to_owned()));
    if shares_memory {
        options.ipc.clone_from(&of_owner);
    }
    if whole.pod.as_ref().is_some_and(|pod| pod.shares_processes) {
        options.pid = of_owner;
    }
}

/// Completes `:GROUP` with the image's user, for which the engine would take root.
fn user(asked: Option<String>, of_image: &str, non_root: bool) -> Result<Option<String>, String> {
    let name = |user: &str| user.split(':').next().unwrap_or_default().to_owned();
    let user = asked.map(|user| {
        if user.starts_with(':') {
            name(of_image) + &user
        } else {
            user
        }
    });
    let runs_as = name(user.as_deref().unwrap_or(of_image));
    match non_root && !runs_as.parse::<u32>().is_ok_and(|id| id > 0) {
        true => Err(format!(
            "it has runAsNonRoot, and its user is '{}', which is no number above 0; set runAsUser",
            if runs_as.is_empty() { "root" } else { &runs_as }
        )),
        false => Ok(user),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_never_becomes_root_unasked() {
        assert_eq!(
            user(Some(":5".to_owned()), "70:70", true),
            Ok(Some("70:5".to_owned()))
        );
        assert_eq!(user(None, "70", true), Ok(None));
        for of_image in ["", "0", "root", "app"] {
            assert!(user(None, of_image, true).is_err());
        }
    }
}
