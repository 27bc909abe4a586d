//! Starting a container.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bollard::errors::Error;
use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::{CreateContainerOptions, RemoveContainerOptions};
use dunlin_state::model::{
    Endpoint, Networks, PortSpec, Protocol, PublishMode, SlotId, networks_of,
};
use dunlin_workloads::{Running, Workload, WorkloadId};
use tokio::sync::RwLockReadGuard;
use tracing::warn;

use super::super::{Live, StartContext, StartError};
use super::bridges::AttachedBridges;
use super::certain::holding;
use super::images::Image;
use super::join::Joined;
use super::naming::{Labelled, setting_label};
use super::previous::PreviousContainer;
use super::setting::Setting;
use super::{
    Engine, Inner, attach, create, gateway_dns, health, hooks, join, segments, sources, translation,
};

const MAX_MESSAGE: usize = 300;

/// Maximum number of an image's exposed ports that are considered. Few of them serve, and a long list is a mistake.
const MAX_EXPOSED: usize = 32;

/// A container's creation settings beyond its specification.
pub(super) struct Surroundings<'a> {
    pub(super) attached: Option<AttachedBridges>,
    joined: Joined,
    gateway_dns: Option<Ipv4Addr>,
    /// A hash of all these settings.
    pub(super) setting: String,
    /// Prevents the bridges from being removed before the container is attached.
    _in_use: RwLockReadGuard<'a, ()>,
}

impl Inner {
    /// Starts the container of an attempt: the previous attempt's container, or a new one.
    pub(super) async fn start(
        self: Arc<Self>,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<Live, StartError> {
        let engine = self.engine_to_start()?;
        if engine.remote && workload.spec.policy.is_strict() && workload.spec.job.is_none() {
            return Err(StartError::permanent(
                "its container engine may be on another host, where a strict singleton could outlive its votes; \
                 run the daemon on the engine's host, with the engine's Unix socket",
            ));
        }
        let shares = workload.spec.mentions("dunlin.share-data")
            || workload.spec.volumes.iter().all(|mount| mount.read_only);
        for name in self.adopted(workload).values().filter(|_| !shares) {
            super::foreign::check_unused(&engine, name)
                .await
                .map_err(StartError::transient)?;
        }
        Box::pin(self.check_drivers(&engine, workload)).await?;
        let _starting = self.waiters.starting(&self.owner.name(&workload.id));
        let surroundings = self.surroundings(&engine, workload).await?;
        let (attached, setting) = (surroundings.attached.as_ref(), &surroundings.setting);
        let previous_containers = self.previous_containers(&engine, &workload.id.slot).await?;
        let previous_containers = self
            .sort_out(&engine, workload, setting, previous_containers)
            .await;
        let going = self.go_on(
            &engine,
            workload,
            &previous_containers,
            setting,
            (&context, attached),
        );
        if let Some(live) = going.await? {
            return Ok(live);
        }
        let image = self.image(&engine, workload, &context).await?;
        let container = self
            .create(
                &engine,
                workload,
                &image,
                (&previous_containers, &surroundings),
                &context,
            )
            .await?;
        let live = self.run(&engine, &container, workload, (&context, attached));
        let live = live.await;
        if live.is_err() {
            self.stop_surely(&container, 0).await;
            self.discard(&engine, &container).await;
        }
        live
    }

    pub(super) fn engine_to_start(&self) -> Result<Engine, StartError> {
        let gone = || StartError::transient("the container engine has just stopped answering");
        self.client().ok_or_else(gone)
    }

    /// Determines the creation settings of an attempt's container beyond its specification.
    pub(super) async fn surroundings(
        &self,
        engine: &Engine,
        workload: &Workload,
    ) -> Result<Surroundings<'_>, StartError> {
        let (mut attached, in_use) = self.attached(engine, workload).await?;
        if let (Some(attached), None) = (&mut attached, &self.resolver) {
            attached.call(workload);
        }
        let joined = self.joined(engine, workload).await?;
        // Own addresses and Podman's bridge for `default/default` are left out: they must not cost a container its files.
        let wanted = workload.spec.attachments(&workload.id.slot.service);
        let local = AttachedBridges::of(&self.owner, &wanted, &[], false);
        let setting = Setting {
            outputs: &workload.given,
            resolver: self.resolver.as_ref(),
            publish_on: engine.rootless.then_some(self.host_address),
            bridges: local.as_ref().map(|all| (&*all.first, &*all.others)),
            joined: &joined,
        };
        Ok(Surroundings {
            // A restore or a move ends an adoption, and the old container would still mount the engine's volume.
            setting: self
                .adopted(workload)
                .values()
                .fold(setting.label(), |label, name| format!("{label} {name}")),
            gateway_dns: self.gateway_dns(engine, workload, attached.as_ref()).await,
            attached,
            joined,
            _in_use: in_use,
        })
    }

