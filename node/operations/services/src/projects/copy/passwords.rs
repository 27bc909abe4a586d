//! Finds the passwords that copied data would not accept. A database keeps its passwords in its data.

use dunlin_api::OtherPassword;
use dunlin_base::Answer;
use dunlin_data::project::Target;
use dunlin_state::desired::mounted_items;
use dunlin_state::model::passwords::{self, Place};
use dunlin_state::model::{ItemKey, ItemKind, ProjectKey, ServiceKey, ServiceSpec};

use crate::Services;
use crate::items::opened;

/// The passwords of services with copied data that have other values in the project `from`. Without it, all of them.
pub(super) async fn other(
    context: &Services,
    from: Option<&ProjectKey>,
    targets: &[Target],
) -> Answer<Vec<OtherPassword>> {
    let desired = context.engine.ask(|engine| engine.desired().clone());
    let desired = desired.await?;
    let mut found = Vec::new();
    for (key, service) in &desired.services {
        let spec = &*service.spec;
        let is_used = |one: &Target| one.volume().is_used_by(key, &spec.volumes);
        if spec.job.is_some() || !targets.iter().any(is_used) {
            continue;
        }
        let partner = desired.services.iter().find(|(other, service)| {
            other.name() == key.name() && from.is_some_and(|from| from.has(other, &service.spec))
        });
        let names = variables(spec, partner.map(|(_, service)| &*service.spec));
        found.extend(names.into_iter().map(|name| OtherPassword {
            service: key.clone(),
            name,
            is_compared: partner.is_some(),
        }));
        let theirs = match partner {
            Some((other, service)) => secrets(context, other, &service.spec).await?,
            None => Vec::new(),
        };
        for own in secrets(context, key, spec).await? {
            let same_name = theirs.iter().find(|other| other.name == own.name);
            let theirs = same_name.and_then(|other| other.value.as_ref());
            let values = own.value.as_ref().zip(theirs);
            if values.is_none_or(|(own, theirs)| own != theirs) {
                found.push(OtherPassword {
                    service: key.clone(),
                    is_compared: values.is_some(),
                    name: own.name,
                });
            }
        }
    }
    Ok(found)
}

/// Leaves out the passwords with which the service logs in to another.
fn variables(own: &ServiceSpec, source: Option<&ServiceSpec>) -> Vec<String> {
    let source = source.cloned().unwrap_or_else(|| {
        let mut unknown = own.clone();
        for value in unknown.environment.values_mut() {
            value.push('?');
        }
        unknown
    });
    let changed = passwords::changed(&source, own).into_iter();
    let names = changed.filter_map(|one| match one.place {
        Place::Variable(name) if one.host.is_none() && passwords::is_variable(&name) => Some(name),
        Place::Variable(_) | Place::Command | Place::Entrypoint => None,
    });
    names.collect()
}

struct Secret {
    /// Its name in the project's file.
    name: String,
    /// `None` if this node cannot read it.
    value: Option<Vec<u8>>,
}

async fn secrets(
    context: &Services,
    service: &ServiceKey,
    spec: &ServiceSpec,
) -> Answer<Vec<Secret>> {
    let prefix = format!("{}_", spec.policy.project.as_deref().unwrap_or_default());
    let mounted: Vec<ItemKey> =
        mounted_items(spec, service.namespace(), ItemKind::Secret).collect();
    let mut all = Vec::new();
    for secret in mounted {
        let name = secret.name().strip_prefix(&prefix).unwrap_or(secret.name());
        if passwords::is_name(name) {
            all.push(Secret {
                name: name.to_owned(),
                value: opened(context, &secret)
                    .await?
                    .and_then(|found| found.value),
            });
        }
    }
    Ok(all)
}
