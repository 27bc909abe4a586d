//! Databases take their password from the first start, and ignore later values.

use dunlin_state::desired::mounted_items;
use dunlin_state::model::passwords::{self, ChangedPassword, Place};
use dunlin_state::model::{HeldVolume, ItemKind, Keys, Risk, RiskKind, ServiceKey, ServiceSpec};

use super::{Change, Named, data};

pub(super) fn risks<'a>(
    change: &Change<'_>,
    old: Named<'_>,
    stored: impl Fn() -> &'a [HeldVolume],
) -> Vec<Risk> {
    let key = change.key;
    let new = &*change.new.spec;
    let has_data = || !new.volumes.is_empty() && data::keeps_data(old, (key, new), stored());
    let mut risks = Vec::new();
    for ChangedPassword { place, host } in passwords::changed(old.1, new) {
        let owner = match host.and_then(|host| other_service(change, &host)) {
            Some(other) => keeps_data(change, &other, stored()).then_some(other),
            None => has_data().then(|| key.clone()),
        };
        let what = match &place {
            Place::Variable(name) => name.clone(),
            Place::Command | Place::Entrypoint => format!("the password in the {place}"),
        };
        risks.extend(owner.map(|owner| risk(key, &place.to_string(), &what, &owner)));
    }
    let secrets = secrets(change, old.1).filter(|_| has_data());
    risks.extend(secrets.map(|name| risk(key, &name, &name, key)));
    risks
}

fn risk(key: &ServiceKey, subject: &str, what: &str, owner: &ServiceKey) -> Risk {
    let whose = if key == owner {
        String::new()
    } else {
        format!(" of {key}")
    };
    let message =
        format!("{what}{whose} changes, but the data of {owner} may still have the old password");
    let fix = "keep the password, unless you change it in the data too";
    Risk::new(RiskKind::ChangedPassword, subject, message, fix)
}

/// The service of the same namespace that a host name means.
fn other_service(change: &Change<'_>, host: &str) -> Option<ServiceKey> {
    let name = host.split('.').next()?;
    let mut services = change.after.services.iter();
    let (other, _) = services.find(|(other, known)| {
        other.namespace() == change.key.namespace()
            && (other.name() == name
                || known.spec.traffic.names.contains(host)
                || known.spec.traffic.endpoints.contains_key(name))
    })?;
    (other != change.key).then(|| other.clone())
}

fn keeps_data(change: &Change<'_>, key: &ServiceKey, stored: &[HeldVolume]) -> bool {
    let old = change.before.services.get(key);
    let both = old.zip(change.after.services.get(key));
    both.is_some_and(|(old, new)| data::keeps_data((key, &old.spec), (key, &new.spec), stored))
}

/// The names of the mounted secrets that are passwords and get another value.
fn secrets<'a>(change: &'a Change<'a>, old: &'a ServiceSpec) -> impl Iterator<Item = String> {
    let new = &change.new.spec;
    let mounted = mounted_items(new, change.key.namespace(), ItemKind::Secret);
    let updated = mounted.filter(move |secret| {
        let before = change.before.items.secrets.get(secret);
        let both = before.zip(change.after.items.secrets.get(secret));
        both.is_some_and(|(old, new)| {
            let mut keys = old.labels.get(Keys::LABEL).into_iter();
            old.content != new.content
                && new.labels.get(Keys::EXTENDS_LABEL) != Some(&old.content.to_string())
                && (passwords::is_name(secret.name())
                    || keys.any(|keys| keys.split(',').any(passwords::is_name)))
        })
    });
    // Swarm rotates a secret by mounting another one as the same file.
    let replaced = old.secrets.iter().filter(move |old| {
        let mut files = new.secrets.iter();
        passwords::is_name(old.file_name())
            && files.any(|new| new.file_name() == old.file_name() && new.source != old.source)
    });
    updated
        .map(|secret| secret.name().to_owned())
        .chain(replaced.map(|file| file.file_name().to_owned()))
}
