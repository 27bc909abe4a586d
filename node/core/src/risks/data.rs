//! Data that a service would leave behind, or no longer protect.

use std::path::Path;

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    Cause, DockerRecord, HeldVolume, MountKind, Policy, Risk, RiskKind, ServiceKey, ServiceSpec,
    VolumeId, VolumeMount, VolumeScope,
};

use super::{Change, Comparison, Named};

/// A mount with all that decides which data it shows.
struct Mounted<'a> {
    service: &'a ServiceKey,
    spec: &'a ServiceSpec,
    mount: &'a VolumeMount,
    stored: &'a [HeldVolume],
}

impl<'a> Mounted<'a> {
    fn all((service, spec): Named<'a>, stored: &'a [HeldVolume]) -> impl Iterator<Item = Self> {
        spec.volumes.iter().map(move |mount| Self {
            service,
            spec,
            mount,
            stored,
        })
    }

    fn place(&self) -> (&str, &str) {
        match self.mount.kind().is_bind() {
            true => ("", &self.mount.source),
            false => ServiceKey::place_of(self.service.namespace(), &self.mount.source),
        }
    }

    fn target(&self) -> &str {
        self.mount.target.trim_end_matches('/')
    }

    fn subpath(&self) -> &str {
        let options = self
            .spec
            .container
            .as_ref()
            .and_then(|all| all.mounts.get(&self.mount.target));
        options.map_or("", |options| options.subpath.trim_matches('/'))
    }

    fn held(&self) -> Option<&HeldVolume> {
        self.stored.iter().find(|HeldVolume { volume, .. }| {
            let is_own = match volume.replica() {
                Some((owner, _)) => {
                    self.mount.scope == VolumeScope::Replica && owner == self.service.name()
                }
                None => {
                    self.mount.scope == VolumeScope::Node
                        || self.spec.mode == dunlin_state::model::Mode::Global
                }
            };
            is_own && (volume.namespace(), volume.name()) == self.place()
        })
    }

    /// The container engine's volume in which the data is.
    fn in_engine(&self) -> Option<&str> {
        match self.spec.driver_of(self.mount) {
            Some(_) => self.mount.source.strip_prefix(DockerRecord::OF_ENGINE),
            None => self
                .held()?
                .lineage
                .as_ref()
                .filter(|line| line.cause == Cause::Adopt)
                .map(|_| self.place().1),
        }
    }

    fn is_same(&self, other: &Mounted<'_>) -> bool {
        let [own, theirs] = [self, other].map(|one| {
            (
                one.place(),
                one.mount.scope,
                // A plugin gets a new volume when its settings change.
                one.spec
                    .driver_of(one.mount)
                    .map(|driver| driver.is_plugin().then_some(driver)),
            )
        });
        let is_one_volume = own == theirs
            || self
                .in_engine()
                .is_some_and(|name| other.in_engine() == Some(name));
        is_one_volume && self.subpath() == other.subpath()
    }

    /// Whether the service keeps data here. A host's folder may be empty, but that is not known.
    fn has_data(&self) -> bool {
        let mount = self.mount;
        let is_cache = mount.allow_empty
            && mount.kind() != MountKind::Anonymous
            && self.spec.driver_of(mount).is_none();
        !mount.read_only
            && match mount.kind() {
                MountKind::EveryHost => false,
                MountKind::HostVolume | MountKind::HostPath | MountKind::Shared => true,
                // No node knows whether a driver has data.
                MountKind::Named if self.spec.is_left_to_driver(mount) => true,
                MountKind::Named | MountKind::Anonymous => {
                    self.in_engine().is_some() || (!is_cache && self.held().is_some())
                }
            }
    }

    fn is_announced(&self) -> bool {
        self.spec
            .environment
            .values()
            .chain(&self.spec.command)
            .any(|text| text.contains(self.target()))
    }

    fn name(&self) -> String {
        let source = &self.mount.source;
        let whole = match (self.spec.driver_of(self.mount), self.in_engine()) {
            (Some(_), Some(name)) => format!("Docker's volume {name}"),
            (Some(_), None) => format!("a driver's volume {source}"),
            _ if self.mount.kind() == MountKind::Anonymous => "an anonymous volume".to_owned(),
            _ if self.mount.scope == VolumeScope::Replica => {
                format!("{source}@{}", self.service.name())
            }
            _ => source.clone(),
        };
        [&whole, self.subpath()]
            .join("/")
            .trim_end_matches('/')
            .to_owned()
    }
}

/// Whether the service has data, and keeps it with its new specification.
pub(super) fn keeps_data(old: Named<'_>, new: Named<'_>, stored: &[HeldVolume]) -> bool {
    Mounted::all(old, stored)
        .any(|old| old.has_data() && Mounted::all(new, stored).any(|new| new.is_same(&old)))
}

