//! The accounts of one connection's streams, and the reports about them.
//!
//! A report is two big-endian 64-bit numbers: a stream's number and how many of its bytes have been read, or
//! [`EVERY_STREAM`] and the window.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, mem};

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::{Credit, Inflow, Source};

/// Bytes that a writer may be ahead of its reader's last report. A prompt reader leaves it 1 MiB in flight, so this is
/// no tighter than QUIC's stream windows.
pub(crate) const WINDOW: usize = 1_280 << 10;

/// Reports for each window of bytes that is read.
const REPORTS: usize = 5;

/// The window when unread streams have used up the budget. The other streams go on with it.
pub(crate) const MIN_WINDOW: usize = WINDOW / 64;

/// The window halves when the rest of the budget holds fewer windows than this. It doubles only at three times as
/// many, since each change costs a report of every stream.
const SPARE_WINDOWS: usize = 16;

const EVERY_STREAM: u64 = u64::MAX;
const UNLIMITED: u64 = u64::MAX;

/// Reports that may wait: several for each stream that a connection can have. Only a peer that does not read them
/// loses some.
const MAX_DUE: usize = 1 << 16;

/// Bytes of reports that are read at a time.
const READ_BUFFER: usize = 256;

/// The flow control of one connection.
#[derive(Debug)]
pub struct Ledger {
    runtime: Handle,
    budget: usize,
    /// The unread bytes of all streams.
    held: AtomicUsize,
    window: AtomicUsize,
    peer_window: AtomicU64,
    state: Mutex<State>,
    has_due: Notify,
}

#[derive(Debug, Default)]
struct State {
    accounts: BTreeMap<u64, Arc<Account>>,
    /// The reports to send; `None` while the peer takes none.
    due: Option<BTreeMap<u64, u64>>,
}

#[derive(Debug, Default)]
pub(crate) struct Account {
    read: AtomicU64,
    read_by_peer: AtomicU64,
    pub(crate) writer: AtomicWaker,
}

/// Keeps an account open until both halves of its stream are gone.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) account: Arc<Account>,
    number: u64,
}

impl Ledger {
    /// `runtime` should be the one that drives the connection, so that its streams are emptied between two batches of
    /// packets. The streams hold about `budget` unread bytes together, and beyond that 20 KiB each.
    #[must_use]
    pub fn new(runtime: Handle, budget: usize) -> Arc<Self> {
        Arc::new(Self {
            runtime,
            budget,
            held: AtomicUsize::new(0),
            window: AtomicUsize::new(WINDOW),
            peer_window: AtomicU64::new(UNLIMITED),
            state: Mutex::default(),
            has_due: Notify::new(),
        })
    }

    /// Takes over a stream of which nothing has been read or written. Both nodes must give it the same number.
    pub fn open<S: Source>(self: &Arc<Self>, number: u64, source: S) -> (Credit, Inflow<S>) {
        let account = Arc::<Account>::default();
        self.lock().accounts.insert(number, Arc::clone(&account));
        let entry = Arc::new(Entry {
            ledger: Arc::clone(self),
            account,
            number,
        });
        let credit = Credit::new(Arc::clone(&entry));
        (credit, Inflow::new(source, entry, &self.runtime))
    }

    /// Sends reports until a write fails.
    pub async fn send_reports(&self, mut to: impl AsyncWrite + Unpin) -> io::Error {
        let _reporting = OnDrop(|| self.lock().due = None);
        self.lock().due = Some(BTreeMap::new());
        self.report_all();
        loop {
            self.has_due.notified().await;
            let due = self.lock().due.as_mut().map(mem::take);
            let numbers = due.into_iter().flatten().flat_map(<[u64; 2]>::from);
            let bytes: Vec<u8> = numbers.flat_map(u64::to_be_bytes).collect();
            if let Err(error) = to.write_all(&bytes).await {
                return error;
            }
        }
    }

    /// Follows the peer's reports until they end. Before and after that, only QUIC limits the writers.
    pub async fn follow_reports(&self, from: impl AsyncRead + Unpin) {
        let _following = OnDrop(|| self.follow(EVERY_STREAM, UNLIMITED));
        let mut from = BufReader::with_capacity(READ_BUFFER, from);
        while let Ok(number) = from.read_u64().await
            && let Ok(value) = from.read_u64().await
        {
            self.follow(number, value);
        }
    }

    fn follow(&self, number: u64, value: u64) {
        let state = self.lock();
        if number == EVERY_STREAM {
            self.peer_window.store(value, SeqCst);
            for account in state.accounts.values() {
                account.writer.wake();
            }
        } else if let Some(account) = state.accounts.get(&number) {
            account.read_by_peer.fetch_max(value, SeqCst);
            account.writer.wake();
        }
    }

    fn report(&self, number: u64, read: u64) {
        if let Some(due) = &mut self.lock().due
            && due.len() < MAX_DUE
        {
            due.insert(number, read);
            self.has_due.notify_one();
        }
    }

    /// Reports the window. The streams go with it, since a smaller window may end before what they have read.
    fn report_all(&self) {
        let State { accounts, due } = &mut *self.lock();
        let Some(due) = due else {
            return;
        };
        for (number, account) in accounts {
            due.insert(*number, account.read.load(SeqCst));
        }
        due.insert(EVERY_STREAM, self.window.load(SeqCst) as u64);
        self.has_due.notify_one();
    }

    pub(crate) fn hold(&self, count: usize) {
        self.fit_window(self.held.fetch_add(count, SeqCst) + count);
    }

    pub(crate) fn free(&self, count: usize) {
        self.fit_window(self.held.fetch_sub(count, SeqCst) - count);
    }

    /// Whether the streams hold more than a peer sends that follows the reports.
    pub(crate) fn is_overrun(&self) -> bool {
        self.held.load(SeqCst) > 2 * self.budget
    }

    fn fit_window(&self, held: usize) {
        let share = self.budget.saturating_sub(held) / SPARE_WINDOWS;
        let changed = self.window.try_update(SeqCst, SeqCst, |window| {
            if share < window && window > MIN_WINDOW {
                Some(window / 2)
            } else if share >= 3 * window && window < WINDOW {
                Some(window * 2)
            } else {
                None
            }
        });
        if changed.is_ok() {
            self.report_all();
        }
    }

    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    /// The offset up to which the writer may write.
    pub(crate) fn write_limit(&self) -> u64 {
        let window = self.ledger.peer_window.load(SeqCst);
        self.account
            .read_by_peer
            .load(SeqCst)
            .saturating_add(window)
    }

    /// Counts bytes as read, and reports them if enough have been read since `reported`. Returns the latest report.
    pub(crate) fn read(&self, count: usize, reported: u64) -> u64 {
        let read = self.account.read.fetch_add(count as u64, SeqCst) + count as u64;
        let step = self.ledger.window.load(SeqCst) / REPORTS;
        if read - reported < step as u64 {
            return reported;
        }
        self.ledger.report(self.number, read);
        read
    }

    /// Frees the peer's writer, which learns only by writing that the reader is gone.
    pub(crate) fn abandon(&self) {
        self.account.read.store(UNLIMITED, SeqCst);
        self.ledger.report(self.number, UNLIMITED);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.ledger.lock().accounts.remove(&self.number);
    }
}

/// Runs also when its future is cancelled.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
