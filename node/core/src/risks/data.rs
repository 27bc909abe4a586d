//! Data that a service would leave behind, no longer protect, or no longer open.

use std::path::Path;

use dunlin_state::desired::{Desired, mounted_items};
use dunlin_state::model::{
    Cause, DockerRecord, HeldVolume, ItemKind, Keys, MountKind, Policy, Risk, RiskKind, ServiceKey,
    ServiceSpec, VolumeId, VolumeMount, VolumeScope,
};

use super::{Change, Named};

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

pub(super) fn risks(change: &Change<'_>, old: Named<'_>, stored: &[HeldVolume]) -> Vec<Risk> {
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
    let (mut risks, mut has_data) = (Vec::new(), false);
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
            has_data |= new.iter().any(|new| new.is_same(&old));
            risks.extend(unsaved_updates(change, &old));
            risks.extend(new.iter().filter_map(|new| hidden(&old, new)));
            risks
                .extend(no_volume_any_more(&old, &new).or_else(|| left_behind(change, &old, &new)));
        }
    }
    risks.extend(passwords(change, old.1).filter(|_| has_data));
    for risk in risks
        .iter_mut()
        .filter(|risk| risk.kind == RiskKind::OtherData)
    {
        risk.fix.take_if(|_| change.undoes_failure());
    }
    risks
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
        Some(Risk::warning(RiskKind::OtherData, source, message).needing_consent(fix))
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
        Some(
            Risk::warning(RiskKind::OtherData, &old.mount.source, message)
                .needing_consent("keep the names of the workload and its claim"),
        )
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
    let risk = Risk::warning(RiskKind::OtherData, path, message);
    Some(risk.needing_consent("deploy its Compose file again".to_owned()))
}

/// Whether a file of the host now comes with the deploy, as it does once it has `:ro`.
fn is_shipped(change: &Change<'_>, old: &Mounted<'_>) -> bool {
    let spec = &change.new.spec;
    let mut files = spec.configs.iter().chain(&spec.secrets);
    old.mount.kind().is_bind() && files.any(|file| file.target == old.target())
}

