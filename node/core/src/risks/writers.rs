//! A second writer on data that one had to itself.

use std::collections::BTreeSet;

use dunlin_state::desired::{Aspect, Desired, Rejection, SharedData, read_spec};
use dunlin_state::model::{
    Constraint, ConstraintOp, ImageRef, Mode, Risk, RiskKind, ServiceKey, ServiceSpec, VolumeMount,
    both_write,
};

use super::successors::is_same_program;
use super::{Before, Change, Named};

pub(super) fn risks(cluster: &impl Before, change: &Change<'_>) -> Vec<Risk> {
    let Change { key, new, .. } = *change;
    let old = change.before.services.get(key);
    let scaled = old.and_then(|old| SharedData::between(key, old, new, || cluster.history(key)));
    let scaled = scaled.map(|shared| {
        Risk::new(
            RiskKind::SharedData,
            &shared.source,
            shared.to_string(),
            shared.fix(),
        )
    });
    scaled
        .into_iter()
        .chain(beside_another(cluster, change).or_else(|| second_server(change)))
        .chain(folder_of_another_project(change))
        .collect()
}

/// Names of images, their programs, and their data folders.
const DATABASES: [(&str, &str, &str); 8] = [
    ("postgres", "postgres", "/var/lib/postgresql"),
    ("postgis", "postgres", "/var/lib/postgresql"),
    ("pgvector", "postgres", "/var/lib/postgresql"),
    ("mysql", "mysqld", "/var/lib/mysql"),
    ("mariadb", "mariadbd", "/var/lib/mysql"),
    ("mongo", "mongod", "/data/db"),
    ("redis", "redis-server", "/data"),
    ("valkey", "valkey-server", "/data"),
];

/// The mount with the data, if the service is the server of a well-known database.
fn database(spec: &ServiceSpec) -> Option<&VolumeMount> {
    let image = ImageRef::new(&spec.image).name.rsplit('/').next()?;
    let (_, program, folder) = DATABASES.iter().find(|(name, ..)| *name == image)?;
    let is_server = spec.job.is_none()
        && spec
            .command
            .first()
            .is_none_or(|word| word.starts_with('-') || word.ends_with(program));
    spec.volumes.iter().find(|mount| {
        is_server
            && spec.mode != Mode::Global
            && matches!(
                mount.target.strip_prefix(folder),
                Some("" | "/" | "/data" | "/data/")
            )
    })
}

/// Programs of one image often share a volume, but two servers of a database cannot, whatever their settings.
fn second_server(change: &Change<'_>) -> Option<Risk> {
    let key = change.key;
    let rival = |state: &Desired| {
        let own = &state
            .services
            .get(key)
            .filter(|known| known.running && known.replicas > 0)?
            .spec;
        let mount = database(own).filter(|mount| !mount.kind().is_bind())?;
        let place = |spec: &ServiceSpec| {
            (
                spec.environment.get("PGDATA").cloned(),
                spec.container
                    .as_ref()
                    .and_then(|all| Some(all.mounts.get(&mount.target)?.subpath.clone()))
                    .unwrap_or_default(),
            )
        };
        let mut others = state.services.iter().filter(|(other, known)| {
            *other != key
                && other.namespace() == key.namespace()
                && known.running
                && known.replicas > 0
        });
        let (other, _) = others.find(|(_, known)| {
            database(&known.spec).is_some_and(|theirs| both_write(mount, theirs))
                && place(&known.spec) == place(own)
        })?;
        Some((other.clone(), mount.source.clone()))
    };
    let (other, source) = rival(change.after)
        .filter(|(other, _)| !is_meant(change, other) && rival(change.before).is_none())?;
    let message =
        format!("{key} and {other} would both write to {source}, which destroys databases");
    Some(Risk::new(
        RiskKind::SharedData,
        source,
        message,
        format!("stop or remove {other} first"),
    ))
}

/// A second copy of a project gets its own named volumes, but `./data` is the same folder in both.
fn folder_of_another_project(change: &Change<'_>) -> Option<Risk> {
    let key = change.key;
    let is_new = !change.before.services.contains_key(key);
    let owner = |state: &Desired| {
        let own = &state.services.get(key).filter(|own| own.running)?.spec;
        own.exclusive_mounts()
            .find(|mount| mount.kind().is_bind())?;
        let mut others = state
            .services
            .iter()
            .filter(|(_, known)| known.running || is_new);
        others.find_map(|(other, known)| {
            let is_own =
                change.is_of_project((other, &known.spec)) || other.template() == key.template();
            let mount = disputed_folder(own, &known.spec).filter(|_| !is_own)?;
            Some((other.clone(), mount.source.clone()))
        })
    };
    let (other, path) = owner(change.after)
        .filter(|(other, _)| !is_meant(change, other) && owner(change.before).is_none())?;
    let message = format!("{key} would write to {path}, where {other} has its data");
    let fix = format!(
        "deploy a second copy from another folder; if the project was renamed, remove {other} first"
    );
    Some(Risk::new(RiskKind::SharedData, path, message, fix))
}

