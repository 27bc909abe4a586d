//! Workflows: the runs of jobs that depend on each other. Turns what users request into commands.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{ASKS_PER_CHANGE, Ask, Desired, MAX_ASKS, Outcome, Rejection, Service};
use dunlin_state::model::{Mode, Overlap, Parameters, RunId, ServiceKey};
use dunlin_state::timetable::Timetable;

use super::scheduled_at;

/// The requests that get one name and are written together.
pub type Requests = BTreeMap<ServiceKey, Ask>;

/// One run for each combination of the matrix and each instant.
#[derive(Debug, Default)]
pub struct Submission {
    pub parameters: Parameters,
    pub matrix: BTreeMap<String, Vec<String>>,
    /// The first and the last time, in milliseconds since the Unix epoch.
    pub instants: Option<(u64, u64)>,
    /// Whether the jobs that it depends on run too.
    pub dependencies: bool,
}

/// A job of a workflow, with its latest attempt.
pub struct Step<'a> {
    pub key: &'a ServiceKey,
    pub job: &'a Service,
    pub run: Option<RunId>,
    pub needs: Vec<&'a ServiceKey>,
}

fn bad(key: &ServiceKey, why: impl Into<String>) -> Rejection {
    Rejection::BadRun {
        service: key.clone(),
        why: why.into(),
    }
}

/// The jobs of its own namespace that a job waits for.
fn needs<'a>(desired: &'a Desired, key: &ServiceKey) -> Vec<&'a ServiceKey> {
    let all = desired
        .services
        .get(key)
        .into_iter()
        .flat_map(|job| &job.spec.depends_on);
    let is_job = |other: &&ServiceKey| {
        other.namespace() == key.namespace()
            && desired.services.get(*other).is_some_and(Service::is_job)
    };
    all.map(|dependency| &dependency.service)
        .filter(is_job)
        .collect()
}

fn declared(desired: &Desired, key: &ServiceKey) -> BTreeSet<String> {
    let job = desired
        .services
        .get(key)
        .and_then(|job| job.spec.job.as_ref());
    job.map(|job| job.parameters.clone()).unwrap_or_default()
}

fn closure<'a>(
    first: &'a ServiceKey,
    next: impl Fn(&ServiceKey) -> Vec<&'a ServiceKey>,
) -> BTreeSet<&'a ServiceKey> {
    let (mut found, mut open) = (BTreeSet::new(), vec![first]);
    while let Some(key) = open.pop() {
        if found.insert(key) {
            open.extend(next(key));
        }
    }
    found
}

/// The runs of a submission. They are made one by one, since all together may be large.
pub struct Runs {
    submission: Submission,
    instants: Vec<Option<u64>>,
    jobs: BTreeMap<ServiceKey, Vec<ServiceKey>>,
    declared: BTreeMap<ServiceKey, BTreeSet<String>>,
    pub count: usize,
}

impl Submission {
    /// The request with the longest values of the matrix.
    fn largest(&self, key: &ServiceKey) -> Result<Ask, Rejection> {
        let mut largest = Ask {
            parameters: self.parameters.clone(),
            ..Ask::default()
        };
        for (name, values) in &self.matrix {
            let longest = values
                .iter()
                .max_by_key(|value| (value.contains('\0'), value.len()));
            let longest = longest
                .ok_or_else(|| bad(key, format!("the matrix has no value for {name:.60}")))?;
            if largest
                .parameters
                .insert(name.clone(), longest.clone())
                .is_some()
            {
                return Err(bad(
                    key,
                    format!("{name:.60} is both a parameter and in the matrix"),
                ));
            }
        }
        Ok(largest)
    }

    /// Only the last outputs of a schedule are kept, and a past instant must not get those of another.
    fn check_inputs(&self, desired: &Desired, key: &ServiceKey) -> Result<(), Rejection> {
        let has_outputs = |job: &Service| {
            job.spec
                .job
                .as_ref()
                .is_some_and(|job| job.schedule.is_some())
                && job
                    .jobs
                    .last_outputs
                    .as_ref()
                    .is_some_and(|last| !last.outputs.is_empty())
        };
        let source = needs(desired, key)
            .into_iter()
            .find(|other| desired.services.get(*other).is_some_and(has_outputs));
        match source.filter(|_| self.instants.is_some() && !self.dependencies) {
            Some(source) => Err(bad(
                key,
                format!("it needs the outputs that {source} had at those times; add --with-deps"),
            )),
            None => Ok(()),
        }
    }

