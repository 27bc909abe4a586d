//! Brings the services of a project into line with objects that several nodes have stored at the same time.
//!
//! The nodes that may do so wait for different times, so that one of them writes. If its deploy is refused, the
//! cluster's status shows a risk until a user applies the objects.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::ProjectQuery;
use dunlin_base::{Answer, Caller};
use dunlin_core::engine::Engine;
use dunlin_state::model::{NodeId, ProjectFiles, ProjectKey, RiskKind};
use tokio::time::{Instant, sleep};

use super::planner::{Files, Job};
use super::{Terms, deploy};
use crate::{Services, disputes, items};

const LOOK: Duration = Duration::from_secs(1);

/// How much longer a node waits than the one before it.
const TURN: Duration = Duration::from_secs(10);

const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// The projects to merge, each with the basis of its objects, and with the number of nodes that come before this one.
fn unmerged(engine: &Engine) -> BTreeMap<(ProjectKey, String), u32> {
    let items = &engine.desired().items;
    let all = items.unmerged().filter_map(|files| {
        let project = ProjectKey::new(files.namespace(), ProjectFiles::project(files)?).ok()?;
        let is_able = |node: &NodeId| {
            let mut peers = engine.live_peers();
            *node == engine.me().node || peers.any(|peer| peer.node == *node)
        };
        let mut able = items::file_writers(engine, files.namespace()).filter(is_able);
        let rank = able.position(|node| node == engine.me().node)?;
        Some(((project, items.basis(files)), u32::try_from(rank).ok()?))
    });
    all.collect()
}

/// Any operator of the namespace may have written the objects, so they get no more than such an operator's rights.
async fn merge(context: &Services, project: &ProjectKey) -> Answer<()> {
    let settings = |engine: &Engine| engine.desired().trust.clone();
    let trust = context.engine.ask(settings).await?;
    let caller = Caller::local(format!("merge on {}", context.name))
        .confined_to(&project.namespace)?
        .guarding_plugins(&trust.settings, false);
    // Each side has accepted these for its own change, and none of them loses data or admits a client.
    let caller = caller.accepting_kinds(&[
        RiskKind::ClosedRoute,
        RiskKind::ChangedPassword,
        RiskKind::Unenforced,
    ]);
    let job = Job {
        files: Files::Merged(project.clone()),
        query: ProjectQuery {
            project_name: Some(project.name.clone()),
            namespace: Some(project.namespace.clone()),
            ..ProjectQuery::default()
        },
    };
    let terms = Terms {
        is_merge: true,
        ..Terms::default()
    };
    deploy(context, &caller, &job, &terms).await.map(drop)
}

/// Runs until the daemon stops.
pub async fn run(context: &Services) {
    // When each project is due, and the pause after its next failure.
    let mut due = BTreeMap::<(ProjectKey, String), (Instant, Duration)>::new();
    let mut twins = disputes::Twins::default();
    loop {
        sleep(LOOK).await;
        twins.settle(context).await;
        let Ok(open) = context.engine.ask(unmerged).await else {
            continue;
        };
        due.retain(|key, _| open.contains_key(key));
        for (key, rank) in open {
            let project = key.0.clone();
            let (at, pause) = due
                .entry(key)
                .or_insert((Instant::now() + TURN * rank, TURN));
            if Instant::now() < *at {
                continue;
            }
            if let Err(failure) = Box::pin(merge(context, &project)).await {
                tracing::warn!(%project, error = %failure.0, "objects that were applied at the same time are not merged");
            }
            (*at, *pause) = (Instant::now() + *pause, (*pause * 2).min(LONGEST_PAUSE));
        }
    }
}
