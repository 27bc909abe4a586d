//! Gives the project an instance at a leaf, and updates that by a bundle while the leaf is cut off. Then
//! the user holds the site at its version.

use dunlin_api::{ExecFrame, op};
use dunlin_data::bundle;
use dunlin_services::{rollouts, services};
use serde_json::{Value, json};

use super::{Found, Neighbour, PATIENCE, WHOLE, both_read, deploy, look, plain, works, write};
use crate::cluster::{Cluster as _, LEAF};
use crate::fronts::call;
use crate::interruption::Interruption;
use crate::rules::{Verdict, Violation, require};

const INSTANCE: &str = "pair--at-shop";

impl Neighbour<'_> {
    async fn at_leaf(
        &self,
        rule: &'static str,
        holds: impl Fn(&[Found]) -> bool,
    ) -> Result<Vec<Found>, Violation> {
        let mut found = Vec::new();
        for _ in 0..PATIENCE {
            self.cluster.wait().await;
            found = look(self.cluster, INSTANCE, [LEAF]).await;
            if holds(&found) {
                return Ok(found);
            }
        }
        require(rule, false, &found).map(|()| found)
    }

    pub(super) async fn serve_sites(&mut self) -> Verdict {
        let cluster = self.cluster;
        let [first, second, third] = [1, 2, 3].map(|version| {
            let mut file = plain(version);
            file["x-dunlin"] = json!({"per": "site"});
            file
        });
        cluster.add_leaf().await;
        cluster.wait().await;
        works(deploy(cluster, &first).await)?;
        write(
            &self
                .at_leaf("each site has an instance", both_read(""))
                .await?,
            "old",
        );
        cluster.set_away(LEAF, true).await;
        works(deploy(cluster, &second).await)?;
        let order = json!({"site": "shop", "without_images": true});
        let bundle = works(
            cluster
                .transfer::<op::CreateBundle>(bundle::create, "", order, Vec::new())
                .await,
        )?;
        cluster.front.set(LEAF);
        let frames = || vec![ExecFrame::Input(bundle.clone().into()), ExecFrame::InputEnd];
        let apply = || cluster.transfer::<op::ApplyBundle>(bundle::apply, "", json!({}), frames());
        let run = |version| {
            move |found: &[Found]| {
                both_read("old")(found) && found.iter().all(|(one, ..)| one.version == version)
            }
        };
        let stop = Interruption {
            node: LEAF,
            loses_host: false,
            ..self.draw(3)
        };
        if stop
            .suffer(cluster, apply())
            .await?
            .map(works)
            .transpose()?
            .is_none()
        {
            self.at_leaf(WHOLE, |found| run("1")(found) || run("2")(found))
                .await?;
            works(apply().await)?;
        }
        self.at_leaf("a bundle updates its site", run("2")).await?;
        cluster.front.set(0);
        cluster.set_away(LEAF, false).await;
        self.hold_site(&third).await
    }

    /// A held service keeps its version through a deploy and says so, until the user releases it.
    async fn hold_site(&self, third: &Value) -> Verdict {
        const HELD: &str = "pair--at-shop/one";
        let cluster = self.cluster;
        let steer = async |step| {
            works(call::<op::Steer>(cluster, rollouts::steer, HELD, json!({"step": step})).await)
        };
        let verdict = async || {
            let status = call::<op::Status>(cluster, services::status, "", json!({})).await;
            let mut all = status.expect("the node answers").services;
            all.retain(|one| one.service.to_string() == "pair/one");
            all.pop().map(|one| one.summary).unwrap_or_default()
        };
        let run = |versions: [&'static str; 2]| {
            move |found: &[Found]| found.iter().map(|(one, ..)| &one.version).eq(versions)
        };
        for _ in 0..PATIENCE {
            if verdict().await == "sites: 1 ok" {
                break;
            }
            cluster.wait().await;
        }
        steer("pause").await?;
        works(deploy(cluster, third).await)?;
        self.at_leaf("a hold keeps its version", run(["2", "3"]))
            .await?;
        let said = verdict().await;
        require("status names a hold", said.contains("holds"), said)?;
        steer("resume").await?;
        self.at_leaf("a released site follows", run(["3", "3"]))
            .await?;
        Ok(())
    }
}
