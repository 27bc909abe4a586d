//! A site with a migration, which may sleep. The user deploys good and bad versions, runs jobs by hand, and waits as the
//! command line does. The oracle knows only what was asked, and what the hosts have started.

use dunlin_api::{Level, ServiceProgress, op};
use dunlin_services::{one_off, runs, services, update};
use rand::RngExt as _;
use serde_json::{Value, json};

use super::{IMAGE_NAME, Neighbour, PROJECT, deploy, look, works};
use crate::cluster::{Cluster as _, NODES, Replica};
use crate::fronts::call;
use crate::rules::{Verdict, require};
use crate::steps::pick;

const WEB: &str = "pair/web";
const MIGRATE: &str = "pair/migrate";

/// The seconds after which the user's command times out.
const TIMEOUT: usize = 45;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    WebCrashes,
    MigrationFails,
    MigrationFitsNowhere,
}

#[derive(Debug, Clone, Copy)]
enum Act {
    Deploy(Flaw),
    RunByHand,
    Retry,
    OneOff,
    Restart,
    StopAndStart,
    Idle,
}

/// What the user has asked for.
struct Asked {
    may_sleep: bool,
    /// The flaw of each version. The last one is deployed.
    versions: Vec<Flaw>,
    one_offs: usize,
}

impl Asked {
    fn newest(&self) -> (String, Flaw) {
        let last = self.versions.len() - 1;
        (last.to_string(), self.versions[last])
    }

    fn file(&self) -> Value {
        let (version, flaw) = self.newest();
        let service = |environment: Value| json!({"image": format!("localhost:1/{IMAGE_NAME}:1"), "stop_grace_period": "0s", "environment": environment});
        let code = if flaw == Flaw::MigrationFails {
            "1"
        } else {
            "0"
        };
        let mut migrate = service(json!({"VERSION": version, "EXIT": code}));
        migrate["x-dunlin"] = json!({"job": {"retries": 0}});
        if flaw == Flaw::MigrationFitsNowhere {
            migrate["deploy"] = json!({"placement": {"constraints": ["node.labels.gpu==true"]}});
        }
        let mut web = service(json!({"VERSION": version}));
        if flaw == Flaw::WebCrashes {
            web["environment"]["EXIT"] = json!("1");
        }
        web["restart"] = json!("always");
        web["expose"] = json!(["80"]);
        web["depends_on"] = json!({"migrate": {"condition": "service_completed_successfully"}});
        match self.may_sleep {
            true => {
                let policy =
                    json!({"min": 0, "max": 2, "targets": {"requests": 50}, "zero_after": "5s"});
                web["x-dunlin"] = json!({"autoscale": policy});
            }
            false => web["deploy"] = json!({"replicas": 2}),
        }
        json!({"services": {"web": web, "migrate": migrate}})
    }
}

