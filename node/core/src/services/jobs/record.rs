//! Computes the updates to the record of a job's runs.

use std::collections::BTreeSet;

use dunlin_state::Now;
use dunlin_state::desired::{
    ASKS_PER_CHANGE, Jobs, Outcome, RunRecord, RunResult, RunState, Service,
};
use dunlin_state::model::{CatchUp, Claim, Job, Mode, Phase, RunId, ServiceKey, Slot};
use dunlin_state::timetable::Timetable;

use super::derive::{Runs, runs};
use super::gangs::{Members, Step};
use super::{BEGIN_WITHIN_MS, MAX_ACTIVE, MAX_ENDED, offline};
use crate::cluster::ClusterView;
use crate::services::electorate;

/// Milliseconds between two records of missed runs in a row, so that they do not push the others out of the list.
const MISSED_EVERY_MS: u64 = 3_600_000;

/// The missing updates to the record of a job's runs; `None` if there are none. `lost` says why a run will never start.
pub(crate) fn due(
    key: &ServiceKey,
    service: &Service,
    view: &ClusterView,
    now: Now,
    held: impl Fn(&ServiceKey) -> bool,
    lost: impl Fn(&ServiceKey) -> Option<String>,
) -> Option<RunRecord> {
    let wall = now.wall;
    let begun = |run: &RunId| run.service(key).is_some_and(|key| held(&key));
    let Runs {
        mut active,
        mut replaced,
        ..
    } = runs(service, wall, begun);
    let known = &service.jobs;
    // A site keeps its schedule without a link. A record made now would hide the runs that it reports on its return.
    // The same holds for the other side of a partition.
    if offline::is_unheard(key, service, view) || electorate::is_unheard(view, key, service) {
        active.retain(|id| !matches!(id, RunId::Instant(_)));
        replaced.clear();
    }
    let mut record = unrecorded(key, service, view, wall);
    active.retain(|id| !record.runs.contains_key(id));
    note_missed(key, service, view, now, &mut record);
    let mut open = known
        .runs
        .values()
        .filter(|run| run.result.is_none())
        .count();
    for id in &active {
        if record.runs.len() >= ASKS_PER_CHANGE {
            break;
        }
        if let RunId::Instant(seconds) = id
            && !known.runs.contains_key(id)
        {
            record.until = record.until.max(seconds.saturating_mul(1_000));
        }
        let (Some(name), Some(job)) = (id.service(key), service.job_of(id)) else {
            continue;
        };
        let (mut state, has_begun) = observe(id, &name, &job, service, view, now);
        if !has_begun
            && state.result.is_none()
            && let Some(why) = lost(&name)
        {
            state.result = Some(ended(
                Outcome::Failed,
                wall,
                &format!("did not begin: it {why}"),
            ));
        }
        let begins = state.result.is_none() && !known.runs.contains_key(id);
        open += usize::from(begins);
        // A record holds a limited number of runs. Such a run has one slot, so there is nothing to say before its end.
        let is_surplus =
            begins && id.is_asked() && open > MAX_ACTIVE && job.concurrency() > MAX_ACTIVE;
        if !is_surplus && known.runs.get(id) != Some(&state) {
            record.runs.insert(id.clone(), state);
        }
    }
    replaced.retain(|id| !record.runs.contains_key(id));
    for id in replaced {
        let state = known.runs.get(&id).cloned().unwrap_or_default();
        let result = ended(Outcome::Cancelled, wall, "the next run has replaced it");
        let result = Some(result);
        record.runs.insert(id, RunState { result, ..state });
    }
    stale(service, &active, wall, &mut record);
    record.forget = forgotten(service, wall);
    repair(known, &mut record);
    let nothing = record.runs.is_empty() && record.forget.is_empty();
    (!nothing || record.until > known.until).then_some(record)
}

