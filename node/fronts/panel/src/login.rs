//! The login page of a published panel.

use maud::{DOCTYPE, Html, html};

use crate::frame::{brand, document};
use crate::parts::{command, status};
use crate::state::State;

/// A page that redirects to `path`, so that the browser treats the navigation as same-site.
pub fn onward(path: &str) -> Html {
    // The path is written anew from plain segments: browsers read `//name` and `/\name` as another site.
    let is_plain = |segment: &&str| {
        segment.starts_with(|c: char| c.is_ascii_alphanumeric())
            && segment
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let segments: Vec<_> = path.split('/').skip(1).take_while(is_plain).collect();
    let path = format!("/{}", segments.join("/"));
    html! {
        (DOCTYPE)
        html lang="en" {
            head { meta charset="utf-8"; meta http-equiv="refresh" content={ "0;url=" (path) }; title { "Dunlin" } link rel="icon" href="/assets/0/icon.svg"; }
            body { a href=(path) { "Go on" } }
        }
    }
}

/// Data for the login screen.
#[derive(Debug, Default)]
pub struct Login {
    /// Version of the static assets.
    pub edition: String,
    /// The name under which the panel is published.
    pub cluster: String,
    pub node: String,
    /// Why the last attempt failed.
    pub failure: Option<String>,
    /// The OpenID provider, such as `example.org`.
    pub provider: Option<String>,
}

impl Login {
    pub fn page(&self) -> Html {
        let body = html! {
            main.login #main {
                p.brand { (brand()) " Dunlin " span { (self.cluster) } }
                h1 { "Log in" }
                @if let Some(failure) = &self.failure { p role="alert" { (status(State::Fail, failure)) } }
                @if let Some(provider) = &self.provider { a.button.main href="/login/provider" { "Continue with " (provider) } }
                section aria-labelledby="ticket" {
                    h2 #ticket { "With a ticket" }
                    form action="/login" method="post" {
                        input name="ticket" type="password" autocomplete="off" required aria-labelledby="ticket" aria-describedby="how";
                        button { "Log in" }
                    }
                    p #how class="soft" { "An admin prints one, for a new user or a known one:" }
                    p { (command("dunlin user add NAME --role operator")) }
                    p { (command("dunlin user ticket NAME")) }
                }
                section aria-labelledby="local" {
                    h2 #local { "From your own computer" }
                    p.soft { "This opens the panel and logs you in:" }
                    p { (command("dunlin panel")) }
                }
                p.foot { (self.node) " served this page. Every node can." }
            }
        };
        document(&self.edition, "Log in – Dunlin", body)
    }
}
