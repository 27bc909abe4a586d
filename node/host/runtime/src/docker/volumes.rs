//! Engine volumes that are backed by Dunlin's directories.
//!
//! A plain bind mount would hide the image's files at the mount path. The engine copies those files, with their owner,
//! into an empty volume.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use bollard::models::{Volume, VolumeCreateRequest};
use bollard::query_parameters::RemoveVolumeOptions;
use dunlin_state::model::{
    DockerRecord, ServiceSpec, Slot, VolumeDriver, VolumeId, VolumeMount, VolumeScope,
};
use dunlin_workloads::Workload;
use tracing::debug;

use super::super::{StartError, bound};
use super::naming::Owner;
use super::start::refused;
use super::{Engine, Inner, migration};

pub(super) type Opened = (VolumeId, PathBuf);

impl Inner {
    /// Opens a replica's volumes and declares them to the engine. The result is in the order of the specification, with
    /// `None` for bind mounts.
    pub(super) async fn open_volumes(
        &self,
        engine: &Engine,
        workload: &Workload,
    ) -> Result<Vec<Option<Opened>>, StartError> {
        if workload.spec.volumes.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(whole) = workload
            .spec
            .host_volumes()
            .next()
            .filter(|_| engine.remote)
        {
            return Err(StartError::permanent(format!(
                "its container engine is on another host, so no backup would have {}; list the mount under \
                 'x-dunlin.disposable', remove the service, and deploy it again",
                whole.path
            )));
        }
        let (root, wanted) = (self.volumes.clone(), workload.clone());
        let creates_sources = engine.is_podman && !engine.remote;
        let open = move || -> Result<Vec<_>, StartError> {
            bound::check(&wanted)?;
            if creates_sources {
                check_bound(&wanted.spec)?;
            }
            let mounts = wanted.spec.volumes.iter();
            mounts
                .inspect(|mount| make_bound(&wanted.spec, mount))
                .map(|mount| match driver(&wanted.spec, mount) {
                    // A volume driver manages this volume, so it has no Dunlin directory.
                    Some(_) => Ok(None),
                    None => Ok(root
                        .open(&wanted, mount)?
                        .filter(|(volume, _)| root.in_engine(volume).is_none())),
                })
                .collect()
        };
        let opened = tokio::task::spawn_blocking(open).await;
        let panicked = |_panic| Err(StartError::transient("making its volumes failed"));
        let opened: Vec<Option<Opened>> = opened.unwrap_or_else(panicked)?;
        for opened in opened.iter().flatten() {
            self.declare_volume(engine, opened).await?;
        }
        Ok(opened)
    }

    /// Makes the engine create a replica's driver-managed volumes. Returns their engine names, keyed by their names in
    /// the specification.
    pub(super) async fn open_driven(
        &self,
        engine: &Engine,
        workload: &Workload,
    ) -> Result<BTreeMap<String, String>, StartError> {
        let mut names = self.adopted(workload);
        let slot = &workload.replica().slot;
        for mount in &workload.spec.volumes {
            let driven = driver(&workload.spec, mount).zip(mount.volume(slot));
            let Some((driver, volume)) = driven else {
                continue;
            };
            if driver.driver == DockerRecord::ENGINE_VOLUME
                && let Some(name) = driver.options.get("name")
            {
                // The engine would create an empty one. A global service has its own data on every node.
                if matches!(slot.slot, Slot::Replica(_)) {
                    let found = engine.client.inspect_volume(name).await;
                    found.map_err(|error| refused("find a volume for", &error))?;
                }
                names.insert(mount.source.clone(), name.clone());
                continue;
            }
            let mut request = driven_request(&self.owner, &volume, driver);
            let is_per_node =
                mount.scope == VolumeScope::Replica && matches!(slot.slot, Slot::Node(_));
            // A plugin may find the data by the volume's name. So all nodes use the same one.
            if driver.is_plugin()
                && !is_per_node
                && !migration::keeps_name_of_node(engine, &request).await?
            {
                request.name = Some(with_hash(&self.owner.common_volume_name(&volume), driver));
            }
            let name = request.name.clone().unwrap_or_default();
            let created = engine.client.create_volume(request).await;
            created.map_err(|error| refused("make a volume for", &error))?;
            names.insert(mount.source.clone(), name);
        }
        Ok(names)
    }

