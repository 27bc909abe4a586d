//! Groups the small writes of a busy thread.
//!
//! A write runs most of the kernel's network stack, which evicts the proxy's code from the processor's caches, and it
//! may wake the receiver. So a busy thread first prepares all requests and answers that are ready, and then writes them
//! one after another. That saves about 5 % of the processor time. A thread with little to do writes at once.

use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Poll};

/// The fewest writes that are worth the wait.
const ENOUGH: u32 = 4;

/// Writes that go out at once after a smaller batch, before the thread tries another.
const ALONE: u32 = 32;

thread_local! {
    static WAITING: Cell<u32> = const { Cell::new(0) };
    static ALONE_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// One writer's place in the batch.
#[derive(Debug, Default)]
pub(super) struct Turn {
    waits: bool,
}

impl Turn {
    /// Ready when it is time to write. Waits for no event: only for the tasks that can run now.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if std::mem::take(&mut self.waits) {
            // The first writer of a batch judges its size.
            if (1..ENOUGH).contains(&WAITING.take()) {
                ALONE_LEFT.set(ALONE);
            }
            return Poll::Ready(());
        }
        if let Some(left) = ALONE_LEFT.get().checked_sub(1) {
            ALONE_LEFT.set(left);
            return Poll::Ready(());
        }
        self.waits = true;
        WAITING.set(WAITING.get().saturating_add(1));
        // The first poll leaves the waker with the scheduler, which uses it when no other task can run.
        pin!(tokio::task::yield_now()).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::{Arc, Mutex};

    use tokio::task::JoinSet;

    use super::*;

    /// Whether the write had to wait.
    async fn write() -> bool {
        let (mut turn, mut polls) = (Turn::default(), 0);
        poll_fn(|cx| {
            polls += 1;
            turn.poll(cx)
        })
        .await;
        polls > 1
    }

    #[tokio::test]
    async fn a_lone_writer_seldom_waits() {
        let mut waits = 0;
        for _ in 0..10 * (ALONE + 1) {
            waits += u32::from(write().await);
        }
        assert_eq!(waits, 10);
    }

    #[tokio::test]
    async fn many_writers_prepare_before_any_writes() {
        let order = Arc::new(Mutex::new(String::new()));
        for _ in 0..2 {
            let mut writers = JoinSet::new();
            for _ in 0..ENOUGH {
                let order = Arc::clone(&order);
                writers.spawn(async move {
                    order.lock().unwrap().push('p');
                    write().await;
                    order.lock().unwrap().push('w');
                });
            }
            writers.join_all().await;
        }
        assert_eq!(*order.lock().unwrap(), "ppppwwwwppppwwww");
    }
}
