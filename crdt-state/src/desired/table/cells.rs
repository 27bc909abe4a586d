//! The registers of one service or node, and the state that they describe together.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::asks::AskCells;
use crate::desired::concurrent::keep_rules;
use crate::desired::confined::check_confined;
use crate::desired::ended::Ended;
use crate::desired::{Hold, InstanceState};

use crate::desired::jobs::{Jobs, JobsValue};
use crate::desired::keys::Aspect;
use crate::desired::register::Stamp;
use crate::desired::snapshot::{Rollout, Service};
use crate::desired::value::{Cell, DoneValue, ImageValue, RolloutValue, ScaleValue, SpecValue};
use crate::model::{Availability, ServiceSpec, Window};

#[derive(Debug, Clone, Default)]
pub(in crate::desired) struct ServiceCells {
    pub(in crate::desired) spec: Option<Cell<SpecValue>>,
    pub(in crate::desired) image: Option<Cell<ImageValue>>,
    pub(in crate::desired) scale: Option<Cell<ScaleValue>>,
    pub(in crate::desired) run: Option<Cell<bool>>,
    pub(in crate::desired) rollout: Option<Cell<RolloutValue>>,
    pub(in crate::desired) done: Option<Cell<DoneValue>>,
    pub(super) jobs: Option<Cell<JobsValue>>,
    pub(super) ended: Option<Cell<Ended>>,
    pub(super) restarts: Option<Cell<u32>>,
    pub(super) hold: Option<Cell<RolloutValue>>,
    pub(super) asks: AskCells,
    /// The specifications that have lost against a concurrent write.
    pub(super) concurrent: Vec<Arc<ServiceSpec>>,
    pub(super) before_restarts: Option<Arc<Rollout>>,
}

impl ServiceCells {
    /// Builds the cells from the four aspects that users edit.
    pub(in crate::desired) fn of(
        spec: Option<Cell<SpecValue>>,
        image: Option<Cell<ImageValue>>,
        scale: Option<Cell<ScaleValue>>,
        run: Option<Cell<bool>>,
    ) -> Self {
        Self {
            spec,
            image,
            scale,
            run,
            ..Self::default()
        }
    }

