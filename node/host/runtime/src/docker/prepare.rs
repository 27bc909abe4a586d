//! Prepares the image and container of an update while the old container is still serving.
//!
//! Nothing needs preparing if the container already exists because only a restart was requested. A prepared container
//! that is no longer wanted is removed at the next start of its slot.

use std::path::Path;

use bollard::models::ImageInspect;
use dunlin_workloads::Workload;

use super::super::{StartContext, StartError};
use super::previous::PreviousContainer;
use super::{Engine, Inner};

/// The directory in which the kernel lists emulators for other architectures.
const EMULATORS: &str = "/proc/sys/fs/binfmt_misc";

impl Inner {
    pub(super) async fn bring(
        &self,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<(), StartError> {
        let engine = self.engine_to_start()?;
        let previous_containers = self.previous_containers(&engine, &workload.id.slot).await?;
        if previous_containers
            .iter()
            .any(|previous| previous.is_like(workload))
        {
            return Ok(());
        }
        let image = self.image(&engine, workload, &context).await?;
        if engine.remote {
            return Ok(());
        }
        check_machine(&image.found)?;
        check_devices(workload)
    }

    /// Creates a replica's bridges and fetches its image. Both are removed in time if no container uses them.
    pub(super) async fn expect(
        &self,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<(), StartError> {
        let engine = self.engine_to_start()?;

        let (attached, fetched) = tokio::join!(
            self.expect_bridges(&engine, workload),
            self.image_if_missing(&engine, workload, &context),
        );
        attached.and(fetched)
    }

    pub(super) async fn make_ready(
        &self,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<(), StartError> {
        // Its containers are made one after the other, from what the earlier ones have left.
        if workload.spec.pod.is_some() {
            return Ok(());
        }
        let engine = self.engine_to_start()?;
        let _starting = self.waiters.starting(&self.owner.name(&workload.id));
        let surroundings = self.surroundings(&engine, workload).await?;
        let previous_containers = self.previous_containers(&engine, &workload.id.slot).await?;
        let setting = &surroundings.setting;
        let previous_containers = self
            .sort_out(&engine, workload, setting, previous_containers)
            .await;
        if previous_containers
            .iter()
            .any(|previous| previous.fits(workload, setting))
        {
            return Ok(());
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
        let entered = match &surroundings.attached {
            Some(attached) => self.enter(&engine, &container, attached).await,
            None => Ok(()),
        };
        if entered.is_err() {
            self.discard(&engine, &container).await;
        }
        entered
    }

    /// Removes the slot's containers that were prepared for an update and no longer match. Returns the others.
    pub(super) async fn sort_out(
        &self,
        engine: &Engine,
        workload: &Workload,
        setting: &str,
        previous_containers: Vec<PreviousContainer>,
    ) -> Vec<PreviousContainer> {
        let is_useless = |previous: &PreviousContainer| {
            let id = &previous.labelled.id;
            // Another attempt may be about to start the container that it has just created.
            let is_free = *id == workload.id || !self.waiters.is_starting(&self.owner.name(id));
            previous.is_new && is_free && !previous.fits(workload, setting)
        };
        let (useless, others): (Vec<PreviousContainer>, Vec<PreviousContainer>) =
            previous_containers.into_iter().partition(is_useless);
        for previous in useless {
            self.discard(engine, &previous.container).await;
        }
        others
    }
}

/// Checks that an image matches this machine's architecture, unless the kernel may emulate others.
fn check_machine(image: &ImageInspect) -> Result<(), StartError> {
    let machine = image.architecture.as_deref().unwrap_or_default();
    if runs_here(std::env::consts::ARCH, machine) || may_emulate(Path::new(EMULATORS)) {
        return Ok(());
    }
    Err(StartError::permanent(format!(
        "its image is for {machine}, and this node is {}",
        std::env::consts::ARCH
    )))
}

/// Whether this CPU can run an image's programs. `machine` is the architecture as registries name it.
fn runs_here(own: &str, machine: &str) -> bool {
    match own {
        "x86_64" => matches!(machine, "" | "amd64" | "386"),
        "aarch64" => matches!(machine, "" | "arm64" | "arm"),
        // Rust and registries name other architectures differently, so they are not compared.
        _ => true,
    }
}

/// Whether programs for other architectures may run: an emulator is registered, or the kernel does not say.
fn may_emulate(emulators: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(emulators) else {
        return true;
    };
    let names = entries.flatten().map(|entry| entry.file_name());
    let names: Vec<String> = names.filter_map(|name| name.into_string().ok()).collect();
    let is_general = |name: &String| name == "register" || name == "status";
    !names.iter().any(is_general) || names.iter().any(|name| !is_general(name))
}

/// Checks that the devices exist. The engine only checks when it starts a container, not when it creates one.
fn check_devices(workload: &Workload) -> Result<(), StartError> {
    let options = workload.spec.container.as_deref();
    let mut devices = options.into_iter().flat_map(|options| &options.devices);
    let missing = devices.find(|device| {
        let source = device.source.as_str();
        source.starts_with('/') && !Path::new(source).exists()
    });
    match missing {
        None => Ok(()),
        Some(device) => Err(StartError::permanent(format!(
            "this node has no device {}",
            device.source
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_of_other_machines_are_known_before_they_fail() {
        for (own, image, runs) in [
            ("x86_64", "amd64", true),
            ("x86_64", "386", true),
            ("x86_64", "arm64", false),
            ("aarch64", "arm64", true),
            ("aarch64", "amd64", false),
            ("x86_64", "", true),
            ("riscv64", "riscv64", true),
        ] {
            assert_eq!(runs_here(own, image), runs, "{own} {image}");
        }
    }

    #[test]
    fn an_emulator_or_no_list_of_them_forbids_nothing() {
        let folder = tempfile::tempdir().unwrap();
        assert!(may_emulate(&folder.path().join("absent")));
        assert!(may_emulate(folder.path()), "it is not mounted");
        for name in ["register", "status"] {
            std::fs::write(folder.path().join(name), "").unwrap();
        }
        assert!(!may_emulate(folder.path()));
        std::fs::write(folder.path().join("qemu-aarch64"), "").unwrap();
        assert!(may_emulate(folder.path()));
    }
}
