//! Tracks the tasks that wait for each container's exit, and the run of the container that they wait for.
//!
//! A container is started many times ([`super::previous`]), so an exit that is reported late, or twice after an engine
//! outage, may belong to an earlier run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt as _};
use tokio::sync::oneshot;

use super::super::Ending;

/// An exit this long after a signal is not its result. Few stops give a program more time.
const LONGEST_STOP: Duration = Duration::from_secs(600);

/// The waiters of each running container, and the names of containers that are being created.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Keyed by the engine's container id. Some waiters may have been dropped.
    waiting: BTreeMap<String, Waiting>,
    starting: BTreeSet<String>,
    /// Names of stopped containers that are about to be removed.
    doomed: BTreeSet<String>,
    /// Ids of containers that were [stopped from outside](super::outside_stop).
    stopped_outside: BTreeSet<String>,
    /// Whether the containers from an earlier run of the daemon have been adopted.
    adopted: bool,
    /// Whether adoption was requested while no engine responded.
    is_owed: bool,
}

#[derive(Debug, Default)]
struct Waiting {
    senders: Vec<oneshot::Sender<Ending>>,
    /// The start time of this run, in the engine's format. Not known immediately after the start.
    began: Option<String>,
    /// Whether this daemon asked the container to stop.
    is_stopping: bool,
    /// Signal that something other than this daemon sent.
    signal: Option<i32>,
    /// When each such signal was last sent.
    signals: BTreeMap<i32, Instant>,
    /// Whether a stop through the engine's own operation is not meant to last.
    has_own_stop: bool,
}

impl Waiting {
    /// Whether any task still waits. A task that gave up because the engine went away during a start no longer waits,
    /// and the container that it left running has no owner.
    fn is_awaited(&self) -> bool {
        self.senders.iter().any(|sender| !sender.is_closed())
    }
}

impl Waiters {
    fn state(&self) -> MutexGuard<'_, State> {
        // No code panics while holding the lock, and the state is consistent in any case.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the exit of a container that is running or about to run. All waiters are notified, because adoption
    /// may be requested a second time while the containers from the first are already being watched.
    pub(super) fn wait(&self, container: &str) -> BoxFuture<'static, Ending> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        state.stopped_outside.remove(container);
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
            // The waiting task may be gone.
            let _ = waiter.send(ending);
        }
    }

    pub(super) fn has(&self, container: &str) -> bool {
        let state = self.state();
        let waiting = state.waiting.get(container);
        waiting.is_some_and(Waiting::is_awaited)
    }

    /// Whether the awaited run may be the one that started at `began`.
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
            waiting.signals.insert(signal, Instant::now());
        }
    }

    pub(super) fn was_just_sent(&self, container: &str, signal: i32) -> bool {
        let state = self.state();
        let waiting = state.waiting.get(container);
        let sent = waiting.and_then(|waiting| waiting.signals.get(&signal));
        sent.is_some_and(|at| at.elapsed() < LONGEST_STOP)
    }

    pub(super) fn note_own_stop(&self, container: &str) {
        if let Some(waiting) = self.state().waiting.get_mut(container) {
            waiting.has_own_stop = true;
        }
    }

    /// Records that a stop has ended the container, unless it was this daemon's.
    pub(super) fn note_outside_stop(&self, container: &str) {
        let mut state = self.state();
        let waiting = state.waiting.get(container);
        if waiting.is_some_and(|waiting| !waiting.is_stopping && !waiting.has_own_stop) {
            state.stopped_outside.insert(container.to_owned());
        }
    }

    pub(super) fn is_stopped_outside(&self, container: &str) -> bool {
        self.state().stopped_outside.contains(container)
    }

    pub(super) fn forget_outside_stop(&self, container: &str) {
        self.state().stopped_outside.remove(container);
    }

    /// Also forgets the stops that are under way.
    pub(super) fn forget_outside_stops(&self) {
        let mut state = self.state();
        state.stopped_outside.clear();
        for waiting in state.waiting.values_mut() {
            waiting.signals.clear();
        }
    }

    /// Returns whether this daemon asked the container to stop, and the signal that another program sent, if any.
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

    /// Marks a name as being started until the returned value is dropped. Such a container is not a stray, although it
    /// has no waiter yet.
    pub(super) fn starting(&self, name: &str) -> Starting<'_> {
        self.state().starting.insert(name.to_owned());
        Starting {
            waiters: self,
            name: name.to_owned(),
        }
    }

    pub(super) fn is_starting_any(&self, prefix: &str) -> bool {
        self.state()
            .starting
            .iter()
            .any(|name| name.starts_with(prefix))
    }

    pub(super) fn is_starting(&self, name: &str) -> bool {
        self.state().starting.contains(name)
    }

    /// Marks a stopped container as about to be removed, so that no attempt reuses it, or clears the mark after the
    /// removal.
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

    /// Records whether the engine has listed the containers from an earlier run of the daemon, or was unavailable. Once
    /// it has, a running container without a waiter is a stray.
    pub(super) fn set_adopted(&self, adopted: bool) {
        let mut state = self.state();
        state.adopted |= adopted;
        state.is_owed = !adopted;
    }

    /// Whether the last adoption has listed the containers.
    pub(super) fn is_listed(&self) -> bool {
        let state = self.state();
        state.adopted && !state.is_owed
    }

    /// Returns whether adoption is still pending, and clears the flag.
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
        assert!(!waiters.is_stray("a", "name"), "adoption has not run yet");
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
        assert!(!waiters.is_same_start("b", Some("1")), "it has no waiter");
    }
}
