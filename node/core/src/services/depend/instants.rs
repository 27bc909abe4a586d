//! Dependencies between scheduled runs.
//!
//! A nightly load that follows a nightly export needs the same night's data. So if the dependency is also scheduled at
//! a run's time, only the dependency's run for that time counts. A requested run names the runs that count.

use dunlin_state::desired::{Desired, Outcome, RunState, Service};
use dunlin_state::model::{Condition, Dependency, RunId};
use dunlin_state::timetable::Timetable;

use super::State;
use crate::services::scheduled_at;

/// The run of a dependency that opens the gate for `waiting`, and gives it its variables. `None` if any run counts.
pub(crate) fn awaited_run(
    desired: &Desired,
    waiting: &Service,
    dependency: &Dependency,
) -> Option<RunId> {
    let own = waiting.jobs.run.as_ref()?;
    let ask = own.ask.as_deref();
    if let Some(named) = ask.and_then(|ask| ask.after.get(&dependency.service)) {
        return Some(named.clone());
    }
    let seconds = scheduled_at(&own.id, ask)?;
    let (id, at) = (RunId::Instant(seconds), seconds.saturating_mul(1_000));
    let job = desired.services.get(&dependency.service)?;
    let schedule = job.spec.job.as_deref()?.schedule.as_ref()?;
    let is_due = || Timetable::of(schedule).is_ok_and(|table| table.last_until(at) == Some(at));
    // A request for a past instant needs that instant's run only for its outputs.
    let is_needed = own.id == id
        || (job.jobs.last_outputs.as_ref()).is_some_and(|last| !last.outputs.is_empty());
    (is_needed && (job.jobs.runs.contains_key(&id) || is_due())).then_some(id)
}

/// The state of the awaited run. `None` if any run counts.
pub(super) fn state(
    desired: &Desired,
    waiting: &Service,
    dependency: &Dependency,
) -> Option<State> {
    let id = awaited_run(desired, waiting, dependency)?;
    let job = desired.services.get(&dependency.service)?;
    let jobs = &job.jobs;
    let state = match (&id, waiting.jobs.run.as_ref()?.id == id) {
        (RunId::Instant(seconds), true) => of_instant(job, *seconds, dependency),
        _ => match jobs.state(&id) {
            Some(run) => Some(of_run(run, dependency, &id.to_string())),
            None => {
                (jobs.asks.get(&id)).map(|_| State::Waiting(format!("its run {id} has not ended")))
            }
        },
    };
    // The outputs of another run would make it process another day's data.
    let lacks_outputs = dependency.condition == Condition::ServiceCompletedSuccessfully
        && jobs.outputs_of(&id).is_none()
        && (jobs.last_outputs.as_ref()).is_some_and(|last| !last.outputs.is_empty());
    match state {
        None | Some(State::Met) if lacks_outputs => Some(State::Failed(format!(
            "the outputs of its run {id} are not kept; `dunlin job run --with-deps --from TIME` repeats both"
        ))),
        state => state,
    }
}

/// `None` if the job was deployed later, or that run may be too old to be remembered.
fn of_instant(job: &Service, seconds: u64, dependency: &Dependency) -> Option<State> {
    let (runs, at) = (&job.jobs.runs, seconds.saturating_mul(1_000));
    let is_earlier = |known: &RunId| matches!(known, RunId::Instant(t) if *t < seconds);
    Some(match runs.get(&RunId::Instant(seconds)) {
        Some(run) => of_run(run, dependency, "of the same time"),
        None if job.jobs.since >= at => return None,
        None if !job.running => State::Waiting("it is stopped".to_owned()),
        None if job.jobs.until < at => {
            State::Waiting("its run of the same time has not begun".to_owned())
        }
        None if runs.keys().any(is_earlier) => {
            State::Failed("its run of the same time was skipped".to_owned())
        }
        None => return None,
    })
}

fn of_run(run: &RunState, dependency: &Dependency, which: &str) -> State {
    let Some(result) = &run.result else {
        return match dependency.condition {
            Condition::ServiceCompletedSuccessfully => {
                State::Waiting(format!("its run {which} has not ended"))
            }
            Condition::ServiceStarted | Condition::ServiceHealthy | Condition::ServiceRolledOut => {
                State::Met
            }
        };
    };
    let how = match result.outcome {
        Outcome::Succeeded => return State::Met,
        Outcome::Failed => "has failed",
        Outcome::Cancelled => "was cancelled",
    };
    let why = result.reason.as_deref().unwrap_or_default();
    let colon = if why.is_empty() { "" } else { ": " };
    State::Failed(format!("its run {which} {how}{colon}{why}"))
}
