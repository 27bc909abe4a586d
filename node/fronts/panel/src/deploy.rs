//! The editor of a project: its Compose file, variables, mounted files and secrets, beside the plan.

use dunlin_api::{ErrorBody, FileKind, ProjectEdit, ProjectKey, StoredFile, StoredFiles};
use maud::{Html, html};

use crate::forms::{Fields, hidden};
use crate::frame::{Frame, Screen, Writes};
use crate::parts::{editor_path, empty, failure, project_path, section, status};
use crate::plan::Plan;
use crate::state::State;
use crate::words;

const EXAMPLE: &str = "services:\n  web:\n    image: nginx:1";

const KEEP: &str = "Keep the stored values";
const REPLACE: &str = "Store the new values";

const SCHEDULES: [(&str, &str); 4] = [
    ("0 3 * * *", "Every night at 3:00 UTC"),
    ("0 */6 * * *", "Every 6 hours"),
    ("0 * * * *", "Every hour"),
    ("0 3 * * 0", "Every Sunday at 3:00 UTC"),
];

/// Data for the editor.
#[derive(Default)]
pub struct Deploy {
    /// `None` for a new project.
    pub project: Option<ProjectKey>,
    pub stored: StoredFiles,
    /// The texts: `compose` for the first Compose file, `file:NAME` for others, `secret:NAME` for secret variables.
    pub fields: Fields,
    pub answer: Option<Result<Plan, ErrorBody>>,
    /// Why a press of “Deploy” has only shown the plan again.
    pub warning: Option<&'static str>,
    /// The keys of the file's services and volumes.
    pub services: Vec<String>,
    pub volumes: Vec<String>,
    pub backup_targets: Vec<String>,
    pub is_from_git: bool,
}

impl Deploy {
    /// The name of the first Compose file.
    pub fn main_file(&self) -> &str {
        self.stored
            .files
            .first()
            .map_or(ProjectEdit::COMPOSE, |file| &file.name)
    }

    fn has_manifests(&self) -> bool {
        self.fields
            .raw("compose")
            .lines()
            .any(|line| line.starts_with("apiVersion:") || line.starts_with("  \"apiVersion\":"))
    }

    pub fn stored_file(&self, name: &str) -> Option<&StoredFile> {
        self.stored.files.iter().find(|file| file.name == name)
    }

    pub fn page(&self, frame: &Frame) -> Html {
        let title = match (&self.answer, &self.project) {
            (Some(Ok(plan)), _) => format!("Deploy {}", plan.project.project),
            (_, Some(project)) => format!("Edit {project}"),
            (_, None) => "Deploy a Compose file".to_owned(),
        };
        let plan = html! {
            @if let Some(warning) = self.warning { p.say role="alert" { (status(State::Wait, warning)) } }
            @match &self.answer {
                None => { (empty("“Plan” shows here what would change and where replicas would go.", "")) },
                Some(Err(error)) => { (fault(error)) },
                Some(Ok(plan)) => { (plan.show(&self.fields)) },
            }
        };
        let content = html! {
            @if let Some(project) = &self.project { p.soft { a href=(project_path(project)) { (project) } } }
            h1 { (title) }
            p.lead {
                @if let Some(Ok(plan)) = &self.answer { (plan.summary()) } @else { "Nothing happens before you have seen the plan." }
                @if self.project.is_none() { " Kubernetes' manifests work too. You can also " a href="/git" { "deploy from git" } ", or start from " a href="/templates" { "a template" } "." }
            }
            @if let Some(project) = &self.project { (self.remarks(project, frame.at)) }
            form.cols.half.editor.planned[self.answer.is_some()] method="post" action="/deploy" {
                (frame.token())
                (section("files", "Files", "", self.files(frame)))
                (section("plan", "Plan", "", plan))
            }
        };
        frame.page(Some(Screen::Deploy), &title, false, content)
    }

    fn remarks(&self, project: &ProjectKey, now: u64) -> Html {
        let StoredFiles {
            history,
            version,
            lack,
            ..
        } = &self.stored;
        let remark = |text: &str| html! { p.gap { (status(State::Wait, text)) } };
        html! {
            @if let Some(lack) = lack { (remark(&format!("{} Paste them here, or deploy from their folder.", words::sentence(lack)))) }
            @if self.is_from_git { (remark("This project is deployed from git. The next commit replaces what you change here, so also commit the lines that the plan shows.")) }
            @if let Some(shown) = history.versions.get(*version).filter(|_| *version != history.current) {
                (remark(&format!("This is not the version that runs, but the one deployed {}.", words::ago(now, shown.at))))
            } @else {
                @if history.current > 0 {
                    p.gap { "The last deploy was rolled back, so these are the files from before it. " a href={ (editor_path(project)) "&version=0" } { "Open the rolled-back files" } }
                }
                @if !history.differing.is_empty() {
                    (remark(&format!("These files do not describe what runs as {}. The plan shows what a deploy would take back.", words::list(&history.differing, 5))))
                }
            }
        }
    }

