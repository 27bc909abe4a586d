//! The state of a service's unattended updates, which every node derives from shared state.

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Advice, ImageRef, NodeReport, Outcome, ServiceKey, advice};
use dunlin_workloads::images::is_rate_limit;

/// Phrases with which a working registry reports that it lacks an image.
const MISSING_TAGS: [&str; 4] = [
    "manifest unknown",
    "name unknown",
    "not found",
    "registry has no",
];

/// Why a service may lack the newest image of its tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateFault {
    pub kind: UpdateFaultKind,
    /// What happened and why, without the service's name.
    pub text: String,
    /// The user's next step.
    pub hint: Advice,
    /// The first failed poll, in milliseconds since the Unix epoch. `None` for a failed update.
    pub since: Option<u64>,
}

/// Worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UpdateFaultKind {
    /// An update failed and waits for a newer image or a user. The service may be down.
    Failed,
    /// An update failed, and the service has its previous image again.
    RolledBack,
    /// The registry refuses the login, limits the rate, or no longer has the tag.
    Refused,
    /// The registry could not be asked, so it is unknown whether there is a newer image.
    Unchecked,
}

/// The worst fault of a service's unattended updates. `reports` are those of the living nodes, including this one.
pub fn fault<'a>(
    key: &ServiceKey,
    service: &Service,
    desired: &Desired,
    reports: impl IntoIterator<Item = &'a NodeReport>,
) -> Option<UpdateFault> {
    if !service.running {
        return None;
    }
    failed(key, service, desired).or_else(|| unchecked(key, service, reports))
}

/// The fault that desired state alone shows.
pub fn failed(key: &ServiceKey, service: &Service, desired: &Desired) -> Option<UpdateFault> {
    let rollout = Some(&service.rollout).filter(|rollout| rollout.unattended)?;
    let reason = rollout.failure().or_else(|| failed_hook(service))?;
    let undone = rollout.previous.as_ref().filter(|_| rollout.is_rollback);
    let tried = undone.map_or(&service.spec, |undone| &undone.spec);
    let image = ImageRef::shown(&tried.image);
    let (kind, end, hint) = match (rollout.is_rollback, rollout.paused) {
        (true, false) => (
            UpdateFaultKind::RolledBack,
            " and was rolled back",
            advice!(
                "push a fixed image, or stay with the running one: {}",
                Restart(key)
            ),
        ),
        (true, true) => (
            UpdateFaultKind::Failed,
            ", and so did its rollback",
            advice!("push a fixed image, or read {}", Logs(key)),
        ),
        (false, _) => (UpdateFaultKind::Failed, "", push_or_go_back(key, desired)),
    };
    Some(UpdateFault {
        kind,
        text: format!("the automatic update to {image} failed{end}: {reason}"),
        hint,
        since: None,
    })
}

pub(crate) fn push_or_go_back(key: &ServiceKey, desired: &Desired) -> Advice {
    let after = " if the old version can still read its data";
    Advice::around("push a fixed image, or run ", desired.way_back(key), after)
}

/// A failed hook holds a rollout without pausing it.
fn failed_hook(service: &Service) -> Option<&'static str> {
    let result = service
        .jobs
        .runs
        .get(&service.pre_hook()?)?
        .result
        .as_ref()?;
    (result.outcome != Outcome::Succeeded).then_some("its pre_deploy hook did not succeed")
}

pub(crate) fn unchecked<'a>(
    key: &ServiceKey,
    service: &Service,
    reports: impl IntoIterator<Item = &'a NodeReport>,
) -> Option<UpdateFault> {
    service.spec.policy.follow_ms?;
    let tags = reports.into_iter().flat_map(|one| &one.unchecked_tags);
    let tags = tags.filter(|tag| tag.service == *key);
    let tag = tags.min_by_key(|tag| (!tag.refused, tag.since))?;
    let (image, namespace) = (ImageRef::shown(&service.spec.image), key.namespace());
    let registry = ImageRef::new(image).registry();
    let (kind, text, hint) = match tag.refused {
        true if is_rate_limit(&tag.reason) => (
            UpdateFaultKind::Refused,
            format!("updates of {image} are late, because the registry limits the rate"),
            format!(
                "give `follow` a longer interval, or raise the limit with `dunlin -n {namespace} login {registry}`"
            ),
        ),
        true => (
            UpdateFaultKind::Refused,
            format!("updates have stopped, because the registry refuses {image}"),
            format!("check the tag, or renew the login: `dunlin -n {namespace} login {registry}`"),
        ),
        false => (
            UpdateFaultKind::Unchecked,
            format!("{image} could not be checked for updates"),
            format!("`dunlin -n {namespace} images --updates` asks {registry} now"),
        ),
    };
    Some(UpdateFault {
        kind,
        text: format!("{text}: {}", tag.reason),
        hint: hint.into(),
        since: Some(tag.since),
    })
}

pub(crate) fn is_missing_tag(reason: &str) -> bool {
    has_any(reason, &MISSING_TAGS)
}

fn has_any(reason: &str, phrases: &[&str]) -> bool {
    let reason = reason.to_ascii_lowercase();
    phrases.iter().any(|phrase| reason.contains(phrase))
}
