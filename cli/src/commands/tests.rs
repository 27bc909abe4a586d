//! Runs every command against a fake daemon, and checks its requests, output and exit code.

use clap::CommandFactory;
use clap::error::ErrorKind;
use dunlin_api::fake::{Answer, Asked, FakeDaemon};
use dunlin_api::*;
use dunlin_state::model::{Availability, ExitReport, Phase, Slot, SlotId};

use crate::args::Cli;
use crate::testing::{NOW, Ran, dunlin, node, replica};

mod asking;
mod changing;
mod maintenance;
mod names;
mod namespaces;
mod planning;
mod preconditions;
mod traffic;
mod words;

fn fake(script: impl Fn(&str) -> Answer + Send + Sync + 'static) -> FakeDaemon {
    FakeDaemon::start(move |asked| script(&asked.line)).unwrap()
}

/// Whether a request only resolves names or image tags.
fn looks_up(line: &str) -> bool {
    let path = line.split('?').next().unwrap_or_default();
    let images = path.starts_with("POST /v1/images/") && path.ends_with("/contents");
    images
        || [
            "services", "secrets", "configs", "volumes", "snapshot", "coverage",
        ]
        .iter()
        .any(|list| path == format!("GET /v1/{list}"))
}

/// A lookup answer with no names in it, so that `web` resolves to `default/web`.
fn unknown() -> Answer {
    let lists = [
        "services", "items", "volumes", "images", "nodes", "secrets", "configs",
    ];
    let lists = lists.map(|name| format!(r#""{name}":[]"#)).join(",");
    Answer::raw(200, format!(r#"{{"at":1,{lists}}}"#))
}

/// Requests that the daemon received, without name lookups.
fn asked(daemon: &FakeDaemon) -> Vec<Asked> {
    let mut asked = daemon.asked();
    asked.retain(|asked| !looks_up(&asked.line));
    asked
}

/// A daemon that answers by this script, but finds no names.
fn nameless(script: impl Fn(&str) -> Answer + Send + Sync + 'static) -> FakeDaemon {
    fake(move |line| match looks_up(line) {
        true => unknown(),
        false => script(line),
    })
}

/// Runs a command against a daemon that has one answer.
async fn answered<T: serde::Serialize>(body: &T, words: &[&str]) -> Ran {
    let answer = Answer::json(body);
    let is_list = matches!(
        words[0],
        "ls" | "secret" | "config" | "volume" | "namespace"
    );
    let daemon = fake(move |line| match looks_up(line) && !is_list {
        true => unknown(),
        false => answer.clone(),
    });
    dunlin(&daemon, words).await
}

fn missing() -> Answer {
    let body = ErrorBody::new(
        ErrorCode::NoSuchService,
        "no service is named 'default/wob'",
    )
    .with_hint("did you mean 'default/web'?");
    Answer::error(&body)
}
