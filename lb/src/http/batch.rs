//! Groups the small writes of a busy thread.
//!
//! A write runs most of the kernel's network stack, which evicts the proxy's code from the processor's caches, and it
//! may wake the receiver. So a busy thread first prepares all requests and answers that are ready, and then writes them
//! one after another. That saves about 5 % of the processor time. A thread with little to do writes at once.
//!
//! A task that serves many requests makes a batch of its own, with [`gather`] and [`release`]. Its requests are then
//! still in the caches when they are written, which those of a whole thread are not.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// The fewest writes that are worth the wait.
pub(super) const ENOUGH: u32 = 4;

/// Writes that go out at once after a smaller batch, before the thread tries another.
const ALONE: u32 = 32;

thread_local! {
    static WAITING: Cell<u32> = const { Cell::new(0) };
    static ALONE_LEFT: Cell<u32> = const { Cell::new(0) };
    static PHASE: Cell<Option<Phase>> = const { Cell::new(None) };
    static GATHERED: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// The step of a task's own batch.
#[derive(Debug, Clone, Copy)]
enum Phase {
    Gather,
    Release,
}

/// Ends a phase, also after a panic: the thread's other tasks would wait for ever.
struct End;

impl Drop for End {
    fn drop(&mut self) {
        PHASE.set(None);
        GATHERED.with_borrow_mut(|writers| writers.drain(..).for_each(Waker::wake));
    }
}

fn during<T>(phase: Phase, poll: impl FnOnce() -> T) -> T {
    PHASE.set(Some(phase));
    let _end = End;
    poll()
}

/// Writers in `poll` wait until it returns.
pub(super) fn gather<T>(poll: impl FnOnce() -> T) -> T {
    during(Phase::Gather, poll)
}

/// Writers in `poll` do not wait.
pub(super) fn release<T>(poll: impl FnOnce() -> T) -> T {
    during(Phase::Release, poll)
}

/// One writer's place in the batch.
#[derive(Debug, Default)]
pub(super) struct Turn {
    waits: bool,
}

impl Turn {
    /// Ready when it is time to write. Waits for no event: only for the tasks that can run now.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let has_waited = std::mem::take(&mut self.waits);
        match PHASE.get() {
            Some(Phase::Gather) if !has_waited => {
                self.waits = true;
                GATHERED.with_borrow_mut(|writers| writers.push(cx.waker().clone()));
                return Poll::Pending;
            }
            Some(Phase::Gather | Phase::Release) => return Poll::Ready(()),
            None => {}
        }
        if has_waited {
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

    use futures::stream::FuturesUnordered;
    use futures::{FutureExt as _, StreamExt as _};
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

    #[test]
    fn the_writers_of_one_task_wait_only_for_each_other() {
        let mut writers: FuturesUnordered<_> = (0..3).map(|_| write()).collect();
        assert_eq!(gather(|| writers.next().now_or_never()), None);
        writers.push(write());
        let waited = release(|| writers.collect::<Vec<bool>>().now_or_never());
        assert_eq!(waited, Some(vec![true, true, true, false]));
    }

    #[test]
    fn a_writer_waits_once_and_a_panic_ends_the_batch() {
        let mut writers: FuturesUnordered<_> = [write()].into_iter().collect();
        let mut poll = || writers.next().now_or_never();
        let failing = std::panic::AssertUnwindSafe(|| poll().expect("it waits"));
        assert!(std::panic::catch_unwind(|| gather(failing)).is_err());
        assert!(PHASE.get().is_none());
        assert_eq!(gather(poll), Some(Some(true)));
    }
}
