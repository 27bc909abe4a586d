//! Decides which node polls the tag that a service follows, when it polls, and which failures it reports.
//!
//! Among the nodes that may change a service, one polls the registry for all: the first by rendezvous hashing that is
//! alive and has a container engine.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::{
    ImageRef, NodeId, RegistryLogin, RuntimeKind, ServiceKey, ServiceSpec, UncheckedTag, alert_text,
};
use dunlin_trust::PublicKey;
pub use dunlin_workloads::images::TagError;

use super::rendezvous;
use crate::engine::Engine;

/// Delay before the first poll of a tag. The deploy has just resolved it and is waiting for its own rollout.
const FIRST_POLL_MS: u64 = 60_000;
/// Bounds of the delay after a failed poll. A long interval must not prolong an alert whose cause is gone.
const RETRY_MS: (u64, u64) = (30_000, 600_000);
/// Maximum backoff after a registry reports a rate limit.
const MAX_BACKOFF_MS: u64 = 6 * 3_600_000;

/// A registry query for the services of one namespace, made with that namespace's credentials.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TagQuery {
    pub namespace: String,
    /// The image, with the services' current tag.
    pub image: String,
    /// The version range in which to find the newest tag; `None` to follow only the current tag.
    pub range: Option<String>,
    /// The tag's digest if the image was pushed to the cluster, so that no registry is asked.
    pub pushed: Option<String>,
}

impl TagQuery {
    /// `None` if the image has no tag besides its digest, so that there can be no newer one.
    pub fn of(engine: &Engine, service: &ServiceKey, spec: &ServiceSpec) -> Option<Self> {
        let image = ImageRef::shown(&spec.image);
        let is_container = !image.is_empty() && spec.runtime != RuntimeKind::Process;
        (is_container && ImageRef::new(image).digest.is_none()).then(|| Self {
            namespace: service.namespace().to_owned(),
            image: image.to_owned(),
            range: spec.policy.follow_tag.clone(),
            pushed: pushed(engine, service.namespace(), image),
        })
    }
}

/// The digest of a tag that was pushed to the cluster, for this namespace or for all.
pub fn pushed(engine: &Engine, namespace: &str, image: &str) -> Option<String> {
    let items = &engine.desired().items.configs;
    let spaces = [namespace, RegistryLogin::EVERYWHERE].into_iter();
    let mut keys = spaces.filter_map(|space| ImageRef::pushed_key(space, image).ok());
    keys.find_map(|key| items.get(&key)?.labels.get(ImageRef::PUSHED).cloned())
}

pub type Followers = BTreeMap<TagQuery, Vec<(ServiceKey, Service)>>;

/// The services that follow a tag for which this node is responsible.
pub fn followers(engine: &Engine) -> Followers {
    let mut followers = Followers::new();
    for (key, service) in &engine.desired().services {
        if service.spec.policy.follow_ms.is_some()
            && hindrance(service).is_none()
            && let Some(query) = TagQuery::of(engine, key, &service.spec)
            && is_responsible(engine, &query)
        {
            let same = followers.entry(query).or_default();
            same.push((key.clone(), service.clone()));
        }
    }
    followers
}

/// Why a service takes no new image now. A pause after a failure is no reason: the next image may be the fix.
pub fn hindrance(service: &Service) -> Option<&'static str> {
    let rollout = &service.rollout;
    if !service.running {
        Some("the service is stopped")
    } else if rollout.canary.is_some() {
        Some("the service has a canary; promote or abort it first")
    } else {
        (rollout.paused && rollout.failure().is_none()).then_some("a user has paused its rollout")
    }
}

/// Whether this node polls a tag, or has to report that no node can.
pub fn is_responsible(engine: &Engine, query: &TagQuery) -> bool {
    let any = || rendezvous(&query.image, engine.live_peers().map(|r| r.node));
    poller(engine, &query.namespace, &query.image).or_else(any) == Some(engine.me().node)
}

/// The node that polls a tag: the first that is able to and may update the namespace's services.
pub fn poller(engine: &Engine, namespace: &str, image: &str) -> Option<NodeId> {
    let roles = &engine.desired().trust.roles;
    let able = engine.live_peers().filter(|register| {
        let role = roles.get(&PublicKey(*register.node.as_bytes()));
        (image.is_empty() || register.report.facts.engine.is_some())
            && role.is_some_and(|record| record.role.may_write_in(namespace))
    });
    rendezvous(&format!("{namespace} {image}"), able.map(|r| r.node))
}

/// Times are in milliseconds of the caller's monotonic clock.
#[derive(Debug, Default)]
pub struct PollSchedule(BTreeMap<TagQuery, Poll>);

#[derive(Debug, Default)]
struct Poll {
    services: Vec<ServiceKey>,
    since: Option<u64>,
    /// The shortest interval among the followers.
    every: u64,
    has_polled: bool,
    /// Replaces the interval after a failure.
    backoff: Option<u64>,
    /// With the wall time of the first failure in a row.
    failure: Option<(TagError, u64)>,
}

