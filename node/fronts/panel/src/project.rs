//! The page of one project: its rollout with logs and result, its data, its versions, and what can be done with all of it.

use std::collections::BTreeMap;

use dunlin_api::Verb;
use dunlin_api::{
    HttpProxyRoute, Level, LogRecord, ProjectHistory, ProjectSummary, Repository, ServiceProgress,
    ServiceSummary, ServiceVerdict, Volume,
};
use dunlin_model::{BackupPolicy, VolumeId};
use maud::{Html, html};

use crate::attention::details;
use crate::forms::{Fields, button, form};
use crate::frame::{Frame, Screen};
use crate::lost_data::LostData;
use crate::parts::{
    command, editor_path, empty, is_blank, path, prose, route_link, section, status, table, text,
    volume_path,
};
use crate::state::{State, of_level};
use crate::{git, volume, volumes, words};

/// Data for a project's page. All lists have only what belongs to it.
#[derive(Default)]
pub struct Project {
    pub summary: ProjectSummary,
    pub history: ProjectHistory,
    pub services: Vec<ServiceSummary>,
    pub verdicts: Vec<ServiceVerdict>,
    pub progress: Vec<ServiceProgress>,
    pub routes: Vec<HttpProxyRoute>,
    pub volumes: Vec<Volume>,
    pub schedules: BTreeMap<VolumeId, BackupPolicy>,
    /// The names of the secrets that its services mount and its files do not define.
    pub external_secrets: Vec<String>,
    pub repository: Option<Repository>,
    pub previews: Vec<Repository>,
    pub has_manifests: bool,
    /// With the names of their services, oldest first.
    pub logs: Vec<(String, LogRecord)>,
}

impl Project {
    pub fn page(&self, frame: &Frame) -> Html {
        let project = &self.summary.project;
        let (title, may_write) = (
            format!("{project} {}", self.headline()),
            frame.person.may_deploy_in(&project.namespace),
        );
        let from_git = self
            .repository
            .as_ref()
            .map(|repository| git::deploys(repository, &self.previews, frame))
            .unwrap_or_default();
        let content = html! {
            p.soft { a href="/projects" { "Projects" } }
            h1 aria-live="polite" { (title) }
            p.lead { (self.lead(frame.at)) }
            @if self.services.is_empty() {
                div.gap { @if may_write && self.summary.removed_at.is_some() { (button(frame, ("undo", "Undo the removal"), "", "")) } }
                (from_git)
            } @else {
                // The script patches elements by position, so each optional part keeps its place.
                div.part { (self.wrong(frame)) }
                div.cols {
                    div { (self.rollout()) (self.logs()) div.part { (from_git) } div.part { (self.data(frame, may_write)) } (self.versions(may_write)) }
                    div.first {
                        @if frame.person.may(Verb::Scale, &project.namespace) { (self.actions(frame, may_write)) }
                        @else { p { (status(State::Deny, format!("Only operators of {} may change it.", project.namespace))) } }
                        @if frame.person.may(Verb::Secrets, &project.namespace) { (self.secrets(frame)) }
                    }
                }
            }
        };
        frame.page(Some(Screen::Projects), &title, true, content)
    }

    fn progress(&self, service: &ServiceSummary) -> Option<&ServiceProgress> {
        self.progress
            .iter()
            .find(|progress| progress.service == service.service)
    }

    /// A replica that has just started counts as ready, and may still crash.
    fn level(&self, service: &ServiceSummary) -> Level {
        let verdict = self
            .verdicts
            .iter()
            .find(|verdict| verdict.service == service.service);
        let is_over = service.job
            || self
                .progress(service)
                .is_some_and(|progress| progress.idle || (progress.converged && progress.proven));
        match verdict.map_or(Level::Changing, |verdict| verdict.level) {
            Level::Ok if !is_over => Level::Changing,
            level => level,
        }
    }