/// Records the last instant that has passed without a run, because no node was up or the previous run was active.
fn note_missed(
    key: &ServiceKey,
    service: &Service,
    view: &ClusterView,
    now: Now,
    record: &mut RunRecord,
) -> Option<()> {
    let (jobs, schedule) = (&service.jobs, service.spec.job.as_ref()?.schedule.as_ref()?);
    let lapsed = now.wall.checked_sub(BEGIN_WITHIN_MS)?;
    let settled = jobs.since.max(jobs.switched).max(record.until);
    // A node that has just started, or is cut off, does not know what the others have run.
    if !service.running
        || schedule.catch_up != CatchUp::None
        || lapsed <= settled
        || !view.is_whole(now)
        || offline::is_unheard(key, service, view)
        || electorate::is_unheard(view, key, service)
    {
        return None;
    }
    let at = Timetable::of(schedule).ok()?.last_until(lapsed)?;
    let id = RunId::Instant(at / 1_000);
    let name = id.service(key)?;
    let newest = jobs.runs.values().max_by_key(|run| run.since);
    if at <= settled
        || newest.is_some_and(|run| run.missed && at < run.since + MISSED_EVERY_MS)
        || !view.cluster.all_claims(&name).is_empty()
    {
        return None;
    }
    let why = match jobs.runs.values().any(|run| run.result.is_none()) {
        true => "missed: the previous run was still active",
        false => "missed: it did not begin within a minute of its time",
    };
    let state = RunState {
        since: at,
        missed: true,
        result: Some(ended(Outcome::Cancelled, now.wall, why)),
        ..RunState::default()
    };
    record.until = at;
    record.runs.insert(id, state);
    Some(())
}

/// The scheduled runs that have ended at the job's site after the last recorded one.
pub(crate) fn unrecorded(
    key: &ServiceKey,
    service: &Service,
    view: &ClusterView,
    wall: u64,
) -> RunRecord {
    let mut record = RunRecord {
        until: service.jobs.until,
        ..RunRecord::default()
    };
    let Some(job) = service.spec.job.as_deref().filter(|job| !job.gang) else {
        return record;
    };
    for (seconds, claims) in offline::ended_claims(key, service, view) {
        let id = RunId::Instant(seconds);
        let mut state = state_of(&id, job, service, &claims, wall);
        let Some(result) = &mut state.result else {
            continue;
        };
        let exits = claims
            .iter()
            .filter_map(|claim| Some(claim.last_exit.as_ref()?.at));
        result.at = exits.max().map_or(wall, |at| at.min(wall));
        state.started = claims.iter().map(|claim| claim.since).min();
        state.since = state.started.unwrap_or(wall).min(wall);
        record.until = record.until.max(seconds.saturating_mul(1_000).min(wall));
        record.runs.insert(id, state);
    }
    record
}

/// Corrects runs that a concurrent record has left open although their requests have ended.
fn repair(jobs: &Jobs, record: &mut RunRecord) {
    let open = jobs
        .runs
        .iter()
        .filter(|(id, run)| id.is_asked() && run.result.is_none());
    for (id, _) in open.filter(|(id, _)| jobs.asks.get(id).is_none()) {
        match jobs.asks.past(id) {
            Some(past) => drop(record.runs.insert(id.clone(), past.state.clone())),
            None => drop(record.forget.insert(id.clone())),
        }
    }
}

/// The state that the claims of a run show, and whether it has begun.
fn observe(
    id: &RunId,
    name: &ServiceKey,
    job: &Job,
    service: &Service,
    view: &ClusterView,
    now: Now,
) -> (RunState, bool) {
    let claims: Vec<&Claim> = view
        .cluster
        .all_claims(name)
        .into_iter()
        .map(|(_, claim)| claim)
        .collect();
    let mut state = state_of(
        id,
        job,
        service,
        if job.gang { &[] } else { &claims },
        now.wall,
    );
    // To a node that has just started, members seem to be missing.
    if job.gang && state.result.is_none() && view.allows_auctions(now) {
        let gang = state.gang.clone().unwrap_or_default();
        let members = Members::of(name, job.completions, &gang, &view.cluster);
        match members.step(&gang, job, now.wall) {
            Step::Wait => {}
            Step::Record(next) => state.gang = Some(Box::new(next)),
            Step::Succeed => state = state_of(id, job, service, &members.claims(), now.wall),
            Step::Fail(why) => state.result = Some(ended(Outcome::Failed, now.wall, &why)),
        }
    }
    if state.result.is_some() {
        state.started = claims.iter().map(|claim| claim.since).min();
    }
    let inherited = service.jobs.asks.get(id).map_or(0, |ask| ask.done.len());
    let has_begun = !claims.is_empty() || state.done.len() > inherited;
    (state, has_begun)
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
        since: claims
            .iter()
            .map(|claim| claim.since)
            .filter(|_| job.concurrency() > MAX_ACTIVE)
            .min()
            .unwrap_or(wall),
        done: service
            .jobs
            .asks
            .get(id)
            .iter()
            .flat_map(|ask| ask.done.range(..job.completions))
            .copied()
            .collect(),
        revision: id.is_asked().then(|| format!("{:.12}", service.revision)),
        ..RunState::default()
    });
    if service.jobs.asks.is_cancelled(id) {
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
        .filter(|id| !runs.contains_key(id))
        .take(if service.running { 0 } else { ASKS_PER_CHANGE });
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
