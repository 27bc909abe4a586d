//! A whole file: its name, its namespace, its volumes and its services.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_state::model::{ItemKind, ServiceKey, is_volume_name};
use dunlin_state::model::{Per, Standby};

use super::fault::{ComposeError, Position};
use super::passed::{passed, rename_volumes};
use super::read::View;
use super::report::Report;
use super::services::{active_profiles, services};
use super::source::Source;
use super::support::{TOP, TOP_DUNLIN};
use super::volumes::{Declared, bound, declared, node_names, standby};
use super::{Choice, Context, Project, Scope, Sources, build, items, layers, naming, networks};

/// How the project's name and namespace were determined.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Origin {
    /// The directory of the file. `None` for standard input.
    pub directory: Option<PathBuf>,
    /// Whether the project is named after its directory, because no name was given.
    pub is_of_folder: bool,
    /// Whether the command line or the file names the namespace. Otherwise the project's own namespace is used.
    pub has_namespace: bool,
    /// Docker Compose's name for the project. It differs if the directory name has non-ASCII characters.
    pub docker_name: String,
    /// The name that the file or its folder gives the project, if the command line or a variable gives another.
    pub renamed_from: Option<String>,
    /// Services of the file that are not deployed, for example because their profiles are not active.
    pub left_out: Vec<ServiceKey>,
    /// The profiles of the services that are not active.
    pub profiles: BTreeMap<ServiceKey, Vec<String>>,
    pub active_profiles: BTreeSet<String>,
    /// Whether the project was read from Kubernetes' manifests.
    pub is_manifests: bool,
    /// Whether the manifests have a PersistentVolume, which other projects of the namespace may claim.
    pub has_persistent_volumes: bool,
    /// The volumes of the manifests' claims and claim templates, and whether each must outlive the project.
    pub claims: BTreeMap<String, bool>,
    /// The workloads that the project's stored objects describe.
    pub stored: BTreeSet<ServiceKey>,
    /// The workloads that only the stored objects describe, and whether the given objects change them.
    pub carried: BTreeMap<ServiceKey, bool>,
    /// The stored objects that the given files lack, as `KIND/NAME`.
    pub staying: Vec<String>,
    /// The carried workloads whose own objects were applied concurrently, so that their services may have other programs.
    pub reapplied: BTreeSet<ServiceKey>,
    /// The state of the stored objects that were merged into the project. The deploy is refused if it has changed.
    pub basis: Option<String>,
    /// The standby copies that the top of the file asks for.
    pub standby: Option<Standby>,
    /// The home that the top of the file names.
    pub home: Option<PathBuf>,
    /// The sources of bind mounts that the files give as relative paths, resolved against `directory`.
    pub relative: BTreeSet<String>,
    /// The places of variables that are not set.
    pub gaps: Vec<super::Gap>,
}

/// Reads a Compose file, or finds all its faults.
pub fn parse(text: &str, context: &Context<'_>) -> Result<Project, Vec<ComposeError>> {
    parse_merged(text, &[], context, None)
}

/// Like [`parse`], but merges further files into the first, and ignores faults in services that are not chosen. Those
/// services are still included in the project, as far as they can be read.
pub(super) fn parse_merged(
    text: &str,
    overrides: &[PathBuf],
    context: &Context<'_>,
    choice: Option<&Choice>,
) -> Result<Project, Vec<ComposeError>> {
    // The parser counts columns without a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let source = Source::new(context.file, text);
    let mut report = Report::new(&source);
    report.guard = Some(context.files);
    let named = naming::find(text, overrides, context);
    let own = naming::own(text, overrides, context).name;
    let variables = named.among(context.variables);
    let context = Context {
        variables: &variables,
        ..*context
    };
    if let Some(choice) = choice {
        // The dependencies of the chosen services are only known after reading the whole file.
        let mut unheard = Report::new(&source);
        let whole = read(text, overrides, (&context, named.clone()), &mut unheard);
        if let Some(whole) = whole {
            report.look_at(choice.focus(&whole));
        }
    }
    let mut project = read(text, overrides, (&context, named), &mut report);
    if let Some(project) = &mut project {
        project.origin.renamed_from = Some(own).filter(|own| *own != project.name);
    }
    let warnings = report.finish()?;
    Ok(Project {
        warnings,
        ..project.unwrap_or_else(unreadable)
    })
}