    fn headline(&self) -> &'static str {
        let levels = Vec::from_iter(self.services.iter().map(|service| self.level(service)));
        match levels.iter().min() {
            None if self.summary.removed_at.is_some() => "is removed",
            None => "is not deployed yet",
            Some(Level::Down) => "does not work",
            Some(Level::Degraded | Level::Unknown) => "needs attention",
            Some(_) if levels.contains(&Level::Changing) => "is changing",
            Some(Level::Warning) => "needs attention",
            Some(Level::Stopped) => "is stopped",
            Some(_) if self.services.iter().any(|service| !service.running) => "is partly stopped",
            Some(_) => "is up",
        }
    }

    fn lead(&self, now: u64) -> Html {
        let ProjectHistory {
            versions, current, ..
        } = &self.history;
        html! {
            @if let Some(at) = self.summary.removed_at {
                "Removed " (words::ago(now, at)) ". Its files, secrets and deleted data can come back for a day, its services for a week."
            } @else if let Some(version) = versions.get(*current).filter(|version| version.at > 0) {
                @if *current > 0 { "The last deploy was rolled back. The one before was " } @else { "Last deployed " }
                (words::ago(now, version.at))
                @if !version.author.is_empty() { " by " (words::plain(&version.author)) }
                "."
            }
        }
    }

    fn wrong(&self, frame: &Frame) -> Html {
        let lost = LostData::all(&self.volumes);
        let verdicts = self.verdicts.iter().filter(|verdict| {
            lost.iter()
                .all(|lost| !lost.users().contains(&&verdict.service))
        });
        let findings = verdicts.flat_map(|verdict| {
            verdict
                .distinct()
                .map(move |finding| (verdict.service.name(), finding))
        });
        let findings = Vec::from_iter(
            findings
                .filter(|(_, finding)| finding.level.is_wrong())
                .take(8),
        );
        html! {
            @if !findings.is_empty() || !lost.is_empty() {
                (section("wrong", "What is wrong", "dunlin status", html! {
                    @for lost in &lost { div.say { p.say { (words::plain(lost.host)) " is lost. " (lost.reason()) } (lost.button(frame)) } }
                    @for (service, finding) in findings { p.say { b { (service) ": " } (prose(finding.summary())) " " (details(finding)) } }
                }))
            }
        }
    }

    fn rollout(&self) -> Html {
        let rows = self.services.iter().map(|service| {
            let (key, level) = (&service.service, self.level(service));
            let progress = self.progress(service).filter(|_| service.running && !service.job);
            [
                html! { a href=(path(key)) { (key.name()) } small { (words::plain(&service.image)) } },
                status(of_level(level), level.word()),
                html! {
                    @if service.job { a href={ "/jobs/" (key.namespace()) "/" (key.name()) } { "See the runs of this job" } }
                    @if let Some(progress) = progress {
                        (progress.updated) " of " (progress.wanted) " ready"
                        @if progress.ready > progress.updated { ", and " (progress.ready - progress.updated) " of the version before" }
                        @if let Some(why) = progress.reason.as_ref().filter(|_| level == Level::Changing) { small { (prose(why)) } }
                    }
                },
                html! {
                    @for route in self.routes.iter().filter(|route| route.service == *key) { div { (route_link(route)) } }
                    @for port in service.ports.iter().filter_map(|port| port.published).take(5) { div { "port " (port) } }
                },
            ]
        });
        section(
            "services",
            "Services",
            &format!("dunlin -n {} ps", self.summary.project.namespace),
            table(["Service", "State", "Rollout", "Address"], rows, ""),
        )
    }

    fn logs(&self) -> Html {
        let lines = html! {
            @for (service, record) in &self.logs {
                @if let LogRecord::Line { at, text, .. } = record { li { (words::clock(*at)) " " span { (service) } " " span { (words::plain(text)) } } }
            }
        };
        let content = html! {
            div data-often {
                @if self.progress.iter().any(|service| service.per_site.is_some()) {
                    (empty("Each site has its own logs. The page of a service leads to them.", ""))
                } @else if is_blank(&lines) { (empty("No service has written a line yet.", "")) }
                @else { ol.log.named tabindex="0" aria-label="Log lines, oldest first" data-end { (lines) } }
            }
        };
        section("logs", "Logs", "", content)
    }

    fn data(&self, frame: &Frame, may_write: bool) -> Html {
        let rows = self.volumes.iter().map(|one| {
            let saved = one.copies.iter().filter_map(|copy| copy.backed_up).max();
            [
                html! { a href=(volume_path(&one.volume)) { (one.volume.local_name()) } },
                volumes::place(one),
                text(volume::schedule(one, self.schedules.get(&one.volume))),
                text(saved.map_or_else(|| "never".to_owned(), |at| words::ago(frame.at, at))),
            ]
        });
        html! {
            @if !self.volumes.is_empty() {
                (section("data", "Volumes", "dunlin volume ls", html! {
                    (table(["Volume", "Data on", "Backups", "Newest backup"], rows, ""))
                    @if may_write && !self.has_manifests { p.gap { a.button href={ (editor_path(&self.summary.project)) "&open=backup#backup" } { "Schedule backups" } } }
                }))
            }
        }
    }

    fn versions(&self, may_write: bool) -> Html {
        let project = &self.summary.project;
        let rows = self.history.versions.iter().enumerate().map(|(index, version)| {
            [
                html! { @if version.at > 0 { (words::date(version.at)) small { (words::clock(version.at)) } } @else { "Earlier" } },
                text(&version.author),
                text(if index == self.history.current { "current" } else if version.rolled_back { "rolled back" } else { "replaced" }),
                html! { @if may_write { a.button href={ (editor_path(project)) "&version=" (index) } { "Open" } } },
            ]
        });
        section(
            "versions",
            "Versions",
            &format!("dunlin project history {project}"),
            table(
                ["Deployed", "By", "State", ""],
                rows,
                "This node has no stored files of it.",
            ),
        )
    }

    fn actions(&self, frame: &Frame, may_deploy: bool) -> Html {
        let project = &self.summary.project;
        let (what, stays) = match self.has_manifests {
            true => (
                "services and files",
                "The data in its volumes stays as it is. Secrets go back where that is safe, and the rollback names the others.",
            ),
            false => (
                "services, files and secrets",
                "The data in its volumes stays as it is.",
            ),
        };
        let back = format!("Return all {what} of {project} to the version before? {stays}");
        let content = html! {
            ul.acts {
                @if may_deploy { li {
                    div.links { a.button href=(editor_path(project)) { "Edit" } a.button href={ (editor_path(project)) "&open=host#host" } { "Set a host name" } }
                    small { "Compose file, variables, secrets and mounted files" }
                }
                li hidden[!self.history.can_roll_back] {
                    (button(frame, ("rollback", "Roll back"), &self.history.basis, &back))
                    (command(format!("dunlin rollback {project}")))
                } }
                li {
                    div.links {
                        @if self.services.iter().any(|service| service.running) { (button(frame, ("stop", "Stop"), "", &format!("Stop all services of {project}?"))) }
                        @if self.services.iter().any(|service| !service.running) { (button(frame, ("start", "Start"), "", "")) }
                    }
                }
                @if may_deploy { li {
                    form method="post" {
                        (frame.token())
                        details.ask.removes {
                            summary.button { "Remove" }
                            p { "Remove " (project) " with " (words::count(self.services.len(), "service")) ", its files and its secrets? You can undo this for a day." }
                            @if !self.volumes.is_empty() { p { (Fields::default().tick("volumes", "Also delete the data in its volumes")) } }
                            button.main name="do" value="remove" { "Yes, remove" }
                        }
                    }
                    (command(format!("dunlin -n {} down {}", project.namespace, project.name)))
                } }
            }
        };
        section("actions", "Actions", "", content)
    }

    fn secrets(&self, frame: &Frame) -> Html {
        let none = Fields::default();
        let fields = html! { (none.choose("subject", "Secret", &self.external_secrets)) (none.area("value", "New value", "", 2)) };
        html! { @if !self.external_secrets.is_empty() { (section("secrets", "External secrets", "", form(frame, ("secret", "Save the secret"), fields))) } }
    }
}
