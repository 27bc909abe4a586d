//! Anonymous volumes from images: the image declares a data path (`VOLUME`), and the specification mounts nothing
//! there.
//!
//! These volumes belong to the slot, like the anonymous volumes of a specification ([`VolumeMount::anonymous`]), so the
//! next container gets them whatever its specification is. Like all volumes, they are directories that Dunlin manages.
//! Volumes that the engine created itself stay in use. An engine with a different file system still creates them.

use std::collections::{BTreeMap, BTreeSet};

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, Mount, MountType};
use dunlin_state::model::{RunId, VolumeId, VolumeKind, VolumeMount};
use dunlin_workloads::Workload;

use super::super::StartError;
use super::create::volume_mount;
use super::images::Image;
use super::previous::PreviousContainer;
use super::{Engine, Inner};

impl Inner {
    /// Adds the image's volumes to the request that creates the container. `previous` lists the slot's containers,
    /// newest first.
    pub(super) async fn add_image_volumes(
        &self,
        engine: &Engine,
        workload: &Workload,
        image: &Image,
        previous: &[PreviousContainer],
        body: &mut ContainerCreateBody,
    ) -> Result<(), StartError> {
        let config = image.found.config.as_ref();
        let places = config.and_then(|config| config.volumes.clone());
        let mut places = places.unwrap_or_default();
        let mounted = mounted(body);
        places.retain(|place| !mounted.contains(plain(place)));
        // For a job run or a pod, the engine creates the volumes and removes them with the container.
        if places.is_empty()
            || workload.part_of.is_some()
            || workload.spec.is_of_kubernetes()
            || RunId::of_service(&workload.id.slot.service).is_some()
        {
            return Ok(());
        }
        places.sort_unstable();
        let inherited = self.engines_volumes(engine, previous).await?;
        let mut mounts = Vec::new();
        for place in places {
            if let Some(name) = inherited.get(plain(&place)) {
                mounts.push(Mount {
                    typ: Some(MountType::VOLUME),
                    source: Some(name.clone()),
                    target: Some(place),
                    ..Mount::default()
                });
            } else if !engine.remote {
                let mount = VolumeMount::anonymous(&place);
                let volume = self.open_own(engine, workload, &mount).await?;
                mounts.push(volume_mount(&self.owner, &mount, &volume));
            }
        }
        let host = body.host_config.get_or_insert_default();
        host.mounts.get_or_insert_default().extend(mounts);
        Ok(())
    }

    /// Records that the new anonymous volumes of a container that was just created have only the files of its image.
    /// Without that record, those files count as data.
    pub(super) async fn mark_filled(&self, workload: &Workload, image: &Image) {
        let config = image.found.config.as_ref();
        let places = config.and_then(|config| config.volumes.as_ref());
        let of_image = places
            .into_iter()
            .flatten()
            .map(|place| VolumeMount::anonymous(place));
        let mounts = workload.spec.volumes.iter().cloned().chain(of_image);
        let new: Vec<VolumeId> = mounts
            .filter_map(|mount| mount.volume(&workload.id.slot))
            .filter(|one| one.kind() == VolumeKind::Anonymous && !workload.volumes.contains(one))
            .collect();
        if new.is_empty() || !workload.spec.may_keep_anonymous() {
            return;
        }
        let root = self.volumes.clone();
        let marked = tokio::task::spawn_blocking(move || {
            for volume in &new {
                let _covered_by_another_mount = root.mark_filled(volume);
            }
        });
        let _panicked = marked.await;
    }

    async fn open_own(
        &self,
        engine: &Engine,
        workload: &Workload,
        mount: &VolumeMount,
    ) -> Result<VolumeId, StartError> {
        let (root, wanted, mount) = (self.volumes.clone(), workload.clone(), mount.clone());
        let opened = tokio::task::spawn_blocking(move || root.open(&wanted, &mount)).await;
        let panicked = |_panic| StartError::transient("making its volumes failed");
        let opened = opened.map_err(panicked)??;
        let opened = opened.ok_or_else(|| StartError::permanent("its volume has no name"))?;
        self.declare_volume(engine, &opened).await?;
        Ok(opened.0)
    }

    /// The volumes that the engine itself created for the slot's newest container, keyed by mount path.
    async fn engines_volumes(
        &self,
        engine: &Engine,
        previous: &[PreviousContainer],
    ) -> Result<BTreeMap<String, String>, StartError> {
        let Some(newest) = previous.first() else {
            return Ok(BTreeMap::new());
        };
        let found = match engine.inspect(&newest.container).await {
            Ok(found) => found,
            Err(error) if super::start::status(&error) == Some(404) => return Ok(BTreeMap::new()),
            // The replica would start with empty volumes.
            Err(error) => {
                return Err(StartError::transient(format!(
                    "its previous container cannot be inspected: {error}"
                )));
            }
        };
        let mounts = found.mounts.into_iter().flatten();
        let volumes = mounts.filter(|mount| mount.typ.as_deref() == Some("volume"));
        let named = volumes.filter_map(|mount| Some((mount.destination?, mount.name?)));
        Ok(named
            .filter(|(_, name)| is_engines(name))
            .map(|(place, name)| (plain(&place).to_owned(), name))
            .collect())
    }

    /// Anonymous volumes of a container.
    pub(super) fn own_volumes(&self, found: &ContainerInspectResponse) -> Vec<VolumeId> {
        let mounts = found.mounts.iter().flatten();
        let names = mounts.filter_map(|mount| mount.name.as_deref());
        let volumes = names.filter_map(|name| self.owner.volume_of(name));
        let own: BTreeSet<VolumeId> = volumes
            .filter(|volume| volume.kind() == VolumeKind::Anonymous)
            .collect();
        own.into_iter().collect()
    }
}

/// Whether the engine generated this name: 64 hexadecimal digits.
fn is_engines(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Paths in the container that already have a mount.
fn mounted(body: &ContainerCreateBody) -> BTreeSet<String> {
    let Some(host) = &body.host_config else {
        return BTreeSet::new();
    };
    let mounts = host.mounts.iter().flatten();
    let mounts = mounts.filter_map(|mount| mount.target.as_deref());
    let tmpfs = host.tmpfs.iter().flatten().map(|(place, _)| place.as_str());
    let binds = host.binds.iter().flatten();
    let binds = binds.filter_map(|bind| bind.split(':').nth(1));
    let all = mounts.chain(tmpfs).chain(binds);
    all.map(|place| plain(place).to_owned()).collect()
}

/// Strips the trailing slash, which images use inconsistently.
fn plain(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" => "/",
        path => path,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bollard::models::HostConfig;

    use super::*;

    #[test]
    fn what_is_mounted_already_needs_no_volume() {
        let mount = |target: &str| Mount {
            target: Some(target.to_owned()),
            ..Mount::default()
        };
        let body = ContainerCreateBody {
            host_config: Some(HostConfig {
                mounts: Some(vec![mount("/data/")]),
                tmpfs: Some(HashMap::from([("/cache".to_owned(), String::new())])),
                binds: Some(vec!["/srv/x:/log:ro".to_owned()]),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let mounted = mounted(&body);
        for place in ["/data", "/cache", "/log/"] {
            assert!(mounted.contains(plain(place)), "{place}");
        }
        assert!(!mounted.contains("/srv/x"));
        assert_eq!((plain("/"), plain("/a//")), ("/", "/a"));
        assert!(is_engines(&"0a".repeat(32)) && !is_engines("dunlin-r-x-a.b.0.c"));
    }
}
