//! Operations on data that are a list of requests to nodes: the restore, move or promotion of a project, and a recovery.

use std::collections::VecDeque;
use std::time::Duration;

use dunlin_api::{ExecFrame, RecoverOrder, SILENCE};
use dunlin_base::nodes::place;
use dunlin_base::operations::{Absence, Entry, Procedure, Recorded, Resumed, names};
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::relay::{Client, detached};
use dunlin_base::streams::{BackupRequest, Destination, Restore, StreamRequest, VolumeAct};
use dunlin_base::{Answer, ByteStream, Caller};
use dunlin_core::engine::Engine;
use dunlin_state::model::{NodeId, UnfinishedOperation, VolumeId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::backups::Lines;
use super::volumes::{act_there, ends_of_move};
use crate::Data;

/// How long tasks are tried again after a restart. Other nodes may still be ending the interrupted request, and this one
/// may not have listed its copies yet.
const SETTLING: Duration = Duration::from_secs(70);
const FIRST_PAUSE: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
pub(crate) struct Series {
    summary: UnfinishedOperation,
    left: VecDeque<Task>,
    lines: Lines,
    /// For a restore: the number of changes that the namespace's services have had.
    changes: Option<usize>,
    #[serde(skip)]
    client: Option<Client>,
    /// Whether an earlier daemon may have begun the next task.
    #[serde(skip)]
    is_resumed: bool,
    #[serde(skip)]
    began: Option<Instant>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Task {
    Restore(NodeId, Box<Restore>),
    Move {
        volume: VolumeId,
        node: String,
        limit: Option<u64>,
    },
    Promote(NodeId, VolumeId),
    /// A second run completes the first.
    Recover(RecoverOrder),
}

impl Task {
    fn volume(&self) -> Option<&VolumeId> {
        match self {
            Self::Restore(_, part) => Some(&part.volume),
            Self::Move { volume, .. } | Self::Promote(_, volume) => Some(volume),
            Self::Recover(_) => None,
        }
    }
}

fn changes(engine: &Engine, namespace: &str) -> usize {
    let services = engine
        .desired()
        .services
        .keys()
        .filter(|key| key.namespace() == namespace);
    services.map(|key| engine.history(key).len()).sum()
}

impl Series {
    fn new(summary: UnfinishedOperation, tasks: impl IntoIterator<Item = Task>) -> Self {
        Self {
            summary,
            left: tasks.into_iter().collect(),
            lines: Lines::default(),
            changes: None,
            client: None,
            is_resumed: false,
            began: None,
        }
    }

    pub(super) fn of_recovery(order: RecoverOrder) -> Self {
        let title = "the recovery of the cluster".to_owned();
        Self::new(
            UnfinishedOperation {
                title,
                ..UnfinishedOperation::default()
            },
            [Task::Recover(order)],
        )
    }

    pub(super) fn of_moves(volumes: Vec<VolumeId>, node: &str, limit: Option<u64>) -> Self {
        let namespace = volumes.first().map_or("", VolumeId::namespace);
        let summary = UnfinishedOperation {
            namespace: Some(namespace.to_owned()),
            title: format!("the move of {namespace} to {node}"),
            by_hand: format!(
                "bring its volumes together with `dunlin volume move {namespace} --node NODE`"
            ),
            restores: Vec::new(),
        };
        Self::new(
            summary,
            volumes.into_iter().map(|volume| Task::Move {
                volume,
                node: node.to_owned(),
                limit,
            }),
        )
    }

    pub(super) fn of_promotions(volumes: &[VolumeId], node: NodeId) -> Self {
        let summary = UnfinishedOperation {
            namespace: volumes.first().map(|volume| volume.namespace().to_owned()),
            title: format!("the promotion of {}", names(volumes)),
            by_hand: "run `dunlin volume promote` for the volumes that are still lost".to_owned(),
            restores: Vec::new(),
        };
        Self::new(
            summary,
            volumes
                .iter()
                .map(|volume| Task::Promote(node, volume.clone())),
        )
    }

    pub(super) async fn of_restores(
        context: &Data,
        parts: Vec<(Destination, Restore)>,
    ) -> Answer<Self> {
        let volumes = Vec::from_iter(parts.iter().map(|(_, part)| &part.volume));
        let namespace = volumes
            .first()
            .map_or("", |volume| volume.namespace())
            .to_owned();
        let summary = UnfinishedOperation {
            namespace: Some(namespace.clone()),
            title: format!("the restore of {}", names(&volumes)),
            by_hand: format!(
                "run `dunlin backup restore {namespace}` again before you start its services"
            ),
            restores: Vec::new(),
        };
        let changes = context
            .engine
            .ask(move |engine| changes(engine, &namespace))
            .await?;
        let tasks = parts
            .into_iter()
            .map(|(to, part)| Task::Restore(to.node, Box::new(part)));
        Ok(Self {
            changes: Some(changes),
            ..Self::new(summary, tasks)
        })
    }

    /// Returns the frames of all requests. The work goes on if the client leaves.
    pub(super) fn begin(mut self, context: &Data, caller: Caller, input: ByteStream) -> ByteStream {
        let shared = context.clone();
        detached(context, input, |client| {
            self.client = Some(client);
            Box::pin(async move { self.run(&shared, &caller).await })
        })
    }

    pub(super) async fn run(mut self, context: &Data, caller: &Caller) -> Answer<()> {
        let volumes = Vec::from_iter(self.left.iter().filter_map(Task::volume).cloned());
        self.lines = Lines::of(context, volumes.clone()).await?;
        if self.changes.is_some() {
            let restored = volumes.into_iter().take(UnfinishedOperation::MAX);
            self.summary.restores = restored
                .map(|volume| (volume.clone(), self.lines.line(&volume)))
                .collect();
        }
        Entry::new(context).run(&mut self, context, caller).await
    }

    async fn request(&self, context: &Data, caller: &Caller, task: Task) -> Answer<()> {
        let at = |node: NodeId| context.engine.ask(move |engine| place(engine, node, ""));
        let request = match task {
            Task::Restore(node, restore) => Some((
                at(node).await?,
                StreamRequest::Backup(BackupRequest::Restore(restore)),
            )),
            Task::Promote(node, volume) => {
                act_there(
                    context,
                    caller,
                    &at(node).await?,
                    StreamRequest::Volume {
                        volume,
                        act: VolumeAct::Promote,
                    },
                )
                .await?;
                None
            }
            Task::Recover(order) => Some((
                at(context.node).await?,
                StreamRequest::Backup(BackupRequest::RecoverCluster(order)),
            )),
            Task::Move {
                volume,
                node,
                limit,
            } => {
                let (from, to) = ends_of_move(context, volume.clone(), node).await?;
                // It may have come along with another volume.
                (from.node != to).then_some((from, StreamRequest::Move { volume, to, limit }))
            }
        };
        if let Some((to, request)) = request {
            self.relay(context, caller, &to, request).await?;
        }
        Ok(())
    }

    async fn relay(
        &self,
        context: &Data,
        caller: &Caller,
        to: &Destination,
        request: StreamRequest,
    ) -> Answer<()> {
        let mut frames = Frames::new(context.streams.open_for(caller, to, request).await?);
        loop {
            match (frames.reply(to, SILENCE).await?, &self.client) {
                (ExecFrame::Exit(_), _) => return Ok(()),
                (frame, Some(client)) => client.send(frame).await,
                (_, None) => {}
            }
        }
    }
}

impl Recorded for Series {
    const KIND: &'static str = "series";
    // A move may be what frees a full disk.
    const NEEDS_RECORD: bool = false;

    fn summary(&self) -> Option<UnfinishedOperation> {
        Some(self.summary.clone())
    }
}

impl Procedure for Series {
    type Context = Data;
    type Step = Task;

    fn next(&self) -> Option<Task> {
        self.left.front().cloned()
    }

    async fn perform(&mut self, context: &Data, caller: &Caller, task: Task) -> Answer<()> {
        let patience = if self.is_resumed {
            SETTLING
        } else {
            Duration::ZERO
        };
        let until = *self.began.get_or_insert_with(Instant::now) + patience;
        let mut pause = FIRST_PAUSE;
        while let Err(failure) = self.request(context, caller, task.clone()).await {
            if Instant::now() + pause > until {
                return Err(failure);
            }
            sleep(pause).await;
            pause *= 2;
        }
        self.left.pop_front();
        Ok(())
    }

    fn resume(&mut self, engine: &Engine, absence: Absence) -> Resumed {
        self.is_resumed = true;
        // The task is done then, or a person has chosen other data meanwhile.
        let is_replaced = |task: &Task| {
            task.volume()
                .is_some_and(|volume| self.lines.has_changed(engine, volume))
        };
        self.left.retain(|task| !is_replaced(task));
        let namespace = self.summary.namespace.as_deref().unwrap_or_default();
        match self.changes {
            Some(before) if changes(engine, namespace) != before => Resumed::OVERTAKEN,
            None if !absence.is_short => Resumed::TOO_OLD,
            // A half restored project is of no use, however long it has waited.
            _ => Resumed::FINISHES,
        }
    }
}
