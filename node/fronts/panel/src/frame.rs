//! The layout shared by all pages.

use std::collections::BTreeSet;

use dunlin_api::ErrorBody;
use dunlin_api::Verb;
use dunlin_model::names_namespace;
use maud::{DOCTYPE, Html, html};

use crate::{parts, words};

/// The screens in the navigation bar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Screen {
    Overview,
    Projects,
    Jobs,
    Settings,
    Nodes,
    Updates,
    Volumes,
    Events,
    Deploy,
}

impl Screen {
    const LISTED: [(Self, &'static str, &'static str); 8] = [
        (Self::Overview, "/", "Overview"),
        (Self::Projects, "/projects", "Projects"),
        (Self::Jobs, "/jobs", "Jobs"),
        (Self::Nodes, "/nodes", "Nodes"),
        (Self::Updates, "/updates", "Updates"),
        (Self::Volumes, "/volumes", "Volumes"),
        (Self::Events, "/events", "Events"),
        (Self::Settings, "/settings", "Settings"),
    ];
}

/// The namespaces in which a user may change services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Writes {
    Nowhere,
    In(BTreeSet<String>),
    Everywhere,
}

/// The user who views a page.
#[derive(Debug, Clone)]
pub struct Person {
    /// The user's name, as recorded in the cluster's history.
    pub name: String,
    pub writes: Writes,
    pub verbs: BTreeSet<Verb>,
    /// Whether the user has a session to log out of.
    pub can_leave: bool,
}

impl Person {
    pub fn has(&self, verb: Verb) -> bool {
        self.verbs.contains(&verb)
    }

    pub fn may_deploy_in(&self, namespace: &str) -> bool {
        self.may(Verb::Deploy, namespace)
    }

    pub fn may(&self, verb: Verb, namespace: &str) -> bool {
        self.has(verb)
            && match &self.writes {
                Writes::Nowhere => false,
                Writes::In(names) => names_namespace(names, namespace),
                Writes::Everywhere => true,
            }
    }

    pub fn may_change_nodes(&self) -> bool {
        self.writes == Writes::Everywhere && self.has(Verb::Nodes)
    }

    /// Whether the user may change the settings of the whole cluster.
    pub fn may_manage(&self) -> bool {
        self.writes == Writes::Everywhere && self.verbs.len() == Verb::ALL.len()
    }
}

/// Data that every page needs besides its content.
#[derive(Debug, Clone)]
pub struct Frame {
    /// The cluster's display name.
    pub cluster: String,
    /// The node that renders the page.
    pub node: String,
    /// Render time, in milliseconds since the Unix epoch.
    pub at: u64,
    pub person: Person,
    /// The CSRF token, sent with each action.
    pub token: String,
    /// Version of the static assets. It changes with their content, so browsers can cache them.
    pub edition: String,
}

impl Frame {
    /// Renders a page. A `live` page updates itself while it is visible.
    pub(crate) fn page(
        &self,
        screen: Option<Screen>,
        title: &str,
        live: bool,
        content: Html,
    ) -> Html {
        let current = |one| (screen == Some(one)).then_some("page");
        let body = html! {
            a.skip href="#main" { "Go to the content" }
            header.top {
                a.brand href="/" { (brand()) " Dunlin " @if !self.cluster.is_empty() { span { (self.cluster) } } }
                nav aria-label="Screens" {
                    ul {
                        @for (one, path, name) in Screen::LISTED {
                            li { a href=(path) aria-current=[current(one)] { (name) } }
                        }
                    }
                }
                @if self.person.has(Verb::Deploy) {
                    a.button href="/deploy" aria-current=[current(Screen::Deploy)] { "Deploy" }
                }
                @if self.person.can_leave {
                    form.me method="post" action="/logout" { (self.token()) span { (self.person.name) } " " button.link { "Log out" } }
                } @else {
                    span.me { (self.person.name) }
                }
            }
            main #main data-live=[live.then_some("")] { (content) }
            footer.foot {
                p { (words::plain(&self.node)) " served this page at " (words::clock(self.at)) ". Every node can." }
            }
        };
        document(&self.edition, &format!("{title} – Dunlin"), body)
    }

    /// The hidden CSRF field for every form that changes state.
    pub(crate) fn token(&self) -> Html {
        html! { input type="hidden" name="token" value=(self.token); }
    }

    /// The HTML before and after the body of a streamed progress page. The caller streams list items in between.
    pub fn progress(&self, title: &str, back: &str) -> (String, String) {
        const NOTES: &str = "<!-- notes -->";
        let content = html! {
            h1 { (title) }
            p.lead { "Keep this page open until it is done." }
            section aria-label="Progress" aria-live="polite" { ol.log.notes { (Html::from_already_escaped_const(NOTES)) } }
            p.note { a href=(back) { "Back" } }
        };
        let page = self.page(None, title, false, content).into_string();
        let (before, after) = page.split_once(NOTES).unwrap_or((&page, ""));
        (before.to_owned(), after.to_owned())
    }

    /// An error page.
    pub fn failure(&self, error: &ErrorBody, back: &str) -> Html {
        let content = html! {
            h1 { "This did not work" }
            section { (parts::failure(error)) }
            @if let Some(risks) = error.risks() {
                p.note { "If you mean that, make the change on the command line with " code { "--accept " (risks) } "." }
            }
            p.note { a href=(back) { "Back" } }
        };
        self.page(None, "This did not work", false, content)
    }
}

/// An error page without navigation, for users who are not logged in.
pub fn trouble(edition: &str, title: &str, error: &ErrorBody) -> Html {
    let body = html! {
        main.login #main {
            p.brand { (brand()) " Dunlin" }
            h1 { (title) }
            (parts::failure(error))
        }
    };
    document(edition, &format!("{title} – Dunlin"), body)
}

pub(crate) fn document(edition: &str, title: &str, body: Html) -> Html {
    let asset = |name: &str| format!("/assets/{edition}/{name}");
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                link rel="icon" href=(asset("icon.svg"));
                link rel="stylesheet" href=(asset("panel.css"));
                script src=(asset("panel.js")) defer {}
            }
            body { (body) }
        }
    }
}

pub(crate) fn brand() -> Html {
    html! {
        svg viewBox="0 0 24 24" aria-hidden="true" {
            path fill-rule="evenodd" d="M10 3a7 7 0 1 0 0 14 7 7 0 0 0 6.7-5c2.6 .3 4.3 2.6 4.8 6.5 1.2-5.7-.9-9.9-5-10.3A7 7 0 0 0 10 3Zm1.6 3.9a1.3 1.3 0 1 1 0 2.6 1.3 1.3 0 0 1 0-2.6Z" {}
        }
    }
}
