//! Backs up a project before any front updates one of its services.

use std::sync::{Arc, Weak};

use dunlin_api::ErrorBody;
use dunlin_core::data::backups::updated_projects;
use dunlin_core::data::defaults::with_new_images;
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

    /// For a project whose file does not ask for the backup. Returns a note on what was saved, or why nothing was.
    fn try_to_back_up<'a>(
        &'a self,
        project: &'a ProjectKey,
        author: String,
    ) -> BoxFuture<'a, String>;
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
        let is_deploy = |command: &Command| matches!(command, Command::Deploy { .. });
        if caller.is_going_back || !commands.iter().any(is_deploy) {
            return Ok(());
        }
        let asked = commands.to_vec();
        let found = self.ask(move |engine| {
            let desired = Arc::clone(engine.desired());
            (with_new_images(engine, &asked), desired)
        });
        let (mut by_default, desired) = found.await?;
        let asking = updated_projects(&desired, commands);
        by_default.retain(|project| !asking.contains(project));
        if asking.is_empty() && by_default.is_empty() {
            return Ok(());
        }
        // A change that will be refused must not pause the project.
        caller.check_bounds(&desired, commands)?;
        if let Some(service) = assumed.broken_by(&desired) {
            return Err(Unanswered::Outdated(service));
        }
        self.check(caller, commands.to_vec()).await?;
        let safeguard = self.safeguard.get().and_then(Weak::upgrade);
        let safeguard = safeguard.ok_or(Unanswered::Closing)?;
        for project in asking {
            safeguard
                .back_up(&project, caller.author())
                .await
                .map_err(Unanswered::NotAdmitted)?;
        }
        for project in by_default {
            caller.tell(safeguard.try_to_back_up(&project, caller.author()).await);
        }
        Ok(())
    }
}
