//! `volumes`, of services and at the top level.

mod backup;
mod paths;

use std::collections::BTreeMap;

use dunlin_state::model::{
    BackupPolicy, Failover, Mode, ServiceSpec, Standby, VolumeDriver, VolumeMount, VolumeScope,
    is_volume_name,
};

pub(super) use self::backup::assign_commands;
use self::backup::{Backup, backup};
pub use self::paths::normal;
use self::paths::{host_path, is_path};
use super::deploy::labels;
use super::read::View;
use super::report::Report;
use super::suggest::closest;
use super::support::{BIND_DUNLIN, STANDBY, TOP_VOLUME, VOLUME, VOLUME_DUNLIN};
use super::{Context, Scope};
use crate::units::{bytes, duration_ms};

/// Short-syntax options that control how the engine treats a mount. The relevant ones are read as container options.
const OPTIONS_OF_ENGINE: &[&str] = &[
    "z",
    "Z",
    "cached",
    "delegated",
    "consistent",
    "nocopy",
    "private",
    "rprivate",
    "slave",
    "rslave",
    "shared",
    "rshared",
];

/// Characters trimmed where a template is removed from a volume's name.
const SEPARATORS: &[char] = &['-', '_', '.'];

const MAX_MOUNTS: usize = 128;

/// Declared volumes, by their keys in the file.
pub(super) type Declared = BTreeMap<String, Volume>;

#[derive(Debug, Clone, Default)]
pub(super) struct Volume {
    /// The volume's name on the nodes.
    name: String,
    scope: VolumeScope,
    allow_empty: bool,
    standby: Option<Standby>,
    driver: Option<VolumeDriver>,
    backup: Option<Backup>,
    /// The declaration as written, if the volume is a host path.
    bound: Option<BoundVolume>,
}

/// A named volume that is a bind mount because of its driver options.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BoundVolume {
    pub name: String,
    pub options: BTreeMap<String, String>,
}

/// Maps each volume's key in the file to its name on the nodes.
pub(super) fn node_names(declared: &Declared) -> BTreeMap<String, String> {
    let names = declared.iter();
    names
        .map(|(key, volume)| (key.clone(), volume.name.clone()))
        .collect()
}

/// The volumes that are host paths, keyed by path.
pub(super) fn bound(declared: &Declared) -> BTreeMap<String, BoundVolume> {
    let volumes = declared.values();
    let bound = volumes.filter_map(|volume| Some((volume.name.clone(), volume.bound.clone()?)));
    bound.collect()
}

const SCOPES: &[(&str, VolumeScope)] = &[
    ("node", VolumeScope::Node),
    ("replica", VolumeScope::Replica),
];

pub(super) fn declared(
    report: &mut Report,
    context: &Context<'_>,
    project: &str,
    view: &View<'_>,
) -> Declared {
    let mut declared = Declared::new();
    for (key, field) in report.mapping(view) {
        if key.starts_with("x-") {
            continue;
        }
        if let Err(message) = volume_name(key) {
            report.error(field.key_at, &field.path, message);
            continue;
        }
        let mut volume = Volume::default();
        let name = describe(report, context, &field, key, &mut volume);
        let usual = format!("{project}_{key}");
        if let Some(bound) = volume.bound.as_mut().filter(|bound| bound.name.is_empty()) {
            usual.clone_into(&mut bound.name);
        }
        volume.name = name.unwrap_or(usual);
        declared.insert(key.to_owned(), volume);
    }
    declared
}

/// Reads a volume's declaration. Returns the name that it gives, if any.
fn describe(
    report: &mut Report,
    context: &Context<'_>,
    view: &View<'_>,
    key: &str,
    volume: &mut Volume,
) -> Option<String> {
    if view.is_null() {
        return None;
    }
    let mut name = None;
    let (mut old_name, mut device) = (None, None);
    let mut driver = VolumeDriver::default();
    let mut external = false;
    for (field, value) in report.section(view, &TOP_VOLUME) {
        match field {
            "name" => {
                name = report.parsed_given(&value, |text| {
                    let (text, of_replica) = without_templates(text);
                    if of_replica {
                        volume.scope = VolumeScope::Replica;
                    }
                    volume_name(&text)
                });
            }
            "external" => {
                external = report.external(&value);
                old_name = report.external_name(&value);
            }
            "driver_opts" if value.is_null() => {}
            "driver_opts" => {
                driver.options = labels(report, &value);
                device = device_of(report, context, &value, &mut driver.options);
            }
            "driver" => {
                let named = report.given(&value).filter(|driver| *driver != "local");
                driver.driver = named.unwrap_or_default().to_owned();
            }
            "x-dunlin" => describe_own(report, &value, volume),
            _ => report.unhandled(&value),
        }
    }
    if device.is_some() {
        volume.bound = Some(BoundVolume {
            name: name.clone().unwrap_or_default(),
            options: driver.options,
        });
    } else if !external && driver != VolumeDriver::default() {
        if volume.backup.is_some() || volume.standby.is_some() {
            let text = "a driver keeps this volume's data, so Dunlin can make no backup or standby copy of it";
            let hint = "remove 'backup' and 'standby', and protect the data in its storage";
            report.fault_hint(view, text, hint);
        }
        // Any node can create the volume, and its data is stored elsewhere.
        volume.allow_empty = true;
        volume.driver = Some(driver);
    }
    let named = device.or(name).or(old_name);
    named.or_else(|| external.then(|| key.to_owned()))
}