    async fn run(
        &self,
        engine: &Engine,
        container: &str,
        workload: &Workload,
        (context, attached): (&StartContext<'_>, Option<&AttachedBridges>),
    ) -> Result<Live, StartError> {
        let permit = self.permit(context).await?;
        self.give_name(engine, workload, container).await;
        if let Some(attached) = attached {
            self.enter(engine, container, attached).await?;
        }
        let console = context.console_of(&workload.id);
        let streams = match console {
            Some(console) => Some(attach::open(engine, container, console.order).await?),
            None => None,
        };
        let started = holding(permit, self.start_surely(engine, container)).await;
        started.map_err(|error| refused("start", &error))?;
        if let Some((console, streams)) = console.zip(streams) {
            console.connect(streams);
        }

        self.post_start(engine, container, &workload.spec, context)
            .await?;
        self.watch(engine, workload, container).await
    }

    pub(super) async fn create(
        &self,
        engine: &Engine,
        workload: &Workload,
        image: &Image,
        (previous_containers, surroundings): (&[PreviousContainer], &Surroundings<'_>),
        context: &StartContext<'_>,
    ) -> Result<String, StartError> {
        let Surroundings {
            attached,
            joined,
            setting,
            ..
        } = surroundings;
        let _permit = self.permit(context).await?;
        let publish_on = engine.rootless.then_some(self.host_address);
        let binds = self.files.binds(workload);
        let resolver = self.resolver.as_ref();
        let volumes = self.open_volumes(engine, workload).await?;
        let driven = self.open_driven(engine, workload).await?;
        let outputs = workload
            .reports_outputs
            .then(|| self.outputs.path(&workload.id));
        let mut mounts = create::mounts(&self.owner, workload, (&volumes, &driven), binds, outputs);
        let own = create::own_targets(&mounts, &volumes);
        self.front.redirect(engine, &mut mounts);
        let mut body = create::container(&self.owner, workload, publish_on, resolver, mounts);
        body.image = Some(image.reference.clone());
        let log = self.log_config(engine, &workload.spec, &image.reference);
        body.host_config.get_or_insert_default().log_config = Some(Box::pin(log).await);
        if let Some(attached) = attached {
            attached.apply(&mut body);
        }
        join::apply(joined, &workload.spec, &mut body);
        if let Some(gateway) = surroundings.gateway_dns {
            gateway_dns::apply(gateway, engine, &mut body);
        }
        let labels = body.labels.get_or_insert_default();
        labels.insert(setting_label(), setting.clone());
        super::pod::label(workload, labels);
        labels.extend(hooks::labels(&workload.spec));
        labels.extend(health::label(&workload.spec));
        self.add_image_volumes(engine, workload, image, previous_containers, &mut body)
            .await?;
        if engine.has_selinux {
            super::selinux::label(&mut body, |mount| own.contains(&mount.target));
        }
        if let Some(console) = context.console_of(&workload.id) {
            attach::apply(console.order, &mut body);
        }
        let _choosing = self.choose_gpus(engine, workload, &mut body).await;
        let name = self.owner.name(&workload.id);
        // Try twice: the second time after removing a container with the same name.
        for last in [false, true] {
            let options = CreateContainerOptions {
                name: Some(name.clone()),
                ..CreateContainerOptions::default()
            };
            let created = engine.client.create_container(Some(options), body.clone());
            let error = match created.await {
                Ok(created) => {
                    self.given_names.forget_attempt(&name).await;
                    self.mark_filled(workload, image).await;
                    return Ok(created.id);
                }
                Err(error) => error,
            };
            match status(&error) {
                Some(404) => return Err(StartError::transient("its image has just been removed")),
                // Podman answers 500.
                Some(409 | 500) if !last && is_taken(&error) => {
                    self.clear_the_way(engine, &name, workload).await?;
                }
                _ => return Err(refused("create", &error)),
            }
        }
        Err(StartError::transient("its container's name is taken"))
    }

    /// Removes a container that has this attempt's name, if this node owns it. A service that is removed and deployed
    /// again restarts its epochs at one. If the engine was unavailable during the removal, a leftover container has the
    /// same name but runs a different program.
    async fn clear_the_way(
        &self,
        engine: &Engine,
        name: &str,
        workload: &Workload,
    ) -> Result<(), StartError> {
        let found = match engine.inspect(name).await {
            Ok(found) => found,
            Err(error) if status(&error) == Some(404) => return Ok(()),
            Err(error) => return Err(refused("inspect", &error)),
        };
        let labels = found.config.as_ref().and_then(|c| c.labels.as_ref());
        let read = labels.and_then(|labels| self.owner.read(labels, Some(name)));
        if read.is_none_or(|read| read.id != workload.id) {
            return Err(StartError::permanent(format!(
                "a container named {name} exists that is not Dunlin's; remove or rename it"
            )));
        }
        self.discard(engine, found.id.as_deref().unwrap_or(name))
            .await;
        Ok(())
    }

    pub(super) async fn permit(
        &self,
        context: &StartContext<'_>,
    ) -> Result<tokio::sync::SemaphorePermit<'_>, StartError> {
        tokio::select! {
            biased;
            () = context.cancel.cancelled() => Err(StartError::Cancelled),
            permit = self.starts.acquire() => permit.map_err(|_closed| StartError::Cancelled),
        }
    }

    /// Removes an unneeded container, running or not. Its volumes stay.
    pub(super) async fn discard(&self, engine: &Engine, container: &str) {
        self.sources.forget(container);
        self.translation.forget(container);
        self.clients.forget(container);
        let options = RemoveContainerOptions {
            force: true,
            ..RemoveContainerOptions::default()
        };
        match engine
            .client
            .remove_container(container, Some(options))
            .await
        {
            Ok(()) => {}
            Err(error) if status(&error) == Some(404) => {}
            Err(error) => return warn!(container, %error, "cannot remove a container"),
        }
        self.given_names.forget(container).await;
    }

    pub(super) async fn running(
        &self,
        engine: &Engine,
        workload: &Workload,
        found: &ContainerInspectResponse,
    ) -> Running {
        let id = workload.id.clone();
        self.note_source(
            found,
            workload.replica().slot.clone(),
            &networks_of(&id.slot.service, &workload.spec.networks),
            false,
        );
        self.ask_directly(engine, found).await;
        let own = self.own_address(engine, found).await;
        let published = workload.spec.ports.iter().filter(|port| {
            port.publish_mode == PublishMode::Ingress && port.publications().next().is_some()
        });
        self.show_clients(engine, found, published).await;
        let running = self.running_with(own, id, &workload.spec.ports, found);
        Running {
            image_health: self.image_health(engine, found).await,
            ..running
        }
    }

    fn note_source(
        &self,
        found: &ContainerInspectResponse,
        slot: SlotId,
        networks: &Networks,
        is_adopted: bool,
    ) {
        let ends = found.network_settings.as_ref();
        let ends = ends.and_then(|s| s.networks.as_ref()).into_iter().flatten();
        let container = found.id.as_deref().unwrap_or_default();
        let addresses = ends.flat_map(|(_name, end)| sources::addresses(end));
        let networks = slot.service.calls_from(networks.clone());
        self.sources.note(container, addresses, &networks);
        if let Some(started) = translation::started(found, slot, networks) {
            self.translation.note(started, is_adopted);
        }
    }

    /// The address at which a container's own ports are reachable from this host, if any.
    async fn own_address(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
    ) -> Option<IpAddr> {
        match (engine.rootless, address(found)) {
            (true, _) => None,
            (false, None) => self.address_of(engine, found).await,
            (false, own) => own,
        }
    }

    fn running_with(
        &self,
        own: Option<IpAddr>,
        id: WorkloadId,
        ports: &[PortSpec],
        found: &ContainerInspectResponse,
    ) -> Running {
        let endpoints: Vec<Endpoint> = ports
            .iter()
            .filter_map(|port| {
                let address = match own {
                    Some(ip) => SocketAddr::new(ip, port.target),
                    None => self.bound(port, found)?,
                };
                Some(Endpoint {
                    target: port.target,
                    protocol: port.protocol,
                    address,
                    more: 0,
                })
            })
            .collect();
        let container = found.id.clone().unwrap_or_default();
        let number = endpoints.len();
        let endpoints = Endpoint::folded(endpoints);
        let kept: usize = endpoints.iter().map(|end| end.each().count()).sum();
        if kept < number {
            warn!(slot = %id.slot, "only {kept} of its {number} ports answer: the engine publishes them out of order");
        }
        Running {
            id,
            workload: container,
            endpoints,
            image_health: None,
            volumes: self.own_volumes(found),
            exposes: exposes(found, own),
            addresses: segments::of_running(found),
        }
    }

    /// Like `running`, for a container of which only the labels are known.
    pub(super) async fn running_labelled(
        &self,
        engine: &Engine,
        labelled: &Labelled,
        found: &ContainerInspectResponse,
    ) -> Running {
        let ports: Vec<PortSpec> = labelled
            .ports
            .iter()
            .filter_map(|name| create::parse_port(name))
            .collect();
        let slot = SlotId {
            service: labelled.service.clone(),
            slot: labelled.id.slot.slot,
        };
        self.note_source(found, slot, &labelled.networks, true);
        self.ask_directly(engine, found).await;
        let published = ports.iter().filter(|port| {
            let name = create::port_name(port);
            labelled.published.contains(&name)
        });
        self.show_clients(engine, found, published).await;
        let own = self.own_address(engine, found).await;
        let running = self.running_with(own, labelled.id.clone(), &ports, found);
        Running {
            image_health: self.image_health(engine, found).await,
            ..running
        }
    }

    /// The host address at which a port is published.
    fn bound(&self, port: &PortSpec, found: &ContainerInspectResponse) -> Option<SocketAddr> {
        let map = found.network_settings.as_ref()?.ports.as_ref()?;
        let binding = map.get(&create::port_name(port))?.as_ref()?.first()?;
        let number = binding.host_port.as_ref()?.parse().ok()?;
        let named = binding.host_ip.as_ref().and_then(|ip| ip.parse().ok());
        let address = named
            .filter(|ip: &IpAddr| !ip.is_unspecified() && port.publish_mode != PublishMode::Host)
            .unwrap_or(self.host_address);
        Some(SocketAddr::new(address, number))
    }
}

/// The endpoints of the TCP ports that a container's image exposes.
fn exposes(found: &ContainerInspectResponse, own: Option<IpAddr>) -> Vec<Endpoint> {
    let config = found.config.as_ref().filter(|_| own.is_some());
    let names = config.and_then(|config| config.exposed_ports.as_ref());
    let ports = names.into_iter().flatten();
    let ports = ports.filter_map(|name| create::parse_port(name));
    let tcp = ports.filter(|port| port.protocol == Protocol::Tcp);
    let ends = tcp.filter_map(|port| {
        Some(Endpoint {
            target: port.target,
            protocol: port.protocol,
            address: SocketAddr::new(own?, port.target),
            more: 0,
        })
    });
    let mut ends: Vec<Endpoint> = ends.take(MAX_EXPOSED).collect();
    ends.sort_by_key(|end| end.target);
    ends
}

pub(super) fn address(found: &ContainerInspectResponse) -> Option<IpAddr> {
    let networks = found.network_settings.as_ref()?.networks.as_ref()?;
    let mut names: Vec<&String> = networks.keys().collect();
    names.sort();
    names
        .into_iter()
        .find_map(|name| networks[name].ip_address.as_ref()?.parse().ok())
}

pub(super) fn refused(what: &str, error: &Error) -> StartError {
    let text = message(error);
    if text.contains("failed to allocate all requested IPs") {
        return StartError::permanent(
            "Podman's network back end CNI cannot give it its address: install netavark, set `network_backend = \"netavark\"` in \
             /etc/containers/containers.conf, and reboot".to_owned(),
        );
    }
    // The engine understood the request and will refuse it again. A resource that is in use may become free, but
    // another node is a better choice than waiting here.
    let permanent = matches!(status(error), Some(400 | 403 | 404))
        || [
            "already allocated",
            "address already in use",
            "Address already in use",
            "could not select device driver",
            "executable file not found",
            "no such file or directory",
            "not a directory",
            "unable to find group",
            "unable to find user",
        ]
        .iter()
        .any(|known| text.contains(known));
    StartError::Failed {
        reason: format!("the container engine refused to {what} it: {}", cut(&text)),
        permanent,
    }
}

/// Whether a container could not be created because another has its name.
fn is_taken(error: &Error) -> bool {
    status(error) == Some(409) || message(error).contains("already in use by")
}

pub(super) fn status(error: &Error) -> Option<u16> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

pub(super) fn message(error: &Error) -> String {
    match error {
        Error::DockerResponseServerError { message, .. } => message.clone(),
        Error::DockerStreamError { error } => error.clone(),
        other => other.to_string(),
    }
}

pub(super) fn cut(text: &str) -> String {
    text.trim().chars().take(MAX_MESSAGE).collect()
}
