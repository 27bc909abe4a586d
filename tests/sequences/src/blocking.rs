//! Counts the threads that do a cluster's blocking work. They outlive a stopped daemon, unlike those of a real process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

const IDLE: Duration = Duration::from_millis(5);

/// Another daemon's work may wait for the stopped one, and so never end.
const PATIENCE: Duration = Duration::from_secs(10);

thread_local! {
    static THREADS: Arc<AtomicUsize> = Arc::default();
}

pub(crate) fn runtime() -> Runtime {
    let (started, stopped) = THREADS.with(|count| (Arc::clone(count), Arc::clone(count)));
    Builder::new_current_thread()
        .enable_all()
        .thread_keep_alive(IDLE)
        // Unlike `on_thread_start`, this runs before the new thread gets the processor.
        .thread_name_fn(move || format!("blocking-{}", started.fetch_add(1, Ordering::SeqCst)))
        .on_thread_stop(move || {
            stopped.fetch_sub(1, Ordering::SeqCst);
        })
        .build()
        .expect("a runtime starts")
}

/// Waits until the blocking work that has begun on this thread's runtimes has ended.
pub(crate) async fn ended() {
    let idle = async {
        while THREADS.with(|count| count.load(Ordering::SeqCst)) > 0 {
            sleep(IDLE).await;
        }
    };
    let _still_busy = timeout(PATIENCE, idle).await;
}