/// Strips Swarm templates from a name. Also returns whether the templates give each replica its own volume.
fn without_templates(text: &str) -> (String, bool) {
    let mut name = String::new();
    let (mut rest, mut of_replica) = (text, false);
    while let Some((before, (template, after))) = rest
        .split_once("{{")
        .and_then(|(before, template)| Some((before, template.split_once("}}")?)))
    {
        of_replica |= template.trim().starts_with(".Task.");
        name.push_str(before.trim_end_matches(SEPARATORS));
        rest = after;
    }
    name.push_str(rest);
    let name = name.trim_matches(SEPARATORS).to_owned();
    match text.contains("{{") {
        true if name.is_empty() => ("volume".to_owned(), of_replica),
        true => (name, of_replica),
        false => (text.to_owned(), false),
    }
}

/// The path that the engine's own driver would mount for `{type: none, o: bind, device: PATH}`, which
/// makes the volume a bind mount.
fn device_of(
    report: &mut Report,
    context: &Context<'_>,
    view: &View<'_>,
    options: &mut BTreeMap<String, String>,
) -> Option<String> {
    let mut flags = options.get("o")?.split(',');
    let binds = flags.any(|flag| matches!(flag, "bind" | "rbind"));
    let device = options
        .get_mut("device")
        .filter(|device| binds && !device.is_empty())?;
    let path = host_path(report, (context.directory, context.variables), view, device)?;
    // The engine would look for a relative path in its own directory.
    if !device.starts_with('/') {
        device.clone_from(&path);
    }
    Some(path)
}

/// The driver settings of the mounted volumes that the engine creates.
pub(super) fn drivers(scope: &Scope<'_>, mounts: &[VolumeMount]) -> BTreeMap<String, VolumeDriver> {
    let used = |name: &str| mounts.iter().any(|mount| mount.source == name);
    let made = scope.volumes.values().filter(|volume| used(&volume.name));
    made.filter_map(|volume| Some((volume.name.clone(), volume.driver.clone()?)))
        .collect()
}

/// The keys of a volume's `x-dunlin`, for the readers of other formats.
pub struct VolumeKeys {
    pub backup: Option<BackupPolicy>,
    /// The service that runs the commands of the backup.
    pub service: Option<String>,
    pub standby: Option<Standby>,
    pub allow_empty: bool,
}

pub(super) fn keys(report: &mut Report, view: &View<'_>) -> VolumeKeys {
    let mut volume = Volume::default();
    describe_own(report, view, &mut volume);
    let (backup, service) = volume.backup.map(|one| (one.policy, one.service)).unzip();
    VolumeKeys {
        backup,
        service: service.flatten(),
        standby: volume.standby,
        allow_empty: volume.allow_empty,
    }
}

fn describe_own(report: &mut Report, view: &View<'_>, volume: &mut Volume) {
    for (key, field) in report.section(view, &VOLUME_DUNLIN) {
        match key {
            "scope" => volume.scope = report.choice(&field, SCOPES).unwrap_or_default(),
            "allow_empty" => volume.allow_empty = report.flag(&field).unwrap_or(false),
            "backup" => volume.backup = Some(backup(report, &field)),
            "standby" => volume.standby = Some(standby(report, &field)),
            _ => report.unhandled(&field),
        }
    }
}

/// The backup policies of the mounted volumes, keyed by name.
pub(super) fn backups(scope: &Scope<'_>, mounts: &[VolumeMount]) -> BTreeMap<String, BackupPolicy> {
    let used = |name: &str| mounts.iter().any(|mount| mount.source == name);
    let saved = scope.volumes.values().filter(|volume| used(&volume.name));
    saved
        .filter_map(|volume| Some((volume.name.clone(), volume.backup.as_ref()?.policy.clone())))
        .collect()
}