fn left_behind(change: &Change<'_>, old: &Mounted<'_>, new: &[Mounted<'_>]) -> Option<Risk> {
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
    let (message, is_grave) = match (new.iter().find(|new| new.target() == target), kept) {
        (Some(new), _) if new.is_same(old) && !is_lost(new) => return None,
        // The target of a sidecar's volume is only a number.
        (_, Some(_)) if old.mount.is_of_companion() => return None,
        _ if is_renamed && is_used() => return None,
        (Some(new), _) => replaced(old, new),
        (None, _)
            if old.mount.kind() == MountKind::Anonymous
                || is_renamed
                || is_shipped(change, old) =>
        {
            return None;
        }
        (None, Some(kept)) => (
            format!(
                "{key} gets its volume at {} and no longer at {target}, so its program may not find the data",
                kept.target()
            ),
            // The program may have been told about the new place.
            !kept.is_announced(),
        ),
        (None, None) => (
            format!("{key} has no mount at {target} any more, and its data stays behind in {left}"),
            !old.mount.kind().is_bind() && !is_used(),
        ),
    };
    let risk = Risk::warning(RiskKind::OtherData, &old.mount.source, message);
    Some(if is_grave {
        risk.needing_consent(how_to_keep(old, new))
    } else {
        risk
    })
}

/// What it means that another mount takes the same target, and whether that needs consent.
fn replaced(old: &Mounted<'_>, new: &Mounted<'_>) -> (String, bool) {
    let (key, target, left) = (new.service, old.target(), old.name());
    if new.name() == left && new.spec.driver_of(new.mount) != old.spec.driver_of(old.mount) {
        return (
            format!(
                "{key} gets a new volume at {target}, since the driver or its options change; the data may stay behind in {left}"
            ),
            true,
        );
    }
    // The user has filled the volume, probably from that folder.
    if old.mount.kind().is_bind() && !new.mount.kind().is_bind() && new.held().is_some() {
        return (
            format!(
                "{key} now uses the data of {} at {target}, and no longer {left}",
                new.name()
            ),
            false,
        );
    }
    let is_empty = !new.mount.kind().is_bind()
        && new.spec.driver_of(new.mount).is_none()
        && new.held().is_none();
    let message = format!(
        "{key} gets {}{} at {target}, and its data stays behind in {left}",
        new.name(),
        if is_empty { ", which is empty," } else { "" }
    );
    (
        message,
        !old.mount.kind().is_bind() || is_empty || has_other_home(old, new),
    )
}

/// Whether the same relative path now means another directory.
fn has_other_home(old: &Mounted<'_>, new: &Mounted<'_>) -> bool {
    match (old.spec.home(), new.spec.home()) {
        (Some(before), Some(now)) => before != now,
        (None, Some(_)) => {
            Path::new(&old.mount.source).file_name() == Path::new(&new.mount.source).file_name()
        }
        (_, None) => false,
    }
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
        Risk::warning(RiskKind::OtherData, &new.mount.source, message)
            .needing_consent("fill the new volume first with `dunlin volume import`")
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
    match (old.held(), empty_volume.map(Mounted::place)) {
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
            Risk::warning(
                RiskKind::FewerCopies,
                source,
                format!("the {what} of {source} end, since no service asks for them any more"),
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
        Risk::warning(RiskKind::FewerCopies, source, message)
    })
}

/// Whether a variable beside this password names another service, as `DB_HOST=db` does beside `DB_PASSWORD`.
fn is_for_other_service(change: &Change<'_>, password: &str) -> bool {
    let upper = password.to_ascii_uppercase();
    let Some(prefix) = upper
        .rfind("PASS")
        .or(upper.rfind("PW"))
        .map(|at| &upper[..at])
    else {
        return false;
    };
    change.new.spec.environment.iter().any(|(name, value)| {
        let name = name.to_ascii_uppercase();
        let host = value.split(':').next().unwrap_or_default();
        matches!(
            name.strip_prefix(prefix),
            Some("HOST" | "HOSTNAME" | "SERVER")
        ) && ServiceKey::new(change.key.namespace(), host)
            .is_ok_and(|other| other != *change.key && change.after.services.contains_key(&other))
    })
}

/// Databases take their password from the first start, and ignore later values.
fn passwords<'a>(change: &'a Change<'a>, old: &'a ServiceSpec) -> impl Iterator<Item = Risk> {
    let Change {
        key,
        new,
        before,
        after,
        ..
    } = *change;
    let is_password = |name: &str| {
        name.to_ascii_lowercase()
            .split(['_', '-', '.'])
            .any(|word| word.contains("passw") || ["pass", "pw", "pwd"].contains(&word))
    };
    let variables = old.environment.iter().filter(move |(name, value)| {
        is_password(name)
            && !is_for_other_service(change, name)
            && new
                .spec
                .environment
                .get(*name)
                .is_some_and(|now| now != *value)
    });
    let secrets =
        mounted_items(&new.spec, key.namespace(), ItemKind::Secret).filter(move |secret| {
            let both = before
                .items
                .secrets
                .get(secret)
                .zip(after.items.secrets.get(secret));
            both.is_some_and(|(old, new)| {
                old.content != new.content
                    && new.labels.get(Keys::EXTENDS_LABEL) != Some(&old.content.to_string())
                    && (is_password(secret.name())
                        || old
                            .labels
                            .get(Keys::LABEL)
                            .is_some_and(|keys| keys.split(',').any(is_password)))
            })
        });
    // Swarm rotates a secret by mounting another one as the same file.
    let files = old.secrets.iter().filter(move |old| {
        is_password(old.file_name())
            && new
                .spec
                .secrets
                .iter()
                .any(|new| new.file_name() == old.file_name() && new.source != old.source)
    });
    let names = variables
        .map(|(name, _)| name.clone())
        .chain(secrets.map(|secret| secret.name().to_owned()))
        .chain(files.map(|file| file.file_name().to_owned()));
    names.map(move |name| Risk::warning(RiskKind::Password, &name, format!("{name} changes, but the data of {key} may still have the old password; change it there too")))
}
