//! Validates job settings.

use super::{MAX_COMPLETIONS, SpecFault};
use crate::model::{
    ContainerOptions, Job, MAX_ACTIVE_RUNS, Mode, ServiceSpec, Slot, SlotId, check_parameter_name,
};
use crate::timetable::Timetable;

/// Maximum number of retries of a replica: with backoff they take more than a day.
const MAX_RETRIES: u32 = 1_000;

/// Maximum number of slots in an at-most-once run: the voters remember each slot.
pub(in crate::desired) const MAX_ONCE: u32 = 64;

/// Longest time allowed in a job: one year.
const MAX_JOB_MS: u64 = 366 * 86_400_000;

pub(super) fn check_job(spec: &ServiceSpec) -> Result<(), SpecFault> {
    check_hooks(spec)?;
    let Some(job) = &spec.job else {
        return Ok(());
    };
    if job.completions == 0 {
        return Err(SpecFault::Zero("the number of completions of a job"));
    }
    if job.completions > MAX_COMPLETIONS {
        return Err(SpecFault::TooLong {
            what: "the number of completions".to_owned(),
            len: job.completions as usize,
            max: MAX_COMPLETIONS as usize,
        });
    }
    if spec.ports.iter().any(|port| port.published.is_some()) {
        return Err(SpecFault::BadJob("publishes no ports; remove them"));
    }
    let times = [Some(job.backoff_ms), job.deadline_ms, Some(job.ttl_ms)];
    if job.retries > MAX_RETRIES || times.into_iter().flatten().any(|ms| ms > MAX_JOB_MS) {
        return Err(SpecFault::BadJob(
            "has at most 1000 retries, and times of at most a year",
        ));
    }
    if job.deadline_ms == Some(0) {
        return Err(SpecFault::Zero("the deadline of a job"));
    }
    if spec.mode == Mode::Global && (job.schedule.is_some() || job.manual || job.completions > 1) {
        return Err(SpecFault::BadJob(
            "of every node runs once for each revision, without schedule, 'manual' or completions",
        ));
    }
    let once = spec.mode == Mode::Replicated && job.retries == 0 && job.completions <= MAX_ONCE;
    if spec.policy.is_strict() && !once {
        return Err(SpecFault::BadJob(
            "with 'singleton' begins each part once at most: say 'retries: 0', at most 64 completions, \
             and no mode for all nodes",
        ));
    }
    let constraints = &spec.placement.constraints;
    if spec.has_automatic_failover() && !constraints.contains(&ContainerOptions::constraint(7)) {
        return Err(SpecFault::BadJob(
            "can mount a volume with 'failover: auto' only in a Compose file; let the service that has the volume do this work, or give the volume 'failover: ask'",
        ));
    }
    if let Some(schedule) = &job.schedule {
        Timetable::of(schedule)?;
    }
    fault_of_runs(spec, job)
        .or_else(|| fault_of_gang(spec, job))
        .map_or(Ok(()), |fault| Err(SpecFault::BadJob(fault)))
}

fn fault_of_runs(spec: &ServiceSpec, job: &Job) -> Option<&'static str> {
    let lacks_default = job
        .parameters
        .iter()
        .any(|name| !spec.environment.contains_key(name));
    Some(
        if job
            .concurrency
            .is_some_and(|runs| runs == 0 || runs > Job::MAX_CONCURRENCY)
        {
            "has a concurrency of 1 to 1000"
        } else if job.concurrency() > MAX_ACTIVE_RUNS
            && (job.completions > 1
                || job.gang
                || job.schedule.is_some()
                || spec.policy.is_strict())
        {
            "with several completions, a schedule, 'gang' or 'singleton' has a concurrency of at most 16"
        } else if job
            .parameters
            .iter()
            .any(|name| check_parameter_name(name).is_err())
        {
            "has a parameter whose name no variable can have"
        } else if lacks_default && (!job.manual || job.schedule.is_some()) {
            "that starts by itself needs a value in 'environment' for each of its parameters; or say 'manual: true'"
        } else {
            return None;
        },
    )
}

fn fault_of_gang(spec: &ServiceSpec, job: &Job) -> Option<&'static str> {
    if !job.gang {
        return None;
    }
    let slot = SlotId {
        service: "gang".parse().ok()?,
        slot: Slot::Replica(0),
    };
    let mut volumes = spec.volumes.iter().filter_map(|mount| mount.pinning(&slot));
    Some(if job.completions > Job::MAX_GANG {
        "with 'gang' has at most 256 replicas"
    } else if job.at_once() < job.completions {
        "with 'gang' runs all its replicas at once; remove 'parallelism'"
    } else if spec.mode == Mode::Global || spec.policy.is_strict() {
        "with 'gang' can be neither global nor a singleton"
    } else if spec.hostname.is_some() {
        "with 'gang' gets its host names from Dunlin; remove 'hostname', and read DUNLIN_GANG_HOSTS"
    } else if volumes.any(|volume| volume.replica().is_none()) {
        "with 'gang' cannot share a volume, which is on one node; give it 'scope: replica', or a network file system"
    } else {
        return None;
    })
}

fn check_hooks(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let Some(hooks) = &spec.hooks else {
        return Ok(());
    };
    if spec.job.is_some() {
        return Err(SpecFault::BadJob(
            "has no hooks; let another job depend on it",
        ));
    }
    for hook in hooks.pre_deploy.iter().chain(&hooks.post_deploy) {
        if hook.command.first().is_none_or(String::is_empty) {
            return Err(SpecFault::BadJob("of a hook needs a command"));
        }
        for argument in &hook.command {
            super::check_no_nul("a command argument of a hook", argument)?;
        }
        if hook.retries > MAX_RETRIES || hook.deadline_ms.is_some_and(|ms| ms > MAX_JOB_MS) {
            return Err(SpecFault::BadJob(
                "has at most 1000 retries, and times of at most a year",
            ));
        }
    }
    Ok(())
}