impl PollSchedule {
    /// Selects, from all followers, those whose tag is to be resolved now. A tag that this node takes over is due at
    /// once unless one of its services `is_fresh` from a deploy, so that a standing failure does not seem solved.
    pub fn due(
        &mut self,
        mut followers: Followers,
        is_fresh: impl Fn(&ServiceKey) -> bool,
        now: u64,
    ) -> Followers {
        self.0.retain(|query, _| followers.contains_key(query));
        followers.retain(|query, services| {
            let poll = self.0.entry(query.clone()).or_default();
            poll.services = services.iter().map(|(key, _)| key.clone()).collect();
            let intervals = services.iter().filter_map(|(_, s)| s.spec.policy.follow_ms);
            poll.every = intervals.min().unwrap_or(MAX_BACKOFF_MS);
            let wait = match poll.has_polled {
                true => poll.backoff.unwrap_or(poll.every),
                false if poll.since.is_none() && !poll.services.iter().any(&is_fresh) => 0,
                false => poll.every.min(FIRST_POLL_MS),
            };
            query.pushed.is_some() || poll.since.get_or_insert(now).saturating_add(wait) <= now
        });
        followers
    }

    pub fn finish(&mut self, query: TagQuery, error: Option<TagError>, now: Now) {
        let poll = self.0.entry(query).or_default();
        let doubled = poll.backoff.unwrap_or(0).saturating_mul(2);
        poll.backoff = error.as_ref().map(|error| match error.is_rate_limit() {
            true => doubled
                .max(poll.every.saturating_mul(2))
                .min(MAX_BACKOFF_MS),
            false => doubled.clamp(RETRY_MS.0, RETRY_MS.1).min(poll.every),
        });
        // The text stays while the error does, since every change is gossiped.
        poll.failure = match (poll.failure.take(), error) {
            (_, None) => None,
            (None, Some(error)) => Some((error, now.wall)),
            (Some((old, since)), Some(new)) if !new.is_like(&old) => Some((new, since)),
            (known, Some(_)) => known,
        };
        (poll.since, poll.has_polled) = (Some(now.mono), true);
    }

    /// The failures for this node's report.
    pub fn unchecked(&self) -> Vec<UncheckedTag> {
        let failed = self.0.values().filter_map(|poll| {
            let (error, since) = poll.failure.as_ref()?;
            Some(poll.services.iter().map(|service| UncheckedTag {
                service: service.clone(),
                refused: error.is_refusal(),
                reason: alert_text(&error.reason),
                since: *since,
            }))
        });
        failed.flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::model::NodeReport;

    use super::super::updates::{UpdateFaultKind, fault};
    use super::*;
    use crate::engine::controller::tests::test_cluster::service;

    /// The minutes of the polls in 45 minutes, each with the fault that it leaves.
    fn polls(
        is_fresh: bool,
        error: impl Fn(u64) -> Option<&'static str>,
    ) -> (Vec<u64>, Vec<Option<UpdateFaultKind>>) {
        let mut spec = ServiceSpec::default();
        spec.policy.follow_ms = Some(300_000);
        let query = TagQuery {
            namespace: "shop".into(),
            image: "web:1".into(),
            range: None,
            pushed: None,
        };
        let web: (ServiceKey, _) = ("shop/web".parse().unwrap(), service(spec, 1));
        let followers = Followers::from([(query, vec![web.clone()])]);
        let (mut schedule, mut polls) = (PollSchedule::default(), Vec::new());
        for minute in 0..45 {
            let mono = minute * 60_000;
            for query in schedule
                .due(followers.clone(), |_| is_fresh, mono)
                .into_keys()
            {
                let error = error(minute).map(TagError::from);
                schedule.finish(query, error, Now { mono, wall: mono });
                let report = NodeReport {
                    unchecked_tags: schedule.unchecked(),
                    ..NodeReport::default()
                };
                let found = fault(&web.0, &web.1, &Default::default(), [&report]);
                polls.push((minute, found.map(|f| f.kind)));
            }
        }
        polls.into_iter().unzip()
    }

    #[test]
    fn a_rate_limit_slows_polls_down_and_is_reported_until_one_succeeds() {
        let (minutes, faults) = polls(true, |minute| match minute {
            ..20 => Some("Rate Limit"),
            20..35 => Some("down"),
            _ => None,
        });
        assert_eq!(minutes, [1, 11, 31, 36, 41]);
        let refused = Some(UpdateFaultKind::Refused);
        assert_eq!(
            faults,
            [
                refused,
                refused,
                Some(UpdateFaultKind::Unchecked),
                None,
                None
            ]
        );
    }

    #[test]
    fn a_tag_that_is_taken_over_is_polled_at_once_and_a_failure_is_retried_soon() {
        let (minutes, faults) = polls(false, |minute| (minute < 3).then_some("down"));
        assert_eq!(minutes[..5], [0, 1, 2, 4, 9]);
        assert_eq!(faults[2..4], [Some(UpdateFaultKind::Unchecked), None]);
    }

    #[test]
    fn only_the_pause_of_a_user_holds_a_newer_image_back() {
        for (reason, holds) in [("by ada", true), ("1 of 1 slots failed", false)] {
            let mut web = service(ServiceSpec::default(), 1);
            let rollout = Arc::make_mut(&mut web.rollout);
            (rollout.paused, rollout.reason) = (true, Some(reason.to_owned()));
            assert_eq!(hindrance(&web).is_some(), holds);
        }
    }
}
