//! The list of projects.

use dunlin_api::Verb;
use dunlin_api::{ClusterStatus, ProjectSummary, Repository};
use maud::{Html, html};

use crate::frame::{Frame, Screen};
use crate::parts::{project_path, section, status, table, text};
use crate::state::{State, of_level};
use crate::{git, words};

pub struct Projects {
    pub projects: Vec<ProjectSummary>,
    pub status: ClusterStatus,
    pub repositories: Vec<Repository>,
}

impl Projects {
    pub fn page(&self, frame: &Frame) -> Html {
        let rows = self.projects.iter().map(|one| {
            let own = self
                .status
                .services
                .iter()
                .filter(|verdict| one.services.contains(&verdict.service));
            let repository = self
                .repositories
                .iter()
                .find(|repository| repository.project == one.project);
            [
                html! { a href=(project_path(&one.project)) { (one.project) } },
                match (own.map(|verdict| verdict.level).min(), one.removed_at) {
                    (Some(level), _) => status(of_level(level), level.word()),
                    (None, Some(at)) => {
                        status(State::Off, format!("removed {}", words::ago(frame.at, at)))
                    }
                    (None, None) => status(State::Off, "not deployed yet"),
                },
                text(words::list(
                    &Vec::from_iter(one.services.iter().map(|service| service.name())),
                    5,
                )),
                repository
                    .map(|repository| git::phase(repository.state().0))
                    .unwrap_or_default(),
            ]
        });
        let title = words::count(
            self.projects
                .iter()
                .filter(|one| one.removed_at.is_none())
                .count(),
            "project",
        );
        let content = html! {
            h1 { (title) }
            @if frame.person.has(Verb::Deploy) {
                p.row.gap { a.button href="/deploy" { "Deploy a Compose file" } " " a.button href="/git" { "Deploy from git" } " " a.button href="/templates" { "Install a template" } }
            }
            (section("all", "Projects", "dunlin project ls", table(["Project", "State", "Services", "Git"], rows, "Nothing is deployed yet.")))
        };
        frame.page(Some(Screen::Projects), &title, true, content)
    }
}
