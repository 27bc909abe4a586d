//! Decides which node polls the tag that a service follows, when it polls, and whether the answer updates the service.
//!
//! Among the nodes that may change a service, one polls the registry for all: the first by rendezvous hashing that is
//! alive and has a container engine. An image that was rolled back is not tried again.

use std::collections::BTreeMap;

use dunlin_state::desired::Service;
use dunlin_state::model::{ImageRef, NodeId, RegistryLogin, ServiceKey, ServiceSpec, pin};
use dunlin_trust::PublicKey;

use super::rendezvous;
use crate::engine::Engine;

/// Delay before the first poll of a tag. The deploy has just resolved it and is waiting for its own rollout.
const FIRST_POLL_MS: u64 = 60_000;
/// Maximum backoff after a registry reports a rate limit.
const MAX_BACKOFF_MS: u64 = 6 * 3_600_000;
/// Phrases with which registries report a rate limit.
const RATE_LIMITS: [&str; 3] = ["toomanyrequests", "too many requests", "rate limit"];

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
        (ImageRef::new(image).digest.is_none() && image != spec.image).then(|| Self {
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

/// The services that follow a tag which this node polls.
pub fn followers(engine: &Engine) -> Followers {
    let mut followers = Followers::new();
    for (key, service) in &engine.desired().services {
        if service.spec.policy.follow_ms.is_some()
            && is_steady(service)
            && let Some(query) = TagQuery::of(engine, key, &service.spec)
            && poller(engine, &query.namespace, &query.image) == Some(engine.me().node)
        {
            let same = followers.entry(query).or_default();
            same.push((key.clone(), service.clone()));
        }
    }
    followers
}

/// Whether a service is running, and its rollout is neither paused nor a canary.
pub fn is_steady(service: &Service) -> bool {
    service.running && !service.rollout.paused && service.rollout.canary.is_none()
}

/// The node that polls a tag: the first that is able to and may update the namespace's services.
pub fn poller(engine: &Engine, namespace: &str, image: &str) -> Option<NodeId> {
    let roles = &engine.desired().trust.roles;
    let able = engine.reachable().filter(|register| {
        let role = roles.get(&PublicKey(*register.node.as_bytes()));
        (image.is_empty() || register.report.facts.engine.is_some())
            && role.is_some_and(|record| record.role.may_write_in(namespace))
    });
    rendezvous(&format!("{namespace} {image}"), able.map(|r| r.node))
}

/// The specification with this image, unless the service has it already or was rolled back from it.
pub fn update(service: &Service, tag: &str, digest: &str, archs: &[String]) -> Option<ServiceSpec> {
    let mut spec = ServiceSpec::clone(&service.spec);
    tag.clone_into(&mut spec.image);
    pin(&mut spec, digest, archs);
    let previous = service.rollout.previous.as_ref();
    let failed = previous.filter(|_| service.rollout.is_rollback);
    let has_failed = failed.is_some_and(|failed| failed.spec.image == spec.image);
    (spec.image != service.spec.image && !has_failed).then_some(spec)
}

/// Times are in milliseconds of the caller's monotonic clock.
#[derive(Debug, Default)]
pub struct PollSchedule(BTreeMap<TagQuery, Poll>);

#[derive(Debug, Default)]
struct Poll {
    since: Option<u64>,
    /// The shortest interval among the followers.
    every: u64,
    /// Applies if it is longer than the interval. `None` before the first poll.
    backoff: Option<u64>,
}

impl PollSchedule {
    /// Selects, from all followers, those whose tag is to be resolved now.
    pub fn due(&mut self, mut followers: Followers, now: u64) -> Followers {
        self.0.retain(|query, _| followers.contains_key(query));
        followers.retain(|query, services| {
            let poll = self.0.entry(query.clone()).or_default();
            let intervals = services.iter().filter_map(|(_, s)| s.spec.policy.follow_ms);
            poll.every = intervals.min().unwrap_or(MAX_BACKOFF_MS);
            let wait = match poll.backoff {
                Some(backoff) => poll.every.max(backoff),
                None => poll.every.min(FIRST_POLL_MS),
            };
            query.pushed.is_some() || poll.since.get_or_insert(now).saturating_add(wait) <= now
        });
        followers
    }

    pub fn finish(&mut self, query: TagQuery, error: Option<&str>, now: u64) {
        let poll = self.0.entry(query).or_default();
        let error = error.unwrap_or_default().to_ascii_lowercase();
        let is_limit = RATE_LIMITS.iter().any(|phrase| error.contains(phrase));
        let longer = poll.backoff.unwrap_or(0).max(poll.every).saturating_mul(2);
        poll.backoff = Some(MAX_BACKOFF_MS.min(if is_limit { longer } else { 0 }));
        poll.since = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::controller::tests::test_cluster::service;

    #[test]
    fn only_a_rate_limit_slows_polls_down() {
        let mut spec = ServiceSpec::default();
        spec.policy.follow_ms = Some(300_000);
        let query = TagQuery {
            namespace: "shop".into(),
            image: "web:1".into(),
            range: None,
            pushed: None,
        };
        let web = ("shop/web".parse().unwrap(), service(spec, 1));
        let followers = Followers::from([(query, vec![web])]);
        let (mut schedule, mut polls) = (PollSchedule::default(), Vec::new());
        for minute in 0..45 {
            let now = minute * 60_000;
            for query in schedule.due(followers.clone(), now).into_keys() {
                let error = if minute < 20 { "Rate Limit" } else { "down" };
                schedule.finish(query, Some(error), now);
                polls.push(minute);
            }
        }
        assert_eq!(polls, [1, 11, 31, 36, 41]);
    }
}
