//! Reports what a replica is expected to use, and lets its reservation follow that.

use std::sync::Arc;

use dunlin_state::model::Resources;

use super::{LocalReplica, Stage};
use crate::placement::{Meter, Sample};
use crate::replicas::surroundings::Surroundings;

impl LocalReplica {
    /// `free` is the unreserved room of the node, which a reservation may grow into.
    pub(crate) fn on_used(
        &mut self,
        sample: Sample,
        free: &mut Resources,
        around: &mut Surroundings<'_>,
    ) {
        if !matches!(self.stage, Stage::Running { .. }) {
            return;
        }
        let reported = self.claim.expected.as_deref();
        let meter = self
            .meter
            .get_or_insert_with(|| Box::new(Meter::new(reported)));
        meter.add(sample, around.now.wall);
        if meter.differs_from(reported) {
            self.claim.expected = Some(Arc::new(meter.expected().clone()));
            around.save();
        }
        let Some(spec) = self.spec.as_deref().filter(|_| !self.is_resizing()) else {
            return;
        };
        let wanted = spec.settled_reservation(self.claim.expected.as_deref());
        let most = free.plus(self.claim.resources);
        let next = wanted.minus(wanted.minus(most));
        if next != self.claim.resources {
            (self.claim.resources, *free) = (next, most.minus(next));
            around.save();
        }
        self.follow_limits(sample, most, around);
    }
}
