//! Questions about mounted paths, which only the node that has a path can answer.

pub(crate) mod checks;
mod look;
pub(crate) mod watch;

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{Backup, ErrorCode, ExecFrame};
use dunlin_base::nodes::place;
use dunlin_base::streams::{Stream, StreamRequest, frames};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_state::desired::Extent;
use dunlin_state::model::{
    FolderRollback, NodeId, PathComparison, PathOffer, PathSurvey, SentFolder, VolumeId,
};
use dunlin_storage::NewData;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::backup::patiently;
use crate::volume::{blocking, failed};
use crate::{Data, document};

/// The most nodes that one command asks.
const MAX_NODES: usize = 32;
/// A node whose disk hangs must not stop commands that only want its advice.
const PATIENCE: Duration = Duration::from_secs(15);
/// Time to send and compare a folder.
const TRANSFER: Duration = Duration::from_secs(120);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Question {
    HasDirectory(String),
    Offer {
        offer: Box<PathOffer>,
        is_deployed: bool,
    },
    Survey,
    CanRestore {
        volume: VolumeId,
        bytes: u64,
    },
    Rollback {
        volume: VolumeId,
        present: String,
        earlier: Option<String>,
    },
}

pub fn has_host_access(server: &Data, caller: &Caller, namespace: &str) -> bool {
    server.authority.directory.view().extent(caller, namespace) == Extent::Host
}

impl Question {
    fn check(&self, server: &Data, caller: &Caller, namespace: &str) -> Answer<()> {
        let is_within = match self {
            Self::HasDirectory(_) => false,
            Self::Offer { offer, .. } => offer.whole.is_enclosed,
            Self::Survey => true,
            Self::CanRestore { volume, .. } | Self::Rollback { volume, .. } => {
                volume.namespace() == namespace
            }
        };
        if is_within || has_host_access(server, caller, namespace) {
            return Ok(());
        }
        Err(Failure::new(
            ErrorCode::Forbidden,
            "that path belongs to a host, and you have no access to hosts",
        ))
    }
}

/// `None` if the node is away.
async fn ask<T: DeserializeOwned>(
    server: &Data,
    caller: &Caller,
    node: NodeId,
    namespace: &str,
    question: Question,
) -> Answer<Option<T>> {
    question.check(server, caller, namespace)?;
    let to = server.engine.ask(move |engine| {
        let is_known = engine.register(node).is_some();
        (is_known && engine.health(node).holds_claims()).then(|| place(engine, node, &node.short()))
    });
    let Some(to) = to.await? else { return Ok(None) };
    let limit = match question {
        Question::HasDirectory(_) | Question::Survey | Question::Rollback { .. } => PATIENCE,
        Question::Offer { .. } | Question::CanRestore { .. } => TRANSFER,
    };
    let asking = async {
        let request = StreamRequest::Paths {
            namespace: namespace.to_owned(),
        };
        let mut stream = server.streams.open_for(caller, &to, request).await?;
        // A node that refuses stops reading. Its answer says why, and the error of the write does not.
        let _refused = document::send(&mut stream, &document::encode(&question)?).await;
        Ok(Some(document::receive(stream).await?))
    };
    timeout(limit, Box::pin(asking)).await.unwrap_or(Ok(None))
}

pub async fn serve(server: &Data, mut stream: Stream, caller: &Caller, namespace: &str) {
    let answered = async {
        let question: Question = document::receive(&mut stream).await?;
        let text = patiently(&mut stream, answer(server, caller, namespace, question)).await?;
        Answer::Ok(document::send(&mut stream, &text).await?)
    };
    if let Err(Failure(body)) = Box::pin(answered).await {
        let _gone = frames::write(&mut stream, &ExecFrame::Failed(body)).await;
    }
    let _gone = stream.shutdown().await;
}

