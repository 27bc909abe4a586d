//! The threads of the proxies, each with a runtime of its own.
//!
//! One serves the TCP and UDP proxies, the link to other nodes and the packets of containers. A request passes three
//! tasks on each node. Where threads share the tasks, each step may wake another thread, which costs more than the step.
//! The others share the clients of the HTTP proxy.
//!
//! Unlike the daemon's other runtime, these can go on in another thread, and so in a [forked process](super::finisher).

use std::io;
use std::sync::{LazyLock, Mutex, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

const NAMES: [&str; 3] = ["traffic", "http", "http"];

/// Without optimisation, every call keeps several copies of its futures on the stack.
const STACK: usize = if cfg!(debug_assertions) {
    16 << 20
} else {
    2 << 20
};

static THREADS: Mutex<Vec<JoinHandle<Runtime>>> = Mutex::new(Vec::new());
static PAUSE: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

#[derive(Debug)]
pub(super) struct Runtimes {
    pub(super) traffic: Handle,
    pub(super) http: Vec<Handle>,
}

/// The threads last as long as the process. The node owns the tasks on them.
pub(super) fn runtimes() -> io::Result<&'static Runtimes> {
    static RUNTIMES: OnceLock<Runtimes> = OnceLock::new();

    let mut threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(runtimes) = RUNTIMES.get() {
        return Ok(runtimes);
    }
    let mut handles = Vec::new();
    for name in NAMES {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        handles.push(runtime.handle().clone());
        threads.push(drive(name, runtime, PAUSE.clone())?);
    }
    let (traffic, http) = (handles.remove(0), handles);
    Ok(RUNTIMES.get_or_init(|| Runtimes { traffic, http }))
}

fn drive(
    name: &str,
    runtime: Runtime,
    until: CancellationToken,
) -> io::Result<JoinHandle<Runtime>> {
    let thread = thread::Builder::new().name(name.to_owned());
    thread.stack_size(STACK).spawn(move || {
        runtime.block_on(until.cancelled());
        runtime
    })
}

/// Ends the threads between two steps of their tasks. The tasks stay in the runtimes.
pub(super) fn pause() -> Vec<Runtime> {
    PAUSE.cancel();
    let mut threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
    let ended = threads.drain(..).map(JoinHandle::join);
    ended.filter_map(Result::ok).collect()
}

pub(super) fn resume(runtimes: Vec<Runtime>) -> io::Result<()> {
    for (name, runtime) in NAMES.into_iter().zip(runtimes) {
        drive(name, runtime, CancellationToken::new())?;
    }
    Ok(())
}
