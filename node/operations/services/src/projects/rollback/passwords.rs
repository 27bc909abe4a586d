//! Finds the passwords that the rollback of a project would change, and keeps them on request.

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_deploy::{Kept, mark};
use dunlin_state::model::passwords::{Rotation, rotations};
use dunlin_state::model::{ItemKind, RiskKind, ServiceSpec};

use crate::Services;
use crate::projects::configs::stored_items;
use crate::projects::stored::Stored;
use crate::rollouts::past_specs;

/// The passwords of variables, commands and secrets that differ between `version` and the present.
pub(super) async fn changed(
    context: &Services,
    caller: &Caller,
    stored: &Stored,
    version: &Kept,
) -> Answer<Vec<Rotation>> {
    let mut all = Vec::new();
    for (key, service) in &stored.services {
        let asked = key.clone();
        let past = move |engine: &Engine| past_specs(engine.history(&asked));
        let past = context.engine.ask(past).await?;
        let previous = service.rollout.last_update().previous.iter();
        let mut specs = past.iter().rev().chain(previous.map(|one| &*one.spec));
        if let Some(earlier) = specs.find(|spec| version.had(key, &mark(spec))) {
            all.extend(rotations(earlier, &service.spec));
        }
    }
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
                all.extend(rotations(&earlier, &as_variable(name, &present)));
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
    files: &mut Kept,
) -> Answer<()> {
    let none = Kept::default();
    let present = stored.versions.get(0).unwrap_or(&none);
    let mut done: Vec<Rotation> = Vec::new();
    for rotation in changed(context, caller, stored, files).await? {
        let is_same = |other: &Rotation| {
            other.earlier == rotation.earlier && other.present == rotation.present
        };
        if !done.iter().any(is_same) && !files.rotate(&rotation, present) {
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
