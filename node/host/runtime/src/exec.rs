//! Commands that a user runs beside a replica: the request, and the stdio channels to the user.
//!
//! This crate does not know where the user is. The channels are bounded, so a command blocks if it prints faster than
//! the client reads, and input is not accepted faster than the command reads it.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Size of one piece of input or output, in bytes.
pub(super) const PIECE: usize = 16 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecOrder {
    pub command: Vec<String>,
    pub stdin: bool,
    /// Lines and columns of the command's terminal, if it gets one.
    pub terminal: Option<(u16, u16)>,
    /// Variables beyond those of the replica.
    pub environment: BTreeMap<String, String>,
    /// `user[:group]` instead of the replica's.
    pub user: Option<String>,
    /// Overrides the replica's working directory.
    pub working_dir: Option<String>,
    /// The file operation that the command performs. A container engine performs it natively.
    pub files: Option<FileAct>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileAct {
    /// Print `directory`, `file`, or nothing if the path does not exist.
    Look(String),
    /// Print the path's content as a tar archive.
    Read(String),
    /// Unpack a tar archive into this directory.
    Write(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecInput {
    Bytes(Bytes),
    End,
    /// New terminal size: lines, then columns.
    Resize(u16, u16),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecOutput {
    /// Data from standard output, or from the terminal.
    Out(Bytes),
    /// Data from standard error.
    Err(Bytes),
}

#[derive(Debug)]
pub struct ExecStdio {
    /// Input from the client.
    pub input: mpsc::Receiver<ExecInput>,
    /// Output from the command.
    pub output: mpsc::Sender<ExecOutput>,
    /// Cancelled when the client disconnects.
    pub cut: CancellationToken,
}

/// Reason given when the client disconnected from a command.
pub(super) const CUT: &str = "the client has disconnected";