/// The folder of a database, or that of a program which has no other. Two instances with a folder each may share a third.
fn disputed_folder<'a>(own: &'a ServiceSpec, other: &ServiceSpec) -> Option<&'a VolumeMount> {
    if is_apart(own, other) {
        return None;
    }
    let is_shared = |mount: &VolumeMount| {
        other
            .exclusive_mounts()
            .any(|theirs| both_write(mount, theirs))
    };
    let folders = || {
        own.exclusive_mounts()
            .filter(|mount| mount.kind().is_bind())
    };
    match database(own).filter(|mount| mount.kind().is_bind()) {
        Some(mount) => (database(other).is_some() && is_shared(mount)).then_some(mount),
        None if is_same_program(own, other) && folders().all(is_shared) => folders().next(),
        None => None,
    }
}

/// Whether constraints keep two services on different hosts, which have different folders at one path.
fn is_apart(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let excludes = |ours: &Constraint, theirs: &Constraint| {
        ours.key() == theirs.key()
            && [ours.op(), theirs.op()] == [ConstraintOp::Equal; 2]
            && !ours.value().eq_ignore_ascii_case(theirs.value())
    };
    let (ours, theirs) = (&one.placement.constraints, &other.placement.constraints);
    ours.iter()
        .any(|own| theirs.iter().any(|their| excludes(own, their)))
}

/// A change that names both services means both to run, unless it merely restarts all that there are.
fn is_meant(change: &Change<'_>, other: &ServiceKey) -> bool {
    change.touched.contains(other)
        && change
            .before
            .services
            .get(change.key)
            .is_none_or(|old| change.new.spec.restarts <= old.spec.restarts)
}

/// A rename leaves two services with one volume.
fn beside_another(cluster: &impl Before, change: &Change<'_>) -> Option<Risk> {
    let Change { key, new, .. } = *change;
    let old = change.before.services.get(key);
    let is_in_project = new
        .spec
        .policy
        .project
        .as_ref()
        .is_some_and(|name| !name.is_empty());
    if !new.running || !is_in_project || old.is_some_and(|old| old.running) {
        return None;
    }
    let edits = |key: &ServiceKey, aspect| {
        cluster
            .history(key)
            .into_iter()
            .filter(move |edit| edit.aspect == aspect)
            // The name may have been in use before, until a removal.
            .take_while(|edit| edit.value.is_some())
            .map(|edit| edit.counter)
    };

    let mut others = change.after.services.iter().filter(|(other, known)| {
        known.running
            && known.spec.job.is_none()
            && change.is_of_project((other, &known.spec))
            && !is_meant(change, other)
    });
    others.find_map(|(other, known)| {
        let source = shared_source(&new.spec, &known.spec)?;
        let (message, fix) = match old {
            Some(_) if edits(other, Aspect::Spec).min()? > edits(key, Aspect::Run).max()? => (
                format!("'{other}' has continued with the volume of '{key}', and both would write to it"),
                format!("`dunlin rm {key}` removes the old service; to run it again, deploy a file that names it"),
            ),
            None if is_twin(cluster, change, (other, &known.spec)) && new.spec.shared_data().is_some() => (
                format!("{key} runs the same program as {other}, and both would write to {source}, which destroys databases"),
                format!("remove {other} first if the service was renamed; `--accept shared-data` runs both"),
            ),
            _ => return None,
        };
        Some(Risk::new(RiskKind::SharedData, source, message, fix))
    })
}

/// Whether a new service and a running one are the same under two names.
fn is_twin(cluster: &impl Before, change: &Change<'_>, (other, spec): Named<'_>) -> bool {
    let (key, new) = (change.key, &change.new.spec);
    // An undo brings back the old settings, which the successor may have changed since.
    let is_undo = || {
        cluster
            .removed()
            .iter()
            .any(|old| old.service == *key && old.spec == *new)
    };
    let writes = |key| {
        cluster
            .history(key)
            .into_iter()
            .filter(|edit| edit.aspect == Aspect::Spec && edit.value.is_some())
            .map(|edit| edit.counter)
    };
    // After a rollback of the old service, the file has the variables of a version that was undone.
    let had_same_variables = || {
        let specs = cluster
            .history(other)
            .into_iter()
            .filter(|edit| edit.aspect == Aspect::Spec);
        let mut specs = specs.filter_map(|edit| read_spec(edit.value?).ok());
        specs.any(|old| old.environment == new.environment)
    };
    match change.is_like((other, spec)) {
        true => spec.environment == new.environment || is_undo() || had_same_variables(),
        false => {
            ImageRef::new(&spec.image).name == ImageRef::new(&new.image).name
                && is_undo()
                && writes(other).min() > writes(key).max()
        }
    }
}

fn shared_source<'a>(one: &'a ServiceSpec, other: &ServiceSpec) -> Option<&'a str> {
    let shared = one
        .volumes
        .iter()
        .find(|own| other.volumes.iter().any(|theirs| both_write(own, theirs)))?;
    Some(&shared.source)
}

/// The desired state lets the voters of a stopped service change, but its replica may not have received the stop.
pub(super) fn check_voters(
    cluster: &impl Before,
    key: &ServiceKey,
    new: &ServiceSpec,
) -> Result<(), Rejection> {
    let voters = |spec: &ServiceSpec| BTreeSet::from_iter(spec.policy.voters.iter().copied());
    let old = cluster.desired().services.get(key);
    let changes = old.is_some_and(|old| {
        old.spec.policy.is_strict() && new.policy.is_strict() && voters(&old.spec) != voters(new)
    });
    match changes && cluster.may_still_run(key) {
        true => Err(Rejection::VotersInUse(key.clone())),
        false => Ok(()),
    }
}
