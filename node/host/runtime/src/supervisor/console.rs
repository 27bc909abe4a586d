//! Passes the standard input, output and error of an attended workload from the daemon to its supervisor.
//!
//! The descriptors wait in a socket, which is the supervisor's standard input. The workload then talks to the daemon
//! directly, and the supervisor copies nothing.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Pipes,
    Terminal,
}

/// Returns the socket from which [`unpack`] takes the descriptors.
pub(crate) fn pack(stdio: &[OwnedFd; 3]) -> io::Result<OwnedFd> {
    let (ours, theirs) = UnixStream::pair()?;
    let borrowed = stdio.each_ref().map(|fd| fd.as_fd());
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&borrowed));
    // Descriptors travel only with data.
    let data = [IoSlice::new(&[0])];
    sendmsg(&ours, &data, &mut control, SendFlags::empty())?;
    Ok(theirs.into())
}

pub(super) fn unpack() -> io::Result<[OwnedFd; 3]> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let mut data = [IoSliceMut::new(&mut byte)];
    let flags = RecvFlags::CMSG_CLOEXEC;
    recvmsg(io::stdin(), &mut data, &mut control, flags)?;
    let received: Vec<OwnedFd> = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(fds)) => fds.collect(),
        _ => Vec::new(),
    };
    let missing = |_| io::ErrorKind::UnexpectedEof.into();
    received.try_into().map_err(missing)
}
