//! The deploy screen: a Compose file editor and the deploy plan.

use dunlin_api::routes::escape;
use dunlin_api::{
    DeployPlan, DeployedProject, ErrorBody, PlannedChange, PlannedService, PlannedSlot, PlannedStep,
};
use maud::{Markup, html};

use crate::frame::{Frame, Screen};
use crate::parts::{command, empty, failure, service_link, status};
use crate::state::State;
use crate::{spec, words};

/// Height of the text area, in lines.
const ROWS: usize = 32;

/// Initial content of a new file.
const EXAMPLE: &str =
    "name: hello\n\nservices:\n  web:\n    image: nginx:1\n    deploy: {replicas: 2}\n";

/// A Compose project in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    pub namespace: String,
    pub project: String,
}

impl Application {
    pub fn new(namespace: impl Into<String>, project: impl Into<String>) -> Self {
        let (namespace, project) = (namespace.into(), project.into());
        Self { namespace, project }
    }

    /// The URL path that opens one of the project's Compose files.
    pub(crate) fn path(&self, file: usize) -> String {
        let (namespace, project) = (escape(&self.namespace), escape(&self.project));
        let file = if file == 0 {
            String::new()
        } else {
            format!("&file={file}")
        };
        format!("/deploy?namespace={namespace}&project={project}{file}")
    }
}

/// The application that is open in the editor.
#[derive(Debug, Clone)]
pub struct Opened {
    pub application: Application,
    /// Names of its Compose files.
    pub files: Vec<String>,
    pub chosen: usize,
    /// Other files that the Compose files refer to.
    pub others: Vec<String>,
    /// Identifies the content of the files.
    pub basis: String,
    /// When they were deployed, in milliseconds since the Unix epoch.
    pub at: u64,
    pub lack: Option<Unopened>,
}

/// Why there is no file to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unopened {
    /// The application has not been deployed since the cluster began to store project files.
    Unknown,
    /// This node cannot decrypt the file.
    Sealed,
    TooLarge,
}

impl Unopened {
    fn text(self) -> &'static str {
        match self {
            Self::Unknown => {
                "An earlier release has deployed it, and did not keep its Compose file."
            }
            Self::Sealed => {
                "This node cannot read its Compose file: only nodes that may change the cluster can. Open the panel on another one."
            }
            Self::TooLarge => "Its files are too large for the cluster to keep them.",
        }
    }
}

/// Data for the deploy screen.
#[derive(Debug, Default)]
pub struct Deploy {
    /// The Compose file, as it was typed.
    pub compose: String,
    /// Answers to the questions that the file leaves open, as a query string.
    pub answers: String,
    /// The plan, or the result of the deploy.
    pub answer: Option<Result<DeployedProject, ErrorBody>>,
    /// Whether it was deployed.
    pub is_done: bool,
    /// The application that the file belongs to; `None` for a new application.
    pub opened: Option<Opened>,
    /// The applications that can be opened.
    pub applications: Vec<Application>,
}

