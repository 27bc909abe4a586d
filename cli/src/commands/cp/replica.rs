//! The replica's end of a copy. Each step is a command to run in the replica, plus a [`FileAct`] that a container
//! engine can perform directly instead.

use std::collections::BTreeSet;

use bytes::Bytes;
use dunlin_api::client::{ExecInput, ExecOutput, ExecReply};
use dunlin_api::{ExecFrame, ExecStart, FileAct, PING_EVERY, ReplicaQuery};
use dunlin_state::model::{Phase, ServiceKey};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::name::{Found, asked, parts};
use crate::context::Context;
use crate::failure::Failure;
use dunlin_files::archive::Piece;

/// A script that prints the kind of file at a path.
const LOOK: &str = "if [ -d \"$1\" ]; then echo directory; elif [ -e \"$1\" ] || [ -L \"$1\" ]; then echo file; fi";

/// The most bytes kept of a command's error output.
const COMPLAINT: usize = 4 * 1024;

pub(super) struct Replica {
    client: dunlin_api::client::Client,
    service: ServiceKey,
    slot: String,
    container: Option<String>,
}

impl Replica {
    /// Finds the named replica, or the service's only replica.
    pub(super) async fn find(
        text: &str,
        container: Option<String>,
        context: &mut Context,
    ) -> Result<Self, Failure> {
        let (service, slot) = context.replica(text).await?;
        let slot = match slot {
            Some(slot) => slot,
            None => only(&service, context).await?,
        };
        Ok(Self {
            client: context.client.clone(),
            service,
            slot,
            container,
        })
    }

    pub(super) async fn look(&self, path: &str) -> Result<Found, Failure> {
        let command = ["sh", "-c", LOOK, "sh", path];
        let (_input, mut output) = self.begin(&command, FileAct::Look(path.to_owned())).await?;
        let mut said = Vec::new();
        finish(&mut output, async |bytes| {
            said.extend_from_slice(&bytes);
            said.len() <= COMPLAINT
        })
        .await?;
        Ok(match said.trim_ascii() {
            b"directory" => Found::Directory,
            b"file" => Found::File,
            _ => Found::Nothing,
        })
    }

    /// Streams an archive of the path to `to`. Returns the node's message about it.
    pub(super) async fn read(
        &self,
        path: &str,
        to: mpsc::Sender<Piece>,
    ) -> Result<String, Failure> {
        let path = asked(path);
        let (above, name) = parts(&path);
        let command = ["tar", "-C", above, "-cf", "-", "--", name];
        let (mut input, mut output) = self.begin(&command, FileAct::Read(path.clone())).await?;
        let reading = finish(&mut output, async |bytes| to.send(Ok(bytes)).await.is_ok());
        let read = tokio::select! {
            read = reading => read,
            () = ping(&mut input) => Ok(String::new()),
        };
        if read.is_err() {
            // The receiver must not take a partial archive as complete.
            let _gone = to.send(Err(std::io::ErrorKind::UnexpectedEof.into())).await;
        }
        read
    }

    /// Unpacks an archive into a directory.
    pub(super) async fn write(
        &self,
        directory: &str,
        mut from: mpsc::Receiver<Piece>,
    ) -> Result<(), Failure> {
        let command = ["tar", "-C", directory, "-xpf", "-"];
        let act = FileAct::Write(directory.to_owned());
        let (mut input, mut output) = self.begin(&command, act).await?;
        let mut writing = std::pin::pin!(finish(&mut output, async |_said| true));
        let sending = async {
            loop {
                let frame = match timeout(PING_EVERY, from.recv()).await {
                    Ok(Some(piece)) => ExecFrame::Input(piece?),
                    Ok(None) => break,
                    Err(_elapsed) => ExecFrame::Ping,
                };
                // If the node has stopped reading, its response says why.
                if !input.send(&frame).await {
                    break;
                }
            }
            input.send(&ExecFrame::InputEnd).await;
            ping(&mut input).await;
            Ok::<_, std::io::Error>(())
        };
        tokio::select! {
            written = &mut writing => written.map(drop),
            sent = sending => sent.map_err(|source| Failure::System {
                message: "not everything was copied".to_owned(),
                source,
            }),
        }
    }

    async fn begin(
        &self,
        command: &[&str],
        files: FileAct,
    ) -> Result<(ExecInput, ExecOutput), Failure> {
        let start = ExecStart {
            slot: Some(self.slot.clone()),
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            stdin: matches!(files, FileAct::Write(_)),
            files: Some(files),
            container: self.container.clone(),
            ..ExecStart::default()
        };
        Ok(self.client.exec(&self.service, start).await?)
    }
}

async fn only(service: &ServiceKey, context: &Context) -> Result<String, Failure> {
    let query = ReplicaQuery {
        service: Some(service.clone()),
        ..ReplicaQuery::default()
    };
    let list = context.client.replicas(&query).await?;
    let running = list.replicas.iter().filter(|r| r.phase == Phase::Running);
    let slots: BTreeSet<String> = running.map(|replica| replica.slot.to_string()).collect();
    let mut slots = slots.into_iter();
    match (slots.next(), slots.count()) {
        (Some(slot), 0) => Ok(slot),
        (Some(slot), others) => Err(Failure::Refused {
            message: format!("{service} has {} replicas", others + 1),
            hint: Some(format!("name one, as in {}.{slot}:/PATH", service.name())),
        }),
        (None, _) => Err(Failure::Refused {
            message: format!("{service} does not run now"),
            hint: Some(format!("`dunlin ps {service}` shows its state")),
        }),
    }
}

/// Sends pings until the connection closes, since the node ends copies of silent clients.
async fn ping(input: &mut ExecInput) {
    let mut ping = interval(PING_EVERY);
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ping.tick().await;
        if !input.send(&ExecFrame::Ping).await {
            // The response stream reports the error.
            std::future::pending::<()>().await;
        }
    }
}

/// Passes a command's output to `take` until the command exits or `take` returns false. Returns the error output.
async fn finish(
    output: &mut ExecOutput,
    mut take: impl AsyncFnMut(Bytes) -> bool,
) -> Result<String, Failure> {
    let mut complaint = Vec::new();
    loop {
        match output.reply().await? {
            ExecReply::Output(bytes) => {
                if !take(bytes).await {
                    return Ok(String::new());
                }
            }
            ExecReply::Error(bytes) => {
                let room = COMPLAINT.saturating_sub(complaint.len());
                complaint.extend_from_slice(&bytes[..bytes.len().min(room)]);
            }
            ExecReply::Alive => {}
            ExecReply::Exit(code) => {
                let said = String::from_utf8_lossy(&complaint).trim().to_owned();
                if code == 0 {
                    return Ok(said);
                }
                let message = match said.is_empty() {
                    true => format!("the copy ended with code {code}"),
                    false => said,
                };
                return Err(Failure::Refused {
                    message,
                    hint: None,
                });
            }
        }
    }
}
