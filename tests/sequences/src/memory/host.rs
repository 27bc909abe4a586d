//! A host: its engine, what that has saved, and its replicas, which are only records.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_base::Context;
use dunlin_core::engine::Engine;
use dunlin_core::handover::Task;
use dunlin_core::io::{
    Adopted, ReportPart, Running, RuntimeCommand, RuntimeEvent, Workload, WorkloadId,
};
use dunlin_sim::disk::Disk;
use dunlin_state::route::digest_of_calls;
use dunlin_storage::VolumeRoot;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::docker_engine;
use crate::cluster::{NODES, Replica};

pub(super) struct Host {
    pub(super) engine: Engine,
    pub(super) context: Context,
    pub(super) handovers: mpsc::Sender<Task>,
    /// Cancelled when the daemon stops.
    pub(super) life: CancellationToken,
    pub(super) lasting: Lasting,
}

/// What outlasts a daemon.
#[derive(Default)]
pub(super) struct Lasting {
    pub(super) disk: Disk,
    pub(super) replicas: BTreeMap<WorkloadId, (Replica, Adopted)>,
    /// Replicas that started beside another writer of their folder. They stay listed, however briefly they ran.
    pub(super) rivals: Vec<Replica>,
    pub(super) started: Vec<Replica>,
    /// Replicas with the variable `EXIT`, which end with that code in the next moment.
    ending: Vec<(WorkloadId, i32)>,
}

impl Host {
    fn folder(&self) -> &Path {
        &self.context.info.data_dir
    }

    /// A daemon reports the rules that its kernel has loaded. These nodes have no packet filter, and confirm them at once.
    pub(super) fn loaded_rules(&self) -> ReportPart {
        let desired = self.engine.desired();
        let digests = desired.services.iter().map(|(key, service)| {
            (
                key.clone(),
                digest_of_calls(&desired.rules_of(key, &service.spec)),
            )
        });
        ReportPart::Rules(digests.filter(|(_, digest)| !digest.is_empty()).collect())
    }

    pub(super) fn run(&mut self, command: RuntimeCommand) -> Option<RuntimeEvent> {
        Some(match command {
            RuntimeCommand::Adopt => RuntimeEvent::Adopted(
                self.lasting
                    .replicas
                    .values()
                    .map(|(_, found)| found.clone())
                    .collect(),
            ),
            RuntimeCommand::Prepare(workload) => RuntimeEvent::Prepared {
                id: workload.id,
                revision: workload.revision,
                result: Ok(()),
            },
            RuntimeCommand::Start(workload) => {
                match VolumeRoot::below(self.folder()).open_host_volumes(&workload) {
                    Ok(()) => RuntimeEvent::Started(self.start(&workload)),
                    Err(error) => RuntimeEvent::StartFailed {
                        id: workload.id,
                        reason: error.to_string().into(),
                        permanent: false,
                        of_program: false,
                    },
                }
            }
            RuntimeCommand::Stop { id, .. } => {
                self.lasting.replicas.remove(&id);
                exited(id, 143)
            }
            RuntimeCommand::Probe(order) => RuntimeEvent::Probed {
                id: order.id,
                result: Ok(()),
            },
            _ => return None,
        })
    }

    pub(super) fn end_replicas(&mut self) -> Vec<RuntimeEvent> {
        let ending = std::mem::take(&mut self.lasting.ending).into_iter();
        let running = ending.filter(|(id, _)| self.lasting.replicas.remove(id).is_some());
        running.map(|(id, code)| exited(id, code)).collect()
    }

    /// The folder that a replica sees at `target`.
    fn mounted(&self, Workload { id, spec, .. }: &Workload, target: &str) -> Option<PathBuf> {
        let mount = spec
            .volumes
            .iter()
            .find(|mount| mount.target.starts_with(target))?;
        let driver = spec
            .container
            .as_ref()
            .and_then(|options| options.volume_drivers.get(&mount.source));
        let root = VolumeRoot::below(self.folder());
        let has_arrived = mount
            .volume(&id.slot)
            .is_some_and(|volume| volume.kind().is_host_volume() && root.path(&volume).exists());
        let folder = match driver {
            Some(driver) => docker_engine::volume(self.folder(), driver.options.get("name")?),
            // All nodes see the first one's disk, so a replica that has left it without its data gets an empty folder.
            None if mount.kind().is_bind()
                && !self.folder().ends_with(NODES[0])
                && !has_arrived =>
            {
                self.folder().join("disk")
            }
            None if mount.kind().is_bind() && mount.target == target => {
                PathBuf::from(&mount.source)
            }
            None if mount.kind().is_bind() => Path::new(&mount.source).parent()?.to_owned(),
            None => root.path(&mount.volume(&id.slot)?),
        };
        std::fs::create_dir_all(&folder).ok().map(|()| folder)
    }

    fn start(&mut self, workload: &Workload) -> Running {
        let Workload { id, spec, .. } = workload;
        let of_pod = spec
            .pod
            .iter()
            .flat_map(|pod| &pod.variables)
            .find_map(|entry| match &entry.value {
                dunlin_state::model::EntryValue::Text(text) => Some(text),
                _ => None,
            });
        let replica = Replica {
            namespace: id.slot.service.namespace().to_owned(),
            service: id.slot.service.name().to_owned(),
            id: format!("{} {} {}", id.slot, id.epoch, id.attempt),
            version: spec
                .environment
                .get("VERSION")
                .or(of_pod)
                .cloned()
                .unwrap_or_default(),
            image: spec.image.clone(),
            variables: spec.environment.clone(),
            data: self.mounted(workload, "/data"),
            shared: self.mounted(workload, "/shared"),
        };
        if replica.data.is_some()
            && self
                .lasting
                .replicas
                .iter()
                .any(|(other, (known, _))| other != id && known.data == replica.data)
        {
            self.lasting.rivals.push(replica.clone());
        }
        let running = Running {
            id: id.clone(),
            workload: replica.id.replace(['/', ' '], "-"),
            endpoints: Vec::new(),
            image_health: None,
            volumes: Vec::new(),
            exposes: Vec::new(),
            addresses: None,
        };
        let found = Adopted {
            running: running.clone(),
            revision: workload.revision.clone(),
            exited: None,
            was_stopped: false,
            outputs: Ok(Default::default()),
        };
        let code = spec
            .environment
            .get("EXIT")
            .and_then(|code| code.parse().ok());
        self.lasting
            .ending
            .extend(code.map(|code| (id.clone(), code)));
        self.lasting.started.push(replica.clone());
        self.lasting.replicas.insert(id.clone(), (replica, found));
        running
    }
}

fn exited(id: WorkloadId, code: i32) -> RuntimeEvent {
    RuntimeEvent::Exited {
        id,
        code,
        oom: false,
        last_words: Vec::new(),
        outputs: Ok(Default::default()),
    }
}
