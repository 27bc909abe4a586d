//! The frame protocol for running a command in a replica's environment.
//!
//! The request and the response of [`crate::op::Exec::PATH`] are concurrent streams of frames. A frame has one
//! byte for its type, four bytes (big-endian) for the content length, and at most [`MAX_FRAME`] bytes of content. The
//! request starts with [`ExecFrame::Start`]. The response starts with [`ExecFrame::Started`] once the replica is found,
//! and ends with [`ExecFrame::Exit`] or [`ExecFrame::Failed`]. A peer that is silent for [`SILENCE`] is considered
//! dead, so each side sends [`ExecFrame::Ping`] every [`PING_EVERY`]. Closing the connection or ending the request ends
//! the command, so the client keeps the request open until it has read the last response frame.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use dunlin_model::{NodeId, Slot};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::ErrorBody;

/// Content type of the request and the response.
pub const EXEC_TYPE: &str = "application/vnd.dunlin.exec";

/// Limit of a frame's content, in bytes.
pub const MAX_FRAME: usize = 64 * 1024;

/// Size of the frame header in bytes.
const HEAD: usize = 5;

pub const PING_EVERY: Duration = Duration::from_secs(3);

/// Idle timeout after which the peer is considered dead. It allows for several late pings.
pub const SILENCE: Duration = Duration::from_secs(30);

/// Which command to run, and how.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ExecStart {
    /// The container of a pod; the main one when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// The replica's slot or node name; any running replica if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<String>,
    /// The program and its arguments; not interpreted by a shell.
    pub command: Vec<String>,
    /// Whether the client will send input; otherwise the command's input is empty.
    pub stdin: bool,
    /// Gives the command a terminal of this size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terminal: Option<TerminalSize>,
    /// Environment variables in addition to the replica's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, String>,
    /// `user[:group]` instead of the replica's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// A working directory instead of the replica's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// The file operation that the command performs. For containers the engine performs it instead, so images need no
    /// extra tools.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<FileAct>,
}

/// An operation on a replica's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum FileAct {
    /// Print the type of this path: `directory`, `file` (any other type), or nothing if the path does not exist.
    Look(String),
    /// Print this path as a tar archive, named after the path's last component. With a trailing `/.`, the archive holds
    /// the directory's content.
    Read(String),
    /// Unpack the tar archive from standard input into this directory.
    Write(String),
}

/// The size of a terminal in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TerminalSize {
    /// Lines.
    pub rows: u16,
    /// Columns.
    pub columns: u16,
}