    /// The engine's names of the volumes that were taken over from it. Mounted by that name, they are safe from a prune.
    pub(super) fn adopted(&self, workload: &Workload) -> BTreeMap<String, String> {
        let adopted = workload.spec.volumes.iter().filter_map(|mount| {
            let volume = mount.volume(&workload.replica().slot)?;
            self.volumes
                .in_engine(&volume)
                .map(|_| (mount.source.clone(), volume.name().to_owned()))
        });
        adopted.collect()
    }

    /// Creates the engine volume for a directory. If it already exists, the engine returns it.
    pub(super) async fn declare_volume(
        &self,
        engine: &Engine,
        (volume, path): &Opened,
    ) -> Result<(), StartError> {
        let request = request(&self.owner, volume, path);
        let make = || async {
            let made = engine.client.create_volume(request.clone()).await;
            made.map_err(|error| refused("make a volume for", &error))
        };
        // The engine returns an existing volume unchanged, so its path may be stale if the data directory has moved.
        let device = |made: &Volume| made.options.get("device").map(PathBuf::from);
        let made = make().await?;
        if device(&made).is_none_or(|known| known == *path) {
            return Ok(());
        }
        let options = None::<RemoveVolumeOptions>;
        let removed = engine.client.remove_volume(&made.name, options).await;
        removed.map_err(|error| {
            refused(
                "point its volume to where the data directory is now for",
                &error,
            )
        })?;
        make().await.map(drop)
    }

    /// Removes the engine volume of a deleted directory, if this node owns it. The engine refuses while a stopped
    /// container still refers to the volume.
    pub(super) async fn forget_volume(&self, volume: &VolumeId) {
        self.volumes.forget_filling(volume);
        let Some(engine) = self.client() else {
            return;
        };
        let name = self.owner.volume_name(volume);
        let Ok(found) = engine.client.inspect_volume(&name).await else {
            return;
        };
        let labels = self.owner.volume_labels(volume);
        let ours = |(key, value): (&String, &String)| found.labels.get(key) == Some(value);
        if !labels.iter().all(ours) {
            return;
        }
        let removed = engine
            .client
            .remove_volume(&name, None::<RemoveVolumeOptions>);
        if let Err(error) = removed.await {
            debug!(name, %error, "a volume of the engine is left behind");
        }
    }
}

/// Creates the directory of a writable bind mount, as `docker run -v` does. If that fails, the engine refuses the mount
/// and reports why.
fn make_bound(spec: &ServiceSpec, mount: &VolumeMount) {
    if mount.kind().is_bind() && !must_exist(spec, mount) && !is_front(mount) {
        let _missing = std::fs::create_dir_all(&mount.source);
    }
}

/// Refuses a bind mount whose source is missing, as Docker does. Podman would create an empty folder.
fn check_bound(spec: &ServiceSpec) -> Result<(), StartError> {
    let mut needed = spec
        .volumes
        .iter()
        .filter(|mount| mount.kind().is_bind() && must_exist(spec, mount) && !is_front(mount));
    match needed.find(|mount| matches!(std::fs::exists(&mount.source), Ok(false))) {
        None => Ok(()),
        Some(VolumeMount { source, target, .. }) => Err(StartError::permanent(format!(
            "{source} does not exist on this node; create it, or change the mount at {target}"
        ))),
    }
}

fn is_front(mount: &VolumeMount) -> bool {
    [DockerRecord::CLUSTER_SOCKET, DockerRecord::NODE_SOCKET].contains(&mount.source.as_str())
}