/// A placeholder for a file that could not be read. The caller gets the faults instead.
pub(super) fn unreadable() -> Project {
    Project {
        name: String::new(),
        namespace: String::new(),
        origin: Origin::default(),
        services: Vec::new(),
        items: Vec::new(),
        passed: serde_json::Value::Null,
        bound_volumes: BTreeMap::new(),
        warnings: Vec::new(),
        sources: Sources::default(),
    }
}

fn read(
    text: &str,
    overrides: &[PathBuf],
    (context, named): (&Context<'_>, naming::Named),
    report: &mut Report,
) -> Option<Project> {
    let root = layers::load_merged(text, overrides, context, report)?;
    let root = View::root(&root);
    let mut top = Top::default();
    for (key, field) in report.section(&root, &TOP) {
        top.field(report, key, field);
    }
    let passed = passed(root.node, context.directory);
    let mut project = top.project(report, context, named, passed);
    project.origin.gaps = super::gaps::find(&root, report, context.variables);
    Some(project)
}

#[derive(Default)]
struct Top<'n> {
    namespace: Option<String>,
    apart: bool,
    home: Option<PathBuf>,
    backup_before_update: bool,
    protects: Option<bool>,
    per: Option<Per>,
    standby: Option<Standby>,
    services: Option<View<'n>>,
    volumes: Option<View<'n>>,
    networks: Option<View<'n>>,
    secrets: Option<View<'n>>,
    configs: Option<View<'n>>,
}

impl Origin {
    fn of(context: &Context<'_>, name: &str, is_of_folder: bool) -> Self {
        Self {
            directory: context.directory.map(Path::to_path_buf),
            is_of_folder,
            docker_name: match is_of_folder {
                true => naming::of_docker(context),
                false => name.to_owned(),
            },
            active_profiles: active_profiles(context.variables),
            ..Self::default()
        }
    }
}

impl<'n> Top<'n> {
    fn field(&mut self, report: &mut Report, key: &str, field: View<'n>) {
        match key {
            // The name was determined before the rest of the file was read.
            "name" => drop(report.parsed(&field, naming::checked)),
            "services" => self.services = Some(field),
            "volumes" => self.volumes = Some(field),
            "networks" => self.networks = Some(field),
            "secrets" => self.secrets = Some(field),
            "configs" => self.configs = Some(field),
            "x-dunlin" => {
                for (key, field) in report.section(&field, &TOP_DUNLIN) {
                    match key {
                        "namespace" => self.namespace = report.parsed(&field, checked_namespace),
                        "backup_before_update" => {
                            self.backup_before_update = report.flag(&field) == Some(true)
                        }
                        "home" => self.home = report.parsed(&field, home),
                        "per" => self.per = report.parsed(&field, per),
                        "protect" => self.protects = report.flag(&field),
                        "standby" => self.standby = Some(standby(report, &field)),
                        "together" => self.apart = report.flag(&field) == Some(false),
                        _ => report.unhandled(&field),
                    }
                }
            }
            _ => report.unhandled(&field),
        }
    }

    /// The namespace that the command line or the file names.
    fn namespace(&self, report: &mut Report, context: &Context<'_>) -> Option<String> {
        let Some(given) = context.namespace else {
            return self.namespace.clone();
        };
        match checked_namespace(given) {
            Ok(namespace) => Some(namespace),
            Err(message) => {
                report.error(Position::default(), "", message);
                None
            }
        }
    }

