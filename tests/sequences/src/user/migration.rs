//! The end of some sequences: an update changes the data, and a rollback brings back both.

use dunlin_api::{Operation, op};
use dunlin_data::operations::backups;
use dunlin_services::projects::with_data;
use serde_json::json;

use super::User;
use crate::cluster::{Cluster, Said};
use crate::file::Kind;
use crate::fronts::call;
use crate::interruption::Interruption;
use crate::rules::{Verdict, Violation, require};
use crate::steps::{Act, Edit, Front, Step, pick};

async fn roll_back(
    cluster: &impl Cluster,
    project: &str,
    backup: Option<&str>,
) -> Said<<op::RollBackData as Operation>::Response> {
    call::<op::RollBackData>(
        cluster,
        with_data::roll_back,
        project,
        json!({"backup": backup}),
    )
    .await
}

impl<C: Cluster> User<'_, C> {
    pub(super) async fn undo_migration(&mut self) -> Verdict {
        let front = pick(&mut self.rng, &[Front::Command, Front::Api, Front::Panel]);
        if self.file.kind == Kind::Pod
            || self
                .attempt(Step::Deploy(Edit::Version, front), &[])
                .await?
                .is_err()
            || self.volume().is_none()
            || self.seen.services.values().any(|known| !known.running)
        {
            return Ok(());
        }
        let folder = tempfile::tempdir().expect("a folder is made");
        let added = self.add_target(&folder.path().display().to_string()).await;
        require("a target is added", added.is_ok(), &added)?;
        // Replicas in memory cannot be paused for a backup. The deploy starts the database again.
        let stopped = self
            .attempt(Step::Service(Act::Stop, self.file.database), &[])
            .await?;
        require("the database stops", stopped.is_ok(), &stopped)?;
        let (rows, version) = (self.rows.clone(), self.file.version.to_string());
        self.file.backs_up_updates = true;
        let said = self
            .attempt(Step::Deploy(Edit::Version, front), &[])
            .await?;
        require(
            "an update with a backup succeeds",
            said.is_ok() && self.rows != rows,
            &said,
        )?;

        self.try_restart(self.file.database).await?;
        let (cluster, project) = (self.cluster, self.file.key(&self.file.project));
        let plan = roll_back(cluster, &project, None).await;
        self.read_and_write()?;
        let done = match plan {
            Ok(plan) => self.go_back(&project, &plan.backups[0].id).await?,
            Err(refusal) => Err(refusal),
        };
        (self.seen, self.rows) = (self.rest().await, rows);
        let is_back = done.is_ok()
            && self.seen.lagging.is_empty()
            && !self.seen.replicas.is_empty()
            && self.seen.replicas.iter().all(|one| one.version == version);
        require(
            "a rollback with data brings the version back",
            is_back,
            (done, &self.seen.replicas),
        )?;
        self.read_and_write()?;
        if C::HAS_TARGET {
            return Ok(());
        }
        let removed = call::<op::RemoveBackupTarget>(
            cluster,
            async |all, call| backups::remove(&all.data, call).await,
            "store",
            json!({}),
        )
        .await;
        require("a target is removed", removed.is_ok(), removed)
    }

    async fn go_back(&mut self, project: &str, backup: &str) -> Result<Said<()>, Violation> {
        let cluster = self.cluster;
        let work = async || roll_back(cluster, project, Some(backup)).await.map(drop);
        let Some(memory) = cluster.in_memory() else {
            return Ok(work().await);
        };
        let stop = Interruption::draw(&mut self.rng, 14);
        self.story
            .push(format!("the rollback with data has {stop:?}"));
        if let Some(done) = stop.suffer(memory, work()).await? {
            return Ok(done);
        }
        if !self.seen.differences(&self.rest().await).is_empty() {
            return Ok(Ok(()));
        }
        self.seen = self.rest().await;
        self.read_and_write()?;
        Ok(work().await)
    }

    async fn add_target(&self, address: &str) -> Said<()> {
        if !C::HAS_TARGET {
            call::<op::AddBackupTarget>(
                self.cluster,
                async |all, call| backups::add(&all.data, call).await,
                "store",
                json!({"address": address}),
            )
            .await?;
            call::<op::UpdateBackupTarget>(
                self.cluster,
                async |all, call| backups::update(&all.data, call).await,
                "store",
                json!({}),
            )
            .await?;
        }
        let policy = json!({"policy": {"schedule": {"cron": "0 3 1 1 *"}}});
        call::<op::ScheduleBackups>(
            self.cluster,
            async |all, call| backups::schedule(&all.data, call).await,
            "",
            policy,
        )
        .await?;
        self.cluster.wait().await;
        Ok(())
    }
}
