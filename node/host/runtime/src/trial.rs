//! Runs one command as a service would run, but on other data and apart from its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::desired::ProgramText;
use dunlin_state::model::{ServiceSpec, SlotId, VolumeId, VolumeMount};
use dunlin_workloads::{Workload, WorkloadId};

use crate::RuntimesHandle;
use crate::select::Choice;

#[derive(Debug, Clone)]
pub struct Trial {
    pub slot: SlotId,
    pub spec: Arc<ServiceSpec>,
    pub node_name: String,
    pub command: Vec<String>,
    /// The folders that stand for the service's volumes. They share a parent.
    pub folders: BTreeMap<VolumeId, PathBuf>,
    pub limit: Duration,
}

impl Trial {
    pub(crate) fn mounts(&self) -> impl Iterator<Item = (&VolumeMount, &PathBuf)> {
        self.spec
            .volumes
            .iter()
            .filter_map(|mount| Some((mount, self.folders.get(&mount.volume(&self.slot)?)?)))
    }
}

impl RuntimesHandle {
    /// Fails unless the command exits with code 0. One trial runs at a time.
    pub async fn trial(&self, trial: &Trial) -> Result<(), ProgramText> {
        let shared = &self.shared;
        let _turn = shared.trial.lock().await;
        let spec = ServiceSpec {
            entrypoint: trial.command.clone(),
            command: Vec::new(),
            volumes: Vec::new(),
            ports: Vec::new(),
            ..ServiceSpec::clone(&trial.spec)
        };
        let workload = Workload {
            // No claim reaches this epoch.
            id: WorkloadId {
                slot: trial.slot.clone(),
                epoch: u64::MAX,
                attempt: 0,
            },
            revision: String::new(),
            spec: Arc::new(spec),
            node_name: trial.node_name.clone(),
            node: shared.config.node,
            volumes: BTreeSet::new(),
            files: Vec::new(),
            given: BTreeMap::new(),
            reports_outputs: false,
            part_of: None,
            lease_ms: None,
            addresses: Vec::new(),
        };
        let (choice, _) = shared
            .runtime_for(&workload)
            .map_err(|error| error.to_string())?;
        if choice == Choice::Process
            && let Some(whole) = trial.spec.host_volumes().next()
        {
            return Err(format!("a process would read the live data at {}, and not the backup; verify it without a command", whole.path).into());
        }
        let ran = match (
            shared.prepare_files(&workload, choice).await,
            choice,
            &shared.process,
            &shared.docker,
        ) {
            (Err(error), ..) => Err(error.to_string()),
            (_, Choice::Process, Some(process), _) => process.trial(&workload, trial).await,
            (_, Choice::Docker, _, Some(docker)) => docker.trial(&workload, trial).await,
            _ => Err("this node lacks its runtime".to_owned()),
        };
        shared.remove_files(&workload.id).await;
        ran.map_err(ProgramText::from).and_then(|ran| {
            if ran.code == 0 {
                Ok(())
            } else {
                Err(ran.describe())
            }
        })
    }

    /// Removes the container of a trial that an earlier daemon has begun.
    pub async fn end_abandoned_trial(&self) {
        if let (Some(docker), Ok(_turn)) = (&self.shared.docker, self.shared.trial.try_lock()) {
            docker.end_trial().await;
        }
    }
}
