//! What a deploy would change: lines of files, services, and the places of replicas.

use dunlin_api::{
    DeployPlan, DeployedProject, PlannedChange, PlannedService, PlannedSlot, PlannedStep,
    changed_lines,
};
use maud::{Html, html};

use crate::forms::{Fields, hidden};
use crate::parts::{command, prose, status};
use crate::state::State;
use crate::{spec, words};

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

    pub(crate) fn show(&self, fields: &Fields) -> Html {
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
fn note(text: &str, warning: Option<&dunlin_api::FileWarning>) -> Html {
    html! {
        p {
            @if let Some(one) = warning.filter(|one| one.line > 0) { b { (words::plain(&one.file)) ", line " (one.line) ": " } }
            (prose(warning.map_or(text, |one| &one.text)))
        }
    }
}

fn lines(file: &ChangedFile) -> Html {
    let name = words::plain(&file.name);
    let Some((before, after)) = &file.texts else {
        return html! { h3 { (name) " " span { "is a secret, and changes" } } };
    };
    html! {
        h3 { (name) }
        code.diff {
            @for line in changed_lines(before, after) {
                @match line.split_at(1) {
                    ("+", text) => { ins { (words::plain(text)) } },
                    ("-", text) => { del { (words::plain(text)) } },
                    ("@", text) => { span.soft { (text) } },
                    (_, text) => { span { (words::plain(text)) } },
                }
            }
        }
    }
}

fn planned(plan: &DeployPlan) -> Html {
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
            @for service in &plan.services { @if let Some(why) = &service.obstacle {
                li { p { (service.service.name()) " does not run as deployed. " (prose(why)) } }
            } }
            @if !same.is_empty() { li { p { (words::list(&same, 20)) @if same.len() == 1 { " stays as it is." } @else { " stay as they are." } } } }
        }
    }
}

fn change(service: &PlannedService) -> Html {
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

fn step(service: &str, slot: &PlannedSlot) -> Html {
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
