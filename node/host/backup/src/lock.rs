//! restic's locks: shared ones for saving and reading, an exclusive one for deleting data.
//!
//! A program writes its lock, then looks for others. Clocks only decide when a lock counts as abandoned. Such a lock is
//! deleted before it is passed over, so a holder that still lives notices the loss whatever its clock says.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant, SystemTime};

use rustic_core::Id;
use rustic_core::jiff::Timestamp;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::cipher::Cipher;
use crate::fault::{Fault, failed, locked};
use crate::store::{Backend, Kind, id_of, may_pass};

const REFRESH: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 30 });
/// The age at which an exclusive lock of Dunlin is abandoned. It is short because backups wait for it.
const STALE_EXCLUSIVE: Duration = Duration::from_mins(2);
const STALE_SHARED: Duration = Duration::from_mins(10);
/// restic's own rule. It refreshes its locks every five minutes.
const STALE_FOREIGN: Duration = Duration::from_mins(30);
/// How long the holder of the exclusive lock may change the repository after a refresh.
const LEASE: Duration = Duration::from_secs(90);
/// Time for another program's new lock to appear in listings, as in restic.
const SETTLE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The content of a lock file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Holder {
    pub(crate) time: Timestamp,
    pub(crate) exclusive: bool,
    pub(crate) hostname: String,
    pub(crate) username: String,
    pub(crate) pid: u32,
    /// Set by Dunlin only: the boot and the namespace in which `pid` is valid.
    pub(crate) dunlin: Option<String>,
}

impl Holder {
    pub(crate) fn me(exclusive: bool) -> Self {
        let host = rustix::system::uname();
        Self {
            time: Timestamp::now(),
            exclusive,
            // Not the bare name: `restic unlock` probes the holders on its own host with SIGHUP.
            hostname: format!("{} (dunlin)", host.nodename().to_string_lossy()),
            username: "dunlin".to_owned(),
            pid: std::process::id(),
            dunlin: Some(pid_space().unwrap_or_default()),
        }
    }

    fn is_stale(&self) -> bool {
        let age = Timestamp::now().duration_since(self.time);
        let limit = match (&self.dunlin, self.exclusive) {
            // A date far in the future must not block until then.
            _ if age.is_negative() => STALE_FOREIGN,
            (None, _) => STALE_FOREIGN,
            (Some(_), true) => STALE_EXCLUSIVE,
            (Some(_), false) => STALE_SHARED,
        };
        let is_local = self.dunlin.is_some() && self.dunlin == pid_space();
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let is_dead = |pid| test_kill_process(pid) == Err(Errno::SRCH);
        age.unsigned_abs() > limit || is_local && pid.is_some_and(is_dead)
    }
}

fn pid_space() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    Some(format!("{} {}", boot.trim(), namespace.display()))
}

/// The locks of one repository.
#[derive(Clone)]
pub(crate) struct Locks {
    pub(crate) place: Arc<Backend>,
    pub(crate) cipher: Cipher,
}

/// A lock that is refreshed until it is dropped.
pub(crate) struct Lock {
    /// `None` once another program has deleted the file.
    file: Arc<Mutex<Option<Id>>>,
    end: Sender<()>,
    refresher: Option<JoinHandle<()>>,
}

impl Drop for Lock {
    fn drop(&mut self) {
        let _ended = self.end.send(());
        let _ended = self.refresher.take().map(JoinHandle::join);
    }
}

enum Attempt {
    Held(Lock),
    /// No lock is in the way, but the target stores none: it is read-only or full.
    Refused,
    /// With the holder, if its lock could be read.
    Busy(Option<Holder>),
}

impl Locks {
    /// Waits until no exclusive lock exists. `None` if the target stores no locks.
    pub(crate) fn shared(&self, patience: Duration) -> Result<Option<Lock>, Fault> {
        let holder = match self.wait(false, patience)? {
            Attempt::Held(lock) => return Ok(Some(lock)),
            Attempt::Refused => return Ok(None),
            Attempt::Busy(None) => "another program".to_owned(),
            Attempt::Busy(Some(holder)) => {
                let host = holder.hostname.escape_debug().to_string();
                format!("process {} on {host:.80}", holder.pid)
            }
        };
        Err(Fault::Failed(format!(
            "{} is locked by {holder}: try again later, or run `restic unlock` there if it has ended",
            self.place.place
        )))
    }

    /// `None` if the repository stays in use, or the target stores no locks.
    pub(crate) fn exclusive(&self, patience: Duration) -> Result<Option<Lock>, Fault> {
        Ok(match self.wait(true, patience)? {
            Attempt::Held(lock) => Some(lock),
            Attempt::Refused | Attempt::Busy(_) => None,
        })
    }

    pub(crate) fn round_trip(&self) -> Result<bool, Fault> {
        if !self.place.may_remove(Kind::Lock) {
            return Ok(false);
        }
        let id = match self.write(false) {
            Err(error) if !may_pass(&error) => return Ok(false),
            written => written.map_err(|error| self.place.fault("write", &error))?,
        };
        let is_listed = || {
            Ok::<_, Fault>(
                self.place
                    .files(Kind::Lock)?
                    .iter()
                    .any(|(listed, _)| *listed == id),
            )
        };
        let is_back = (is_listed()? || {
            sleep(SETTLE);
            is_listed()?
        }) && self
            .place
            .fetch(Kind::Lock, &id)?
            .is_some_and(|file| id_of(&file) == id);
        self.place.delete(Kind::Lock, &id)?;
        is_back.then_some(true).ok_or_else(|| {
            Fault::Failed(format!(
                "{} has accepted a file, and does not return it",
                self.place.place
            ))
        })
    }

