//! Backs up a project that asks for it before any front updates one of its services.

use std::sync::{Arc, Weak};

use dunlin_api::ErrorBody;
use dunlin_core::data::backups::updated_projects;
use dunlin_state::desired::Command;
use dunlin_state::model::ProjectKey;
use futures::future::BoxFuture;

use super::{Assumed, EngineHandle, Unanswered};
use crate::Caller;

pub trait Safeguard: Send + Sync {
    fn back_up<'a>(
        &'a self,
        project: &'a ProjectKey,
        author: String,
    ) -> BoxFuture<'a, Result<(), ErrorBody>>;
}

impl EngineHandle {
    /// Sets the safeguard, once, during startup.
    pub fn safeguard_by(&self, safeguard: Weak<dyn Safeguard>) {
        self.safeguard.get_or_init(|| safeguard);
    }

    pub(super) async fn back_up_before(
        &self,
        caller: &Caller,
        commands: &[Command],
        assumed: &Assumed,
    ) -> Result<(), Unanswered> {
        let asks = |command: &Command| matches!(command, Command::Deploy { spec, .. } if spec.policy.backup_before_update);
        if caller.is_going_back || !commands.iter().any(asks) {
            return Ok(());
        }
        let desired = self.ask(|engine| Arc::clone(engine.desired())).await?;
        // A change that will be refused must not pause the project.
        caller.check_bounds(&desired, commands)?;
        if let Some(service) = assumed.broken_by(&desired) {
            return Err(Unanswered::Outdated(service));
        }
        self.check(caller, commands.to_vec()).await?;
        for project in updated_projects(&desired, commands) {
            let safeguard = self
                .safeguard
                .get()
                .and_then(Weak::upgrade)
                .ok_or(Unanswered::Closing)?;
            safeguard
                .back_up(&project, caller.author())
                .await
                .map_err(Unanswered::NotAdmitted)?;
        }
        Ok(())
    }
}
