//! Computes the updates to the record of a job's runs.

use std::collections::BTreeSet;

use dunlin_state::desired::{Jobs, Outcome, RunRecord, RunResult, RunState, Service};
use dunlin_state::model::{Claim, Job, Mode, Phase, RunId, ServiceKey, Slot};

use super::MAX_ENDED;
use super::derive::{Runs, runs};
use crate::cluster::Cluster;

/// The missing updates to the record of a job's runs; `None` if there are none. `lost` says why a run will never start.
pub(crate) fn due(
    key: &ServiceKey,
    service: &Service,
    cluster: &Cluster,
    wall: u64,
    held: impl Fn(&ServiceKey) -> bool,
    lost: impl Fn(&ServiceKey) -> Option<String>,
) -> Option<RunRecord> {
    let begun = |run: &RunId| run.service(key).is_some_and(|key| held(&key));
    let Runs {
        active, replaced, ..
    } = runs(service, wall, begun);
    let known = &service.jobs;
    let mut record = RunRecord {
        until: known.until,
        ..RunRecord::default()
    };
    for id in &active {
        if let RunId::Instant(seconds) = id
            && !known.runs.contains_key(id)
        {
            record.until = record.until.max(seconds.saturating_mul(1_000));
        }
        let (Some(name), Some(job)) = (id.service(key), service.job_of(id)) else {
            continue;
        };
        let claims = cluster.all_claims(&name);
        let claims: Vec<&Claim> = claims.into_iter().map(|(_, claim)| claim).collect();
        let mut state = state_of(id, &job, service, &claims, wall);
        if claims.is_empty()
            && state.done.is_empty()
            && state.result.is_none()
            && let Some(why) = lost(&name)
        {
            state.result = Some(ended(
                Outcome::Failed,
                wall,
                &format!("did not begin: it {why}"),
            ));
        }
        if known.runs.get(id) != Some(&state) {
            record.runs.insert(id.clone(), state);
        }
    }
    for id in replaced {
        let state = known.runs.get(&id).cloned().unwrap_or_default();
        let result = ended(Outcome::Cancelled, wall, "the next run has replaced it");
        let result = Some(result);
        record.runs.insert(id, RunState { result, ..state });
    }
    stale(service, &active, wall, &mut record);
    record.forget = forgotten(service, wall);
    let nothing = record.runs.is_empty() && record.forget.is_empty();
    (!nothing || record.until > known.until).then_some(record)
}

fn ended(outcome: Outcome, at: u64, reason: &str) -> RunResult {
    RunResult {
        outcome,
        at,
        reason: Some(reason.to_owned()),
    }
}

fn state_of(id: &RunId, job: &Job, service: &Service, claims: &[&Claim], wall: u64) -> RunState {
    let known = service.jobs.runs.get(id);
    let mut state = known.cloned().unwrap_or_else(|| RunState {
        since: wall,
        ..RunState::default()
    });
    let cancelled = service.jobs.asks.get(id).is_some_and(|ask| ask.cancelled);
    if cancelled {
        state.result = Some(ended(Outcome::Cancelled, wall, "a user cancelled it"));
        return state;
    }
    if service.spec.mode == Mode::Global && service.is_job() {
        // A global job never completes: each node tracks its own slot, and another node may always join.
        return state;
    }
    // A successful end counts even if its node is gone by now.
    let mut excess = None;
    for claim in claims.iter().filter(|c| c.phase == Phase::Completed) {
        match claim.slot.slot {
            // If a slot ran twice, the outputs that were recorded first count.
            Slot::Replica(slot) if slot < job.completions && state.done.insert(slot) => {
                let added = state.outputs.add(slot, &claim.outputs);
                excess = excess.or(added.err());
            }
            Slot::Replica(_) | Slot::Node(_) => {}
        }
    }
    let late = job
        .deadline_ms
        .is_some_and(|ms| state.since.saturating_add(ms) <= wall);
    let failed = claims.iter().find(|claim| claim.phase == Phase::Failed);
    if let Some(error) = excess {
        state.result = Some(RunResult::too_much(wall, &error));
    } else if state.done.len() >= job.completions as usize {
        let mut result = ended(Outcome::Succeeded, wall, "");
        result.reason = None;
        state.result = Some(result);
    } else if let Some(failed) = failed {
        let how = failed.message.as_deref().unwrap_or("failed");
        let text = format!("slot {} {how}", failed.slot.slot);
        state.result = Some(ended(Outcome::Failed, wall, &text));
    } else if late {
        state.result = Some(ended(
            Outcome::Failed,
            wall,
            "it took longer than its deadline",
        ));
    }
    state
}

/// Ends the runs of an earlier revision or a stopped job, which would otherwise never finish or never start.
fn stale(service: &Service, active: &BTreeSet<RunId>, wall: u64, record: &mut RunRecord) {
    let Jobs { runs, asks, .. } = &*service.jobs;
    let open = runs.iter().filter(|(_, run)| run.result.is_none());
    let open = open.map(|(id, run)| (id, run.clone()));
    // The user who requested a run may be waiting for its result.
    let asked = asks
        .keys()
        .filter(|id| !service.running && !runs.contains_key(id));
    let asked = asked.map(|id| {
        let since = wall;
        (
            id,
            RunState {
                since,
                ..RunState::default()
            },
        )
    });
    for (id, state) in open.chain(asked).filter(|(id, _)| !active.contains(*id)) {
        let of_revision = revision_of(id).is_some();
        if record.runs.contains_key(id) || (service.running && !of_revision) {
            continue;
        }
        let why = match service.running {
            true => "another specification was deployed",
            false => "the job was stopped",
        };
        let result = Some(ended(Outcome::Cancelled, wall, why));
        record.runs.insert(id.clone(), RunState { result, ..state });
    }
}

fn revision_of(id: &RunId) -> Option<&str> {
    match id {
        RunId::Revision(revision) | RunId::Pre(revision, _) | RunId::Post(revision, _) => {
            Some(revision)
        }
        RunId::Instant(_) | RunId::Asked(_) => None,
    }
}

/// Ended runs that can be forgotten. Runs of the current revision stay, or they would run again. Runs of other
/// revisions are dropped, so that they do run again if that revision is redeployed. Earlier attempts of the current
/// hooks are dropped like all other runs, but without waiting for their TTL.
fn forgotten(service: &Service, wall: u64) -> BTreeSet<RunId> {
    let ended = service.jobs.runs.iter();
    let ended = ended.filter_map(|(id, run)| Some((run.result.as_ref()?.at, id)));
    let hooks = [service.pre_hook(), service.post_hook()];
    let stays = |id: &RunId| match id {
        RunId::Revision(revision) => *revision == service.revision,
        RunId::Pre(..) | RunId::Post(..) => hooks.iter().flatten().any(|hook| hook == id),
        RunId::Instant(_) | RunId::Asked(_) => false,
    };
    let ended = ended.filter(|(_, id)| !stays(id));
    let (gone, others): (Vec<_>, Vec<_>) = ended
        .partition(|(_, id)| revision_of(id).is_some_and(|revision| revision != service.revision));
    let by_end: BTreeSet<(u64, &RunId)> = others.into_iter().collect();
    let excess = by_end.len().saturating_sub(MAX_ENDED);
    let oldest = by_end.into_iter().take(excess);
    let lapsed = oldest.filter(|(at, id)| {
        let job = service.job_of(id).filter(|_| !id.comes_again());
        let ttl = job.map_or(0, |job| job.ttl_ms);
        at.saturating_add(ttl) <= wall
    });
    lapsed.chain(gone).map(|(_, id)| id.clone()).collect()
}
