//! Takes in what copies cost, and reports the pauses and sizes.

use dunlin_state::Now;
use dunlin_state::model::VolumeId;

use super::{Controller, Outbox};
use crate::io::Measured;

impl Controller {
    pub fn costs_measured(
        &mut self,
        volumes: &[VolumeId],
        measured: &Measured,
        now: Now,
    ) -> Outbox {
        let (mut out, me) = (self.outbox(), self.view.me());
        let atlas = self.view.cluster.atlas();
        self.view.costs.add(volumes, measured, |volume| {
            atlas.held_by(volume, me).is_some()
        });
        let has_other_sizes = self.view.costs.report_sizes(&mut self.view.host.sizes);
        if self.view.costs.report(&mut self.view.host.pauses) || has_other_sizes {
            self.publish_own(now);
            self.settle(now, &mut out);
        }
        out
    }
}
