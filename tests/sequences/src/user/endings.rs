//! The end of a sequence: an operation of several steps, during which a daemon stops.

use dunlin_api::{NodeState, op};
use dunlin_members::{node, rights};
use dunlin_services::projects::stored;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use serde_json::json;

use super::User;
use crate::cluster::{Cluster, NODES};
use crate::file::{APP, Kind, Place};
use crate::fronts::{self, call};
use crate::interruption::{Interruption, await_state};
use crate::memory::Memory;
use crate::neighbour::Neighbour;
use crate::rules::{Seen, Verdict, require};
use crate::steps::{Edit, Front, Step, pick};

const WHOLE: &str = "an interrupted command takes full effect or none";

/// A user who has got no answer must expect what these notes say.
const UNSEEN_NOTES: &str = "stays stopped";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Ending {
    Deploy,
    Down,
    Rollback,
    Migration,
    /// This one and `Waits` have no interruption.
    Canary,
    Leave,
    Rights,
    /// This one and the following ones act on a second project.
    Rename,
    Move,
    Restore,
    Promotion,
    Recovery,
    Git,
    Sites,
    Waits,
}

impl Ending {
    /// Takes no random number, so that the seeds that have found a fault keep their endings.
    pub(super) fn of_seed(seed: u64, kind: Kind) -> Option<Self> {
        match seed % 8 {
            0 if kind == Kind::Replicated => Some(Self::Canary),
            4 => Some(Self::Waits),
            _ => None,
        }
    }

    /// Those that derive the key of a repository, or wait for real time, are rarer.
    pub(super) fn draw(rng: &mut ChaCha8Rng) -> Self {
        if rng.random_bool(0.1) {
            return Self::Migration;
        }
        match rng.random_bool(0.1) {
            true => pick(
                rng,
                &[Self::Restore, Self::Promotion, Self::Recovery, Self::Git],
            ),
            false => pick(
                rng,
                &[
                    Self::Deploy,
                    Self::Deploy,
                    Self::Deploy,
                    Self::Down,
                    Self::Rollback,
                    Self::Leave,
                    Self::Rights,
                    Self::Rename,
                    Self::Move,
                    Self::Sites,
                ],
            ),
        }
    }
}

