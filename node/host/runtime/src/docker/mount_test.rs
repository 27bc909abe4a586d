//! Tests with a real mount whether the engine sees the data directory. Docker's snap sees only a few folders of its host.

use std::path::Path;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType};
use bollard::query_parameters::{
    CreateContainerOptions, DownloadFromContainerOptions, RemoveImageOptions,
};
use futures::TryStreamExt as _;
use tokio::sync::Mutex;

use super::{Engine, Inner, keeper};
use crate::{RuntimesHandle, StartError};

const PATIENCE: Duration = Duration::from_secs(20);
const MARKER: &str = "mount-test";
const CONTENT: &[u8] = b"the engine sees this directory";

/// Whether a test has passed. The lock allows one test at a time.
#[derive(Debug, Default)]
pub(super) struct MountTest(Mutex<bool>);

impl RuntimesHandle {
    /// The data directory, if the engine cannot mount files from there.
    pub async fn hidden_from_engine(&self) -> Option<&Path> {
        let (inner, engine) = self.with_engine()?;
        inner.hidden_directory(&engine).await
    }
}

/// What to do about a data directory that the engine does not see.
pub const HIDDEN_ADVICE: &str = "install Docker from a package instead of a snap, or start the daemon with a --data-dir that the engine sees";

impl Inner {
    /// Names the cause if the engine has failed at a path in the data directory.
    pub(super) async fn explain(&self, error: StartError) -> StartError {
        let is_named = |directory: &Path| error.to_string().contains(&*directory.to_string_lossy());
        let Some(engine) = self
            .client()
            .filter(|_| self.volumes.root().parent().is_some_and(is_named))
        else {
            return error;
        };
        match self.hidden_directory(&engine).await {
            Some(directory) => StartError::permanent(format!(
                "the container engine does not see {}; {HIDDEN_ADVICE}",
                directory.display()
            )),
            None => error,
        }
    }

    async fn hidden_directory(&self, engine: &Engine) -> Option<&Path> {
        let directory = self.volumes.root().parent()?;
        let mut has_passed = self.mount_test.0.lock().await;
        if *has_passed || engine.remote {
            return None;
        }
        let (marker, name) = (
            directory.join(MARKER),
            format!("{}-{MARKER}", self.owner.keeper_name()),
        );
        tokio::fs::write(&marker, CONTENT).await.ok()?;
        let seen = tokio::time::timeout(PATIENCE, async {
            let seen = read_through_mount(engine, &name, &marker).await;
            let _absent = engine.client.remove_container(&name, None).await;
            let _absent = engine
                .client
                .remove_image(&image(&name), None::<RemoveImageOptions>, None)
                .await;
            seen
        });
        let seen = seen.await;
        let _gone = tokio::fs::remove_file(&marker).await;
        let is_hidden = match seen.ok()? {
            Ok(archive) => !archive.windows(CONTENT.len()).any(|part| part == CONTENT),
            // Other errors, such as a full disk, prove nothing.
            Err(error) => error
                .to_string()
                .contains("does not exist")
                .then_some(true)?,
        };
        *has_passed = !is_hidden;
        is_hidden.then_some(directory)
    }
}

fn image(name: &str) -> String {
    format!("localhost/{}", name.to_ascii_lowercase())
}

/// The engine mounts a container's files to copy from it, so nothing has to run.
async fn read_through_mount(engine: &Engine, name: &str, file: &Path) -> Result<Vec<u8>, Error> {
    let path = format!("/{MARKER}");
    keeper::import(engine, &image(name)).await?;
    let mount = Mount {
        typ: Some(MountType::BIND),
        source: Some(file.to_string_lossy().into_owned()),
        target: Some(path.clone()),
        ..Mount::default()
    };
    let body = ContainerCreateBody {
        image: Some(image(name)),
        cmd: Some(vec![path.clone()]),
        host_config: Some(HostConfig {
            network_mode: Some("none".to_owned()),
            mounts: Some(vec![mount]),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    };
    let options = CreateContainerOptions {
        name: Some(name.to_owned()),
        ..CreateContainerOptions::default()
    };
    engine.client.create_container(Some(options), body).await?;
    let pieces = engine
        .client
        .download_from_container(name, Some(DownloadFromContainerOptions { path }));
    Ok(pieces.try_collect::<Vec<_>>().await?.concat())
}
