//! Runs a command in a replica's environment, with its stdio connected to this process.

use bytes::Bytes;
use http_body_util::BodyExt;
use http_body_util::channel::{Channel, Sender};
use hyper::body::Incoming;

use super::connection::{self, Driver};
use super::{Client, ClientError, Host};
use crate::{ErrorBody, ErrorCode, ExecFrame, FrameReader};

/// Capacity of the send queue, in frames.
const WAITING: usize = 4;

/// Sends frames to a command. Dropping it ends the command, as dropping [`ExecOutput`] does.
#[derive(Debug)]
pub struct ExecInput(Sender<Bytes>);

/// Receives the frames of a command. Dropping it closes the connection, which ends the command.
#[derive(Debug)]
pub struct ExecOutput {
    host: Host,
    body: Incoming,
    reader: FrameReader,
    _driver: Driver,
}

/// A message from the node while a command or a transfer runs.
#[derive(Debug)]
pub enum ExecReply {
    /// Standard output, or a chunk of an archive.
    Output(Bytes),
    /// Standard error, or a note.
    Error(Bytes),
    /// A keepalive without data.
    Alive,
    /// The command has ended with this exit code.
    Exit(i32),
}

impl ExecInput {
    /// Waits for queue capacity and sends the frame. Returns false if the command has ended or the connection has
    /// closed, which [`ExecOutput::next`] reports.
    pub async fn send(&mut self, frame: &ExecFrame) -> bool {
        self.0.send_data(frame.encode()).await.is_ok()
    }
}

impl ExecOutput {
    /// Returns the next reply. A failure frame is an error, and so is a connection that closes early.
    pub async fn reply(&mut self) -> Result<ExecReply, ClientError> {
        match self.next().await? {
            Some(ExecFrame::Output(bytes)) => Ok(ExecReply::Output(bytes)),
            Some(ExecFrame::Error(bytes)) => Ok(ExecReply::Error(bytes)),
            Some(ExecFrame::Exit(code)) => Ok(ExecReply::Exit(code)),
            Some(ExecFrame::Failed(body)) => Err(ClientError::Answered(body)),
            Some(
                ExecFrame::Started(_)
                | ExecFrame::Ping
                | ExecFrame::Start(_)
                | ExecFrame::Input(_)
                | ExecFrame::InputEnd
                | ExecFrame::Resize(_),
            ) => Ok(ExecReply::Alive),
            None => {
                let text = "the node closed the connection before the end";
                let body = ErrorBody::new(ErrorCode::PeerUnreachable, text);
                Err(ClientError::Answered(body))
            }
        }
    }

    /// Returns the next frame, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<ExecFrame>, ClientError> {
        loop {
            let found = self.reader.take().map_err(|bad| ClientError::Garbled {
                host: self.host.clone(),
                detail: bad.to_string(),
            })?;
            if let Some(frame) = found {
                return Ok(Some(frame));
            }
            match self.body.frame().await {
                Some(Ok(piece)) => {
                    if let Some(bytes) = piece.data_ref() {
                        self.reader.push(bytes);
                    }
                }
                Some(Err(source)) => {
                    return Err(ClientError::Broken {
                        host: self.host.clone(),
                        source: source.into(),
                    });
                }
                None => return Ok(None),
            }
        }
    }
}

/// Sends the first frame and waits for the response headers.
pub(super) async fn open(
    client: &Client,
    path: &str,
    first: &ExecFrame,
) -> Result<(ExecInput, ExecOutput), ClientError> {
    let (mut sender, body) = Channel::<Bytes>::new(WAITING);
    // The empty channel has capacity for the first frame.
    let _sent = sender.send_data(first.encode()).await;
    let (response, driver) =
        connection::converse(client, path, crate::EXEC_TYPE, body.boxed_unsync()).await?;
    let output = ExecOutput {
        host: client.host().clone(),
        body: response.into_body(),
        reader: FrameReader::default(),
        _driver: driver,
    };
    Ok((ExecInput(sender), output))
}