    /// The stamp of an aspect's register, live or tombstone.
    pub(in crate::desired) fn stamp(&self, aspect: Aspect) -> Option<Stamp> {
        match aspect {
            Aspect::Spec => self.spec.as_ref().map(|c| c.stamp),
            Aspect::Image => self.image.as_ref().map(|c| c.stamp),
            Aspect::Scale => self.scale.as_ref().map(|c| c.stamp),
            Aspect::Run => self.run.as_ref().map(|c| c.stamp),
            Aspect::Rollout => self.rollout.as_ref().map(|c| c.stamp),
            Aspect::Done => self.done.as_ref().map(|c| c.stamp),
            Aspect::Jobs => self.jobs.as_ref().map(|c| c.stamp),
            Aspect::Restarts => self.restarts.as_ref().map(|c| c.stamp),
            Aspect::Ended => self.ended.as_ref().map(|c| c.stamp),
            Aspect::Hold => self.hold.as_ref().map(|c| c.stamp),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.asks.is_empty() && Aspect::ALL.iter().all(|a| self.stamp(*a).is_none())
    }

    /// The service that these registers describe, if it exists. Missing aspects default to one replica, running, and
    /// the specification's own image.
    pub(in crate::desired) fn service(&self, namespace: &str) -> Option<Service> {
        let spec = self.spec.as_ref()?.value.as_ref()?;
        let image = self.image.as_ref().and_then(|c| c.value.as_ref());
        // A confined operator who may not deploy this specification may not set its image either.
        let image = image.filter(|i| !i.confined || check_confined(&spec.spec).is_ok());
        let mut service = spec.service(
            image.map(|i| i.image.as_str()),
            self.scale.as_ref().and_then(|c| c.value).map_or(1, |s| s.0),
            self.run.as_ref().and_then(|c| c.value).unwrap_or(true),
        );
        // A register for another revision belongs to a rollout that a concurrent deploy has superseded.
        let rollout = self.rollout.as_ref().and_then(|c| c.value.as_ref());
        if let Some(rollout) = rollout.filter(|r| r.revision == service.revision) {
            service.rollout = Arc::clone(&rollout.rollout);
            if self.is_done(&service.revision) {
                Arc::make_mut(&mut service.rollout).done = true;
            }
            if let Some(update) = &self.before_restarts {
                Arc::make_mut(&mut service.rollout).before_restarts = Some(Arc::clone(update));
            }
        }
        keep_rules(&mut service, namespace, &self.concurrent);
        if service.has_runs() || service.is_template() {
            service.jobs = Arc::new(self.jobs());
        }
        if let Some(ended) = self.ended() {
            Arc::make_mut(&mut service.jobs).ended = ended.clone();
        }
        Some(service)
    }

    /// The newest specification, and the one that it replaces until the rollout is complete.
    pub(super) fn specs_in_use(&self, namespace: &str) -> Vec<&ServiceSpec> {
        let is_underway = self
            .service(namespace)
            .is_some_and(|known| known.rollout.previous.is_some() && !known.rollout.done);
        let rollout = self
            .rollout
            .iter()
            .flat_map(|cell| &cell.value)
            .filter(|_| is_underway);
        let previous = rollout
            .flat_map(|value| &value.rollout.previous)
            .map(|version| &*version.spec);
        let newest = self
            .spec
            .iter()
            .flat_map(|cell| &cell.value)
            .map(|value| &*value.spec);
        previous.chain(newest).collect()
    }

    /// Whether a confined host has signed a specification that joins another container.
    pub(super) fn has_confined_joiner(&self) -> bool {
        let own = self.spec.iter().filter(|cell| cell.signer.is_some());
        let own = own.flat_map(|cell| &cell.value).map(|value| &value.spec);
        let rollouts = self
            .rollout
            .iter()
            .chain(&self.hold)
            .filter(|cell| cell.signer.is_some());
        let earlier = rollouts
            .flat_map(|cell| &cell.value)
            .flat_map(|value| value.rollout.previous.iter().chain(&value.rollout.proven))
            // Its signer is not kept, so it counts as confined.
            .chain(self.before_restarts.iter().flat_map(|old| &old.previous));
        let containers = own
            .chain(earlier.map(|version| &version.spec))
            .flat_map(|spec| spec.containers());
        containers
            .flat_map(|one| &one.container)
            .any(|options| options.joined().next().is_some())
    }

    /// The state of an instance with these registers. Of the instance and its template, the later write counts.
    pub(super) fn instance_of(&self, template: &Self) -> InstanceState {
        let is_later = |aspect| self.stamp(aspect) > template.stamp(aspect);
        let mut asks = self.asks.clone();
        asks.cancel_before(self.stamp(Aspect::Run).max(template.stamp(Aspect::Run)));
        let Jobs {
            since,
            deployed,
            switched,
            ..
        } = template.jobs();
        let ended = self
            .ended()
            .filter(|_| self.stamp(Aspect::Ended) > template.stamp(Aspect::Run));
        let recorded = if is_later(Aspect::Jobs) {
            self.jobs()
        } else {
            Jobs::default()
        };
        // A template writes its register of jobs when it is created, so an older hold is about a removed one.
        let hold = self
            .hold
            .as_ref()
            .filter(|cell| Some(cell.stamp) > template.stamp(Aspect::Jobs));
        let hold = hold
            .and_then(|cell| cell.value.as_ref())
            .map(|value| &value.rollout);
        InstanceState {
            hold: hold.map_or_else(Hold::default, |stored| Hold {
                version: stored.previous.clone(),
                reason: stored.reason.clone(),
                releases: stored.round,
            }),
            replicas: self
                .scale
                .as_ref()
                .filter(|_| is_later(Aspect::Scale))
                .and_then(|cell| Some(cell.value?.0)),
            running: self
                .run
                .as_ref()
                .filter(|_| is_later(Aspect::Run))
                .and_then(|cell| cell.value),
            restarts: self
                .restarts
                .as_ref()
                .and_then(|cell| cell.value)
                .unwrap_or(0),
            jobs: Arc::new(Jobs {
                since,
                deployed,
                switched: self.run.as_ref().map_or(switched, |c| c.time.max(switched)),
                asks: asks.all,
                ended: ended.cloned().unwrap_or_default(),
                ..recorded
            }),
        }
    }

    /// Whether the current rollout is complete. An earlier rollout to the same revision does not count.
    fn is_done(&self, revision: &str) -> bool {
        let done = self.done.as_ref();
        let done = done.filter(|cell| Some(cell.stamp) >= self.stamp(Aspect::Rollout));
        let value = done.and_then(|cell| cell.value.as_ref());
        value.is_some_and(|value| value.0 == revision)
    }

    /// The completions recorded since the service was last started. The stamp is checked because a stored start
    /// may not have cleared them.
    fn ended(&self) -> Option<&Ended> {
        let ended = self.ended.as_ref();
        let ended = ended.filter(|cell| Some(cell.stamp) >= self.stamp(Aspect::Run));
        ended?.value.as_ref()
    }

    /// Whether these are the registers of a job that was removed before it had succeeded.
    pub(in crate::desired) fn was_unfinished(&self) -> bool {
        let record = self.jobs.as_ref().and_then(|cell| cell.value.as_ref());
        record.is_some_and(|record| record.unfinished)
    }

    fn jobs(&self) -> Jobs {
        let stored = self.jobs.as_ref().and_then(|c| c.value.clone());
        let stored = stored.unwrap_or_default();

        let since = self.spec.as_ref().map_or(0, |c| c.time);
        Jobs {
            since,
            deployed: self.image.as_ref().map_or(since, |c| c.time.max(since)),
            switched: self.run.as_ref().map_or(0, |c| c.time),
            until: stored.until,
            runs: stored.runs,
            last_outputs: stored.last_outputs,
            asks: self.asks.all.clone(),
            ended: Ended::default(),
            run: None,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(in crate::desired) struct NodeCells {
    pub(in crate::desired) availability: Option<Cell<Availability>>,
    pub(in crate::desired) labels: Option<Cell<BTreeMap<String, String>>>,
    pub(in crate::desired) windows: Option<Cell<Vec<Window>>>,
}
