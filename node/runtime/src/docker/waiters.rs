//! Who waits for which container's end, and which of its lives that is.
//!
//! A container is started again and again ([`super::previous`]), so an end that is reported late, or twice
//! after the engine was away, may be that of an earlier life.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::future::{BoxFuture, FutureExt as _};
use tokio::sync::oneshot;

use super::super::Ending;

/// Who waits for each container that runs, and the names of those that are being made.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By the engine's id of the container. Some may have gone away meanwhile.
    waiting: BTreeMap<String, Waiting>,
    starting: BTreeSet<String>,
    /// The names of dead ones that are about to be removed.
    doomed: BTreeSet<String>,
    /// Whether what ran from an earlier life of the daemon has been taken over.
    adopted: bool,
    /// Whether the takeover was requested while no engine answered.
    is_owed: bool,
}

#[derive(Debug, Default)]
struct Waiting {
    senders: Vec<oneshot::Sender<Ending>>,
    /// When this life began, as the engine writes it; not known in the first moment.
    began: Option<String>,
    /// Whether this daemon asked the container to stop.
    is_stopping: bool,
    /// Signal that something other than this daemon sent.
    signal: Option<i32>,
}

impl Waiting {
    /// Whoever gave up, because the engine went away during a start, waits no longer: what it left
    /// running is nobody's.
    fn is_awaited(&self) -> bool {
        self.senders.iter().any(|sender| !sender.is_closed())
    }
}

impl Waiters {
    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it is held; its content is whole in any case.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the end of a container that runs, or may do so in a moment. All waiters are notified: the
    /// runtimes may be asked a second time what runs, while what the first answer has brought is watched
    /// already.
    pub(super) fn wait(&self, container: &str) -> BoxFuture<'static, Ending> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        let waiting = state.waiting.entry(container.to_owned()).or_default();
        if !waiting.is_awaited() {
            *waiting = Waiting::default();
        }
        waiting.senders.push(sender);
        drop(state);
        async move { receiver.await.unwrap_or(Ending::Lost) }.boxed()
    }

    pub(super) fn note_begin(&self, container: &str, began: Option<String>) {
        if let Some(waiting) = self.state().waiting.get_mut(container) {
            waiting.began = began;
        }
    }

    /// Reports how a container ended to all tasks that wait for it.
    pub(super) fn settle(&self, container: &str, ending: Ending) {
        let waiting = self.state().waiting.remove(container);
        for waiter in waiting.into_iter().flat_map(|waiting| waiting.senders) {
            // Its task may be gone.
            let _ = waiter.send(ending);
        }
    }

    pub(super) fn has(&self, container: &str) -> bool {
        let state = self.state();
        let waiting = state.waiting.get(container);
        waiting.is_some_and(Waiting::is_awaited)
    }

    /// Whether the life that is waited for may be the one that began then.
    pub(super) fn is_same_start(&self, container: &str, began: Option<&str>) -> bool {
        let state = self.state();
        let known = state.waiting.get(container).map(|w| w.began.as_deref());
        known.is_some_and(|known| known.is_none() || known == began)
    }

    pub(super) fn note_stopping(&self, container: &str) {
        if let Some(waiting) = self.state().waiting.get_mut(container) {
            waiting.is_stopping = true;
        }
    }

    /// Records a signal to the container, which this daemon may have sent.
    pub(super) fn note_signal(&self, container: &str, signal: i32) {
        if let Some(waiting) = self.state().waiting.get_mut(container)
            && !waiting.is_stopping
        {
            waiting.signal = Some(signal);
        }
    }

    /// Whether this daemon has asked it to end, and the signal by which others have.
    pub(super) fn asked(&self, container: &str) -> (bool, Option<i32>) {
        let state = self.state();
        let waiting = state.waiting.get(container);
        waiting.map_or((false, None), |waiting| {
            (waiting.is_stopping, waiting.signal)
        })
    }

    pub(super) fn all(&self) -> Vec<String> {
        let mut state = self.state();
        state.waiting.retain(|_, waiting| waiting.is_awaited());
        state.waiting.keys().cloned().collect()
    }

    /// Marks a name as being started, until the returned value is dropped: such a container is
    /// no stray though nobody waits for it yet.
    pub(super) fn starting(&self, name: &str) -> Starting<'_> {
        self.state().starting.insert(name.to_owned());
        Starting {
            waiters: self,
            name: name.to_owned(),
        }
    }

    pub(super) fn is_starting(&self, name: &str) -> bool {
        self.state().starting.contains(name)
    }

    /// A dead container of this name is about to be removed, or has been: nothing goes on with it.
    pub(super) fn set_doomed(&self, name: &str, doomed: bool) {
        let mut state = self.state();
        match doomed {
            true => state.doomed.insert(name.to_owned()),
            false => state.doomed.remove(name),
        };
    }

    /// Whether a container of this name is about to be removed.
    pub(super) fn is_doomed(&self, name: &str) -> bool {
        self.state().doomed.contains(name)
    }

    /// The engine has said what there is from an earlier life of the daemon, or was not there to say it.
    /// Once it has, a running container that nobody waits for is a stray.
    pub(super) fn set_adopted(&self, adopted: bool) {
        let mut state = self.state();
        state.adopted |= adopted;
        state.is_owed = !adopted;
    }

    /// Returns whether a takeover is still due, and clears that.
    pub(super) fn take_owed(&self) -> bool {
        std::mem::take(&mut self.state().is_owed)
    }

    /// Whether no task knows this running container.
    pub(super) fn is_stray(&self, container: &str, name: &str) -> bool {
        self.state().adopted && !self.has(container) && !self.is_starting(name)
    }
}

