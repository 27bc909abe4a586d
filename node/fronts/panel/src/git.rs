//! A project's git repository: its deploys, their logs, and its settings.

use dunlin_api::{GitLog, GitPhase, ProjectKey, Repository};
use maud::{Html, html};

use crate::forms::{Fields, Outcome, button, copy, form, result};
use crate::frame::{Frame, Screen, Writes};
use crate::parts::{project_path, prose, section, status, table};
use crate::state::State;
use crate::words;

pub(crate) fn phase(phase: GitPhase) -> Html {
    let state = match phase {
        GitPhase::Running => State::Busy,
        GitPhase::Deployed => State::Ok,
        GitPhase::Waiting => State::Wait,
        GitPhase::Interrupted | GitPhase::Approved | GitPhase::Superseded | GitPhase::Cancelled => {
            State::Off
        }
        GitPhase::Failed => State::Fail,
    };
    status(state, phase.word())
}

/// The section of the project's page.
pub(crate) fn deploys(repository: &Repository, previews: &[Repository], frame: &Frame) -> Html {
    let Repository {
        project,
        url,
        branch,
        runs,
        ..
    } = repository;
    let (may_write, settings) = (
        frame.person.may_deploy_in(&project.namespace),
        format!("{}/git", project_path(project)),
    );
    let rows = runs.iter().map(|run| {
        [
            html! { (words::plain(&run.commit.subject)) small { (run.commit.short()) } },
            html! { (phase(run.phase)) @if !run.reason.is_empty() { small { (prose(&run.reason)) } } },
            html! { (words::ago(frame.at, run.at)) small { "on " (words::plain(&run.node)) } },
            html! { @if may_write { a.button href={ (settings) "/" (run.number) } { "Log" } } },
        ]
    });
    let waiting = runs
        .first()
        .filter(|run| run.phase == GitPhase::Waiting && !repository.pending);
    let content = html! {
        p.say { (url) ", " @if branch.is_empty() { "default branch" } @else { "branch " (branch) } ". Commits are deployed with the rights of " (words::plain(&repository.owner)) "." }
        div {
            @if repository.pending { p.say { (status(State::Busy, "The newest commit is on its way.")) } }
            @else if repository.cut_off { p.say { (status(State::Wait, "New commits wait, because this node reaches no majority of the nodes. Start or remove the lost ones.")) } }
            @else if let Some(fault) = &repository.fault { p.say { (status(State::Fail, format!("Cannot fetch: {fault}"))) } }
        }
        div { @if let Some(key) = repository.deploy_key.as_ref().filter(|_| runs.is_empty() || repository.fault.is_some()) { div.say { (deploy_key(key)) } } }
        @if may_write {
            div.links.say {
                @if repository.cut_off {
                    @let approved = waiting.map(|run| run.number.to_string()).unwrap_or_default();
                    @let also = waiting.map(|run| format!(" This also approves it: {}.", run.reason)).unwrap_or_default();
                    (button(frame, ("alone", "Deploy anyway"), approved, &format!("Are the lost nodes off? If they still run, this commit may later replace a newer one.{also}")))
                } @else { (button(frame, ("sync", "Deploy the newest commit"), "", "")) }
                @if repository.preview_of.is_none() { a.button href=(settings) { "Git settings" } }
                @if let Some(run) = runs.first().filter(|run| run.phase == GitPhase::Running) { (cancel(frame, run.number)) }
                @if let Some(run) = waiting {
                    div id={ "approve-" (run.number) } {
                        (button(frame, ("approve", "Approve"), run.number, &format!("Deploy commit {}? {}", run.commit.short(), words::sentence(&run.reason))))
                    }
                }
            }
        }
        (table(["Commit", "Result", "Fetched", ""], rows, "No commit has been fetched yet."))
    };
    html! {
        (section("git", "Git", &format!("dunlin git show {project}"), content))
        @if !repository.previews.branches.is_empty() { (preview_list(repository, previews)) }
    }
}

fn cancel(frame: &Frame, run: u64) -> Html {
    html! { div id={ "cancel-" (run) } { (button(frame, ("cancel", "Cancel the deploy"), run, "End the build, or roll back what this commit has changed?")) } }
}

fn preview_list(of: &Repository, previews: &[Repository]) -> Html {
    let rows = previews.iter().map(|one| {
        [
            html! { a href=(project_path(&one.project)) { (words::plain(&one.branch)) } },
            phase(one.state().0),
            html! { a href={ "https://" (one.http) "/" } rel="noreferrer" { (one.http) } },
        ]
    });
    let content = html! {
        p.say { "Up to " (of.previews.max) " branches that match " code { (words::plain(&of.previews.branches)) } " each get a project with empty data. Further ones wait." }
        (table(["Branch", "Result", "Address"], rows, "No branch matches."))
    };
    section("previews", "Previews", "dunlin git ls", content)
}