    fn files(&self, frame: &Frame) -> Html {
        let fields = &self.fields;
        html! {
            div.fields {
                @if let Some(project) = &self.project {
                    (hidden("namespace", &project.namespace))
                    (hidden("project", &project.name))
                    (hidden("basis", &self.stored.history.basis))
                    (hidden("version", self.stored.version))
                } @else {
                    (fields.optional("name", "Project name", "blog"))
                    @if let Writes::In(namespaces) = &frame.person.writes {
                        (fields.choose("space", "Namespace", namespaces))
                    } @else if fields.has("space") || self.has_manifests() {
                        (fields.optional("space", "Namespace", ""))
                    }
                }
                @let kind = if self.has_manifests() { "Manifests" } else { "Compose file" };
                (fields.area("compose", &format!("{kind} ({})", self.main_file()), EXAMPLE, 14))
                @for (name, text) in fields.below("file:") {
                    @if !(self.has_manifests() && name == ProjectEdit::VARIABLES && text.is_empty()) { (self.file(name)) }
                }
                @if fields.has("secrets") { (fields.select("secrets", "Changed Secrets", [("keep", KEEP), ("replace", REPLACE)])) }
                @for name in &self.stored.secret_variables {
                    (fields.area(&format!("secret:{name}"), &format!("Secret variable {name}"), "Hidden. Type here to replace it.", 1))
                    (fields.tick(&format!("forget:{name}"), &format!("Remove {name}")))
                }
            }
            @if self.has_manifests() {
                p.gap.soft #host { "Secrets are not shown again: paste one to change it. An Ingress gives a service a host name. Only a Compose file can schedule backups." }
            } @else { (self.new_file()) }
            @if !self.services.is_empty() { (self.helper("host", "Give a service a host name", fields.has("host"), self.host())) }
            @if !self.volumes.is_empty() { (self.helper("backup", "Schedule backups", fields.has("backup_volume"), self.backup())) }
            div.row.gap { button.main[self.answer.is_none()] name="do" value="plan" { "Plan" } }
        }
    }

    fn new_file(&self) -> Html {
        let fields = &self.fields;
        let content = html! {
            (fields.optional("new_name", "Path, as in the Compose file", "config/app.conf"))
            (fields.area("new_text", "Content", "", 4))
            p.soft { "The project keeps the files that its Compose file names. A file under " code { "secrets:" } " is not shown again." }
        };
        self.helper(
            "file",
            "Add a file or a secret",
            fields.has("new_text"),
            content,
        )
    }

    fn file(&self, name: &str) -> Html {
        let kind = self.stored_file(name).map(|file| file.kind);
        let (label, example) = match kind {
            Some(FileKind::Secret) => (
                format!("Secret ({name})"),
                "Hidden. Type here to replace it.",
            ),
            Some(FileKind::Binary) => (
                format!("Binary file ({name})"),
                "Type here to replace it with text.",
            ),
            Some(FileKind::Compose) if self.has_manifests() => (format!("Manifests ({name})"), ""),
            Some(FileKind::Compose) => (format!("Further Compose file ({name})"), ""),
            _ if name == StoredFile::SHELL => (
                "Variables from the shell, which override the others".to_owned(),
                "",
            ),
            _ if kind == Some(FileKind::Variables) || name == ProjectEdit::VARIABLES => {
                (format!("Variables ({name})"), "NAME=value")
            }
            _ => (format!("File ({name})"), ""),
        };
        html! {
            (self.fields.area(&format!("file:{name}"), &label, example, 3))
            @if kind == Some(FileKind::Compose) { (self.fields.tick(&format!("remove:{name}"), &format!("Remove {name}"))) }
        }
    }

    /// Fields that “Plan” writes into the files.
    fn helper(&self, id: &str, title: &str, is_filled: bool, fields: Html) -> Html {
        html! { details.helper id=(id) open[is_filled || self.fields.get("open") == id] { summary { (title) } div.fields { (fields) } } }
    }

    fn host(&self) -> Html {
        let fields = &self.fields;
        html! {
            (fields.choose("host_service", "Service", &self.services))
            (fields.optional("host", "Host name", "blog.example.org"))
            (fields.optional("host_port", "Port in the container", "its first port"))
            p.soft { "Point the name at one of your nodes. Browsers trust it once " a href="/settings/domains" { "public certificates" } " are on." }
        }
    }

    fn backup(&self) -> Html {
        let (fields, volumes) = (
            &self.fields,
            self.volumes
                .iter()
                .map(|name| (name.as_str(), name.as_str())),
        );
        html! {
            @if self.backup_targets.is_empty() {
                p { "First " a href="/settings/backups" { "add a backup target" } "." }
            } @else {
                (fields.select("backup_volume", "Volume", [("", "Choose one"), ("*", "All volumes")].into_iter().chain(volumes)))
                (fields.select("backup_schedule", "When", SCHEDULES))
                (fields.choose("backup_target", "Target", &self.backup_targets))
                (fields.optional("backup_keep", "Backups to keep", "14"))
            }
        }
    }
}

/// Renders an error in the files, with a button for each way out.
fn fault(error: &ErrorBody) -> Html {
    html! {
        (failure(error))
        @for choice in &error.choices {
            div.row.gap {
                button.long name="choice" value={ (choice.parameter) "=" (choice.value) } {
                    @match choice.parameter.as_str() {
                        ProjectEdit::ADD_FILE => { "Add " (choice.value) },
                        "project_name" => { "Name it " (choice.value) },
                        "namespace" => { "Use the namespace " (choice.value) },
                        "secrets" => { (if choice.value == "keep" { KEEP } else { REPLACE }) },
                        _ => { "Allow it" },
                    }
                }
                @if choice.parameter != ProjectEdit::ADD_FILE { span.soft { (words::sentence(&choice.meaning)) } }
            }
        }
    }
}
