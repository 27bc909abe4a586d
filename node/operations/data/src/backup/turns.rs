//! Lets one backup of a volume run at a time. Otherwise the `after` command of one would unlock the data of the next.

use std::collections::BTreeSet;

use dunlin_state::model::VolumeId;
use tokio::sync::watch;

#[derive(Clone, Default)]
pub(crate) struct Turns(watch::Sender<BTreeSet<VolumeId>>);

pub(super) struct Turn<'a>(&'a Turns, &'a [VolumeId]);

impl Turns {
    pub(super) async fn wait<'a>(&'a self, volumes: &'a [VolumeId]) -> Turn<'a> {
        let mut changes = self.0.subscribe();
        let take = |busy: &mut BTreeSet<VolumeId>| {
            let is_free = !volumes.iter().any(|volume| busy.contains(volume));
            if is_free {
                busy.extend(volumes.iter().cloned());
            }
            is_free
        };
        while !self.0.send_if_modified(take) {
            let _never_closed = changes.changed().await;
        }
        Turn(self, volumes)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0
            .0
            .send_modify(|busy| busy.retain(|volume| !self.1.contains(volume)));
    }
}
