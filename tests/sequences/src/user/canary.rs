//! The end of some sequences: a canary stays open through other commands, until the user promotes or aborts it.

use dunlin_api::op;
use dunlin_services::{rollouts, services};
use rand::RngExt as _;
use serde_json::json;

use super::User;
use crate::cluster::{Cluster, Said, archive, typed};
use crate::file::{APP, Kind};
use crate::fronts::{self, call, notes};
use crate::rules::{Verdict, require};
use crate::steps::{Act, Edit, Front, Step, pick};

/// What a user does while a canary is open.
#[derive(Debug, Clone, Copy)]
enum Meanwhile {
    SameDeploy(Front),
    NewerCanary,
    Restart,
    Scale(u32),
    StopAndStart,
    PauseAndResume,
    DrainAndReturn(usize),
}

impl<C: Cluster> User<'_, C> {
    pub(super) async fn try_canary(&mut self) -> Verdict {
        self.file.scale = 3;
        let deploy = Step::Deploy(Edit::Version, Front::Api);
        if self.file.kind != Kind::Replicated || self.attempt(deploy, &[]).await?.is_err() {
            return Ok(());
        }
        let old = self.file.version;
        let mut next = Meanwhile::NewerCanary;
        for _ in 0..self.rng.random_range(1..=5) {
            let said = Box::pin(self.do_meanwhile(next)).await;
            self.story.push(format!("{next:?}: {said:?}"));
            require("a harmless command works", said.is_ok(), said)?;
            self.expect_versions("a canary holds the others", [self.file.version, old])
                .await?;
            let said = self.verdict_on_app().await;
            require("status names a canary", said.contains("canary"), said)?;
            next = self.draw_meanwhile();
        }

        let (request, version) = match self.rng.random_range(0..3) {
            0 => (json!({"step": "promote"}), self.file.version),
            1 => (json!({"step": "rollback", "aborts": true}), old),
            _ => (json!({"step": "rollback"}), old),
        };
        let said = self.steer(request.clone()).await;
        self.story.push(format!("{request}: {said:?}"));
        require("a harmless command works", said.is_ok(), said)?;
        self.expect_versions("the end of a canary leaves one version", [version; 2])
            .await?;
        let said = self.verdict_on_app().await;
        require(
            "status forgets a canary",
            !said.contains("its canary"),
            said,
        )
    }

    fn draw_meanwhile(&mut self) -> Meanwhile {
        let all = [
            Meanwhile::SameDeploy(pick(&mut self.rng, &[Front::Command, Front::Panel])),
            Meanwhile::NewerCanary,
            Meanwhile::Restart,
            Meanwhile::Scale(self.rng.random_range(2..=4)),
            Meanwhile::StopAndStart,
            Meanwhile::PauseAndResume,
            Meanwhile::DrainAndReturn(self.rng.random_range(0..3)),
        ];
        pick(&mut self.rng, &all)
    }

    async fn do_meanwhile(&mut self, what: Meanwhile) -> Said {
        let act = |act| Step::Service(act, APP);
        match what {
            Meanwhile::SameDeploy(front) => {
                fronts::deploy(self.cluster, front, &self.file, &[]).await
            }
            Meanwhile::NewerCanary => {
                self.file.version += 1;
                let query = json!({"project_name": self.file.project, "canary": 1});
                let files = archive(&self.file.texts());
                self.cluster.post_project(typed(query), files).await
            }
            Meanwhile::Restart => self.perform(act(Act::Restart), &[]).await,
            Meanwhile::Scale(count) => self.perform(act(Act::Scale(count)), &[]).await,
            Meanwhile::StopAndStart => self.in_turn([act(Act::Stop), act(Act::Start)]).await,
            Meanwhile::PauseAndResume => {
                self.steer(json!({"step": "pause"})).await?;
                self.steer(json!({"step": "resume"})).await
            }
            Meanwhile::DrainAndReturn(node) => {
                self.in_turn([Step::Drain(node), Step::Return]).await
            }
        }
    }

    async fn in_turn(&mut self, [first, second]: [Step; 2]) -> Said {
        self.perform(first, &[]).await?;
        self.rest().await;
        self.perform(second, &[]).await
    }

    async fn steer(&self, request: serde_json::Value) -> Said {
        let key = self.file.key(APP);
        let said = call::<op::Steer>(self.cluster, rollouts::steer, &key, request).await;
        said.map(notes)
    }

    /// One replica of the application must run the first version, and all others the second.
    async fn expect_versions(&mut self, rule: &'static str, [one, others]: [u32; 2]) -> Verdict {
        self.seen = self.rest().await;
        let replicas = self.seen.replicas.iter().filter(|one| one.service == APP);
        let mut found = Vec::from_iter(replicas.map(|one| one.version.clone()));
        let mut wanted = vec![others.to_string(); found.len().max(2)];
        wanted[0] = one.to_string();
        found.sort();
        wanted.sort();
        let holds = found == wanted && self.seen.lagging.is_empty();
        require(rule, holds, (found, wanted, &self.seen.lagging))?;
        self.read_and_write()
    }

    async fn verdict_on_app(&self) -> String {
        let status = call::<op::Status>(self.cluster, services::status, "", json!({})).await;
        let mut all = status.expect("the node answers").services;
        all.retain(|one| one.service.to_string() == self.file.key(APP));
        json!(all).to_string()
    }
}