impl Deploy {
    pub fn page(&self, frame: &Frame) -> Markup {
        let title = match (&self.answer, &self.opened) {
            (None, Some(opened)) => format!("Change {}", opened.application.project),
            (None, None) => "Deploy a Compose file".to_owned(),
            (Some(Ok(answer)), _) if self.is_done => format!("{} is deployed", answer.project),
            (Some(Ok(answer)), _) => format!("Deploy {}", answer.project),
            (Some(Err(_)), _) => "The file cannot be deployed".to_owned(),
        };
        let compose = match self.compose.is_empty() && self.opened.is_none() {
            true => EXAMPLE,
            false => &self.compose,
        };
        let content = html! {
            h1 { (title) }
            p.lead { (self.lead(frame.at)) }
            (self.choose())
            form.cols.half method="post" action="/deploy" {
                (frame.token())
                input type="hidden" name="answers" value=(self.answers);
                @if let Some(opened) = &self.opened { (opened.fields()) }
                section aria-labelledby="file" {
                    div.bar { h2 #file { label for="compose" { "Compose file" } } @if let Some(opened) = &self.opened { (opened.tabs()) } }
                    @if let Some(lack) = self.opened.as_ref().and_then(|opened| opened.lack) {
                        div.empty { p { (lack.text()) " Paste it here, or deploy it from its folder." } (command("dunlin deploy")) }
                    }
                    // HTML drops the first line break after the opening tag.
                    textarea #compose name="compose" rows=(ROWS) spellcheck="false" autocapitalize="off" autocomplete="off" required { "\n" (compose) }
                    div.row.gap { button name="do" value="plan" { "Plan" } " " (command("dunlin plan compose.yaml")) }
                    @if let Some(opened) = self.opened.as_ref().filter(|opened| !opened.others.is_empty()) {
                        p.note.soft { "Files that it names are taken as they were deployed: " (words::plain(&words::list(&opened.others, 6))) "." }
                    }
                }
                section aria-labelledby="plan" {
                    div.bar { h2 #plan { @if self.is_done { "What has changed" } @else { "Plan" } } }
                    @match &self.answer {
                        None => { (empty("“Plan” shows here what would change and where replicas would go.", "")) },
                        Some(Err(error)) => { (self.fault(error)) },
                        Some(Ok(answer)) => { (self.outcome(answer)) },
                    }
                }
            }
        };
        frame.page(Some(Screen::Deploy), &title, false, content)
    }

    /// Links to the existing applications.
    fn choose(&self) -> Markup {
        html! {
            @if !self.applications.is_empty() {
                section aria-labelledby="open" {
                    div.bar { h2 #open { "Change an application" } }
                    ul.links { @for one in &self.applications { li { a href=(one.path(0)) { (one.project) } } } }
                }
            }
        }
    }

    fn lead(&self, now: u64) -> String {
        let plan = match &self.answer {
            Some(Ok(answer)) => answer.plan.as_ref(),
            Some(Err(_)) | None => None,
        };
        match plan {
            _ if self.is_done => {
                "It is on this node’s disk and on its way to the others.".to_owned()
            }
            None => {
                let opened = self.opened.as_ref().filter(|opened| opened.lack.is_none());
                let age = opened.map(|opened| format!("Deployed {}. ", words::ago(now, opened.at)));
                format!(
                    "{}Nothing happens before you have seen the plan.",
                    age.unwrap_or_default()
                )
            }
            Some(plan) => {
                let count = |change| plan.services.iter().filter(|s| s.change == change).count();
                let (new, changed) = (count(PlannedChange::Create), count(PlannedChange::Update));
                format!(
                    "The plan: {new} new, {changed} changed, {} as before. Nothing happens before you deploy.",
                    count(PlannedChange::Unchanged)
                )
            }
        }
    }

    /// Renders an error in the file, or an open question with a button for each answer.
    fn fault(&self, error: &ErrorBody) -> Markup {
        html! {
            (failure(error))
            @for choice in &error.choices {
                div.row.gap {
                    button name="choice" value={ (choice.parameter) "=" (choice.value) } { (choice.parameter) ": " (choice.value) }
                    span.soft { (words::sentence(&choice.meaning)) }
                }
            }
        }
    }

    fn outcome(&self, answer: &DeployedProject) -> Markup {
        html! {
            @if self.is_done {
                ul.plan { @for service in &answer.services { li { h3 { (service_link(&service.service)) } } } }
            } @else if let Some(plan) = &answer.plan {
                (planned(plan))
            }
            @if !answer.notes.is_empty() {
                div.empty.gap {
                    h3 { "To know" }
                    @for note in &answer.notes { p { (words::sentence(note)) } }
                }
            }
            @if !self.is_done {
                div.row.gap { button.main name="do" value="deploy" { "Deploy" } " " (command("dunlin deploy compose.yaml")) }
            }
        }
    }
}

impl Opened {
    /// Hidden form fields that identify the submitted file.
    fn fields(&self) -> Markup {
        let Application { namespace, project } = &self.application;
        html! {
            input type="hidden" name="namespace" value=(namespace);
            input type="hidden" name="project" value=(project);
            input type="hidden" name="file" value=(self.chosen);
            input type="hidden" name="basis" value=(self.basis);
        }
    }

    fn tabs(&self) -> Markup {
        html! {
            @if self.files.len() > 1 {
                ul.links {
                    @for (at, name) in self.files.iter().enumerate() {
                        li { a href=(self.application.path(at)) aria-current=[(at == self.chosen).then_some("true")] { (words::plain(name)) } }
                    }
                }
            }
        }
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
        ul.plan {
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
