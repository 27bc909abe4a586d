//! Asks the voters before each write of a fetching node, since membership notices a partition only after seconds.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::ErrorCode;
use dunlin_base::questions::Question;
use dunlin_base::{Answer, Failure};
use dunlin_core::git::Majority;
use dunlin_state::model::{ContentId, GitRecord, NodeId, ProjectKey};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};

use super::records;
use crate::Services;

const PATIENCE: Duration = Duration::from_secs(10);
const FIRST_PAUSE: Duration = Duration::from_millis(10);

pub async fn state_here(context: &Services, project: ProjectKey) -> Answer<Option<ContentId>> {
    let key = GitRecord::State.key(&project);
    let found = context
        .engine
        .ask(move |engine| Some(engine.desired().items.configs.get(&key)?.content));
    Ok(found.await?)
}

/// Succeeds once a majority has the same record of deploys as this node. This node has then seen every earlier deploy,
/// so its next write wins against them.
pub(crate) async fn confirm(context: &Services, project: &ProjectKey) -> Answer<()> {
    let (source, state) = records::read(context, project).await?;
    if source.goes_alone(&state) {
        return Ok(());
    }
    let majority = context.engine.ask(|engine| engine.git_majority()).await?;
    let mut answers = FuturesUnordered::new();
    for node in &majority.voters {
        if *node != context.node {
            answers.push(agreement(context, project, *node));
        }
    }
    let (mut agreed, until) = (BTreeSet::new(), Instant::now() + PATIENCE);
    while !majority.is_among(&agreed) {
        let Ok(Some(node)) = timeout_at(until, answers.next()).await else {
            return Err(Failure::new(ErrorCode::Busy, Majority::LACKING));
        };
        agreed.insert(node?);
    }
    Ok(())
}

async fn agreement(context: &Services, project: &ProjectKey, node: NodeId) -> Answer<NodeId> {
    let address = context
        .engine
        .ask(move |engine| engine.register(node)?.report.address)
        .await?;
    let mut pause = FIRST_PAUSE;
    loop {
        let theirs = context
            .streams
            .ask::<Option<ContentId>>(node, address, Question::RepositoryState, project, PATIENCE)
            .await;
        let own = state_here(context, project.clone()).await?;
        match theirs {
            Ok(theirs) if theirs == own => return Ok(node),
            Ok(_) | Err(_) => sleep(pause).await,
        }
        pause *= 2;
    }
}