impl<C: Cluster> User<'_, C> {
    pub(super) async fn end(&mut self, ending: Ending) -> Verdict {
        if ending == Ending::Migration {
            return Box::pin(self.undo_migration()).await;
        }
        let Some(cluster) = self.cluster.in_memory() else {
            return Ok(());
        };
        let front = pick(&mut self.rng, &[Front::Command, Front::Api, Front::Panel]);
        match ending {
            Ending::Deploy | Ending::Down | Ending::Rollback => {
                Box::pin(self.interrupt(cluster, ending, front)).await
            }
            Ending::Canary => Box::pin(self.try_canary()).await,
            Ending::Leave => Box::pin(self.leave(cluster)).await,
            Ending::Rights => Box::pin(self.change_rights(cluster, front)).await,
            _ => {
                Box::pin(Neighbour::new(cluster, &mut self.rng, self.story).run(ending)).await?;
                self.expect_no_change("other projects stay as they are")
                    .await
            }
        }
    }

    async fn expect_no_change(&mut self, rule: &'static str) -> Verdict {
        let after = self.rest().await;
        let changes = self.seen.differences(&after);
        require(
            rule,
            changes.is_empty() && after.lagging.is_empty(),
            (changes, &after.lagging),
        )?;
        self.seen = after;
        self.read_and_write()
    }

    async fn interrupt(&mut self, cluster: &Memory, ending: Ending, front: Front) -> Verdict {
        // Only the second step of a rollback restores the scale.
        for scale in 1..=if ending == Ending::Rollback { 2 } else { 1 } {
            self.file.scale = scale;
            if self
                .attempt(Step::Deploy(Edit::Version, front), &[])
                .await?
                .is_err()
            {
                return Ok(());
            }
        }
        let edit = pick(
            &mut self.rng,
            &[Edit::RenameService, Edit::RenameService, Edit::Version],
        );
        let (step, writes) = match ending {
            Ending::Deploy => (
                Step::Deploy(edit, front),
                if edit == Edit::Version { 1 } else { 5 },
            ),
            Ending::Down => (Step::Down, 5),
            _ => (Step::RollBackProject, 4),
        };
        let (stop, wanted) = (
            Interruption::draw(&mut self.rng, writes),
            edit.applied(&self.file),
        );
        self.story.push(format!("{step:?} has {stop:?}"));
        if let Some(said) = stop.during(cluster, self.perform(step, &[])).await {
            return self.judge(step, &[], said).await.map(drop);
        }
        stop.notice(cluster).await?;
        let is_repeated = stop.loses_host && self.go_on_without(cluster, stop, step).await?;
        stop.end(cluster).await?;
        let after = self.rest().await;
        if !is_repeated && self.seen.differences(&after).is_empty() {
            self.expect_no_change(WHOLE).await?;
            return self.check_stored_files().await;
        }
        if ending == Ending::Deploy {
            self.file = wanted;
        }
        require(
            WHOLE,
            self.has_full_effect(step, &after),
            self.seen.differences(&after),
        )?;
        let _said = self.judge(step, &[], Ok(UNSEEN_NOTES.to_owned())).await?;
        self.check_stored_files().await
    }

    /// What a user does while the host is lost. Returns whether the command has succeeded on another node.
    async fn go_on_without(
        &mut self,
        cluster: &Memory,
        stop: Interruption,
        step: Step,
    ) -> Result<bool, crate::rules::Violation> {
        let listed = fronts::unfinished(cluster).await;
        self.lost = Some(stop.node);
        let seen = self.rest().await;
        self.lost = None;
        let is_half_done = match step {
            Step::Deploy(..) => {
                seen.databases().count() > 1 || seen.databases().any(|one| !one.running)
            }
            Step::Down => {
                seen.services.len() < self.seen.services.len()
                    && !(seen.services.is_empty() && seen.items.is_empty())
            }
            _ => false,
        };
        require(
            "status lists what is half done",
            !is_half_done || !listed.is_empty(),
            self.seen.differences(&seen),
        )?;
        // A second rollback would go further back, and only the lost host has its folders.
        if step == Step::RollBackProject || self.file.place != Place::Volume || self.rng.random() {
            return Ok(false);
        }
        let said = self.perform(step, &[]).await;
        self.story
            .push(format!("again on {}: {said:?}", NODES[cluster.front.get()]));
        Ok(said.is_ok())
    }

    fn has_full_effect(&self, step: Step, after: &Seen) -> bool {
        match step {
            Step::Deploy(..) => after
                .services
                .keys()
                .all(|name| [APP, self.file.database].contains(&name.as_str())),
            Step::RollBackProject => {
                let scale = after
                    .replicas
                    .iter()
                    .filter(|one| one.service == APP)
                    .count();
                let version = (self.file.version - 1).to_string();
                after.replicas.iter().all(|one| one.version == version)
                    && (self.file.kind != Kind::Replicated || scale == 1)
            }
            _ => true,
        }
    }

    async fn check_stored_files(&self) -> Verdict {
        let history = call::<op::ProjectVersions>(
            self.cluster,
            stored::history,
            &self.file.key(&self.file.project),
            json!({}),
        )
        .await;
        let differing = history.map(|history| history.differing).unwrap_or_default();
        require(
            "the stored files describe what runs",
            differing.is_empty(),
            differing,
        )
    }

    async fn leave(&mut self, cluster: &Memory) -> Verdict {
        let (stop, members) = (
            Interruption {
                loses_host: false,
                ..Interruption::draw(&mut self.rng, 3)
            },
            cluster.members(),
        );
        let leave = call::<op::Leave>(
            cluster,
            async |_, call| node::leave(&members, call).await,
            "",
            json!({}),
        );
        let said = stop.during(cluster, leave).await;
        self.story.push(format!("Leave has {stop:?}: {said:?}"));
        let has_left = match said {
            Some(said) => said.is_ok(),
            None => {
                let is_recorded = cluster.has_record(stop.node);
                stop.end(cluster).await?;
                let has_left = cluster.members().left.is_cancelled();
                require(WHOLE, has_left || !is_recorded, "the daemon runs on")?;
                has_left
            }
        };
        if !has_left {
            return self.expect_no_change(WHOLE).await;
        }
        cluster.front.set(1);
        await_state(cluster, stop.node, &[NodeState::Left]).await
    }

    /// Forbids the project its domain, and allows it again.
    async fn change_rights(&mut self, cluster: &Memory, front: Front) -> Verdict {
        let project = &self.file.project.clone();
        let set = async |domains| {
            let members = cluster.members();
            let wanted = json!({"host_access": true, "domains": domains});
            call::<op::SetRights>(
                cluster,
                async |_, call| rights::set(&members, call).await,
                project,
                wanted,
            )
            .await
        };
        let stop = Interruption::draw(&mut self.rng, 1);
        self.story.push(format!("narrower rights have {stop:?}"));
        let said = stop.suffer(cluster, set(Some(["other.test"]))).await?;
        require(
            "an admin sets rights",
            said.as_ref().is_none_or(Result::is_ok),
            said,
        )?;
        self.expect_no_change("rights change no service").await?;
        let said = set(None).await;
        require("an admin sets rights", said.is_ok(), said)?;
        self.attempt(Step::Deploy(Edit::Version, front), &[])
            .await
            .map(drop)
    }
}
