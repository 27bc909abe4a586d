//! A separate process that cleans up if the demo itself is killed; after SIGKILL nothing else could.
//!
//! It holds the read end of a pipe, and only the demo has the write end. However the demo ends, the kernel closes that
//! end. After an orderly exit there is nothing left to clean up.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dunlin_api::Exit;

use super::daemons::Daemons;
use super::layout::Layout;

/// The watch process. Dropping this triggers its cleanup and waits for it to exit.
pub(super) struct Watch {
    child: Child,
}

impl Watch {
    pub(super) fn start(program: &Path, root: &Path) -> io::Result<Self> {
        let child = Command::new(program)
            .args(["demo", "--end-after"])
            .arg(root)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A terminal signal that ends the demo must not end this process too.
            .process_group(0)
            .spawn()?;
        Ok(Self { child })
    }

    /// Kills the watch process without any cleanup.
    pub(super) fn dismiss(mut self) {
        // The process may have been killed already.
        let _ = self.child.kill();
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

/// Runs in the watch process; ends the demo once its parent has ended.
pub(super) fn end_after(root: &Path) -> Exit {
    end_when_closed(io::stdin().lock(), root);
    Exit::Ok
}

/// Waits for the end of `input`, then ends the demo in `root`, if it still is there.
pub(super) fn end_when_closed(mut input: impl Read, root: &Path) {
    // No data is ever written; a read error also counts as the end.
    let _ = io::copy(&mut input, &mut io::sink());
    if let Ok(layout) = Layout::existing(root) {
        drop(Daemons::of(layout));
    }
}
