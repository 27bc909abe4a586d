//! The pool of idle connections.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderName};
use tokio::runtime::{Handle, Id};
use tokio::time::Instant;

use super::{Line, Way};
use crate::balance::Target;

/// How long an idle connection is kept. Most servers close theirs after 60 s or more, and a close that races with a
/// request costs a retry.
pub(super) const LONGEST: Duration = Duration::from_secs(20);

/// How long a connection for uploads is kept. An upload may not be repeated, and some servers close an idle connection
/// without notice after 2 s.
pub(super) const FOR_UPLOADS: Duration = Duration::from_secs(1);

/// A connection is dropped this long before its replica would close it. Servers count in whole seconds.
const MARGIN: Duration = Duration::from_secs(1);

static KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Most idle connections per replica port, and in total. Each takes a file descriptor. With fewer than the requests in
/// flight, connections are closed and opened all the time.
const EACH: usize = 512;
const ALL: usize = 2_048;

pub(super) struct Idle<L>(Mutex<Shelf<L>>);

struct Shelf<L> {
    /// By target, way and runtime, each with the time when it expires.
    lines: BTreeMap<(Target, Way, usize), VecDeque<(L, Instant)>>,
    runtimes: Vec<Id>,
    count: usize,
}

impl<L> Shelf<L> {
    /// The number of the caller's runtime. A connection of another one would wake two threads for each answer.
    fn runtime(&mut self) -> usize {
        let own = Handle::current().id();
        let known = self.runtimes.iter().position(|id| *id == own);
        known.unwrap_or_else(|| {
            self.runtimes.push(own);
            self.runtimes.len() - 1
        })
    }
}

/// How long a connection may be idle after an answer with these headers, such as `Keep-Alive: timeout=5, max=100`.
pub(super) fn allowed_by(answer: &HeaderMap) -> Duration {
    let announced = answer.get(&KEEP_ALIVE).and_then(|value| {
        let mut parameters = value
            .to_str()
            .ok()?
            .split(',')
            .filter_map(|one| one.split_once('='));
        let (_, seconds) =
            parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("timeout"))?;
        seconds.trim().parse().ok().map(Duration::from_secs)
    });
    announced.map_or(LONGEST, |time| time.saturating_sub(MARGIN).min(LONGEST))
}

impl<L> Default for Idle<L> {
    fn default() -> Self {
        Self(Mutex::new(Shelf {
            lines: BTreeMap::new(),
            runtimes: Vec::new(),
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
        let (runtime, now) = (shelf.runtime(), Instant::now());
        let Shelf { lines, count, .. } = &mut *shelf;
        let of_target = lines.get_mut(&(*target, way, runtime))?;
        while let Some((mut line, until)) = of_target.pop_back() {
            *count -= 1;
            if (until <= now && line.shared().is_none()) || !line.is_usable() {
                continue;
            }
            if let Some(shared) = line.shared() {
                of_target.push_back((shared, now + LONGEST));
                *count += 1;
            }
            return Some(line);
        }
        None
    }

    pub(super) fn keep(&self, target: Target, way: Way, line: L, time: Duration) {
        let mut shelf = self.lock();
        if shelf.count >= ALL {
            return;
        }
        let runtime = shelf.runtime();
        let of_target = shelf.lines.entry((target, way, runtime)).or_default();
        if of_target.len() < EACH {
            of_target.push_back((line, Instant::now() + time));
            shelf.count += 1;
        }
    }

    /// Drops connections that have expired or that their replica has closed.
    pub(super) fn reap(&self) {
        let mut shelf = self.lock();
        shelf.lines.retain(|_, of_target| {
            of_target.retain_mut(|(line, until)| line.is_usable() && Instant::now() < *until);
            !of_target.is_empty()
        });
        shelf.count = shelf.lines.values().map(VecDeque::len).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_dropped_before_its_replica_closes_it() {
        for (value, seconds) in [
            ("timeout=5, max=100", 4),
            ("max=100,Timeout = 2", 1),
            ("timeout=1", 0),
            ("timeout=75", 20),
            ("timeout=soon", 20),
            ("max=3", 20),
        ] {
            let headers = HeaderMap::from_iter([(KEEP_ALIVE.clone(), value.parse().unwrap())]);
            assert_eq!(allowed_by(&headers).as_secs(), seconds, "{value}");
        }
    }
}
