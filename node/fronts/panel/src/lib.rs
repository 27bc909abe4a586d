//! The panel's pages: functions from API responses to HTML.
//!
//! This crate makes no requests and changes no state, so a page renders the same everywhere. [`Frame`] wraps every
//! page, and each screen is a module with a type that holds its data. Text from users and programs is escaped by
//! [`maud`], and [`words::plain`] removes its control characters.

mod attention;
mod deploy;
mod events;
mod forms;
mod frame;
mod git;
mod hints;
mod jobs;
mod login;
mod logs;
mod lost_data;
mod nodes;
mod overview;
mod parts;
mod plan;
mod project;
mod projects;
mod queues;
mod rollback;
mod service;
mod settings;
mod spec;
mod state;
mod templates;
#[cfg(test)]
mod tests;
mod updates;
mod used;
mod volume;
mod volumes;
pub mod words;

pub use deploy::Deploy;
pub use events::{EventFilter, Events};
pub use forms::{Fields, Notice, Outcome};
pub use frame::{Frame, Person, Screen, Writes, trouble};
pub use git::GitSettings;
pub use jobs::{Job, Jobs};
pub use login::{Login, onward};
pub use logs::{LogFilter, log_line, note, outcome};
pub use maud::Html;
pub use nodes::Nodes;
pub use overview::Overview;
pub use parts::{project_path, volume_path};
pub use plan::{ChangedFile, Plan};
pub use project::Project;
pub use projects::Projects;
pub use rollback::RollbackQuestion;
pub use service::{Past, Service};
pub use settings::{Section, Settings};
pub use templates::Templates;
pub use updates::{Found, Updates};
pub use volume::VolumePage;
pub use volumes::Volumes;

/// A static file: its name, media type and content.
#[derive(Debug, Clone, Copy)]
pub struct Asset {
    pub name: &'static str,
    pub kind: &'static str,
    pub content: &'static str,
}

/// All static files that pages load. None of them refers to another origin.
pub const ASSETS: [Asset; 4] = [
    Asset {
        name: "panel.css",
        kind: "text/css; charset=utf-8",
        content: include_str!("../assets/panel.css"),
    },
    Asset {
        name: "panel.js",
        kind: "text/javascript; charset=utf-8",
        content: include_str!("../assets/panel.js"),
    },
    Asset {
        name: "terminal.js",
        kind: "text/javascript; charset=utf-8",
        content: include_str!("../assets/terminal.js"),
    },
    Asset {
        name: "icon.svg",
        kind: "image/svg+xml",
        content: include_str!("../assets/icon.svg"),
    },
];