fn deploy_key(key: &str) -> Html {
    copy(
        "Deploy key: add it to the repository on its server, for reading",
        key,
    )
}

/// The form that connects a repository, or changes its settings.
pub struct GitSettings {
    pub repository: Option<Repository>,
    pub fields: Fields,
    pub outcome: Outcome,
}

impl GitSettings {
    pub fn page(&self, frame: &Frame) -> Html {
        let title = self.repository.as_ref().map_or_else(
            || "Deploy from git".to_owned(),
            |known| format!("Git settings of {}", known.project),
        );
        let content = html! {
            @if let Some(known) = &self.repository { p.soft { a href=(project_path(&known.project)) { (known.project) } } }
            h1 { (title) }
            p.lead { "A node fetches the branch, builds what has " code { "build:" } ", and deploys each new commit with your rights." }
            (result(&self.outcome))
            div.cols.half {
                @if let Some(known) = &self.repository {
                    (section("settings", "Repository", &format!("dunlin git update {}", known.project), form(frame, ("save", "Save and deploy"), self.fields(frame))))
                    div { (more(known, frame)) }
                } @else {
                    (section("settings", "Repository", "dunlin git add NAME URL", form(frame, ("save", "Connect and deploy"), self.fields(frame))))
                }
            }
        };
        frame.page(Some(Screen::Projects), &title, false, content)
    }

    fn fields(&self, frame: &Frame) -> Html {
        let fields = &self.fields;
        html! {
            @if self.repository.is_none() {
                (fields.required("name", "Project name", "shop"))
                @if let Writes::In(namespaces) = &frame.person.writes { (fields.choose("space", "Namespace", namespaces)) }
                @else { (fields.optional("space", "Namespace", "the project's name")) }
            }
            div.whole { (fields.required("url", "Address. With SSH, you get a deploy key", "https://example.org/team/shop.git")) }
            (fields.optional("branch", "Branch", "the default branch"))
            (fields.optional("path", "Compose file, manifest or folder", "compose.yaml"))
            (fields.password("access_token", if self.repository.is_some() { "New token for HTTPS" } else { "Token for HTTPS, if it is private" }))
            (fields.optional("every", "Seconds between polls", "60"))
            div.whole { (fields.optional("http", "Host name, if it has only a Dockerfile", "shop.example.org:3000")) }
            (fields.area("variables", "Variables to set, as if they were in its .env", "NAME=value", 4))
            @for name in self.repository.iter().flat_map(|known| &known.variables) { (fields.tick(&format!("unset:{name}"), &format!("Remove the variable {name}"))) }
            @if frame.person.may_manage() {
                (fields.optional("previews", "Branches with previews", "feature/*"))
                (fields.optional("preview_domain", "Domain of previews", "preview.example.org"))
                (fields.optional("max_previews", "Most previews", "5"))
                (fields.area("preview_variables", "All variables of previews. Whoever can push a branch can read them", "NAME=value", 2))
            }
            @if frame.person.may_manage() { (fields.tick("host_access", "Let commits use paths, processes and privileges of hosts without an approval")) }
        }
    }

    pub fn log_page(frame: &Frame, project: &ProjectKey, log: &GitLog) -> Html {
        let title = format!("Deploy {} of {project}", log.run);
        let lines =
            html! { samp.last { @for line in log.text.lines() { (words::plain(line)) "\n" } } };
        let content = html! {
            p.soft { a href=(project_path(project)) { (project) } }
            h1 { (title) }
            (section("log", "Log", &format!("dunlin git log {project} {}", log.run), html! {
                (lines)
                div.links.say { @if log.running { (phase(GitPhase::Running)) (cancel(frame, log.run)) } }
            }))
        };
        frame.page(Some(Screen::Projects), &title, log.running, content)
    }
}

fn more(known: &Repository, frame: &Frame) -> Html {
    let project = &known.project;
    html! {
        @if let Some(key) = &known.deploy_key { (section("key", "Access", "", deploy_key(key))) }
        (section("webhook", "Webhook", &format!("dunlin git webhook {project}"), html! {
            p.say { "With a webhook, a push is deployed at once instead of at the next poll." }
            @if known.has_webhook { (button(frame, ("webhook", "Replace the secret"), "", "The present secret stops working.")) }
            @else { (button(frame, ("webhook", "Create a webhook"), "", "")) }
        }))
        (section("end", "Stop deploying from git", &format!("dunlin git rm {project}"),
            button(frame, ("disconnect", "Disconnect"), "", "Forget the repository, its credentials and its logs? The services keep running. Previews are removed with their data.")))
    }
}