    /// Whether a lock has been in the repository ever since it was taken.
    pub(crate) fn is_held(&self, lock: &Lock) -> bool {
        let file = locked(&lock.file);
        file.is_some_and(|id| self.place.store.read(Kind::Lock, &id, None).is_ok())
    }

    fn wait(&self, exclusive: bool, patience: Duration) -> Result<Attempt, Fault> {
        let (until, mut pause) = (Instant::now() + patience, Duration::from_millis(100));
        loop {
            match self.attempt(exclusive)? {
                Attempt::Busy(_) if Instant::now() < until => {}
                attempt => return Ok(attempt),
            }
            // Nodes with the same schedule would otherwise meet again and again.
            let share = f64::from(getrandom::u32().map_err(failed)?) / f64::from(u32::MAX);
            sleep(pause.mul_f64(0.5 + share));
            pause = MAX_PAUSE.min(pause * 3 / 2);
        }
    }

    fn attempt(&self, exclusive: bool) -> Result<Attempt, Fault> {
        if let Some(busy) = self.conflict(exclusive, None)? {
            return Ok(busy);
        }
        // Locks that cannot be removed would pile up and block restic.
        if !self.place.may_remove(Kind::Lock) {
            return Ok(Attempt::Refused);
        }
        let begun = SystemTime::now();
        let id = match self.write(exclusive) {
            Ok(id) => id,
            Err(error) if !may_pass(&error) => return Ok(Attempt::Refused),
            Err(error) => return Err(self.place.fault("locked", &error)),
        };
        let (file, (end, ended)) = (Arc::new(Mutex::new(Some(id))), channel());
        let (locks, kept) = (self.clone(), Arc::clone(&file));
        let refresher = thread::Builder::new().spawn(move || locks.keep(exclusive, &kept, &ended));
        let refresher = Some(refresher.map_err(failed)?);
        let lock = Lock {
            file,
            end,
            refresher,
        };
        let own = locked(&lock.file);
        if exclusive {
            self.place.lease(Some(begun + LEASE));
            sleep(SETTLE);
        }
        let busy = self.conflict(exclusive, *own)?;
        drop(own);
        Ok(busy.unwrap_or(Attempt::Held(lock)))
    }

    /// Looks for a lock that is in the way, and deletes abandoned ones.
    fn conflict(&self, exclusive: bool, own: Option<Id>) -> Result<Option<Attempt>, Fault> {
        let mut seen = Vec::from_iter(own);
        // A lock that has gone may have been refreshed under a name that the listing lacks.
        for _ in 0..10 {
            let mut is_complete = true;
            for (id, _) in self.place.files(Kind::Lock)? {
                if seen.contains(&id) {
                    continue;
                }
                seen.push(id);
                let Some(file) = self.place.fetch(Kind::Lock, &id)? else {
                    is_complete = false;
                    continue;
                };
                // An interrupted upload leaves an unreadable file, whose writer never held the lock.
                match self.cipher.parse::<Holder>(&file) {
                    Some(holder) if holder.is_stale() => {
                        is_complete = false;
                        if self.place.delete(Kind::Lock, &id).is_err() && exclusive {
                            return Ok(Some(Attempt::Busy(Some(holder))));
                        }
                    }
                    Some(holder) if exclusive || holder.exclusive => {
                        return Ok(Some(Attempt::Busy(Some(holder))));
                    }
                    Some(_) | None => {}
                }
            }
            if is_complete {
                return Ok(None);
            }
        }
        Ok(Some(Attempt::Busy(None)))
    }

    fn write(&self, exclusive: bool) -> io::Result<Id> {
        let file = self
            .cipher
            .seal(&Holder::me(exclusive))
            .map_err(io::Error::other)?;
        let id = id_of(&file);
        self.place
            .retried(|store| store.write(Kind::Lock, &id, vec![file.clone()]))?;
        Ok(id)
    }

    fn keep(&self, exclusive: bool, file: &Mutex<Option<Id>>, ended: &Receiver<()>) {
        let store = &self.place.store;
        // Also after a cancellation. A lock that stays becomes stale.
        let remove = |id: Id| drop(store.remove(Kind::Lock, &id));
        while ended.recv_timeout(REFRESH) == Err(RecvTimeoutError::Timeout) {
            let (mut file, begun) = (locked(file), SystemTime::now());
            let Some(old) = *file else { continue };
            let Ok(new) = self.write(exclusive) else {
                continue;
            };
            *file = matches!(self.place.fetch(Kind::Lock, &old), Ok(Some(_))).then_some(new);
            if exclusive {
                self.place
                    .lease(Some(file.map_or(SystemTime::UNIX_EPOCH, |_| begun + LEASE)));
            }
            remove(old);
            if file.is_none() {
                remove(new);
            }
        }
        locked(file).take().into_iter().for_each(remove);
        self.place.lease(None);
    }
}
