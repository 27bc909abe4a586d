//! Completes the names of cluster objects. If the daemon does not answer quickly, no names are offered.

use std::time::Duration;

use clap::Parser as _;
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ItemQuery, ServiceQuery, VolumeQuery};
use dunlin_state::model::{ItemKind, ServiceKey};

use crate::args::Global;
use crate::contexts::Contexts;
use crate::{commands, entry};

/// How long completion waits for the daemon.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Service,
    Node,
    Volume,
    Secret,
    Config,
    Project,
    Namespace,
    Context,
}

impl Kind {
    /// The kind of object that an argument names, judged by its id, its value name and its command.
    pub(super) fn of(id: &str, value: &str, path: &[&str]) -> Option<Self> {
        match (path, id, value) {
            (_, "context", _)
            | (["context", "use" | "rm" | "show" | "inspect", ..], "name" | "names", _) => {
                Some(Self::Context)
            }
            (["secret", ..], "name" | "names", _) => Some(Self::Secret),
            (["config", ..], "name" | "names", _) => Some(Self::Config),
            (["stack", ..], "name" | "names", _) | (_, "project" | "project_name", _) => {
                Some(Self::Project)
            }
            (_, "namespace", _) | (["namespace", ..], "name", _) => Some(Self::Namespace),
            (_, "node" | "nodes", _) => Some(Self::Node),
            (["volume", ..], "volume" | "volumes", _) => Some(Self::Volume),
            (_, "service" | "services", _) => Some(Self::Service),
            (_, _, value) if value.starts_with("SERVICE") => Some(Self::Service),
            (_, _, "NODE") => Some(Self::Node),
            (_, _, "VOLUME") => Some(Self::Volume),
            _ => None,
        }
    }
}

/// Only the global options, which select the daemon.
#[derive(Debug, clap::Parser)]
struct OnlyGlobal {
    #[command(flatten)]
    global: Global,
}

/// Extracts the daemon and namespace options from an unfinished line, ignoring the word that is being typed.
fn global(words: &[String]) -> Option<Global> {
    const FLAGS: [&str; 5] = ["-H", "--host", "--context", "-n", "--namespace"];
    let finished = words.split_last().map_or(&[][..], |(_, before)| before);
    let mut line = vec!["dunlin".to_owned()];
    let mut rest = finished.iter().filter(|word| *word != "=");
    while let Some(word) = rest.next() {
        let name = word.split('=').next().unwrap_or(word);
        if FLAGS.contains(&name) {
            line.push(word.clone());
            if !word.contains('=') {
                line.extend(rest.next().cloned());
            }
        }
    }
    OnlyGlobal::try_parse_from(line)
        .ok()
        .map(|only| only.global)
}

/// Names of this kind, each with a short description.
pub(super) fn of(kind: Kind, words: &[String]) -> Vec<(String, String)> {
    let contexts = Contexts::of_user();
    if kind == Kind::Context {
        let names = contexts.names().unwrap_or_default().into_iter();
        return names.map(|name| (name, String::new())).collect();
    }
    let Some(global) = global(words) else {
        return Vec::new();
    };
    let Ok(client) = entry::client(&global, &contexts) else {
        return Vec::new();
    };
    let client = client.with_timeout(PATIENCE);
    let namespace = global.namespace().map(str::to_owned);
    let found = entry::block_on(ask(kind, namespace, &client));
    found.ok().and_then(Result::ok).unwrap_or_default()
}

async fn ask(
    kind: Kind,
    namespace: Option<String>,
    client: &Client,
) -> Result<Vec<(String, String)>, ClientError> {
    let is_chosen = namespace.is_some();
    Ok(match kind {
        Kind::Service => {
            let services = client.services(&ServiceQuery::within(namespace)).await?;
            let keys: Vec<&ServiceKey> = services.iter().map(|s| &s.service).collect();
            let each = services.iter().map(|service| {
                let name = match is_chosen {
                    true => service.service.name().to_owned(),
                    false => commands::unique(&service.service, &keys),
                };
                (name, format!("{}/{} ready", service.ready, service.wanted))
            });
            each.collect()
        }
        Kind::Project => {
            let services = client.services(&ServiceQuery::within(namespace)).await?;
            let mut names: Vec<String> = services.into_iter().filter_map(|s| s.project).collect();
            names.sort();
            names.dedup();
            let names = names.into_iter().filter(|name| !name.is_empty());
            names.map(|name| (name, String::new())).collect()
        }
        Kind::Node => {
            let nodes = client.nodes().await?.into_iter();
            let address = |node: &dunlin_api::Node| node.address.map(|a| a.ip().to_string());
            nodes
                .map(|node| (node.name.clone(), address(&node).unwrap_or_default()))
                .collect()
        }
        Kind::Volume => {
            let volumes = client.volumes(&VolumeQuery::default()).await?.into_iter();
            volumes
                .map(|volume| (volume.volume.to_string(), String::new()))
                .collect()
        }
        Kind::Secret | Kind::Config => {
            let kind = match kind {
                Kind::Secret => ItemKind::Secret,
                _ => ItemKind::Config,
            };
            let items = client.items(kind, &ItemQuery::default()).await?.into_iter();
            items
                .map(|item| (item.name.to_string(), String::new()))
                .collect()
        }
        Kind::Namespace => {
            let all = client.namespaces().await?.into_iter();
            all.map(|one| (one.name, String::new())).collect()
        }
        Kind::Context => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_daemon_is_the_one_that_the_line_is_about() {
        let global = |line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            global(&words).unwrap()
        };
        let line = global("logs -f -n shop --context=prod -H unix:///a.sock ");
        assert_eq!(line.namespace(), Some("shop"));
        assert_eq!(line.context(), Some("prod"));
        assert_eq!(line.host(), Some("unix:///a.sock"));
    }
}
