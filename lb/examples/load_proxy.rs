//! The load generator for `tests/bench/scripts/proxy`: TCP clients and their backend, on one thread.
//!
//! ```text
//! load_proxy backend LISTEN                                answers until it is killed
//! load_proxy keep TARGET CONNECTIONS SECONDS [LISTEN]      as fast as answers come
//! load_proxy connect TARGET CLIENTS SECONDS [LISTEN]       the same, a connection for each request
//! load_proxy paced TARGET CONNECTIONS RATE SECONDS [LISTEN] RATE requests a second
//! load_proxy calls TARGET RATE SECONDS                     the same, a connection for each request
//! load_proxy bulk TARGET SECONDS [LISTEN]                  one endless answer
//! load_proxy idle TARGET CONNECTIONS [LISTEN]              silent connections, until input ends
//! ```
//!
//! With LISTEN it is its own backend, so both sides of the proxy share a thread and the scheduler does not choose
//! between them. Latency is measured from the time that a request was due.
//!
//! With persistent connections the clock starts when each of them has been answered once. `ticks` in the report is the
//! processor time that the processes in `PROXY_PIDS` used while the clock ran.

use std::cell::RefCell;
use std::error::Error;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local, yield_now};
use tokio::time::{sleep_until, timeout};

type Failure = Box<dyn Error>;

const USAGE: &str = "usage: load_proxy backend LISTEN | keep TARGET CONNECTIONS SECONDS [LISTEN] \
    | connect TARGET CLIENTS SECONDS [LISTEN] | paced TARGET CONNECTIONS RATE SECONDS [LISTEN] \
    | calls TARGET RATE SECONDS | bulk TARGET SECONDS [LISTEN] | idle TARGET CONNECTIONS [LISTEN]";

const KEPT: &[u8] = b"GET / HTTP/1.1\r\nhost: bench.test\r\nuser-agent: load\r\n\r\n";
const LAST: &[u8] = b"GET / HTTP/1.1\r\nhost: bench.test\r\nconnection: close\r\n\r\n";
const BULK: &[u8] = b"GET /bulk HTTP/1.1\r\nhost: bench.test\r\n\r\n";
const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 64\r\n\r\n\
    0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

const GOOD: &[u8] = b"HTTP/1.1 200 OK\r\n";

/// Bytes of the response body.
const BODY: usize = 64;

/// Bytes that the answer has at most, with the headers that proxies add.
const LONGEST: usize = 512;

/// A request that takes longer has failed.
const PATIENCE: Duration = Duration::from_secs(10);

const CHUNK: usize = 64 * 1024;

fn main() -> Result<(), Failure> {
    let most = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: most,
        maximum: most,
    };
    setrlimit(Resource::Nofile, raised)?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, run(&words))
}

async fn run(words: &[&str]) -> Result<(), Failure> {
    let seconds = |text: &str| text.parse().map(Duration::from_secs_f64);
    match words {
        ["backend", listen] => Ok(backend(TcpListener::bind(listen).await?).await?),
        ["keep", target, connections, time, own @ ..] => {
            own_backend(own).await?;
            let mode = Mode::Kept { pace: None };
            load(target, connections.parse()?, mode, seconds(time)?).await
        }
        ["connect", target, clients, time, own @ ..] => {
            own_backend(own).await?;
            load(target, clients.parse()?, Mode::Fresh, seconds(time)?).await
        }
        ["paced", target, connections, rate, time, own @ ..] => {
            own_backend(own).await?;
            let count: u32 = connections.parse()?;
            let pace = Duration::from_secs_f64(f64::from(count) / rate.parse::<f64>()?);
            let exact = !own.is_empty();
            let mode = Mode::Kept {
                pace: Some(Pace { pace, exact }),
            };
            load(target, count, mode, seconds(time)?).await
        }
        ["calls", target, rate, time] => calls(target, rate.parse()?, seconds(time)?).await,
        ["bulk", target, time, own @ ..] => {
            own_backend(own).await?;
            bulk(target, seconds(time)?).await
        }
        ["idle", target, connections, own @ ..] => {
            own_backend(own).await?;
            idle(target, connections.parse()?).await
        }
        _ => Err(USAGE.into()),
    }
}

async fn own_backend(listen: &[&str]) -> io::Result<()> {
    if let [listen] = listen {
        let listener = TcpListener::bind(listen).await?;
        spawn_local(backend(listener));
    }
    Ok(())
}