async fn answer(
    server: &Data,
    caller: &Caller,
    namespace: &str,
    question: Question,
) -> Answer<Vec<u8>> {
    question.check(server, caller, namespace)?;
    Ok(match question {
        Question::HasDirectory(path) => document::encode(
            &tokio::fs::metadata(path)
                .await
                .is_ok_and(|found| found.is_dir()),
        )?,
        Question::Survey => document::encode(&look::survey(server, namespace).await?)?,
        Question::CanRestore { volume, bytes } => {
            checks::replacement(server, &volume, NewData::Expected(bytes)).await?;
            document::encode(&())?
        }
        Question::Rollback {
            volume,
            present,
            earlier,
        } => {
            let volumes = server.volumes.clone();
            let foresee = move || volumes.foresee_rollback(&volume, &present, earlier.as_deref());
            document::encode(&blocking("the files are not compared", foresee).await?)?
        }
        Question::Offer { offer, is_deployed } => {
            let (volumes, whole) = (server.volumes.clone(), &offer.whole);
            let name = dunlin_state::model::HostVolume::name_of(&whole.path, whole.is_file());
            let volume = VolumeId::new(namespace, &name, None).map_err(|bad| failed(&bad))?;
            if !offer.checkout.folder.iter().all(SentFolder::is_small) {
                return Err(Failure::new(
                    ErrorCode::TooLarge,
                    "the folder is too large to be sent",
                ));
            }
            let found = blocking("the files are not compared", move || {
                Ok(volumes.take_offer(&volume, *offer, is_deployed))
            })
            .await?;
            document::encode(&found.unwrap_or_else(|fault| PathComparison {
                fault: Some(fault.to_string()),
                ..PathComparison::default()
            }))?
        }
    })
}

pub async fn has_directory(
    server: &Data,
    caller: &Caller,
    namespace: &str,
    path: &str,
) -> Answer<bool> {
    let peers = server
        .engine
        .ask(|engine| Vec::from_iter(engine.live_peers().map(|peer| peer.node).take(MAX_NODES)));
    let nodes = peers.await?.into_iter().chain([server.node]);
    let answers = join_all(nodes.map(|node| {
        ask(
            server,
            caller,
            node,
            namespace,
            Question::HasDirectory(path.to_owned()),
        )
    }))
    .await;
    Ok(answers
        .iter()
        .any(|answer| matches!(answer, Ok(Some(true)))))
}

/// Has the data's node compare a checkout. With `is_deployed` it keeps the files for the services' next start.
pub async fn offer(
    server: &Data,
    caller: &Caller,
    namespace: &str,
    offer: PathOffer,
    is_deployed: bool,
) -> Answer<Option<PathComparison>> {
    ask(
        server,
        caller,
        offer.node,
        namespace,
        Question::Offer {
            offer: Box::new(offer),
            is_deployed,
        },
    )
    .await
}

/// Asks the data's node what a rollback between two delivered versions would do. `None` if there is no answer.
pub async fn foresee_rollback(
    server: &Data,
    caller: &Caller,
    volume: VolumeId,
    present: &str,
    earlier: Option<&str>,
) -> Answer<Option<FolderRollback>> {
    let (namespace, asked) = (volume.namespace().to_owned(), volume.clone());
    let holder = move |engine: &_| dunlin_core::data::paths::holder(engine, &asked);
    let Some(node) = server.engine.ask(holder).await? else {
        return Ok(None);
    };
    let question = Question::Rollback {
        volume,
        present: present.to_owned(),
        earlier: earlier.map(str::to_owned),
    };
    match ask(server, caller, node, &namespace, question).await {
        Err(Failure(body)) if body.code == ErrorCode::PeerUnreachable => Ok(None),
        answer => answer,
    }
}

/// The answers of those of these nodes that give one.
pub async fn survey(
    server: &Data,
    caller: &Caller,
    namespace: &str,
    nodes: BTreeSet<NodeId>,
) -> Vec<(NodeId, PathSurvey)> {
    let one = |node| async move {
        Some((
            node,
            ask(server, caller, node, namespace, Question::Survey)
                .await
                .ok()??,
        ))
    };
    join_all(nodes.into_iter().take(MAX_NODES).map(one))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Fails if the node could not put this backup at the path of its volume.
pub(crate) async fn check_restore(
    server: &Data,
    caller: &Caller,
    node: NodeId,
    backup: &Backup,
) -> Answer<()> {
    if backup.volume.kind().is_host_volume() {
        let question = Question::CanRestore {
            volume: backup.volume.clone(),
            bytes: backup.bytes,
        };
        ask::<()>(server, caller, node, backup.volume.namespace(), question).await?;
    }
    Ok(())
}