fn must_exist(spec: &ServiceSpec, mount: &VolumeMount) -> bool {
    let options = spec.container.as_ref();
    let special = options.and_then(|options| options.mounts.get(&mount.target));
    mount.read_only || special.is_some_and(|special| special.must_exist)
}

/// The driver settings of a volume, if the engine creates it.
fn driver<'s>(spec: &'s ServiceSpec, mount: &VolumeMount) -> Option<&'s VolumeDriver> {
    let options = spec.container.as_ref()?;
    options.volume_drivers.get(&mount.source)
}

/// The engine fails, and does not deny the volume, while the driver that it has recorded for it is down.
/// The engine never changes an existing volume, so a hash of the driver settings is part of the name.
fn with_hash(name: &str, driver: &VolumeDriver) -> String {
    let text = serde_json::to_string(driver).unwrap_or_default();
    format!("{name}.{}", &blake3::hash(text.as_bytes()).to_hex()[..8])
}

fn driven_request(owner: &Owner, volume: &VolumeId, driver: &VolumeDriver) -> VolumeCreateRequest {
    let name = match driver.driver.as_str() {
        "" => "local",
        name => name,
    };
    VolumeCreateRequest {
        name: Some(with_hash(&owner.volume_name(volume), driver)),
        driver: Some(name.to_owned()),
        driver_opts: Some(driver.options.clone().into_iter().collect()),
        labels: Some(owner.volume_labels(volume)),
        ..VolumeCreateRequest::default()
    }
}

fn request(owner: &Owner, volume: &VolumeId, path: &Path) -> VolumeCreateRequest {
    let options = [
        ("type", "none".to_owned()),
        ("o", "bind".to_owned()),
        ("device", path.to_string_lossy().into_owned()),
    ];
    let options: HashMap<String, String> = options.map(|(k, v)| (k.to_owned(), v)).into();
    VolumeCreateRequest {
        name: Some(owner.volume_name(volume)),
        driver: Some("local".to_owned()),
        driver_opts: Some(options),
        labels: Some(owner.volume_labels(volume)),
        ..VolumeCreateRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::NodeId;

    use super::*;

    #[test]
    fn a_share_of_the_network_is_made_as_it_is_written() {
        let json = serde_json::json!({"options": {
            "type": "nfs", "o": "addr=192.0.2.5,rw,nfsvers=4", "device": ":/srv/media",
        }});
        let driver: VolumeDriver = serde_json::from_value(json).unwrap();
        let owner = Owner::new("c", NodeId::from_bytes([1; 32]));
        let volume = "shop/media".parse().unwrap();
        let request = driven_request(&owner, &volume, &driver);
        assert_eq!(request.driver.as_deref(), Some("local"));
        let options = request.driver_opts.unwrap();
        assert_eq!(options["device"], ":/srv/media");
        assert_eq!(options["o"], "addr=192.0.2.5,rw,nfsvers=4");
        let moved = VolumeDriver {
            options: [("device".to_owned(), ":/srv/other".to_owned())].into(),
            ..driver
        };
        assert_ne!(driven_request(&owner, &volume, &moved).name, request.name);
    }

    #[test]
    fn no_two_volumes_have_one_name() {
        let owner = Owner::new("c", NodeId::from_bytes([1; 32]));
        let node = &NodeId::from_bytes([1; 32]).to_string()[..6];
        let name = |text: &str| {
            let volume = text.parse().unwrap();
            let request = request(&owner, &volume, Path::new("/data/x"));
            let options = request.driver_opts.unwrap();
            assert_eq!(options["device"], "/data/x");
            request.name.unwrap()
        };
        assert_eq!(name("shop/data"), format!("dunlin-n-{node}-shop.data"));
        assert_eq!(
            name("shop/data@web.0"),
            format!("dunlin-r-{node}-shop.web.0.data")
        );
        assert_ne!(name("shop/data@web.0"), name("shop/web.0.data"));
    }
}