pub(super) fn compare(change: &Change<'_>, old: Named<'_>, stored: &[HeldVolume]) -> Comparison {
    let new = Vec::from_iter(Mounted::all((change.key, &change.new.spec), stored));
    // Only the image may have declared a volume at a place that now gets a mount.
    let added = new
        .iter()
        .filter(|new| Mounted::all(old, stored).all(|old| old.target() != new.target()));
    let implied = Vec::from_iter(added.map(|new| VolumeMount::anonymous(&new.mount.target)));
    let implied = implied.iter().map(|mount| Mounted {
        service: old.0,
        spec: old.1,
        mount,
        stored,
    });
    let mut risks = Vec::new();
    let mut notes = Vec::new();
    for old in Mounted::all(old, stored).chain(implied) {
        risks.extend(fewer_copies(change, &old, &new));
        // A commit does not rely on the reports of other nodes.
        let may_have_data = change.is_unattended
            && old.service == change.key
            && !(old.mount.read_only
                || old.mount.allow_empty
                || old.mount.kind().is_bind()
                || old.mount.kind() == MountKind::Anonymous);
        if old.has_data() || may_have_data {
            risks.extend(unsaved_updates(change, &old));
            risks.extend(new.iter().filter_map(|new| hidden(&old, new)));
            if let Some(risk) = no_volume_any_more(&old, &new) {
                risks.push(risk);
            } else if let Some(departure) = left_behind(change, &old, &new) {
                if departure.is_harmless && !change.is_unattended {
                    notes.push(departure.message);
                } else {
                    let source = &old.mount.source;
                    let fix = how_to_keep(&old, &new);
                    risks.push(Risk::new(
                        RiskKind::OtherData,
                        source,
                        departure.message,
                        fix,
                    ));
                }
            }
        }
    }
    if change.undoes_failure() {
        let undone = risks.extract_if(.., |risk| risk.kind == RiskKind::OtherData);
        notes.extend(undone.map(|risk| risk.message));
    }
    Comparison { risks, notes }
}

/// The anonymous data that a renamed service leaves behind, since such volumes have their service's name.
pub(super) fn of_former_name(
    change: &Change<'_>,
    (old, spec): Named<'_>,
    stored: &[HeldVolume],
) -> Option<Risk> {
    let data_of = |service: &ServiceKey| {
        stored.iter().find(
            |HeldVolume {
                 volume, is_written, ..
             }| {
                *is_written
                    && volume.namespace() == service.namespace()
                    && volume
                        .replica()
                        .is_some_and(|(owner, _)| owner == service.name())
                    && spec.keeps_anonymous(volume)
            },
        )
    };
    let key = change.key;
    let volume = &data_of(old).filter(|_| data_of(key).is_none())?.volume;
    let message = format!("{key} starts empty, and the data of {old} stays behind in {volume}");
    let fix = format!(
        "keep the name {}, or give that data a named volume first",
        old.name()
    );
    Some(Risk::new(RiskKind::OtherData, volume.name(), message, fix))
}

/// Volumes that a new service would get empty, while its namespace has unused data under a name that commands take for
/// the same volume: an import or a restore has come before the first deploy.
pub(super) fn overlooked<'a>(
    change: &Change<'_>,
    stored: impl Fn() -> &'a [HeldVolume],
) -> Vec<Risk> {
    let (key, spec) = (change.key, &*change.new.spec);
    let project = spec.policy.project.as_deref().unwrap_or_default();
    if spec.volumes.is_empty()
        || project.is_empty()
        || ServiceKey::namespace_of(project) != key.namespace()
    {
        return Vec::new();
    }
    let is_unused = |volume: &VolumeId| {
        let mut services = change.after.services.iter();
        !services.any(|(key, service)| volume.is_used_by(key, &service.spec.volumes))
    };
    let empty = Mounted::all((key, spec), stored())
        .filter(|new| !new.mount.allow_empty && new.held().is_none());
    let found = empty.filter_map(|new| {
        let source = &new.mount.source;
        let short = source.strip_prefix(project)?.strip_prefix('_')?;
        let names = [short.to_owned(), format!("{}_{short}", key.namespace())];
        let meant = stored().iter().map(|held| &held.volume).find(|volume| {
            volume.namespace() == key.namespace()
                && names.contains(&volume.local_name())
                && is_unused(volume)
        })?;
        let message = format!(
            "{key} gets the empty volume {source}, while no service uses the data in {meant}"
        );
        let fix = format!(
            "to use that data, write 'name: {}' in the volume {short} of the file",
            meant.name()
        );
        Some(Risk::new(RiskKind::OtherData, source, message, fix))
    });
    found.collect()
}

