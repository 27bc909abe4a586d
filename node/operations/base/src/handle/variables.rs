//! Gives a namespace of a tightened cluster a [key for its variables](VariableKeys) before a deploy needs it.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_runtime::SecretVault;
use dunlin_state::desired::{Command, Rejection, VariableKeys};
use dunlin_state::model::{ItemKind, ServiceKey};

use super::{Assumed, EngineHandle, Unanswered};
use crate::Caller;

impl EngineHandle {
    /// Sets the vault, once, during startup.
    pub fn seal_with(&self, vault: &Arc<SecretVault>) {
        self.vault.get_or_init(|| Arc::clone(vault));
    }

    pub(super) async fn provide_variable_keys(
        &self,
        caller: &Caller,
        commands: &[Command],
    ) -> Result<(), Unanswered> {
        let needing = BTreeMap::from_iter(commands.iter().filter_map(|command| match command {
            Command::Deploy { service, spec, .. } if VariableKeys::are_needed_by(spec) => {
                Some((service.namespace(), service))
            }
            _ => None,
        }));
        for service in needing.into_values() {
            if self.lacks_key(service).await? {
                let lacking = || Rejection::Sealed(service.clone());
                let key = self
                    .new_key(service.namespace())
                    .await
                    .ok_or_else(lacking)?;
                self.write(caller, vec![key], Assumed::default()).await?;
                if self.lacks_key(service).await? {
                    return Err(lacking().into());
                }
            }
        }
        Ok(())
    }

    async fn lacks_key(&self, service: &ServiceKey) -> Result<bool, Unanswered> {
        let service = service.clone();
        self.ask(move |engine| engine.lacks_variable_key(service.namespace()))
            .await
    }

    async fn new_key(&self, namespace: &str) -> Option<Command> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).ok()?;
        let item = VariableKeys::name(namespace, &key)?;
        let asked = item.clone();
        let (nodes, generation) = self
            .ask(move |engine| {
                (
                    engine.secret_recipients(&asked),
                    engine.desired().trust.settings.narrowed_at(),
                )
            })
            .await
            .ok()?;
        let mut new = self.vault.get()?.seal(&item, &key, &nodes).ok()?;
        new.labels = Some([(VariableKeys::GENERATION.to_owned(), generation?.to_string())].into());
        Some(Command::PutItem {
            kind: ItemKind::Secret,
            item,
            new,
        })
    }
}
