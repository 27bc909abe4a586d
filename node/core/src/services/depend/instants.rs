//! Dependencies between scheduled runs.
//!
//! A nightly load that follows a nightly export needs the same night's data. So if the dependency is also scheduled at
//! a run's time, only the dependency's run for that time counts. A requested run names the runs that count.

use dunlin_state::desired::{Desired, Outcome, RunState, Service};
use dunlin_state::model::{Condition, Dependency, RunId};
use dunlin_state::timetable::Timetable;

use super::State;

/// The state of the dependency's run for the same time. `None` if there is no such run, in which case any run counts.
pub(super) fn state(
    desired: &Desired,
    waiting: &Service,
    dependency: &Dependency,
) -> Option<State> {
    let own = waiting.jobs.run.as_ref()?;
    if let Some(id) = own
        .ask
        .as_ref()
        .and_then(|ask| ask.after.get(&dependency.service))
    {
        let jobs = &desired.services.get(&dependency.service)?.jobs;
        return match jobs.state(id) {
            Some(run) => Some(of_run(run, dependency, &id.to_string())),
            None => jobs
                .asks
                .get(id)
                .map(|_| State::Waiting(format!("its run {id} has not ended"))),
        };
    }
    let id = &own.id;
    let RunId::Instant(seconds) = id else {
        return None;
    };
    let at = seconds.saturating_mul(1_000);
    let job = desired.services.get(&dependency.service)?;
    let schedule = job.spec.job.as_deref()?.schedule.as_ref()?;
    let runs = &job.jobs.runs;
    let Some(run) = runs.get(id) else {
        let table = Timetable::of(schedule).ok()?;
        let is_remembered = runs
            .keys()
            .any(|known| matches!(known, RunId::Instant(t) if t < seconds));
        return match () {
            // A job that was deployed later has no run for that time.
            () if table.last_until(at) != Some(at) || job.jobs.since >= at => None,
            () if !job.running => Some(State::Waiting("it is stopped".to_owned())),
            () if job.jobs.until < at => {
                let text = "its run of the same time has not begun";
                Some(State::Waiting(text.to_owned()))
            }
            () if is_remembered => {
                let text = "its run of the same time was skipped";
                Some(State::Failed(text.to_owned()))
            }
            // That run may be too old to be remembered.
            () => None,
        };
    };
    Some(of_run(run, dependency, "of the same time"))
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