/// Empty volumes of a new workload that answers under the same name as another, which has data at their targets.
pub(super) fn beside<'a>(change: &Change<'_>, stored: impl Fn() -> &'a [HeldVolume]) -> Vec<Risk> {
    let Some(old) = change.stands_beside() else {
        return Vec::new();
    };
    let stored = stored();
    let empty = Mounted::all((change.key, &change.new.spec), stored).filter(|new| {
        new.mount.kind() == MountKind::Named && !new.mount.allow_empty && new.held().is_none()
    });
    let risks = empty.filter_map(|new| {
        let old =
            Mounted::all(old, stored).find(|old| old.target() == new.target() && old.has_data())?;
        let message = format!(
            "{} gets the empty volume {}, and shares a Service with {}, which has the data",
            new.service,
            new.name(),
            old.service
        );
        Some(Risk::new(
            RiskKind::OtherData,
            &old.mount.source,
            message,
            "keep the names of the workload and its claim",
        ))
    });
    risks.collect()
}

fn users<'a>(state: &'a Desired, old: &'a Mounted<'a>) -> impl Iterator<Item = Mounted<'a>> {
    let all = state
        .services
        .iter()
        .flat_map(|(key, known)| Mounted::all((key, &known.spec), old.stored));
    all.filter(|other| other.place() == old.place())
}

/// A folder that stops being a volume, as in a rollback. The files at its path may be outdated, or on another node.
fn no_volume_any_more(old: &Mounted<'_>, new: &[Mounted<'_>]) -> Option<Risk> {
    let whole = old.mount.part_of.as_ref()?;
    let new = new
        .iter()
        .find(|new| new.is_same(old) && !new.mount.kind().has_volume())?;
    let (key, path) = (new.service, &old.mount.source);
    let message = format!(
        "{key} gets whatever its node has at {path}, and no longer the volume {}",
        whole.name
    );
    let fix = "deploy its Compose file again";
    Some(Risk::new(RiskKind::OtherData, path, message, fix))
}

/// Whether a file of the host now comes with the deploy, as it does once it has `:ro`.
fn is_shipped(change: &Change<'_>, old: &Mounted<'_>) -> bool {
    let spec = &change.new.spec;
    let mut files = spec.configs.iter().chain(&spec.secrets);
    old.mount.kind().is_bind() && files.any(|file| file.target == old.target())
}

/// A service no longer has its data at the same target.
struct Departure {
    message: String,
    /// Whether the data is still in use: the program knows its new place, or another service has it.
    is_harmless: bool,
}

fn left_behind(change: &Change<'_>, old: &Mounted<'_>, new: &[Mounted<'_>]) -> Option<Departure> {
    let (key, target, left) = (change.key, old.target(), old.name());
    let is_renamed = old.service != key;
    let is_removed = !change.before.services.contains_key(old.service);
    let is_used = || {
        users(change.after, old).any(|other| {
            other.service != key && other.is_same(old) && other.mount.scope == VolumeScope::Node
        })
    };
    // A deploy that renames a service copies the volumes of its replicas, but not once the old service is gone.
    let is_lost = |new: &Mounted<'_>| {
        is_renamed
            && is_removed
            && old.mount.scope == VolumeScope::Replica
            && old.mount.kind() != MountKind::Anonymous
            && new.held().is_none()
    };
    let kept = new.iter().find(|new| new.is_same(old));
    let departure = match (new.iter().find(|new| new.target() == target), kept) {
        (Some(new), _) if new.is_same(old) && !is_lost(new) => return None,
        // The target of a sidecar's volume is only a number.
        (_, Some(_)) if old.mount.is_of_companion() => return None,
        _ if is_renamed && is_used() => return None,
        (Some(new), _) => Departure {
            message: replaced(old, new),
            is_harmless: false,
        },
        (None, _)
            if old.mount.kind() == MountKind::Anonymous
                || is_renamed
                || is_shipped(change, old) =>
        {
            return None;
        }
        (None, Some(kept)) => Departure {
            message: format!(
                "{key} gets its volume at {} and no longer at {target}, so its program may not find the data",
                kept.target()
            ),
            is_harmless: kept.is_announced(),
        },
        (None, None) => Departure {
            message: format!(
                "{key} has no mount at {target} any more, and its data stays behind in {left}"
            ),
            is_harmless: is_used(),
        },
    };
    Some(departure)
}

/// What it means that another mount takes the same target.
fn replaced(old: &Mounted<'_>, new: &Mounted<'_>) -> String {
    let (key, target, left) = (new.service, old.target(), old.name());
    if new.name() == left && new.spec.driver_of(new.mount) != old.spec.driver_of(old.mount) {
        return format!(
            "{key} gets a new volume at {target}, since the driver or its options change; the data may stay behind in {left}"
        );
    }
    // The user may have filled the volume from that folder, or have forgotten the override file that names the folder.
    if old.mount.kind().is_bind() && !new.mount.kind().is_bind() && new.held().is_some() {
        return format!(
            "{key} now uses the data of {} at {target}, and no longer {left}",
            new.name()
        );
    }
    let is_empty = !new.mount.kind().is_bind()
        && new.spec.driver_of(new.mount).is_none()
        && new.held().is_none();
    format!(
        "{key} gets {}{} at {target}, and its data stays behind in {left}",
        new.name(),
        if is_empty { ", which is empty," } else { "" }
    )
}