impl Neighbour<'_> {
    pub(super) async fn wait_for_commands(&mut self) -> Verdict {
        let mut asked = Asked {
            may_sleep: self.rng.random(),
            versions: Vec::new(),
            one_offs: 0,
        };
        let mut act = Act::Deploy(Flaw::None);
        for _ in 0..self.rng.random_range(3..=7) {
            Box::pin(self.act(act, &mut asked)).await?;
            let has_succeeded = self.has_succeeded().await;
            let sleeps = if asked.may_sleep { ", may sleep" } else { "" };
            let line = format!("{act:?}{sleeps}: the wait succeeds: {has_succeeded}");
            self.story.push(line);
            self.check_asked(&asked, has_succeeded).await?;
            act = self.draw_act();
        }
        Ok(())
    }

    fn draw_act(&mut self) -> Act {
        let flaws = [
            Flaw::None,
            Flaw::WebCrashes,
            Flaw::MigrationFails,
            Flaw::MigrationFitsNowhere,
        ];
        let others = [
            Act::RunByHand,
            Act::Retry,
            Act::OneOff,
            Act::Restart,
            Act::StopAndStart,
            Act::Idle,
        ];
        match self.rng.random_bool(0.4) {
            true => Act::Deploy(pick(self.rng, &flaws)),
            false => pick(self.rng, &others),
        }
    }

    async fn act(&mut self, act: Act, asked: &mut Asked) -> Verdict {
        let (cluster, nothing) = (self.cluster, || json!({}));
        match act {
            Act::Deploy(flaw) => {
                asked.versions.push(flaw);
                works(deploy(cluster, &asked.file()).await)?;
            }
            Act::RunByHand => drop(works(
                call::<op::AskRun>(cluster, runs::ask, MIGRATE, nothing()).await,
            )?),
            // Only a failed run can be retried.
            Act::Retry => {
                drop(call::<op::RetryRun>(cluster, runs::retry, MIGRATE, nothing()).await)
            }
            Act::OneOff if asked.newest().1 == Flaw::None => {
                works(call::<op::RunOneOff>(cluster, one_off::run, WEB, nothing()).await)?;
                asked.one_offs += 1;
            }
            Act::Restart => {
                let request = json!({"services": [WEB], "change": {"restart": {"pull": false}}});
                works(call::<op::Update>(cluster, update::update, "", request).await)?;
            }
            Act::StopAndStart => {
                works(call::<op::Stop>(cluster, services::stop, WEB, nothing()).await)?;
                self.let_pass(3).await;
                works(call::<op::Start>(cluster, services::start, WEB, nothing()).await)?;
            }
            Act::Idle | Act::OneOff => self.let_pass(20).await,
        }
        Ok(())
    }

    async fn let_pass(&self, seconds: usize) {
        for _ in 0..seconds {
            self.cluster.wait().await;
        }
    }

    /// Whether a command that waits for the site ends with 0.
    async fn has_succeeded(&self) -> bool {
        let mut settled = 0;
        for _ in 0..TIMEOUT {
            self.cluster.wait().await;
            let all = call::<op::Convergence>(self.cluster, services::convergence, "", json!({}));
            let all = all.await.expect("the node answers").services;
            let is_web = |one: &ServiceProgress| one.service.to_string() == WEB;
            let web = all.into_iter().find(is_web).expect("it is deployed");
            settled = if web.converged { settled + 1 } else { 0 };
            if web.halted.is_some() || settled >= 2 && web.proven {
                return web.halted.is_none();
            }
        }
        false
    }

    async fn check_asked(&self, asked: &Asked, has_succeeded: bool) -> Verdict {
        let (version, flaw) = asked.newest();
        let is_web = |one: &&Replica| one.namespace == PROJECT && one.service == "web";
        let all = look(self.cluster, PROJECT, 0..NODES.len()).await;
        let all = Vec::from_iter(all.into_iter().map(|(replica, ..)| replica));
        let running = Vec::from_iter(all.iter().filter(is_web));
        let started = self.cluster.started();
        let started = Vec::from_iter(started.iter().filter(is_web));

        let is_migrated = |one: &&Replica| {
            let flaw = one.version.parse().map(|at: usize| asked.versions[at]);
            matches!(flaw, Ok(Flaw::None | Flaw::WebCrashes))
        };
        require(
            "no version passes its migration",
            started.iter().all(is_migrated),
            &started,
        )?;
        let one_offs = all.iter().filter(|one| one.service.starts_with("web-run-"));
        require(
            "a one-off run goes on",
            one_offs.count() == asked.one_offs,
            &all,
        )?;
        require(
            "a good version succeeds",
            has_succeeded || flaw != Flaw::None,
            &all,
        )?;
        let runs = flaw == Flaw::None
            && running.iter().all(|one| one.version == version)
            && started.iter().any(|one| one.version == version)
            && (asked.may_sleep || running.len() == 2);
        require("success means that it runs", runs || !has_succeeded, &all)?;

        let status = call::<op::Status>(self.cluster, services::status, "", json!({})).await;
        let verdicts = status.expect("the node answers").services;
        let of = |key: &str| verdicts.iter().find(|one| one.service.to_string() == key);
        let says = |key: &str, word: &str| {
            of(key)
                .is_some_and(|one| one.level < Level::Ok && json!(one).to_string().contains(word))
        };
        let is_explained = match flaw {
            Flaw::None => true,
            Flaw::WebCrashes => says(WEB, "exited"),
            Flaw::MigrationFails => says(WEB, MIGRATE) && says(MIGRATE, "failed"),
            Flaw::MigrationFitsNowhere => says(WEB, MIGRATE) && says(MIGRATE, "gpu"),
        };
        require("status says why", is_explained, (of(WEB), of(MIGRATE)))
    }
}
