//! Gives the project an instance at a leaf, and updates that by a bundle while the leaf is cut off.

use dunlin_api::{ExecFrame, op};
use dunlin_data::bundle;
use serde_json::json;

use super::{Found, Neighbour, PATIENCE, WHOLE, both_read, deploy, look, plain, works, write};
use crate::cluster::{Cluster as _, LEAF};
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
        let [first, second] = [1, 2].map(|version| {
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
        Ok(())
    }
}
