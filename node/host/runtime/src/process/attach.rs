//! Connects the client of an attended run to its process.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use dunlin_state::model::ServiceSpec;
use futures::future::BoxFuture;
use tokio::net::unix::pipe;
use tokio_util::sync::CancellationToken;

use super::streams::{Terminal, feed_pipe, feed_terminal, print, terminal};
use crate::attend::{AttendError, Connection, ConsoleOrder};
use crate::supervisor::{console, user_ids};
use crate::{ExecOutput, ExecStdio};

/// The daemon's ends.
pub(super) enum Attached {
    Pipes {
        input: Option<pipe::Sender>,
        output: pipe::Receiver,
        error: pipe::Receiver,
    },
    Terminal(Terminal),
}

/// The process's ends, for its supervisor.
pub(super) struct Parcel {
    pub(super) kind: console::Kind,
    pub(super) socket: OwnedFd,
}

pub(super) fn open(order: ConsoleOrder, spec: &ServiceSpec) -> io::Result<(Attached, Parcel)> {
    if let Some(size) = order.terminal {
        // The supervisor reports a user that does not exist.
        let user = spec.user.as_deref().and_then(|user| user_ids(user).ok());
        let (ours, theirs) = terminal(size, user)?;
        let parcel = Parcel {
            kind: console::Kind::Terminal,
            socket: console::pack(&theirs)?,
        };
        return Ok((Attached::Terminal(ours), parcel));
    }
    let (their_input, input) = io::pipe()?;
    let (output, their_output) = io::pipe()?;
    let (error, their_error) = io::pipe()?;
    let their_input: OwnedFd = if order.stdin {
        their_input.into()
    } else {
        File::open("/dev/null")?.into()
    };
    let parcel = Parcel {
        kind: console::Kind::Pipes,
        socket: console::pack(&[their_input, their_output.into(), their_error.into()])?,
    };
    let input = pipe::Sender::from_owned_fd(input.into())?;
    let ours = Attached::Pipes {
        input: order.stdin.then_some(input),
        output: pipe::Receiver::from_owned_fd(output.into())?,
        error: pipe::Receiver::from_owned_fd(error.into())?,
    };
    Ok((ours, parcel))
}

impl Connection for Attached {
    fn carry<'a>(
        self: Box<Self>,
        stdio: &'a mut ExecStdio,
        ended: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<(), AttendError>> {
        Box::pin(async move {
            let to = &stdio.output;
            match *self {
                Self::Pipes {
                    input,
                    output,
                    error,
                } => {
                    let printing = async {
                        tokio::join!(
                            print(Some(output), to, ExecOutput::Out, ended),
                            print(Some(error), to, ExecOutput::Err, ended)
                        );
                    };
                    until_end(printing, feed_pipe(input, &mut stdio.input), ended).await;
                }
                Self::Terminal(terminal) => {
                    let printing = print(Some(&terminal), to, ExecOutput::Out, ended);
                    until_end(printing, feed_terminal(&terminal, &mut stdio.input), ended).await;
                }
            }
            Ok(())
        })
    }
}

/// A process that has closed its output may still read.
async fn until_end(
    printing: impl Future<Output = ()>,
    feeding: impl Future<Output = ()>,
    ended: &CancellationToken,
) {
    tokio::join!(printing, ended.run_until_cancelled(feeding));
}
