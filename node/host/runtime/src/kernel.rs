//! The recent system calls that Dunlin cannot do without. Each is tried, because vendors add calls to old kernels,
//! and sandboxes remove them from new ones.

use std::{fmt, io};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, openat2, statx};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, getpid, pidfd_open};
use thiserror::Error;

/// The first release of Linux that has every [`SystemCall`].
pub const OLDEST_LINUX: &str = SystemCall::Openat2.since();

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemCall {
    Statx,
    PidfdOpen,
    Openat2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the kernel lacks the system call {0} of Linux {since}", since = .0.since())]
pub struct MissingCall(pub SystemCall);

impl From<MissingCall> for io::Error {
    fn from(missing: MissingCall) -> Self {
        Self::new(io::ErrorKind::Unsupported, missing)
    }
}

impl SystemCall {
    pub const ALL: [Self; 3] = [Self::Statx, Self::PidfdOpen, Self::Openat2];

    const fn since(self) -> &'static str {
        match self {
            Self::Statx => "4.11",
            Self::PidfdOpen => "5.3",
            Self::Openat2 => "5.6",
        }
    }

    /// What fails without the call.
    pub fn consequence(self) -> &'static str {
        match self {
            Self::Statx => "running volumes cannot be backed up, exported or copied",
            Self::PidfdOpen => "no process starts, and a container's command outlives its timeout",
            Self::Openat2 => {
                "`dunlin cp` cannot write to a mounted file, and replaced mounts go unnoticed"
            }
        }
    }

    /// Tries the call with arguments that any user may give.
    pub fn require(self) -> Result<(), MissingCall> {
        let path_only = OFlags::PATH | OFlags::CLOEXEC;
        let error = match self {
            Self::Statx => statx(CWD, c"/", AtFlags::empty(), StatxFlags::TYPE).err(),
            Self::PidfdOpen => pidfd_open(getpid(), PidfdFlags::empty()).err(),
            Self::Openat2 => {
                openat2(CWD, c"/", path_only, Mode::empty(), ResolveFlags::empty()).err()
            }
        };
        match error {
            // Seccomp filters answer with either.
            Some(Errno::NOSYS | Errno::PERM) => Err(MissingCall(self)),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for SystemCall {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Statx => "statx",
            Self::PidfdOpen => "pidfd_open",
            Self::Openat2 => "openat2",
        })
    }
}
