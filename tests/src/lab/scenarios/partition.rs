//! The cluster splits, users make different changes on both sides, and the partition heals.

use std::collections::BTreeMap;

use dunlin_api::ReplicaQuery;
use dunlin_state::model::ServiceSpec;

use super::{deploy, exactly, key, ready, remove, whoami};
use crate::lab::net::LabError;
use crate::lab::{Figures, Lab, eventually};

pub(super) async fn run(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    deploy(lab, 0, "split", whoami(), 4).await?;
    exactly(lab, "split", 4, 20).await?;
    deploy(lab, 0, "contested", whoami(), 1).await?;
    exactly(lab, "contested", 1, 20).await?;
    let last = lab.hosts.len() - 1;
    lab.network.split(&[last])?;
    let all = lab.hosts.len();
    let apart = eventually("both sides know that they are alone", 20, async || {
        Ok(lab.hosts[0].alive().await? == all - 1 && lab.hosts[last].alive().await? == 1)
    })
    .await?;
    figures.add("partition: both sides know", apart);
    edit_both(lab, last).await?;
    lab.network.heal()?;
    let healed = eventually("all nodes see each other", 30, async || {
        for host in &lab.hosts {
            if host.alive().await? != all {
                return Ok(false);
            }
        }
        Ok(true)
    })
    .await?;
    figures.add("partition: all see each other after the heal", healed);
    exactly(lab, "split", 6, 60).await?;
    let service = key("split")?;
    for host in &lab.hosts {
        let detail = host.client().inspect(&service).await;
        let detail = detail.map_err(|e| LabError::new("inspect", e))?;
        if detail.scale != 6 || detail.spec.environment.get("SIDE").map(String::as_str) != Some("b")
        {
            return Err(LabError::broken(format!(
                "{} has lost an edit",
                host.name()
            )));
        }
    }
    exactly(lab, "minority", 2, 40).await?;
    settle(lab).await?;
    remove(lab, "contested").await?;
    remove(lab, "minority").await?;
    remove(lab, "split").await
}

/// The note with which `ps` reports that both sides changed the same specification.
const UNSEEN: &str = "contested: two nodes changed its spec concurrently";

/// After both sides changed a specification, all nodes run the same version and report the conflict until the next
/// change.
async fn settle(lab: &Lab) -> Result<(), LabError> {
    exactly(lab, "contested", 1, 40).await?;
    all_say(lab, true).await?;
    deploy(lab, 0, "contested", on_side("c"), 1).await?;
    all_say(lab, false).await
}

/// Waits until every host reports the conflict, or no longer reports it.
async fn all_say(lab: &Lab, unseen: bool) -> Result<(), LabError> {
    for host in &lab.hosts {
        let what = format!("{} says '{UNSEEN}': {unseen}", host.name());
        eventually(&what, 20, async || {
            let listed = host.client().replicas(&ReplicaQuery::default()).await;
            let notes = listed.map_err(|e| LabError::new("ps", e))?.notes;
            Ok(notes.iter().any(|note| note.contains(UNSEEN)) == unseen)
        })
        .await?;
    }
    Ok(())
}

fn on_side(side: &str) -> ServiceSpec {
    ServiceSpec {
        environment: BTreeMap::from([("SIDE".to_owned(), side.to_owned())]),
        ..whoami()
    }
}

/// The majority scales; the minority changes the specification, and deploys something of its own.
/// Another specification is changed by both.
async fn edit_both(lab: &Lab, last: usize) -> Result<(), LabError> {
    let service = key("split")?;
    let scaled = lab.hosts[0].client().scale(&service, 6).await;
    scaled.map_err(|e| LabError::new("scale", e))?;
    deploy(lab, last, "split", on_side("b"), 4).await?;
    deploy(lab, 0, "contested", on_side("a"), 1).await?;
    deploy(lab, last, "contested", on_side("b"), 1).await?;
    deploy(lab, last, "minority", whoami(), 2).await?;
    eventually("the majority has six", 30, async || {
        Ok(ready(lab, 0, &service).await?.len() == 6)
    })
    .await?;
    eventually("the minority has all by itself", 30, async || {
        let own = ready(lab, last, &service).await?;
        let minority = ready(lab, last, &key("minority")?).await?;
        Ok(own.len() == 4 && minority.len() == 2)
    })
    .await?;
    Ok(())
}