const FAILOVERS: &[(&str, Failover)] = &[
    ("ask", Failover::Ask),
    ("auto", Failover::Auto),
    ("never", Failover::Never),
];

pub(super) fn standby(report: &mut Report, view: &View<'_>) -> Standby {
    let mut standby = Standby::default();
    for (key, field) in report.section(view, &STANDBY) {
        match key {
            "copies" => {
                let copies = report.parsed(&field, copies);
                standby.copies = copies.unwrap_or(standby.copies);
            }
            "every" => {
                if let Some(every) = report.parsed(&field, every) {
                    standby.set_every(every);
                }
            }
            "track_blocks" => standby.track_blocks = report.flag(&field).unwrap_or(false),
            "max_age" => standby.max_age_ms = report.parsed(&field, every),
            "alone" => standby.alone = report.flag(&field).unwrap_or(false),
            "limit" => standby.limit = report.parsed(&field, limit),
            "failover" => {
                standby.failover = report.choice(&field, FAILOVERS).unwrap_or_default();
            }
            _ => report.unhandled(&field),
        }
    }
    standby
}

fn copies(text: &str) -> Result<u32, String> {
    let copies = text.parse().ok();
    let copies = copies.filter(|copies| *copies <= Standby::MAX_COPIES);
    copies.ok_or_else(|| {
        format!(
            "'{text}' is not a number of copies from 0 to {}",
            Standby::MAX_COPIES
        )
    })
}

fn limit(text: &str) -> Result<u64, String> {
    match bytes(text)? {
        limit if limit >= Standby::LEAST_LIMIT => Ok(limit),
        _ => Err(format!(
            "'{text}' per second is too little; use 64k or more"
        )),
    }
}

fn every(text: &str) -> Result<u64, String> {
    match duration_ms(text)? {
        every if Standby::EVERY_MS.contains(&every) => Ok(every),
        _ => Err(format!("'{text}' is too short or too long; use 5s to 7d")),
    }
}

/// The standby settings of the mounted volumes, keyed by name.
pub(super) fn standbys(scope: &Scope<'_>, mounts: &[VolumeMount]) -> BTreeMap<String, Standby> {
    let used = |name: &str| mounts.iter().any(|mount| mount.source == name);
    let copied = scope.volumes.values().filter(|volume| used(&volume.name));
    copied
        .filter_map(|volume| Some((volume.name.clone(), volume.standby?)))
        .collect()
}

/// Gives the project's setting to the volumes that have none. Members of a quorum copy their data themselves.
pub(super) fn add_standbys(spec: &mut ServiceSpec, standby: Standby) {
    if spec.mode == Mode::Global || spec.policy.quorum.is_some() {
        return;
    }
    let needed = spec
        .volumes
        .iter()
        .filter(|m| !m.kind().is_bind() && !m.allow_empty);
    for mount in needed {
        spec.policy
            .standby
            .entry(mount.source.clone())
            .or_insert(standby);
    }
}

