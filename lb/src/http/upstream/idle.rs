//! The pool of idle connections.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::{Line, Way};
use crate::balance::Target;

/// How long an idle connection is kept. Most servers close theirs after 60 s or more, and a close that races with a
/// request costs a retry.
const LONGEST: Duration = Duration::from_secs(20);

/// Most idle connections per replica port, and in total. Each takes a file descriptor. With fewer than the requests in
/// flight, connections are closed and opened all the time.
const EACH: usize = 512;
const ALL: usize = 2_048;

pub(super) struct Idle<L>(Mutex<Shelf<L>>);

struct Shelf<L> {
    lines: BTreeMap<(Target, Way), VecDeque<(L, Instant)>>,
    count: usize,
}

impl<L> Default for Idle<L> {
    fn default() -> Self {
        Self(Mutex::new(Shelf {
            lines: BTreeMap::new(),
            count: 0,
        }))
    }
}

impl<L> fmt::Debug for Idle<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Idle({})", self.lock().count)
    }
}

impl<L> Idle<L> {
    fn lock(&self) -> MutexGuard<'_, Shelf<L>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<L: Line> Idle<L> {
    /// Takes the newest connection, so that surplus ones expire.
    pub(super) fn take(&self, target: &Target, way: Way) -> Option<L> {
        let mut shelf = self.lock();
        let Shelf { lines, count } = &mut *shelf;
        let of_target = lines.get_mut(&(*target, way))?;
        while let Some((mut line, since)) = of_target.pop_back() {
            *count -= 1;
            if since.elapsed() > LONGEST && line.shared().is_none() {
                *count -= of_target.len();
                of_target.clear();
                break;
            }
            if !line.is_usable() {
                continue;
            }
            if let Some(shared) = line.shared() {
                of_target.push_back((shared, Instant::now()));
                *count += 1;
            }
            return Some(line);
        }
        None
    }

    pub(super) fn keep(&self, target: Target, way: Way, line: L) {
        let mut shelf = self.lock();
        if shelf.count >= ALL {
            return;
        }
        let of_target = shelf.lines.entry((target, way)).or_default();
        if of_target.len() < EACH {
            of_target.push_back((line, Instant::now()));
            shelf.count += 1;
        }
    }

    /// Drops connections that have expired or that their replica has closed.
    pub(super) fn reap(&self) {
        let mut shelf = self.lock();
        shelf.lines.retain(|_, of_target| {
            of_target.retain_mut(|(line, since)| line.is_usable() && since.elapsed() <= LONGEST);
            !of_target.is_empty()
        });
        shelf.count = shelf.lines.values().map(VecDeque::len).sum();
    }
}
