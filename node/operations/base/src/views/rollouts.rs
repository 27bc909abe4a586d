//! Why a rollout is paused or rolled back.

use dunlin_state::desired::Service;

/// The prefix of the pause reason if a user paused the rollout. Other reasons describe a failure.
pub const BY: dunlin_state::model::Phrase<'_> = dunlin_state::model::Phrase::Asked;

/// Whether a rollout is paused because replicas failed, and not by a user.
pub fn has_failed(service: &Service) -> bool {
    let rollout = &service.rollout;
    rollout.paused && rollout.failure().is_some()
}

pub(crate) fn undone(service: &Service) -> Option<String> {
    let undone = service.rollout.is_rollback && !service.rollout.is_held;
    undone.then(|| format!("rolled back: {}", why(service)))
}

/// Describes an automatic rollback. A rollback that a user requested is not reported.
pub(crate) fn fell_back(service: &Service) -> Option<String> {
    let wanted = service.rollout.reason.is_some() && service.rollout.failure().is_none();
    undone(service).filter(|_| !wanted)
}

fn why(service: &Service) -> &str {
    let reason = service.rollout.reason.as_deref();
    reason.unwrap_or("no reason was given")
}
