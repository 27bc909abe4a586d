//! The files of a host that its runtime must find before a replica starts.

use dunlin_state::model::{ServiceSpec, SlotId, VolumeId};

use crate::cluster::ClusterView;
use crate::cluster::volumes::files;
use crate::io::NeededFiles;

/// Files of bind mounts without which the slot must not start here.
pub(crate) fn needed_files(
    slot: &SlotId,
    spec: &ServiceSpec,
    view: &ClusterView,
) -> Vec<NeededFiles> {
    let cluster = &view.cluster;
    let restored = files::elsewhere(cluster, spec, slot, view.me()).map(|files| NeededFiles {
        elsewhere: Some(format!("{files}: {}", files.fix())),
        path: files.path.unwrap_or_default(),
    });
    let home = |volume: &VolumeId| cluster.atlas().home(volume).map(|(home, _)| home);
    let own = files::of_slot(spec, slot).filter(|(volume, _)| home(volume) == Some(view.me()));
    let own = own.map(|(_, path)| NeededFiles {
        path: path.to_owned(),
        elsewhere: None,
    });
    let bound = files::of_bound_volumes(spec, slot).filter_map(|(volume, path)| {
let node = view.name(home(&volume).filter(|node| *node != view.me())?);
Some(NeededFiles { path: path.to_owned(), elsewhere: Some(format!("its data is in {path} on {node}, and that folder is empty here: bring {node} back, copy the files, or put any file there to start empty")) }) });
    restored.chain(own).chain(bound).collect()
}
