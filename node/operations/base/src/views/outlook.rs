//! The comparison of a service with what runs, as the API gives it.

use dunlin_api::ServiceProgress;
use dunlin_core::comparison::{Comparison, Gap};
use dunlin_core::data::with_short_names;
use dunlin_core::engine::Engine;
use dunlin_state::desired::Service;
use dunlin_state::model::ServiceKey;

use super::rollouts;

pub(super) fn progress(
    engine: &Engine,
    key: &ServiceKey,
    service: &Service,
    found: Comparison,
) -> ServiceProgress {
    let text = |gap: &Gap| with_short_names(engine, gap.to_string());
    let is_hook = |gap: &Gap| matches!(gap, Gap::Hook(_) | Gap::HookFailed(..));
    let is_run = service.is_job() && !service.is_template();
    ServiceProgress {
        service: key.clone(),
        revision: service.revision.clone(),
        wanted: found.wanted,
        per_site: service.is_template().then_some(service.replicas),
        idle: found.is_idle,
        ready: found.ready,
        updated: found.updated,
        converged: found.is_converged(),
        settled: found.is_settled(),
        proven: found.is_proven,
        reason: found.reason().map(text),
        halted: found.halted().map(text),
        stuck: found.stuck().map(text),
        undone: rollouts::undone(service).filter(|_| !is_run),
        follows: service.rollout.is_undone_automatically() && service.rollout.failure().is_none(),
        is_canary: found.gaps.contains(&Gap::Canary),
        awaits_hook: found.gaps.iter().any(is_hook) && !service.rollout.paused,
        starting: found.is_starting,
        closed_ports: found.closed_ports,
        notes: found.notes,
        unconfirmed: None,
    }
}
