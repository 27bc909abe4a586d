//! Derives what should run: rollouts, dependencies, job runs and autoscaled replica counts.
//!
//! Users write desired state, and every node derives the same result from it: [`Services::derive`] adds the runs of
//! jobs, fills in autoscaled replica counts, and drains nodes in maintenance. The outcomes of rollouts and runs are
//! written back by the node that ranks first for the service, or by the next ones if no write appears.

pub mod autoscale;
pub mod backups;
pub mod depend;
pub(crate) mod electorate;
pub(crate) mod git;
pub(crate) mod instances;
pub(crate) mod jobs;
pub(crate) mod lasting;
mod pins;
pub(crate) mod places;
pub(crate) mod rollout;
mod turns;
pub mod updates;
mod voters;
pub mod workflow;

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Desired, SiteHistories};
use dunlin_state::model::{Availability, Claim, NodeId, ServiceKey};

use crate::cluster::ClusterView;
use crate::io::Outbox;
use autoscale::Scaling;
use depend::Dependents;
use jobs::{Ahead, Ends, Expansion, Recorder};
use pins::Pins;
use rollout::Steering;
use rollout::fallback::Fallbacks;

pub use electorate::NotReleased;
pub use jobs::scheduled_at;
pub use rollout::release::Stay;
pub use rollout::restarts::is_restarting;
pub use rollout::rolled_back;
pub use rollout::sites::SiteStage;

/// Maximum milliseconds until the wall clock is read again, since it may be set forward or back.
const LOOK_AGAIN_MS: u64 = 60_000;

/// Desired state as users wrote it, and this node's part in carrying it out.
#[derive(Debug)]
pub(crate) struct Services {
    written: Arc<Desired>,
    expansion: Expansion,
    /// Job records dated in the future, left by a node with a wrong clock.
    ahead: Ahead,
    /// When the derived state next changes with the passing of time.
    due: Option<u64>,
    pub(crate) recorder: Recorder,
    ends: Ends,
    pub(crate) steering: Steering,
    pub(crate) fallbacks: Fallbacks,
    pub(crate) instances: instances::Instances,
    dependents: Dependents,
    pub(crate) pins: Pins,
    pub(crate) voters: voters::Replacements,
    pub(crate) electorate: electorate::Changes,
    pub(crate) scaling: Scaling,
}

impl Services {
    /// The arguments are from before the restart.
    pub(crate) fn new(claims: &[Claim], sites: SiteHistories) -> Self {
        Self {
            written: Arc::default(),
            expansion: Expansion::default(),
            ahead: Ahead::default(),
            due: None,
            recorder: Recorder::default(),
            ends: Ends::default(),
            steering: Steering::default(),
            fallbacks: Fallbacks::new(sites),
            instances: instances::Instances::default(),
            dependents: Dependents::default(),
            pins: Pins::default(),
            voters: voters::Replacements::default(),
            electorate: electorate::Changes::default(),
            scaling: Scaling::new(claims),
        }
    }

    /// Desired state as people wrote it.
    pub(crate) fn written(&self) -> Arc<Desired> {
        Arc::clone(&self.written)
    }

    pub(crate) fn jobs(&self) -> impl Iterator<Item = &ServiceKey> {
        self.expansion.jobs()
    }

    /// Derives the effective desired state from the written state, the time and the load. `held` says whether this node
    /// holds a slot of a service.
    pub(crate) fn derive(
        &mut self,
        written: Arc<Desired>,
        held: impl Fn(&ServiceKey) -> bool,
        view: &ClusterView,
        now: Now,
    ) -> Arc<Desired> {
        let desired = self
            .instances
            .expand(self.ahead.without(&written, now), view, now.wall);
        let desired = self.expansion.expand(desired, now.wall, held);
        self.written = written;
        self.pins.changed();
        self.electorate.changed();
        let (mut desired, windows) = with_windows(desired, now.wall);
        if view.pausing {
            drain(view.me(), &mut desired);
        }
        let again = self.expansion.again().into_iter().chain(windows).min();
        let wait = again.map(|at| at.saturating_sub(now.wall));
        self.due = wait.map(|wait| now.mono.saturating_add(wait));
        self.scaling.apply(desired, view, now)
    }

    pub(crate) fn derive_again(&mut self, now: Now) {
        self.due = Some(now.mono);
    }

    /// Whether the derived state may have changed with the passing of time.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        self.due.is_some_and(|at| at <= now.mono)
    }

    /// The next deadline, in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let times = [
            self.due,
            self.recorder.poll_timeout(),
            self.ends.poll_timeout(),
            self.pins.poll_timeout(),
            self.voters.poll_timeout(),
            self.electorate.poll_timeout(),
            self.steering.poll_timeout(),
            self.fallbacks.poll_timeout(),
            self.scaling.poll_timeout(),
        ];
        times.into_iter().flatten().min()
    }

    /// Services for which a write is due.
    pub(crate) fn take_due(&mut self, now: Now) -> Vec<ServiceKey> {
        let mut due = self.steering.take_due(now);
        due.extend(self.recorder.take_due(now));
        due.extend(self.ends.take_due(now));
        due.extend(self.fallbacks.take_due(now));
        due
    }

    pub(crate) fn replace_voters(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        self.voters.review(&self.written, view, now, out);
        self.electorate.review(view, now, out);
    }

    /// Proposes that services name the node to which their files have moved.
    pub(crate) fn follow_files(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        self.pins.review(&self.written, view, now, out);
    }

    /// Proposes recording the outcome of a rollout. Returns the services that depend on this one, if
    /// its conditions have changed.
    pub(crate) fn review(
        &mut self,
        service: &ServiceKey,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> BTreeSet<ServiceKey> {
        self.steering.review(service, &self.written, view, now, out);
        self.recorder.note_change(service, view);
        self.ends.review(service, view, now, out);
        self.dependents.review(service, view)
    }
}

/// Drains nodes that have an open maintenance window. Returns when to check again.
fn with_windows(mut desired: Arc<Desired>, wall: u64) -> (Arc<Desired>, Option<u64>) {
    if desired.nodes.values().all(|n| n.windows.is_empty()) {
        return (desired, None);
    }
    let nodes = Arc::make_mut(&mut desired).nodes.values_mut();
    let planned = nodes.filter(|n| !n.windows.is_empty());
    let changes: Vec<u64> = planned.filter_map(|intent| intent.at(wall)).collect();
    let again = changes.into_iter().min();
    let latest = wall.saturating_add(LOOK_AGAIN_MS);
    (desired, again.map(|at| at.min(latest)))
}

fn drain(node: NodeId, desired: &mut Arc<Desired>) {
    let nodes = &mut Arc::make_mut(desired).nodes;
    nodes.entry(node).or_default().availability = Availability::Drained;
}