    /// Checks all that is known beforehand, so that a submission is not refused halfway.
    pub fn check(self, desired: &Desired, key: &ServiceKey) -> Result<Runs, Rejection> {
        let job = job_of(desired, key)?;
        let largest = self.largest(key)?;
        self.check_inputs(desired, key)?;
        let instants = self
            .instants
            .map_or(Ok(vec![None]), |range| instants(key, job, range))?;
        let count = self
            .matrix
            .values()
            .map(Vec::len)
            .fold(instants.len(), usize::saturating_mul);
        let needs = |key: &ServiceKey| {
            if self.dependencies {
                needs(desired, key)
            } else {
                Vec::new()
            }
        };
        let jobs = closure(key, needs);
        if count.saturating_mul(jobs.len()) > MAX_ASKS || jobs.len() > ASKS_PER_CHANGE {
            return Err(bad(
                key,
                format!("one request makes at most {MAX_ASKS} runs of {ASKS_PER_CHANGE} jobs"),
            ));
        }
        for (key, job) in jobs
            .iter()
            .filter_map(|key| desired.services.get_key_value(*key))
        {
            job.check_asks(key, &largest, count)?;
            let schedule = job.spec.job.as_ref().and_then(|job| job.schedule.as_ref());
            if count > 1 && schedule.is_some_and(|schedule| schedule.overlap == Overlap::Replace) {
                return Err(bad(
                    key,
                    "with 'overlap: replace' each run would cancel the one before; request them one by one",
                ));
            }
            if job.spec.mode == Mode::Global && count * jobs.len() > 1 {
                return Err(bad(
                    key,
                    "the run of a global job never ends, so no other run can follow it",
                ));
            }
        }
        let declared = jobs
            .iter()
            .map(|key| ((*key).clone(), declared(desired, key)))
            .collect();
        let jobs = jobs
            .into_iter()
            .map(|key| (key.clone(), needs(key).into_iter().cloned().collect()))
            .collect();
        Ok(Runs {
            submission: self,
            instants,
            jobs,
            declared,
            count,
        })
    }
}

fn instants(
    key: &ServiceKey,
    job: &Service,
    (from, to): (u64, u64),
) -> Result<Vec<Option<u64>>, Rejection> {
    let schedule = job.spec.job.as_ref().and_then(|job| job.schedule.as_ref());
    let table = schedule
        .and_then(|schedule| Timetable::of(schedule).ok())
        .ok_or_else(|| bad(key, "it has no schedule, and so no past instants"))?;
    let first = table.next_after(from.div_ceil(1_000).saturating_sub(1).saturating_mul(1_000));
    let all = std::iter::successors(first, |at| table.next_after(*at)).take_while(|at| *at <= to);
    let all: Vec<_> = all.take(MAX_ASKS + 1).map(|at| Some(at / 1_000)).collect();
    match all.is_empty() {
        true => Err(bad(
            key,
            "its schedule has no past instant between these times",
        )),
        false => Ok(all),
    }
}

impl Runs {
    pub fn jobs(&self) -> impl ExactSizeIterator<Item = &ServiceKey> {
        self.jobs.keys()
    }

    pub fn declares(&self, job: &ServiceKey, parameter: &str) -> bool {
        self.declared
            .get(job)
            .is_some_and(|names| names.contains(parameter))
    }

    pub fn requests(&self, mut index: usize, run: &RunId) -> Requests {
        let mut parameters = self.submission.parameters.clone();
        for (name, values) in self.submission.matrix.iter().rev() {
            parameters.insert(name.clone(), values[index % values.len()].clone());
            index /= values.len();
        }
        let asks = self.jobs.iter().map(|(key, needs)| {
            let ask = Ask {
                parameters: parameters.clone(),
                instant: self.instants.get(index).copied().flatten(),
                after: needs
                    .iter()
                    .map(|other| (other.clone(), run.clone()))
                    .collect(),
                feeds: self.jobs.values().any(|needs| needs.contains(key)),
                ..Ask::default()
            };
            (key.clone(), ask)
        });
        asks.collect()
    }
}

/// The jobs that are connected to one job by dependencies, with the retries of their runs.
pub struct Workflow<'a> {
    desired: &'a Desired,
    key: &'a ServiceKey,
    job: &'a Service,
    /// Each job after those that it needs.
    order: Vec<&'a ServiceKey>,
    /// The latest retry, by job and first run.
    retried: BTreeMap<(&'a ServiceKey, &'a RunId), &'a RunId>,
}

fn job_of<'a>(desired: &'a Desired, key: &ServiceKey) -> Result<&'a Service, Rejection> {
    match desired.services.get(key) {
        Some(job) if job.is_job() => Ok(job),
        Some(_) => Err(Rejection::NoJob(key.clone())),
        None => Err(Rejection::NoSuchService {
            service: key.clone(),
            similar: Vec::new(),
        }),
    }
}

