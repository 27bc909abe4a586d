//! Takes this node out of its cluster.

use std::time::Duration;

use dunlin_base::operations::{Absence, Entry, POLL, Procedure, Recorded, Resumed};
use dunlin_base::{Answer, Caller};
use dunlin_core::engine::Engine;
use dunlin_state::model::UnfinishedOperation;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::Members;

/// How long other nodes may take to start this node's replicas.
const HANDOVER: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize)]
pub(crate) struct Departure {
    node: String,
    /// The daemon ends once the record is gone, so that a node which joins again does not leave again.
    #[serde(skip)]
    end: Option<tokio_util::sync::DropGuard>,
}

pub(crate) async fn begin(context: &Members, caller: &Caller) -> Answer<()> {
    let mut work = Departure {
        node: context.name.clone(),
        end: None,
    };
    Entry::new(context).run(&mut work, context, caller).await
}

impl Recorded for Departure {
    const KIND: &'static str = "departure";
    const NEEDS_RECORD: bool = false;

    fn summary(&self) -> Option<UnfinishedOperation> {
        Some(UnfinishedOperation {
            title: format!("the departure of {}", self.node),
            ..UnfinishedOperation::default()
        })
    }
}

impl Procedure for Departure {
    type Context = Members;
    type Step = ();

    fn next(&self) -> Option<()> {
        self.end.is_none().then_some(())
    }

    async fn perform(&mut self, context: &Members, _: &Caller, (): ()) -> Answer<()> {
        context.engine.leave()?;
        let until = Instant::now() + HANDOVER;
        while Instant::now() < until
            && !context
                .engine
                .ask(|engine| engine.report().claims.is_empty())
                .await?
        {
            sleep(POLL).await;
        }
        self.end = Some(context.left.clone().drop_guard());
        Ok(())
    }

    fn resume(&mut self, _: &Engine, absence: Absence) -> Resumed {
        if absence.is_short {
            Resumed::FINISHES
        } else {
            Resumed::TOO_OLD
        }
    }
}