/// A new, empty volume that is mounted over a part of the data.
fn hidden(old: &Mounted<'_>, new: &Mounted<'_>) -> Option<Risk> {
    let (key, target) = (new.service, new.target());
    let is_added =
        Mounted::all((old.service, old.spec), old.stored).all(|known| known.target() != target);
    let is_inside = target != old.target() && Path::new(target).starts_with(old.target());
    let is_empty =
        new.mount.kind() == MountKind::Named && !new.mount.allow_empty && new.held().is_none();
    (is_added && is_inside && is_empty).then(|| {
        let message = format!(
            "{key} gets the empty volume {} at {target}, which hides what {} has there",
            new.name(),
            old.name()
        );
        Risk::new(
            RiskKind::OtherData,
            &new.mount.source,
            message,
            "fill the new volume first with `dunlin volume import`",
        )
    })
}

fn how_to_keep(old: &Mounted<'_>, new: &[Mounted<'_>]) -> String {
    let empty_volume = new.iter().find(|new| {
        new.target() == old.target()
            && !new.mount.kind().is_bind()
            && new.mount.scope == VolumeScope::Node
            && new.spec.driver_of(new.mount).is_none()
            && new.held().is_none()
    });
    let is_folder_now = new
        .iter()
        .any(|new| new.target() == old.target() && new.mount.kind().is_bind());
    let has_other_image = new.iter().any(|new| new.spec.image != old.spec.image);
    match (old.held(), empty_volume.map(Mounted::place)) {
        (Some(_), Some(_)) if has_other_image && old.mount.kind() == MountKind::Named => format!(
            "keep {} at {} (if the new image cannot read the old files, as after a major upgrade of a database, dump the data before you accept and load the dump afterwards)",
            old.name(),
            old.target()
        ),
        // `status` advises a named volume in place of an anonymous one.
        (Some(from), Some((namespace, name))) if old.mount.kind() == MountKind::Anonymous => {
            format!(
                "copy the data first with `dunlin stop {}` and `dunlin volume export {} | dunlin volume import {namespace}/{name}`",
                old.service, from.volume
            )
        }
        (Some(from), Some((namespace, name))) if old.mount.kind() == MountKind::Named => format!(
            "keep {} at {} (to rename it, stop {} and run `dunlin volume export {} | dunlin volume import {namespace}/{name}` on its host before you accept)",
            old.name(),
            old.target(),
            old.service,
            from.volume,
        ),
        (Some(from), None) if is_folder_now => format!(
            "keep {} at {} (to take the files along, stop {} and unpack `dunlin volume export {}` into the folder as root before you accept)",
            old.name(),
            old.target(),
            old.service,
            from.volume
        ),
        _ => format!("keep {} at {}", old.name(), old.target()),
    }
}

fn fewer_copies(change: &Change<'_>, old: &Mounted<'_>, new: &[Mounted<'_>]) -> Vec<Risk> {
    type Asks = fn(&Policy, &str) -> bool;
    let kinds: [(&str, Asks); 2] = [
        ("scheduled backups", |policy, source| {
            policy.backups.contains_key(source)
        }),
        ("standby copies", |policy, source| {
            policy
                .standby
                .get(source)
                .is_some_and(|standby| standby.copies > 0)
        }),
    ];
    let source = &old.mount.source;
    let ended = kinds.into_iter().filter(|(_, asks)| {
        let asks = |one: &Mounted<'_>| asks(&one.spec.policy, one.mount.name());
        asks(old)
            && !new
                .iter()
                .any(|new| new.target() == old.target() && asks(new))
            && !users(change.after, old).any(|user| asks(&user))
    });
    ended
        .map(|(what, _)| {
            Risk::new(
                RiskKind::FewerCopies,
                source,
                format!("the {what} of {source} end, since no service asks for them any more"),
                format!("keep the {what} in the file"),
            )
        })
        .collect()
}

/// The update that drops the key, as one from an old checkout may, is the first without a backup.
fn unsaved_updates(change: &Change<'_>, old: &Mounted<'_>) -> Option<Risk> {
    let ends = old.spec.policy.backup_before_update && !change.new.spec.policy.backup_before_update;
    let source = &old.mount.source;
    ends.then(|| {
        let message = format!(
            "{source} is not backed up before this update or later ones, since 'backup_before_update' is gone"
        );
        let key = "backup_before_update";
        Risk::new(RiskKind::FewerCopies, key, message, format!("keep '{key}'"))
    })
}