async fn backend(listener: TcpListener) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        spawn_local(answer(stream));
    }
}

/// Assumes that each request arrives in one read.
async fn answer(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // The buffer is small and not part of an idle task's state, since 10,000 idle tasks are measured.
    loop {
        stream.readable().await?;
        let mut buffer = [0; 256];
        let count = match stream.try_read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error),
        };
        let request = &buffer[..count];
        if request == BULK {
            let chunk = vec![0; CHUNK];
            loop {
                stream.write_all(&chunk).await?;
            }
        }
        stream.write_all(ANSWER).await?;
        if request == LAST {
            return Ok(());
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Pace {
    /// Pause between two requests of a connection.
    pace: Duration,
    /// Whether to busy-wait until a request is due. A timer is too coarse, but spinning takes the CPU from backends in
    /// other processes.
    exact: bool,
}

#[derive(Debug, Clone, Copy)]
enum Mode {
    /// Uses persistent connections, each with this interval between requests.
    Kept { pace: Option<Pace> },
    /// Opens a new connection for every request.
    Fresh,
}

#[derive(Debug, Default)]
struct Outcome {
    /// Times of the answered requests, in nanoseconds.
    times: Vec<u64>,
    failed: u64,
    /// Connections that closed between two requests and were reopened.
    renewed: u64,
    /// Processor time of the proxy, in clock ticks.
    ticks: u64,
}

impl Outcome {
    fn note(&mut self, due: Instant, answered: bool) {
        match answered {
            true => self
                .times
                .push(u64::try_from(due.elapsed().as_nanos()).unwrap_or(u64::MAX)),
            false => self.failed += 1,
        }
    }

    fn report(&mut self, time: Duration) {
        self.times.sort_unstable();
        let at = |share: f64| {
            let last = self.times.len().saturating_sub(1);
            let index = (last as f64 * share) as usize;
            self.times.get(index).map_or(0, |nanos| nanos / 1_000)
        };
        println!(
            "rate {:.0} p50 {} p99 {} p999 {} answered {} failed {} renewed {} ticks {}",
            self.times.len() as f64 / time.as_secs_f64(),
            at(0.5),
            at(0.99),
            at(0.999),
            self.times.len(),
            self.failed,
            self.renewed,
            self.ticks
        );
    }
}

async fn load(target: &str, clients: u32, mode: Mode, time: Duration) -> Result<(), Failure> {
    let outcome = Rc::new(RefCell::new(Outcome::default()));
    // A proxy may need a handshake with its next hop for each connection. Requests that fell due meanwhile would form
    // a backlog, and their latency would be that of the handshakes.
    let mut streams = match mode {
        Mode::Kept { .. } => answered_connections(target, clients).await?,
        Mode::Fresh => Vec::new(),
    };
    let ticks_before = proxy_ticks()?;
    let start = Instant::now();
    let end = start + time;
    let mut tasks = Vec::new();
    for n in 0..clients {
        let (target, outcome) = (target.to_owned(), Rc::clone(&outcome));
        let mut stream = streams.pop();
        tasks.push(spawn_local(async move {
            match mode {
                Mode::Kept { pace } => {
                    // Staggers the clients.
                    let first = pace.map(|p| start + p.pace * n / clients);
                    keep(&target, &mut stream, first.zip(pace), end, &outcome).await;
                }
                Mode::Fresh => {
                    while Instant::now() < end {
                        let due = Instant::now();
                        let answered = fresh(&target).await;
                        outcome.borrow_mut().note(due, answered);
                    }
                }
            }
            stream
        }));
    }
    // All connections stay open until the end, so that closing one does not delay requests on the others.
    for task in tasks {
        streams.extend(task.await?);
    }
    let mut outcome = outcome.borrow_mut();
    outcome.ticks = proxy_ticks()? - ticks_before;
    // Requests in flight at the end are counted, so their time counts too.
    outcome.report(start.elapsed());
    Ok(())
}

/// Opens connections and exchanges one request on each.
async fn answered_connections(target: &str, count: u32) -> Result<Vec<TcpStream>, Failure> {
    let mut all = Vec::new();
    for _ in 0..count {
        let mut stream = None;
        timeout(PATIENCE, exchange(target, &mut stream)).await??;
        all.extend(stream);
    }
    Ok(all)
}

/// User and system time of the processes in `PROXY_PIDS`.
fn proxy_ticks() -> Result<u64, Failure> {
    let pids = std::env::var("PROXY_PIDS").unwrap_or_default();
    let mut ticks = 0;
    for pid in pids.split_whitespace() {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let after_name = stat.rsplit(')').next().unwrap_or_default();
        for field in after_name.split_whitespace().skip(11).take(2) {
            ticks += field.parse::<u64>()?;
        }
    }
    Ok(ticks)
}

/// Requests on one connection, each at its time if there is a pace.
async fn keep(
    target: &str,
    stream: &mut Option<TcpStream>,
    mut pace: Option<(Instant, Pace)>,
    end: Instant,
    outcome: &RefCell<Outcome>,
) {
    loop {
        let due = match &mut pace {
            Some((due, pace)) => {
                if !pace.exact {
                    sleep_until((*due).into()).await;
                }
                while Instant::now() < *due {
                    yield_now().await;
                }
                std::mem::replace(due, *due + pace.pace)
            }
            None => Instant::now(),
        };
        if due >= end {
            return;
        }
        let ended = |stream: &TcpStream| {
            let looked = stream.try_read(&mut [0]);
            !looked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        if stream.as_ref().is_some_and(ended) {
            *stream = None;
            outcome.borrow_mut().renewed += 1;
        }
        let answered = timeout(PATIENCE, exchange(target, stream)).await;
        let answered = matches!(answered, Ok(Ok(())));
        if !answered {
            *stream = None;
        }
        outcome.borrow_mut().note(due, answered);
    }
}

async fn exchange(target: &str, stream: &mut Option<TcpStream>) -> io::Result<()> {
    let stream = match stream {
        Some(stream) => stream,
        None => stream.insert(open(target).await?),
    };
    stream.write_all(KEPT).await?;
    let mut buffer = [0; LONGEST];
    let mut length = 0;
    while !is_whole(&buffer[..length]) {
        match stream.read(&mut buffer[length..]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => length += count,
        }
        if !buffer[..length].starts_with(GOOD) {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(())
}

/// Whether this is the complete answer. Ignores headers, which an HTTP proxy rewrites.
fn is_whole(answer: &[u8]) -> bool {
    answer.starts_with(GOOD) && answer.ends_with(&ANSWER[ANSWER.len() - BODY..])
}

async fn open(target: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(target).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A request on a connection of its own; whether it was answered in full.
async fn fresh(target: &str) -> bool {
    let whole = async {
        let mut stream = open(target).await?;
        stream.write_all(LAST).await?;
        let mut answer = Vec::with_capacity(ANSWER.len() + 1);
        stream.read_to_end(&mut answer).await?;
        io::Result::Ok(is_whole(&answer))
    };
    matches!(timeout(PATIENCE, whole).await, Ok(Ok(true)))
}

async fn calls(target: &str, rate: f64, time: Duration) -> Result<(), Failure> {
    let outcome = Rc::new(RefCell::new(Outcome::default()));
    let start = Instant::now();
    let mut tasks = Vec::new();
    for n in 0..(rate * time.as_secs_f64()) as u32 {
        let due = start + Duration::from_secs_f64(f64::from(n) / rate);
        sleep_until(due.into()).await;
        let (target, outcome) = (target.to_owned(), Rc::clone(&outcome));
        tasks.push(spawn_local(async move {
            let answered = fresh(&target).await;
            outcome.borrow_mut().note(due, answered);
        }));
    }
    for task in tasks {
        task.await?;
    }
    outcome.borrow_mut().report(time);
    Ok(())
}

async fn bulk(target: &str, time: Duration) -> Result<(), Failure> {
    let mut stream = open(target).await?;
    stream.write_all(BULK).await?;
    let mut buffer = vec![0; CHUNK * 4];
    // A proxy's handshake with its next hop does not count.
    stream.read_exact(&mut buffer[..1]).await?;
    let (start, mut received) = (Instant::now(), 0);
    while start.elapsed() < time {
        match stream.read(&mut buffer).await? {
            0 => return Err("it ended".into()),
            count => received += count,
        }
    }
    let mib = received as f64 / f64::from(1 << 20) / time.as_secs_f64();
    println!("{mib:.0} MiB/s");
    Ok(())
}

async fn idle(target: &str, connections: u32) -> Result<(), Failure> {
    let all = answered_connections(target, connections).await?;
    println!("{} open", all.len());
    let mut input = String::new();
    tokio::io::stdin().read_to_string(&mut input).await?;
    Ok(())
}