    fn project(
        self,
        report: &mut Report,
        context: &Context<'_>,
        named: naming::Named,
        mut passed: serde_json::Value,
    ) -> Project {
        let naming::Named { name, is_of_folder } = named;
        check_name(report, &name);
        let namespace = self.namespace(report, context);
        let origin = Origin {
            has_namespace: namespace.is_some(),
            home: self.home.clone(),
            standby: self.standby,
            ..Origin::of(context, &name, is_of_folder)
        };
        let namespace = namespace.unwrap_or_else(|| ServiceKey::namespace_of(&name));
        let volumes = match &self.volumes {
            Some(view) if !view.is_null() => declared(report, context, &name, view),
            Some(_) | None => Declared::new(),
        };
        rename_volumes(&mut passed, &node_names(&volumes));
        let bound_volumes = bound(&volumes);
        let networks = match &self.networks {
            Some(view) if !view.is_null() => networks::declared(report, view),
            Some(_) | None => networks::Declared::new(),
        };
        let mut items = Vec::new();
        let mut declare = |report: &mut Report, kind, view: &Option<View<'_>>| match view {
            Some(view) if !view.is_null() => {
                items::declared(report, context, &namespace, kind, view, &mut items)
            }
            Some(_) | None => items::Declared::new(),
        };
        let secrets = declare(report, ItemKind::Secret, &self.secrets);
        let configs = declare(report, ItemKind::Config, &self.configs);
        let secret_sources = self.secrets.iter();
        let secret_sources = secret_sources.flat_map(|view| build::sources(context, view));
        let scope = Scope {
            variables: context.variables,
            directory: context.directory,
            files: context.files,
            volumes,
            networks,
            secrets,
            secret_sources: secret_sources.collect(),
            configs,
            profiles: origin.active_profiles.clone(),
            apart: self.apart,
            per: self.per,
            standby: self.standby,
            backup_before_update: self.backup_before_update,
            protects: self.protects,
        };
        let (services, profiles) = match &self.services {
            Some(view) => services(report, &scope, &namespace, view),
            None => {
                report.error(Position::default(), "", "the file has no 'services'");
                (Vec::new(), BTreeMap::new())
            }
        };
        Project {
            name,
            namespace,
            origin: Origin {
                left_out: profiles.keys().cloned().collect(),
                relative: std::mem::take(&mut report.relative),
                profiles,
                ..origin
            },
            services,
            items,
            passed,
            bound_volumes,
            warnings: Vec::new(),
            sources: Sources::default(),
        }
    }
}

/// Reads the top level's `x-dunlin` into services that a reader of another format has made.
pub(super) fn extend<'s>(
    report: &mut Report,
    view: View<'_>,
    services: impl Iterator<Item = &'s mut super::ProjectService>,
) {
    let mut top = Top {
        apart: true,
        ..Top::default()
    };
    top.field(report, "x-dunlin", view.clone());
    if top.namespace.is_some() {
        let hint = "write metadata.namespace, or deploy with `-n`";
        report.fault_hint(&view, "the namespace cannot be set here", hint);
    }
    if top.home.is_some() {
        report.fault(&view, "manifests have no relative paths, and so no home");
    }
    if top.standby.is_some() {
        let hint = "write it into the annotation of each claim";
        report.fault_hint(&view, "standby copies cannot be set here", hint);
    }
    for policy in services.map(|service| &mut service.spec.policy) {
        policy.per = top.per.or(policy.per);
        policy.backup_before_update |= top.backup_before_update;
        policy.protects = top.protects.or(policy.protects);
        policy.apart &= top.apart;
    }
}

fn check_name(report: &mut Report, name: &str) {
    if !is_volume_name(name) {
        let text = format!("'{name}' is not a project name: use a-z, 0-9, '_' and '-'");
        report.error(Position::default(), "", text);
    }
}

fn checked_namespace(text: &str) -> Result<String, String> {
    // Only the namespace is checked here. Service names are checked where they are read.
    match ServiceKey::new(text, "any") {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn home(text: &str) -> Result<PathBuf, String> {
    if text.starts_with('/') {
        Ok(super::volumes::normal(Path::new(text)).into())
    } else {
        Err("expected an absolute path, so that all checkouts mean the same directory".to_owned())
    }
}

fn per(text: &str) -> Result<Per, String> {
    match text {
        "site" | "zone" => Ok(Per::Site),
        "node" => Ok(Per::Node),
        _ => Err("expected 'site' or 'node'".to_owned()),
    }
}