impl<'a> Workflow<'a> {
    pub fn of(desired: &'a Desired, key: &'a ServiceKey) -> Result<Self, Rejection> {
        let job = job_of(desired, key)?;
        let mut dependents: BTreeMap<&ServiceKey, Vec<&ServiceKey>> = BTreeMap::new();
        for (other, _) in desired.services.iter().filter(|(_, other)| other.is_job()) {
            needs(desired, other)
                .into_iter()
                .for_each(|needed| dependents.entry(needed).or_default().push(other));
        }
        let neighbours = |key: &ServiceKey| {
            [
                needs(desired, key),
                dependents.get(key).cloned().unwrap_or_default(),
            ]
            .concat()
        };
        let mut order = Vec::from_iter(closure(key, neighbours));
        order.sort_by_cached_key(|key| closure(key, |key| needs(desired, key)).len());
        let mut retried = BTreeMap::new();
        for (key, job) in order
            .iter()
            .filter_map(|key| desired.services.get_key_value(*key))
        {
            retried.extend(
                job.jobs
                    .asks
                    .all()
                    .filter_map(|(run, ask)| Some(((key, ask.retries.as_ref()?), run))),
            );
        }
        Ok(Self {
            desired,
            key,
            job,
            order,
            retried,
        })
    }

    /// The known runs of the job, without their retries, oldest first.
    pub fn runs(&self) -> Vec<&'a RunId> {
        let jobs = &self.job.jobs;
        let all = jobs.asks.all().map(|(run, _)| run).chain(jobs.runs.keys());
        let mut runs = Vec::from_iter(BTreeSet::from_iter(all.map(|run| self.first_of(run))));
        runs.sort_by_key(|run| run.time().unwrap_or(jobs.deployed));
        runs
    }

    fn first_of<'r>(&self, run: &'r RunId) -> &'r RunId
    where
        'a: 'r,
    {
        let mut asks = self
            .order
            .iter()
            .filter_map(|key| self.desired.services.get(*key)?.jobs.asks.of(run));
        asks.find_map(|ask| ask.retries.as_ref()).unwrap_or(run)
    }

    /// The steps without any run.
    pub fn outline(&self) -> Vec<Step<'a>> {
        let steps = self.order.iter().filter_map(|key| {
            Some(Step {
                key,
                job: self.desired.services.get(*key)?,
                run: None,
                needs: needs(self.desired, key),
            })
        });
        steps.collect()
    }

    /// The steps of the workflow's run that this run belongs to.
    pub fn steps(&self, run: &RunId) -> Result<Vec<Step<'a>>, Rejection> {
        let first = self.first_of(run);
        let steps = self.order.iter().filter_map(|key| {
            let job = self.desired.services.get(*key)?;
            let own = own_name(first, job);
            let latest = self.retried.get(&(*key, &own)).map_or(&own, |run| *run);
            let is_known = job.jobs.state(latest).is_some() || job.jobs.asks.get(latest).is_some();
            Some(Step {
                key,
                job,
                run: is_known.then(|| latest.clone()),
                needs: needs(self.desired, key),
            })
        });
        let steps: Vec<_> = steps.collect();
        let is_current = steps.iter().any(|step| own_name(first, step.job) == *first);
        match is_current && steps.iter().any(|step| step.run.is_some()) {
            true => Ok(steps),
            false => Err(Rejection::NoSuchRun {
                service: self.key.clone(),
                run: run.clone(),
            }),
        }
    }

    /// The requests that repeat what has not succeeded, under the name `new`.
    pub fn retry(&self, run: &RunId, new: &RunId) -> Result<Requests, Rejection> {
        let (mut requests, mut latest) = (Requests::new(), BTreeMap::new());
        let steps = self.steps(run)?;
        for Step {
            key,
            job,
            run: last,
            needs,
        } in &steps
        {
            let Some(last) = last else { continue };
            let state = job.jobs.state(last);
            let failed = state.filter(|state| {
                state
                    .result
                    .as_ref()
                    .is_some_and(|end| end.outcome != Outcome::Succeeded)
            });
            latest.insert(*key, if failed.is_some() { new } else { last });
            let Some(state) = failed else { continue };
            let before = job.ask(last).unwrap_or_default();
            let ask = Ask {
                parameters: before.parameters.clone(),
                instant: scheduled_at(last, Some(&before)),
                after: needs
                    .iter()
                    .filter_map(|other| Some(((*other).clone(), (*latest.get(other)?).clone())))
                    .collect(),
                feeds: steps
                    .iter()
                    .any(|step| step.run.is_some() && step.needs.contains(key)),
                retries: Some(own_name(self.first_of(run), job)),
                done: &state.done - &state.reported,
                ..Ask::default()
            };
            requests.insert((*key).clone(), ask);
        }
        Ok(requests)
    }
}

/// The runs of a deploy are named after the revisions of their jobs. All others share one name.
fn own_name(run: &RunId, job: &Service) -> RunId {
    match run {
        RunId::Revision(_) => RunId::Revision(job.revision.clone()),
        other => other.clone(),
    }
}
