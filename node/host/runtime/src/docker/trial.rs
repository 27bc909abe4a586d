//! Runs a [`Trial`] in a container without a network, devices, privileges or files of the host.

use std::path::Path;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType};
use bollard::query_parameters::{
    CreateContainerOptions, LogsOptions, RemoveContainerOptions, StartContainerOptions,
    WaitContainerOptions,
};
use dunlin_state::model::{HostVolume, VolumeMount};
use dunlin_workloads::Workload;
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::execute::{INSPECT_LIMIT, SILENT};
use super::start::message;
use super::{DockerRuntime, Engine, Inner, create};
use crate::execute::{Beginning, Executed};
use crate::{StartContext, Trial};

impl DockerRuntime {
    pub(crate) async fn trial(
        &self,
        workload: &Workload,
        trial: &Trial,
    ) -> Result<Executed, String> {
        self.end_trial().await;
        let ran = timeout(trial.limit, self.inner.trial(workload, trial)).await;
        self.end_trial().await;
        ran.map_err(|_elapsed| format!("it did not end within {} s", trial.limit.as_secs()))?
    }

    pub(crate) async fn end_trial(&self) {
        if let Some(engine) = self.inner.client() {
            let options = RemoveContainerOptions {
                force: true,
                v: true,
                ..RemoveContainerOptions::default()
            };
            let name = self.inner.owner.trial_name();
            let _absent = timeout(
                INSPECT_LIMIT,
                engine.client.remove_container(&name, Some(options)),
            )
            .await;
        }
    }
}

impl Inner {
    async fn trial(&self, workload: &Workload, trial: &Trial) -> Result<Executed, String> {
        let engine = self.client().ok_or(SILENT)?;
        let (events, _) = mpsc::channel(1);
        let context = StartContext {
            events: &events,
            cancel: &CancellationToken::new(),
            dead_by: None,
            console: None,
        };
        let image = self
            .image(&engine, workload, &context)
            .await
            .map_err(|error| error.to_string())?;
        let files = create::mounts(
            &self.owner,
            workload,
            (&[], &Default::default()),
            self.files.binds(workload),
            None,
        );
        let mut body = apart(
            create::container(&self.owner, workload, None, None, files),
            image.found.id.clone(),
        );
        let mounts = body
            .host_config
            .get_or_insert_default()
            .mounts
            .get_or_insert_default();
        for (mount, folder) in trial.mounts() {
            let options = trial
                .spec
                .container
                .as_ref()
                .and_then(|options| options.mounts.get(&mount.target));
            let part = &match mount.part_of.as_deref() {
                None => options
                    .map(|options| options.subpath.clone())
                    .unwrap_or_default(),
                Some(whole) => match part_of(whole, mount, folder) {
                    Some(part) => part,
                    None => continue,
                },
            };
            let source = inside(folder, part)
                .ok_or_else(|| format!("the backup of {} has no '{part}'", mount.source))?;
            mounts.push(Mount {
                typ: Some(MountType::BIND),
                source: Some(source),
                target: Some(mount.target.clone()),
                ..Mount::default()
            });
        }
        if engine.has_selinux {
            super::selinux::label(&mut body, |_| true);
        }
        run(&engine, &self.owner.trial_name(), body)
            .await
            .map_err(|error| message(&error))
    }
}

/// What a bind mount has of its restored volume; `None` for a file that was not restored.
fn part_of(whole: &HostVolume, mount: &VolumeMount, folder: &Path) -> Option<String> {
    if whole.is_file() {
        return folder
            .read_dir()
            .ok()?
            .next()?
            .ok()?
            .file_name()
            .into_string()
            .ok();
    }
    Some(
        Path::new(&mount.source)
            .strip_prefix(&whole.path)
            .ok()?
            .display()
            .to_string(),
    )
}

/// Keeps of a replica's container only what cannot reach live data or other services. Without labels, it is not adopted.
fn apart(body: ContainerCreateBody, image: Option<String>) -> ContainerCreateBody {
    let HostConfig {
        mounts,
        tmpfs,
        memory,
        memory_swap,
        nano_cpus,
        pids_limit,
        shm_size,
        ulimits,
        cap_add,
        cap_drop,
        security_opt,
        group_add,
        readonly_rootfs,
        runtime,
        ..
    } = body.host_config.unwrap_or_default();
    let (network_mode, log_config) = (
        Some("none".to_owned()),
        Some(super::log_driver::local_files()),
    );
    let host = HostConfig {
        mounts,
        tmpfs,
        memory,
        memory_swap,
        nano_cpus,
        pids_limit,
        shm_size,
        ulimits,
        cap_add,
        cap_drop,
        security_opt,
        group_add,
        readonly_rootfs,
        runtime,
        network_mode,
        log_config,
        ..HostConfig::default()
    };
    ContainerCreateBody {
        image,
        entrypoint: body.entrypoint,
        env: body.env,
        user: body.user,
        working_dir: body.working_dir,
        healthcheck: body.healthcheck,
        host_config: Some(host),
        ..ContainerCreateBody::default()
    }
}

async fn run(engine: &Engine, name: &str, body: ContainerCreateBody) -> Result<Executed, Error> {
    let options = CreateContainerOptions {
        name: Some(name.to_owned()),
        ..CreateContainerOptions::default()
    };
    engine.client.create_container(Some(options), body).await?;
    engine
        .client
        .start_container(name, None::<StartContainerOptions>)
        .await?;
    let code = loop {
        match engine
            .client
            .wait_container(name, None::<WaitContainerOptions>)
            .next()
            .await
        {
            Some(Ok(ended)) => break ended.status_code,
            Some(Err(Error::DockerContainerWaitError { code, .. })) => break code,
            Some(Err(Error::RequestTimeoutError)) | None => tokio::time::sleep(INSPECT_LIMIT).await,
            Some(Err(error)) => return Err(error),
        }
    };
    let options = LogsOptions {
        stdout: true,
        stderr: true,
        tail: "5".to_owned(),
        ..LogsOptions::default()
    };
    let (mut lines, mut output) = (
        engine.client.logs(name, Some(options)),
        Beginning::default(),
    );
    while let Some(Ok(line)) = lines.next().await {
        output.push(line.as_ref());
    }
    Ok(Executed {
        code,
        output: output.into_bytes(),
    })
}

/// Resolves a path in restored data, whose links must not lead to the host's files.
fn inside(folder: &Path, part: &str) -> Option<String> {
    let path = folder.join(part).canonicalize().ok()?;
    path.starts_with(folder.canonicalize().ok()?)
        .then(|| path.to_string_lossy().into_owned())
}
