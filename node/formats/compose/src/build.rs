//! `build`: how the image of a service is built.

use std::collections::BTreeMap;
use std::path::Path;

use dunlin_state::model::Ulimit;

use super::container::{extra_hosts, ulimits};
use super::deploy::labels;
use super::read::View;
use super::report::Report;
use super::support::BUILD;
use super::{Context, Scope};
use crate::units::bytes;

/// Prefix of a build context that is the image of another service.
pub const SERVICE: &str = "service:";

/// Keys that hold lists of strings. The `docker` command takes each string as a separate option.
const LISTS: &[&str] = &[
    "cache_from",
    "cache_to",
    "entitlements",
    "no_cache_filter",
    "platforms",
    "ssh",
    "tags",
];

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Build {
    /// The context directory, or a URL from which the engine fetches the context.
    pub context: String,
    /// Path of the Dockerfile in the build context; `Dockerfile` when absent.
    pub dockerfile: Option<String>,
    pub dockerfile_inline: Option<String>,
    pub target: Option<String>,
    /// Build arguments. An argument without a value takes its value from the environment.
    pub args: BTreeMap<String, Option<String>>,
    pub labels: BTreeMap<String, String>,
    /// Network of the build's `RUN` instructions.
    pub network: Option<String>,
    /// The values of the keys that hold lists of strings: `cache_from`, `tags` and others.
    pub lists: BTreeMap<&'static str, Vec<String>>,
    pub secrets: Vec<BuildSecret>,
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Further `/etc/hosts` entries during the build, as `name:address`.
    pub extra_hosts: Vec<String>,
    /// Additional directories and images, keyed by the names that the Dockerfile uses for them.
    pub additional_contexts: BTreeMap<String, String>,
    /// Bytes of shared memory during the build.
    pub shm_size: Option<u64>,
    pub no_cache: bool,
    pub pull: bool,
    /// The provenance attestation: `true`, `false`, or its settings.
    pub provenance: Option<String>,
    pub sbom: Option<String>,
}

/// A secret that the Dockerfile's instructions can read during the build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuildSecret {
    /// The secret's name in the Compose file.
    pub source: String,
    /// The secret's name in the Dockerfile, if it differs from `source`.
    pub target: Option<String>,
    /// `src=FILE` or `env=VARIABLE`.
    pub place: String,
}

/// Reads `build`: a directory, or a mapping with further settings.
pub(super) fn build(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Option<Build> {
    if !view.is_map() {
        let context = place(scope, report.given(view).unwrap_or("."));
        return Some(Build {
            context,
            ..Build::default()
        });
    }
    let mut build = Build {
        context: place(scope, "."),
        ..Build::default()
    };
    for (key, field) in report.section(view, &BUILD) {
        match key {
            "context" => build.context = place(scope, report.given(&field).unwrap_or(".")),
            "dockerfile" => build.dockerfile = report.given(&field).map(str::to_owned),
            "dockerfile_inline" => {
                build.dockerfile_inline = report.text(&field).map(str::to_owned);
            }
            "target" => build.target = report.given(&field).map(str::to_owned),
            "args" => {
                let args = report.assignments(&field).into_iter();
                let known = |name: &String| scope.variables.get(name).cloned();
                let args = args.map(|(name, value, _)| {
                    let value = value.or_else(|| known(&name));
                    (name, value)
                });
                build.args = args.collect();
            }
            "labels" => build.labels = labels(report, &field),
            "network" => build.network = report.given(&field).map(str::to_owned),
            "extra_hosts" => build.extra_hosts = extra_hosts(report, &field),
            "additional_contexts" => {
                let contexts = labels(report, &field).into_iter();
                build.additional_contexts = contexts
                    .map(|(name, text)| (name, place(scope, &text)))
                    .collect();
            }
            "shm_size" => build.shm_size = report.parsed(&field, bytes),
            "no_cache" => build.no_cache = report.flag(&field).unwrap_or(false),
            "pull" => build.pull = report.flag(&field).unwrap_or(false),
            "provenance" => build.provenance = report.given(&field).map(str::to_owned),
            "sbom" => build.sbom = report.given(&field).map(str::to_owned),
            "secrets" => build.secrets = secrets(report, scope, &field),
            "ulimits" => build.ulimits = ulimits(report, &field),
            _ => match LISTS.iter().find(|list| **list == key) {
                Some(list) => drop(build.lists.insert(list, report.texts(&field))),
                None => report.unhandled(&field),
            },
        }
    }
    Some(build)
}

/// Returns the source (file or variable) of each secret of a Compose file. External secrets have no source here.
pub(super) fn sources(context: &Context<'_>, secrets: &View<'_>) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (name, secret) in secrets.pairs() {
        for (key, field) in secret.pairs() {
            let place = match (key, field.as_text()) {
                ("environment", Some(variable)) => format!("env={variable}"),
                ("file", Some(file)) => {
                    let directory = context.directory.unwrap_or(Path::new("/"));
                    format!("src={}", directory.join(file).display())
                }
                _ => continue,
            };
            found.push((name.to_owned(), place));
        }
    }
    found
}

fn secrets(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Vec<BuildSecret> {
    let mut secrets = Vec::new();
    for item in report.list(view) {
        let (mut source, mut target) = (item.as_text(), None);
        for (key, field) in item.pairs() {
            match key {
                "source" => source = field.as_text(),
                "target" => target = field.as_text(),
                // The user that runs the instructions can read the secrets in any case.
                _ => {}
            }
        }
        let source = source.unwrap_or_default();
        match scope.secret_sources.get(source) {
            Some(place) => secrets.push(BuildSecret {
                source: source.to_owned(),
                target: target.map(str::to_owned),
                place: place.clone(),
            }),
            None => {
                let text = format!("no secret '{source}' of the file has its content here");
                let hint =
                    "declare it under 'secrets:' at the top level, with 'file:' or 'environment:'";
                report.fault_hint(&item, text, hint);
            }
        }
    }
    secrets
}

/// Makes a directory path absolute. URLs and image names stay unchanged.
fn place(scope: &Scope<'_>, text: &str) -> String {
    let is_address = text.contains("://") || text.starts_with("git@") || text.starts_with(SERVICE);
    match scope.directory {
        Some(directory) if !is_address => {
            let mut out = std::path::PathBuf::new();
            for part in directory.join(Path::new(text)).components() {
                match part {
                    std::path::Component::CurDir => {}
                    std::path::Component::ParentDir => drop(out.pop()),
                    other => out.push(other),
                }
            }
            out.display().to_string()
        }
        Some(_) | None => text.to_owned(),
    }
}
