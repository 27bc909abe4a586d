//! Finds the passwords that the rollback of a project would change, and keeps them on request.

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_deploy::{Earlier, Kept};
use dunlin_state::model::passwords::{Rotation, rotations};
use dunlin_state::model::{ItemKind, RiskKind, ServiceSpec};

use super::{destination, nothing};
use crate::Services;
use crate::projects::configs::stored_items;
use crate::projects::stored::Stored;

pub(super) struct Changed {
    pub(super) rotation: Rotation,
    /// Whether the earlier password is one of the files that return.
    is_in_files: bool,
}

/// The passwords of variables, commands and secrets that differ between the earlier state and the present.
pub(super) async fn changed(
    context: &Services,
    caller: &Caller,
    stored: &Stored,
    earlier: &Earlier,
) -> Answer<Vec<Changed>> {
    let mut all = Vec::new();
    let apart = destination::apart(stored, earlier);
    for (key, spec) in destination::specs(context, stored, earlier).await? {
        let present = stored.services.get(&key).into_iter();
        let found = present.flat_map(|present| rotations(&spec, &present.spec));
        all.extend(found.map(|rotation| Changed {
            rotation,
            is_in_files: !apart.contains(&key),
        }));
    }
    let version = stored.versions.get(earlier.version);
    let version = version.ok_or_else(|| nothing(&stored.project))?;
    let mut services = stored.services.values();
    // The Secrets of manifests have their own rules.
    if services.any(|service| !service.spec.secrets.is_empty()) && !stored.has_objects() {
        let items = stored_items(context, caller, version).await;
        let secrets = items.into_iter().flatten();
        for secret in secrets.filter(|item| item.kind == ItemKind::Secret) {
            let is_own = secret.key.namespace() == stored.project.namespace;
            if let Some(present) = context.vault.value(&secret.key).filter(|_| is_own) {
                let name = secret.key.name();
                let earlier = as_variable(name, &secret.value);
                let found = rotations(&earlier, &as_variable(name, &present));
                all.extend(found.into_iter().map(|rotation| Changed {
                    rotation,
                    is_in_files: true,
                }));
            }
        }
    }
    Ok(all)
}

/// A secret has a password by the same rules as a variable.
fn as_variable(name: &str, value: &[u8]) -> ServiceSpec {
    let value = String::from_utf8_lossy(value).trim().to_owned();
    ServiceSpec {
        environment: [(name.to_owned(), value)].into(),
        ..ServiceSpec::default()
    }
}

/// Writes the present passwords into the files of an earlier version.
pub(super) async fn keep(
    context: &Services,
    caller: &Caller,
    stored: &Stored,
    earlier: &Earlier,
    files: &mut Kept,
) -> Answer<()> {
    let none = Kept::default();
    let present = stored.versions.get(0).unwrap_or(&none);
    let mut done: Vec<Rotation> = Vec::new();
    for one in changed(context, caller, stored, earlier).await? {
        let rotation = one.rotation;
        let is_same = |other: &Rotation| {
            other.earlier == rotation.earlier && other.present == rotation.present
        };
        if !done.iter().any(is_same) && !files.rotate(&rotation, present) && one.is_in_files {
            let text = format!(
                "cannot keep the password in {}, since no line of the earlier files has it",
                rotation.place
            );
            let hint = format!(
                "deploy the earlier files with the present password, or give `--accept {}`",
                RiskKind::ChangedPassword.name()
            );
            let body = ErrorBody::new(ErrorCode::Refused, text);
            return Err(Failure(body.with_hint(hint)));
        }
        done.push(rotation);
    }
    Ok(())
}
