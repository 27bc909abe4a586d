//! A command that a person runs beside a replica: what is asked for, and the wires to that person.
//!
//! Nobody here knows where the person is. The wires are bounded, so that a command which prints
//! faster than it is read waits, and input that is not read is not taken.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Bytes of input or output at a time.
pub(super) const PIECE: usize = 16 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecOrder {
    pub command: Vec<String>,
    pub stdin: bool,
    /// Lines and columns of the terminal that it gets, if it gets one.
    pub terminal: Option<(u16, u16)>,
    /// Variables beyond those of the replica.
    pub environment: BTreeMap<String, String>,
    /// `user[:group]` instead of the replica's.
    pub user: Option<String>,
    /// Overrides the replica's working directory.
    pub working_dir: Option<String>,
    /// What the command does with files, which a container engine does itself.
    pub files: Option<FileAct>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileAct {
    /// Print `directory`, `file`, or nothing when nothing is there.
    Look(String),
    /// Print it as a tar archive.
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
    /// On standard output, or on its terminal.
    Out(Bytes),
    /// On standard error.
    Err(Bytes),
}

#[derive(Debug)]
pub struct ExecStdio {
    /// What the person sends.
    pub input: mpsc::Receiver<ExecInput>,
    /// What the command prints.
    pub output: mpsc::Sender<ExecOutput>,
    /// Cancelled when the person has gone.
    pub cut: CancellationToken,
}

/// Reason given when the client disconnected from a command.
pub(super) const CUT: &str = "the client has disconnected";
