//! Jobs, their runs, and the graph of a workflow.

use dunlin_api::Verb;
use dunlin_api::routes::{escape, fill};
use dunlin_api::{JobGraph, JobRun, JobStep, JobSummary};
use dunlin_model::{Outcome, ServiceKey};
use maud::{Html, html};

use crate::forms::{Fields, button, form};
use crate::frame::{Frame, Screen};
use crate::parts::{path, prose, section, status, table, text};
use crate::state::State;
use crate::words;

const MOST_RUNS: usize = 50;

pub struct Jobs(pub Vec<JobSummary>);

pub struct Job {
    pub job: JobSummary,
    pub graph: JobGraph,
}

pub(crate) fn job_path(job: &ServiceKey) -> String {
    fill("/jobs/{}/{}", job)
}

fn state(run: Option<&JobRun>) -> Html {
    let (state, word) = match run.map(|run| (run.outcome, run.active)) {
        None => (State::Off, "has not run"),
        Some((None, 0)) => (State::Wait, "waits"),
        Some((None, _)) => (State::Busy, "runs"),
        Some((Some(Outcome::Succeeded), _)) => (State::Ok, "succeeded"),
        Some((Some(Outcome::Failed), _)) => (State::Fail, "failed"),
        Some((Some(Outcome::Cancelled), _)) => (State::Off, "cancelled"),
    };
    status(state, word)
}

fn took(run: &JobRun, now: u64) -> String {
    run.started_at
        .map(|start| words::span(run.ended_at.unwrap_or(now).saturating_sub(start)))
        .unwrap_or_default()
}

fn schedule(job: &JobSummary) -> Html {
    html! {
        @match &job.schedule {
            _ if !job.running => { "Stopped" },
            Some(schedule) => { (words::plain(schedule)) @if let Some(next) = job.next { ", next " (words::date(next)) } },
            None => { "No schedule" },
        }
    }
}

impl Jobs {
    pub fn page(&self, frame: &Frame) -> Html {
        let rows = self.0.iter().map(|job| {
            let last = job.runs.last();
            [
                html! { a href=(job_path(&job.service)) { (job.service) } },
                state(last),
                html! { @if let Some(at) = last.and_then(|run| run.since) { (words::ago(frame.at, at)) } },
                schedule(job),
            ]
        });
        let title = words::count(self.0.len(), "job");
        let list = table(
            ["Job", "Last run", "Began", "Schedule"],
            rows,
            "A service with x-dunlin.job in its Compose file runs to its end, once or on a schedule.",
        );
        frame.page(
            Some(Screen::Jobs),
            &title,
            true,
            html! { h1 { (title) } (section("all", "Jobs", "dunlin job ls", list)) },
        )
    }
}

impl Job {
    pub fn page(&self, frame: &Frame) -> Html {
        let (key, none) = (&self.job.service, Fields::default());
        let may_write = frame.person.may(Verb::Run, key.namespace());
        let fields = html! {
            (none.area("variables", "Variables of this run", "NAME=value", 2))
            @if self.graph.steps.iter().all(|step| step.service != *key || !step.needs.is_empty()) { (none.tick("dependencies", "First run any jobs that it needs")) }
        };
        let content = html! {
            p.soft { a href="/jobs" { "Jobs" } }
            h1 { (key) }
            p.lead { (schedule(&self.job)) ". " a href={ (path(key)) "#logs" } { "Logs and settings" } }
            div.cols {
                div {
                    @if self.graph.steps.len() > 1 { (section("graph", "Workflow", &format!("dunlin job graph {key}"), self.graph(frame.at))) }
                    (section("runs", "Runs", "", self.runs(frame, may_write)))
                }
                div.first { @if may_write { (section("run", "New run", &format!("dunlin job run {key}"), form(frame, ("run", "Run now"), fields))) } }
            }
        };
        frame.page(Some(Screen::Jobs), &key.to_string(), true, content)
    }

    /// Each job stands in the stage after the last job that it needs.
    fn graph(&self, now: u64) -> Html {
        let mut stages = Vec::<Vec<&JobStep>>::new();
        for step in &self.graph.steps {
            let needed = stages.iter().rposition(|stage| {
                stage
                    .iter()
                    .any(|other| step.needs.contains(&other.service))
            });
            match stages.get_mut(needed.map_or(0, |at| at + 1)) {
                Some(stage) => stage.push(step),
                None => stages.push(vec![step]),
            }
        }
        html! {
            ol.graph {
                @for stage in stages {
                    li {
                        ul {
                            @for step in stage {
                                li {
                                    h3 { a href=(job_path(&step.service)) { (step.service.name()) } }
                                    (state(step.run.as_ref()))
                                    @if let Some(run) = &step.run { " " span.soft { (took(run, now)) } }
                                    @if !step.needs.is_empty() { small { "after " (words::list(&Vec::from_iter(step.needs.iter().map(ServiceKey::name)), 5)) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn runs(&self, frame: &Frame, may_write: bool) -> Html {
        let rows = self.job.runs.iter().rev().take(MOST_RUNS).map(|run| {
            [
                html! {
                    @if self.graph.steps.len() > 1 { a href={ "?run=" (escape(&run.run)) } { (run.run) } } @else { (run.run) }
                    @for (name, value) in &run.parameters { small { (name) "=" (words::plain(value)) } }
                },
                html! { (state(Some(run))) @if let Some(reason) = &run.reason { small { (prose(reason)) } } },
                run.since.map(words::date).unwrap_or_default(),
                text(took(run, frame.at)),
                match run.outcome {
                    None if may_write => button(frame, ("cancel", "Cancel"), &run.run, &format!("Cancel the run {}?", run.run)),
                    Some(Outcome::Failed | Outcome::Cancelled) if may_write => button(frame, ("retry", "Retry"), &run.run, ""),
                    _ => html! {},
                },
            ]
        });
        table(
            ["Run", "Result", "Began", "Took", ""],
            rows,
            "It has not run yet.",
        )
    }
}
