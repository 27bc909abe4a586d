//! One thread for the TCP and UDP proxies, the link to other nodes and the packets of containers.
//!
//! A request passes three tasks on each node. Where threads share the tasks, each step may wake another thread, which
//! costs more than the step.

use std::io;
use std::sync::OnceLock;

use tokio::runtime::{Builder, Handle};

/// The thread lasts as long as the process, also when the node changes its cluster. The node owns the tasks on it.
pub(super) fn runtime() -> io::Result<&'static Handle> {
    static HANDLE: OnceLock<Handle> = OnceLock::new();

    if let Some(handle) = HANDLE.get() {
        return Ok(handle);
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new()
        .name("traffic".to_owned())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(HANDLE.get_or_init(|| handle))
}
