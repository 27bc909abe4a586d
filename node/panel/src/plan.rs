//! What a deploy would change: lines of files, services, and the places of replicas.

use std::time::{Duration, Instant};

use dunlin_api::{
    DeployPlan, DeployedProject, PlannedChange, PlannedService, PlannedSlot, PlannedStep,
};
use maud::{Markup, html};
use similar::algorithms::{Capture, Replace, myers};
use similar::{ChangeTag, group_diff_ops};

use crate::forms::{Fields, hidden};
use crate::parts::{command, prose, status};
use crate::state::State;
use crate::{spec, words};

/// Maximum lines that are shown of one file.
const MOST_LINES: usize = 200;

pub struct Plan {
    pub project: DeployedProject,
    pub files: Vec<ChangedFile>,
    /// Identifies the edit, so that only what was planned is deployed.
    pub id: String,
}

pub struct ChangedFile {
    pub name: String,
    /// Before and after; `None` for a secret.
    pub texts: Option<(String, String)>,
}

impl Plan {
    pub(crate) fn summary(&self) -> String {
        let count = |change| {
            self.project
                .plan
                .iter()
                .flat_map(|plan| &plan.services)
                .filter(|one| one.change == change)
                .count()
        };
        let [new, changed, same] = [
            PlannedChange::Create,
            PlannedChange::Update,
            PlannedChange::Unchanged,
        ]
        .map(count);
        format!(
            "The plan: {new} new, {changed} changed, {same} as before. Nothing happens before you deploy."
        )
    }

    pub(crate) fn show(&self, fields: &Fields) -> Markup {
        let DeployedProject {
            plan,
            notes,
            warnings,
            orphans,
            ..
        } = &self.project;
        let orphans = Vec::from_iter(orphans.iter().map(|orphan| orphan.name()));
        html! {
            @if !self.files.is_empty() { ul.plan.files { @for file in &self.files { li { (lines(file)) } } } }
            @if let Some(plan) = plan { (planned(plan)) }
            @if !notes.is_empty() {
                div.empty.gap {
                    h3 { "To know" }
                    @for (index, text) in notes.iter().enumerate() { (note(text, warnings.iter().find(|one| one.note == index))) }
                }
            }
            @if !orphans.is_empty() {
                div.empty.gap {
                    p { (status(State::Wait, format!("This removes {}, which the file no longer has. Volumes stay.", words::list(&orphans, 20)))) }
                    (fields.tick("keep_orphans", "Keep running what the file no longer has"))
                }
            }
            @if let Some(question) = plan.as_ref().and_then(|plan| plan.question.as_ref()) {
                div.empty.gap {
                    p { (status(State::Wait, words::sentence(&question.message))) }
                    @match question.risks().filter(|_| question.code != dunlin_api::ErrorCode::SharedData) {
                        Some(risks) => (fields.tick(&format!("accept:{risks}"), "Deploy anyway")),
                        None => (fields.tick("yes", "Let the replicas write to the same volume")),
                    }
                }
            }
            (hidden("planned", &self.id))
            div.row.gap { button.main name="do" value="deploy" { "Deploy" } " " (command("dunlin deploy")) }
        }
    }
}

/// The note of a warning about a file has an excerpt for terminals, which the page leaves out.
fn note(text: &str, warning: Option<&dunlin_api::FileWarning>) -> Markup {
    html! {
        p {
            @if let Some(one) = warning.filter(|one| one.line > 0) { b { (words::plain(&one.file)) ", line " (one.line) ": " } }
            (prose(warning.map_or(text, |one| &one.text)))
        }
    }
}

fn lines(file: &ChangedFile) -> Markup {
    let name = words::plain(&file.name);
    let Some((before, after)) = &file.texts else {
        return html! { h3 { (name) " " span { "is a secret, and changes" } } };
    };
    let [before, after] = [before, after].map(|text| Vec::from_iter(text.lines()));
    // `TextDiff` would link all of the crate's algorithms, which take a megabyte.
    let mut steps = Replace::new(Capture::new());
    let deadline = Instant::now() + Duration::from_millis(100);
    let Ok(()) = myers::diff_deadline_raw(
        &mut steps,
        &before,
        0..before.len(),
        &after,
        0..after.len(),
        Some(deadline),
    );
    let mut shown = Vec::new();
    for group in group_diff_ops(steps.into_inner().into_ops(), 2) {
        shown.extend(
            group
                .first()
                .map(|first| html! { span.soft { "from line " (first.new_range().start + 1) } }),
        );
        for change in group
            .iter()
            .flat_map(|step| step.iter_changes(&before, &after))
            .take(MOST_LINES)
        {
            let line = words::plain(change.value().trim_end());
            shown.push(match change.tag() {
                ChangeTag::Insert => html! { ins { (line) } },
                ChangeTag::Delete => html! { del { (line) } },
                ChangeTag::Equal => html! { span { (line) } },
            });
        }
    }
    html! {
        h3 { (name) }
        code.diff { @for line in shown.iter().take(MOST_LINES) { (line) } }
        @if shown.len() > MOST_LINES { p { "More lines change than are shown." } }
    }
}

fn planned(plan: &DeployPlan) -> Markup {
    let same = plan
        .services
        .iter()
        .filter(|service| service.change == PlannedChange::Unchanged);
    let same: Vec<&str> = same.map(|service| service.service.name()).collect();
    let changed = plan
        .services
        .iter()
        .filter(|service| service.change != PlannedChange::Unchanged);
    html! {
        ul.plan.steps {
            @for service in changed { li { (change(service)) } }
            @if !same.is_empty() { li { p { (words::list(&same, 20)) @if same.len() == 1 { " stays as it is." } @else { " stay as they are." } } } }
        }
    }
}

fn change(service: &PlannedService) -> Markup {
    let is_new = service.change == PlannedChange::Create;
    html! {
        h3 { (service.service.name()) " " span { @if is_new { "is new" } @else { "changes" } } }
        @match &service.before {
            Some(before) => { (spec::diff(before, &service.after, service.scale_before.map(|before| (before, service.scale_after)))) },
            None => { code.diff { ins { (words::plain(&spec::workload(&service.after))) } @if service.scale_after != 1 { ins { "replicas: " (service.scale_after) } } } },
        }
        @for slot in service.slots.iter().take(12) { (step(service.service.name(), slot)) }
        @if service.slots.len() > 12 { p { "and " (service.slots.len() - 12) " more" } }
    }
}

fn step(service: &str, slot: &PlannedSlot) -> Markup {
    let name = format!("{service}.{}", slot.slot);
    let node = slot
        .node_name
        .as_deref()
        .map(words::plain)
        .unwrap_or_default();
    let text = match slot.step {
        PlannedStep::Keep => return html! {},
        PlannedStep::Start => format!("{name} starts on {node}."),
        PlannedStep::Update if slot.resizes => {
            format!("{name} is resized on {node}, and keeps running.")
        }
        PlannedStep::Update => format!("{name} is replaced on {node}."),
        PlannedStep::Move => format!(
            "{name} moves from {} to {node}.",
            slot.from.as_deref().unwrap_or_default()
        ),
        PlannedStep::Stop => format!("{name} stops on {node}."),
        PlannedStep::Nowhere => {
            return html! { p { (status(State::Wait, format!("No node would take {name}."))) } };
        }
    };
    html! { p { (words::plain(&text)) } }
}