/// The replica in which the command runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ExecStarted {
    /// The replica's slot.
    pub slot: Slot,
    /// Its node.
    pub node: NodeId,
    /// That node's name.
    pub node_name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecFrame {
    /// Client to node: the command to run.
    Start(Box<ExecStart>),
    /// Client to node: standard input.
    Input(Bytes),
    /// Client to node: end of input.
    InputEnd,
    /// Client to node: the terminal's new size.
    Resize(TerminalSize),
    /// Either direction: keepalive.
    Ping,
    /// Node to client: the command is about to run.
    Started(Box<ExecStarted>),
    /// Node to client: standard output, or all output with a terminal.
    Output(Bytes),
    /// Node to client: standard error.
    Error(Bytes),
    /// Node to client: the exit code, 128 + n for signal n. This is the last frame.
    Exit(i32),
    /// Node to client: the command could not start or could not finish. This is the last frame.
    Failed(ErrorBody),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadFrame {
    #[error("a frame of the unknown kind {0}")]
    Kind(u8),
    #[error("a frame of {0} bytes is over the limit of {MAX_FRAME}")]
    TooLong(usize),
    #[error("a frame cannot be read: {0}")]
    Content(String),
}

const START: u8 = 1;
const INPUT: u8 = 2;
const INPUT_END: u8 = 3;
const RESIZE: u8 = 4;
const PING: u8 = 5;
const STARTED: u8 = 6;
const OUTPUT: u8 = 7;
const ERROR: u8 = 8;
const EXIT: u8 = 9;
const FAILED: u8 = 10;

impl ExecFrame {
    /// Encodes the frame for the wire. The receiver rejects input or output longer than [`MAX_FRAME`].
    pub fn encode(&self) -> Bytes {
        let json =
            |value: Result<Vec<u8>, serde_json::Error>| Bytes::from(value.unwrap_or_default());
        let (kind, content) = match self {
            Self::Start(start) => (START, json(serde_json::to_vec(start))),
            Self::Input(bytes) => (INPUT, bytes.clone()),
            Self::InputEnd => (INPUT_END, Bytes::new()),
            Self::Resize(size) => (RESIZE, json(serde_json::to_vec(size))),
            Self::Ping => (PING, Bytes::new()),
            Self::Started(started) => (STARTED, json(serde_json::to_vec(started))),
            Self::Output(bytes) => (OUTPUT, bytes.clone()),
            Self::Error(bytes) => (ERROR, bytes.clone()),
            Self::Exit(code) => (EXIT, Bytes::copy_from_slice(&code.to_be_bytes())),
            Self::Failed(body) => (FAILED, json(serde_json::to_vec(body))),
        };
        let mut frame = BytesMut::with_capacity(HEAD + content.len());
        frame.put_u8(kind);
        frame.put_u32(u32::try_from(content.len()).unwrap_or(u32::MAX));
        frame.put(content);
        frame.freeze()
    }

    fn decode(kind: u8, content: Bytes) -> Result<Self, BadFrame> {
        Ok(match kind {
            START => Self::Start(Box::new(read(&content)?)),
            INPUT => Self::Input(content),
            INPUT_END => Self::InputEnd,
            RESIZE => Self::Resize(read(&content)?),
            PING => Self::Ping,
            STARTED => Self::Started(Box::new(read(&content)?)),
            OUTPUT => Self::Output(content),
            ERROR => Self::Error(content),
            EXIT => {
                let bytes = <[u8; 4]>::try_from(content.as_ref());
                let bytes = bytes.map_err(|bad| BadFrame::Content(bad.to_string()))?;
                Self::Exit(i32::from_be_bytes(bytes))
            }
            FAILED => Self::Failed(read(&content)?),
            unknown => return Err(BadFrame::Kind(unknown)),
        })
    }
}

fn read<T: for<'a> Deserialize<'a>>(content: &[u8]) -> Result<T, BadFrame> {
    serde_json::from_slice(content).map_err(|error| BadFrame::Content(error.to_string()))
}

/// Splits a byte stream into frames. It buffers at most one frame plus the last chunk pushed.
#[derive(Debug, Default)]
pub struct FrameReader {
    buffer: BytesMut,
}

impl FrameReader {
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next frame once it is complete.
    ///
    /// # Errors
    /// If the bytes are not a valid frame. The rest of the stream is then unreadable.
    pub fn take(&mut self) -> Result<Option<ExecFrame>, BadFrame> {
        let Some((head, _)) = self.buffer.split_first_chunk::<HEAD>() else {
            return Ok(None);
        };
        let [kind, length @ ..] = *head;
        let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > MAX_FRAME {
            return Err(BadFrame::TooLong(length));
        }
        if self.buffer.len() < HEAD + length {
            return Ok(None);
        }
        self.buffer.advance(HEAD);
        let content = self.buffer.split_to(length).freeze();
        ExecFrame::decode(kind, content).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorCode;

    fn all() -> Vec<ExecFrame> {
        let size = TerminalSize {
            rows: 24,
            columns: 80,
        };
        let start = ExecStart {
            container: None,
            slot: Some("3".into()),
            command: vec!["sh".into(), "-c".into(), "exit 3".into()],
            stdin: true,
            terminal: Some(size),
            environment: [("A".to_owned(), "b".to_owned())].into(),
            user: Some("nobody".into()),
            working_dir: Some("/".into()),
            files: Some(FileAct::Read("/etc".into())),
        };
        let started = ExecStarted {
            slot: Slot::Replica(3),
            node: NodeId::from_bytes([3; 32]),
            node_name: "n3".into(),
        };
        vec![
            ExecFrame::Start(Box::new(start)),
            ExecFrame::Input(Bytes::from_static(b"in")),
            ExecFrame::InputEnd,
            ExecFrame::Resize(size),
            ExecFrame::Ping,
            ExecFrame::Started(Box::new(started)),
            ExecFrame::Output(Bytes::from(vec![7; MAX_FRAME])),
            ExecFrame::Error(Bytes::new()),
            ExecFrame::Exit(-1),
            ExecFrame::Failed(ErrorBody::new(ErrorCode::NoSuchSlot, "no")),
        ]
    }

    #[test]
    fn frames_are_read_as_written_however_they_are_cut() {
        let bytes: Vec<u8> = all().iter().flat_map(ExecFrame::encode).collect();
        for piece in [1, 2, 7, 1_000, bytes.len()] {
            let mut reader = FrameReader::default();
            let mut found = Vec::new();
            for part in bytes.chunks(piece) {
                reader.push(part);
                while let Some(frame) = reader.take().unwrap() {
                    found.push(frame);
                }
            }
            assert!(found == all(), "in pieces of {piece}");
        }
    }

    #[test]
    fn what_is_no_frame_is_refused() {
        let refused = |bytes: &[u8]| {
            let mut reader = FrameReader::default();
            reader.push(bytes);
            reader.take().unwrap_err()
        };
        assert_eq!(refused(&[0, 0, 0, 0, 0]), BadFrame::Kind(0));
        assert_eq!(refused(&[11, 0, 0, 0, 0]), BadFrame::Kind(11));
        assert_eq!(
            refused(&[INPUT, 0, 1, 0, 1]),
            BadFrame::TooLong(MAX_FRAME + 1)
        );
        for kind in [START, RESIZE, STARTED, EXIT, FAILED] {
            let error = refused(&[kind, 0, 0, 0, 1, b'{']);
            assert!(matches!(error, BadFrame::Content(_)), "{kind}: {error:?}");
        }
    }
}