pub(super) fn mounts(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Vec<VolumeMount> {
    let mut mounts: Vec<VolumeMount> = Vec::new();
    for item in report.list(view) {
        let mount = if item.is_map() {
            long(report, scope, &item)
        } else {
            short(report, scope, &item)
        };
        let Some(mount) = mount else {
            continue;
        };
        // As in Compose, the later mount wins, so that a second file can override the first.
        mounts.retain(|m| m.target != mount.target);
        if mounts.len() == MAX_MOUNTS {
            report.fault(&item, format!("a service has at most {MAX_MOUNTS} volumes"));
            break;
        } else {
            mounts.push(mount);
        }
    }
    mounts
}

/// `[SOURCE:]TARGET[:OPTIONS]`
fn short(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Option<VolumeMount> {
    let text = report.line(view)?;
    let mut parts = text.splitn(3, ':');
    let first = parts.next().unwrap_or_default();
    let Some(target) = parts.next() else {
        let target = target_path(report, view, first)?;
        return Some(VolumeMount::anonymous(&target));
    };
    let mut read_only = false;
    for option in parts.next().into_iter().flat_map(|o| o.split(',')) {
        match option {
            "ro" => read_only = true,
            "rw" => read_only = false,
            other if OPTIONS_OF_ENGINE.contains(&other) => {}
            other => {
                let text = format!("the volume option '{other}' is unknown and was ignored");
                report.warn(view.at(), &view.path, text);
            }
        }
    }
    let volume = if is_path(first) {
        bind(report, scope, view, first)
    } else {
        volume(report, scope, view, first)
    }?;
    let target = target_path(report, view, target)?;
    Some(volume.mounted(target, read_only))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Volume,
    Bind,
    Tmpfs,
}

const KINDS: &[(&str, Kind)] = &[
    ("volume", Kind::Volume),
    ("bind", Kind::Bind),
    ("tmpfs", Kind::Tmpfs),
];

fn long(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Option<VolumeMount> {
    let mut kind = None;
    let mut typed = false;
    let (mut source, mut target) = (None, None);
    let (mut read_only, mut shared) = (false, None);
    for (key, field) in report.section(view, &VOLUME) {
        match key {
            "type" => {
                typed = true;
                kind = report.choice(&field, KINDS);
            }
            "source" => source = report.line(&field).map(|text| (text, field)),
            "target" => target = report.line(&field).map(|text| (text, field)),
            "read_only" => read_only = report.flag(&field).unwrap_or(false),
            "x-dunlin" => shared = is_shared(report, &field).map(|shared| (shared, field)),
            // These are read with the container options.
            "bind" | "volume" | "tmpfs" => {}
            _ => report.unhandled(&field),
        }
    }
    if !typed {
        let hint = "write 'type: volume' or 'type: bind'";
        report.error_hint(view.node.at, &view.path, "this volume has no type", hint);
    }
    let kind = kind?;
    if let Some((_, field)) = shared.as_ref().filter(|_| kind != Kind::Bind) {
        let hint = "named volumes have an 'x-dunlin' of their own at the top level of the file";
        report.fault_hint(field, "only a bind mount can be 'shared'", hint);
    }
    let source = match (kind, source) {
        // `tmpfs` mounts are part of the container options.
        (Kind::Tmpfs, _) => return None,
        (Kind::Volume, None) => Some(None),
        (Kind::Bind, None) => {
            let text = "this bind mount has no source";
            report.error(view.node.at, &view.path, text);
            return None;
        }
        (Kind::Volume, Some((name, field))) => volume(report, scope, &field, name).map(Some),
        (Kind::Bind, Some((path, field))) => bind(report, scope, &field, path).map(Some),
    };
    let Some((target, field)) = target else {
        report.error(view.node.at, &view.path, "this volume has no target");
        return None;
    };
    let target = target_path(report, &field, target)?;
    let mount = match source? {
        Some(volume) => volume.mounted(target, read_only),
        None => VolumeMount {
            read_only,
            ..VolumeMount::anonymous(&target)
        },
    };
    Some(VolumeMount {
        allow_empty: mount.allow_empty || shared.is_some_and(|(shared, _)| shared),
        ..mount
    })
}

/// Whether the files of a bind mount are the same on every node.
fn is_shared(report: &mut Report, view: &View<'_>) -> Option<bool> {
    let mut shared = None;
    for (key, field) in report.section(view, &BIND_DUNLIN) {
        match key {
            "shared" => shared = report.flag(&field),
            _ => report.unhandled(&field),
        }
    }
    shared
}

fn target_path(report: &mut Report, view: &View<'_>, target: &str) -> Option<String> {
    if target.starts_with('/') {
        return Some(target.to_owned());
    }
    let text = format!("the place '{target}' in the container is not an absolute path");
    report.fault(view, text);
    None
}

impl Volume {
    fn mounted(self, target: String, read_only: bool) -> VolumeMount {
        VolumeMount {
            source: self.name,
            target,
            read_only,
            scope: self.scope,
            allow_empty: self.allow_empty,
            part_of: None,
        }
    }
}

fn volume(report: &mut Report, scope: &Scope<'_>, view: &View<'_>, name: &str) -> Option<Volume> {
    if let Some(real) = scope.volumes.get(name) {
        return Some(real.clone());
    }
    let text = format!("the volume '{name}' is not declared");
    let hint = match closest(name, scope.volumes.keys().map(String::as_str)) {
        Some(near) => format!("did you mean '{near}'?"),
        None => format!("add '{name}:' under 'volumes:' at the top level of the file"),
    };
    report.fault_hint(view, text, hint);
    None
}

fn bind(report: &mut Report, scope: &Scope<'_>, view: &View<'_>, path: &str) -> Option<Volume> {
    Some(Volume {
        name: host_path(report, (scope.directory, scope.variables), view, path)?,
        ..Volume::default()
    })
}

/// Checks a volume's name as Docker does.
fn volume_name(name: &str) -> Result<String, String> {
    if is_volume_name(name) {
        Ok(name.to_owned())
    } else {
        Err(format!(
            "'{}' is not a volume name: use up to 128 of a-z, A-Z, 0-9, '_', '.' and '-'",
            name.chars().take(64).collect::<String>()
        ))
    }
}
