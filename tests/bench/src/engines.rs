//! Counts the containers on the engines of a lab, whichever system runs them.
//!
//! It uses the engines' sockets directly, because starting a client takes longer than what is measured.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use dunlin_tests::lab::LabError;

/// The starts and exits of containers.
const EVENTS: &str = "/events?filters=%7B%22event%22%3A%5B%22start%22%2C%22die%22%5D%7D";

/// Longest wait for an event, in case it came before the engine had subscribed.
const LOOK_ANYWAY: Duration = Duration::from_millis(500);

/// Reports when a container starts or exits. Polling instead would take processor time from the starts.
pub(super) struct Changes {
    changed: mpsc::Receiver<()>,
    _readers: JoinSet<()>,
}

impl Changes {
    pub(super) fn of(engines: impl Iterator<Item = String>) -> Result<Self, LabError> {
        let (notify, changed) = mpsc::channel(1);
        let mut readers = JoinSet::new();
        for engine in engines {
            let stream = ask(&engine, EVENTS).map_err(trouble)?;
            stream.set_nonblocking(true).map_err(trouble)?;
            let mut stream = tokio::net::UnixStream::from_std(stream).map_err(trouble)?;
            let notify = notify.clone();
            readers.spawn(async move {
                let mut buffer = vec![0; 16 * 1024];
                while let Ok(1..) = tokio::io::AsyncReadExt::read(&mut stream, &mut buffer).await {
                    let _pending_already = notify.try_send(());
                }
            });
        }
        Ok(Self {
            changed,
            _readers: readers,
        })
    }

    pub(super) async fn next(&mut self) -> Result<(), LabError> {
        match tokio::time::timeout(LOOK_ANYWAY, self.changed.recv()).await {
            Ok(None) => Err(LabError::broken("the engines report no events")),
            Ok(Some(())) | Err(_) => Ok(()),
        }
    }
}

/// Number of running containers on an engine.
pub(super) fn running(engine: &str) -> Result<usize, LabError> {
    count(engine, "/containers/json")
}

/// Number of all containers on an engine, including stopped ones.
pub(super) fn existing(engine: &str) -> Result<usize, LabError> {
    count(engine, "/containers/json?all=1")
}

fn count(engine: &str, list: &str) -> Result<usize, LabError> {
    let mut stream = ask(engine, list).map_err(trouble)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).map_err(trouble)?;
    let body = answer
        .split_once("\r\n\r\n")
        .map_or("", |(_head, body)| body);
    match serde_json::from_str::<Value>(body) {
        Ok(Value::Array(list)) => Ok(list.len()),
        Ok(other) => Err(LabError::new("count containers", other)),
        Err(error) => Err(LabError::new("count containers", error)),
    }
}

fn ask(engine: &str, path: &str) -> std::io::Result<UnixStream> {
    let mut stream = UnixStream::connect(engine.trim_start_matches("unix://"))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: engine\r\n\r\n").as_bytes())?;
    Ok(stream)
}

fn trouble(error: std::io::Error) -> LabError {
    LabError::new("ask a container engine", error)
}
