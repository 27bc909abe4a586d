//! Writes rows continuously, each over a new connection through the next host. Every acknowledged row must appear in
//! every later response.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::lab::net::LabError;
use crate::lab::{Lab, eventually};

/// A pause after each call: a call is a dozen processes, and the hosts share two cores.
const PAUSE: Duration = Duration::from_millis(40);

/// A call that takes longer has failed.
const PATIENCE: Duration = Duration::from_secs(20);

/// Seconds for a host to boot, including its engine and the replicas that wait for it.
const BOOT: u64 = 90;

/// Writes rows through one published port until it is dropped.
pub(in crate::lab::scenarios) struct Rows {
    port: u16,
    hosts: usize,
    ledger: Arc<Mutex<Ledger>>,
    stop: Arc<AtomicBool>,
    writer: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Ledger {
    acknowledged: BTreeSet<String>,
    /// A response from which rows were missing.
    lost: Option<String>,
    calls: usize,
    failures: usize,
    last_failure: String,
    /// Number of consecutive successful calls that began after the last reset.
    answered: usize,
    /// Answers to calls from before this time do not count in `answered`.
    since: Option<Instant>,
}

impl Rows {
    /// Starts writing; rows of different rounds have different names.
    pub(in crate::lab::scenarios) fn write(
        lab: &Lab,
        port: u16,
        round: usize,
    ) -> Result<Self, LabError> {
        let hosts = (0..lab.hosts.len()).map(|host| {
            let address = format!("{}:{port}", lab.network.address(host));
            address
                .parse()
                .map_err(|e| LabError::new("read an address", e))
        });
        let hosts: Vec<SocketAddr> = hosts.collect::<Result<_, _>>()?;
        let ledger = Arc::<Mutex<Ledger>>::default();
        let stop = Arc::<AtomicBool>::default();
        let count = hosts.len();
        let writer = thread::spawn({
            let (ledger, stop) = (Arc::clone(&ledger), Arc::clone(&stop));
            move || {
                for turn in 0_usize.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let row = format!("row-{round}-{turn}");
                    let began = Instant::now();
                    let answer = call(hosts[turn % hosts.len()], &row);
                    lock(&ledger).note(row, began, answer);
                    thread::sleep(PAUSE);
                }
            }
        });
        Ok(Self {
            port,
            hosts: count,
            ledger,
            stop,
            writer: Some(writer),
        })
    }

    /// Waits until every host responds with all rows again. Returns the time taken.
    pub(in crate::lab::scenarios) async fn settle(&self, when: &str) -> Result<Duration, LabError> {
        {
            let mut ledger = lock(&self.ledger);
            ledger.answered = 0;
            ledger.since = Some(Instant::now());
        }
        let what = format!("{when}: port {} answers on all hosts", self.port);
        let settled = eventually(&what, BOOT, async || {
            let ledger = lock(&self.ledger);
            ledger.check(when, self.port)?;
            Ok(ledger.answered >= self.hosts)
        });
        settled.await.map_err(|error| {
            let last = lock(&self.ledger).last_failure.clone();
            LabError::broken(format!("{error}; the last failure: {last}"))
        })
    }

    /// Calls so far, and how many have failed.
    pub(in crate::lab::scenarios) fn count(&self) -> (usize, usize) {
        let ledger = lock(&self.ledger);
        (ledger.calls, ledger.failures)
    }

    /// Fails if a call has failed since `before`, or none was made.
    pub(in crate::lab::scenarios) fn none_failed(
        &self,
        before: (usize, usize),
        when: &str,
    ) -> Result<(), LabError> {
        let (calls, failures) = self.count();
        let (calls, failed) = (calls - before.0, failures - before.1);
        match failed {
            0 if calls > 0 => Ok(()),
            0 => Err(LabError::broken(format!("{when}: no calls were made"))),
            _ => Err(LabError::broken(format!(
                "{when}: {failed} of {calls} calls to port {} failed, the last with: {}",
                self.port,
                lock(&self.ledger).last_failure
            ))),
        }
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            eprintln!("note: a writer of rows panicked");
        }
    }
}

impl Ledger {
    fn note(&mut self, row: String, began: Instant, answer: Result<BTreeSet<String>, String>) {
        self.calls += 1;
        let rows = match answer {
            Ok(rows) => rows,
            Err(error) => {
                self.failures += 1;
                self.answered = 0;
                self.last_failure = error;
                return;
            }
        };
        let lost: Vec<&String> = self.acknowledged.difference(&rows).collect();
        if !lost.is_empty() {
            let (count, all) = (lost.len(), self.acknowledged.len());
            self.lost = Some(format!("{count} of {all} rows, such as {}", lost[0]));
        }
        self.acknowledged.insert(row);
        if self.since.is_none_or(|since| began >= since) {
            self.answered += 1;
        }
    }

    fn check(&self, when: &str, port: u16) -> Result<(), LabError> {
        match &self.lost {
            Some(lost) => Err(LabError::broken(format!("{when}: port {port} lost {lost}"))),
            None => Ok(()),
        }
    }
}

fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds a row and returns all rows, which must include the new one.
fn call(address: SocketAddr, row: &str) -> Result<BTreeSet<String>, String> {
    let began = Instant::now();
    let failed = |what: &str| {
        let what = what.to_owned();
        move |error: std::io::Error| {
            let after = began.elapsed().as_millis();
            format!("{address}: {what} after {after} ms: {error}")
        }
    };
    let mut stream = TcpStream::connect_timeout(&address, PATIENCE).map_err(failed("connect"))?;
    let bounded = stream.set_read_timeout(Some(PATIENCE));
    bounded.map_err(failed("set a limit"))?;
    let request =
        format!("GET /cgi-bin/rows?{row} HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n");
    stream
        .write_all(request.as_bytes())
        .map_err(failed("write"))?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).map_err(failed("read"))?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let status = head.split(' ').nth(1);
    let rows: BTreeSet<String> = body.lines().map(str::to_owned).collect();
    match status == Some("200") && rows.contains(row) {
        true => Ok(rows),
        false => {
            let after = began.elapsed().as_millis();
            let first = head.lines().next().unwrap_or_default();
            Err(format!(
                "{address}: not an answer after {after} ms: '{first}', {} rows",
                rows.len()
            ))
        }
    }
}