#[derive(Debug)]
pub(super) struct Starting<'a> {
    waiters: &'a Waiters,
    name: String,
}

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        self.waiters.state().starting.remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn notifies_all_that_wait() {
        let waiters = Waiters::default();
        let (first, second) = (waiters.wait("a"), waiters.wait("a"));
        let end = Ending::Exited {
            code: 3,
            oom: false,
        };
        waiters.settle("a", end);
        assert!(matches!(first.await, Ending::Exited { code: 3, .. }));
        assert!(matches!(second.await, Ending::Exited { code: 3, .. }));
    }

    #[test]
    fn what_a_failed_start_left_running_is_a_stray() {
        let waiters = Waiters::default();
        waiters.set_adopted(false);
        assert!(!waiters.is_stray("a", "name"), "nobody has looked yet");
        assert!(waiters.take_owed() && !waiters.take_owed());
        waiters.set_adopted(true);
        assert!(!waiters.take_owed());
        let starting = waiters.starting("name");
        let ended = waiters.wait("a");
        assert!(!waiters.is_stray("a", "name"));
        drop(starting);
        assert!(!waiters.is_stray("a", "name"), "it runs");
        drop(ended);
        assert!(waiters.is_stray("a", "name"));
        assert_eq!(waiters.all(), Vec::<String>::new());
    }

    #[test]
    fn what_was_said_of_one_epoch_is_not_said_of_the_next() {
        let waiters = Waiters::default();
        let first = waiters.wait("a");
        assert!(
            waiters.is_same_start("a", Some("1")),
            "nothing else is known"
        );
        waiters.note_begin("a", Some("1".to_owned()));
        waiters.note_signal("a", 15);
        assert_eq!(waiters.asked("a"), (false, Some(15)));
        assert!(waiters.is_same_start("a", Some("1")));
        assert!(!waiters.is_same_start("a", Some("2")));
        drop(first);
        let _second = waiters.wait("a");
        assert_eq!(waiters.asked("a"), (false, None));
        waiters.note_stopping("a");
        waiters.note_signal("a", 15);
        assert_eq!(waiters.asked("a"), (true, None), "its own signal");
        assert!(!waiters.is_same_start("b", Some("1")), "nobody waits");
    }
}
