//! A shell in a replica. Its output is one streaming response, and its input arrives in separate requests that name the
//! shell.
//!
//! Both directions carry API frames. The shell ends when the response's connection closes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Mutex;

use axum::Form;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use dunlin_api::{
    EXEC_TYPE, ErrorBody, ErrorCode, ExecFrame, ExecStart, PING_EVERY, TerminalSize, op, routes,
};
use futures::stream::unfold;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Panel;
use super::ask::lock;
use super::pages::{ServicePath, key};
use super::reader::{Answer, Reader};

/// The response header with the shell's name.
const SHELL: HeaderName = HeaderName::from_static("dunlin-shell");

/// The header with the CSRF token, for requests without a form.
const TOKEN: &str = "dunlin-token";

/// Maximum concurrent shells, for all users together.
const MAX_SHELLS: usize = 64;

/// Capacity of a shell's input queue. A browser sends one chunk at a time.
const WAITING: usize = 8;

/// Open shells by name. The names are secret.
#[derive(Default)]
pub(super) struct Shells(Mutex<BTreeMap<String, mpsc::Sender<Bytes>>>);

#[derive(Debug, Deserialize)]
pub(super) struct Wanted {
    token: String,
    #[serde(default)]
    slot: String,
    rows: u16,
    columns: u16,
}

pub(super) async fn open(
    State(panel): State<Panel>,
    reader: Reader,
    path: ServicePath,
    Form(wanted): Form<Wanted>,
) -> Answer<Response> {
    reader.check(&wanted.token)?;
    let key = key(&reader, path)?;
    let start = ExecFrame::Start(Box::new(ExecStart {
        slot: Some(wanted.slot).filter(|slot| !slot.is_empty()),
        command: vec!["sh".to_owned()],
        stdin: true,
        terminal: Some(TerminalSize {
            rows: wanted.rows,
            columns: wanted.columns,
        }),
        ..ExecStart::default()
    }));
    let added = panel.kept.shells.add();
    let (name, typed) = added.map_err(|error| reader.trouble(error))?;
    let path = routes::fill(op::Exec::PATH, &key);
    let sent = reader
        .api
        .send(Method::POST, &path, EXEC_TYPE, input(start, typed));
    let mut response = sent.await.map_err(|error| reader.trouble(error))?;
    if let Ok(name) = name.parse() {
        response.headers_mut().insert(SHELL, name);
    }
    Ok(response)
}

impl Shells {
    fn add(&self) -> Result<(String, mpsc::Receiver<Bytes>), ErrorBody> {
        let mut bytes = [0; 16];
        let random = getrandom::fill(&mut bytes);
        random.map_err(|error| ErrorBody::new(ErrorCode::Internal, error.to_string()))?;
        let name = data_encoding::HEXLOWER.encode(&bytes);
        let mut open = lock(&self.0);
        open.retain(|_, shell| !shell.is_closed());
        if open.len() >= MAX_SHELLS {
            let text = format!("{MAX_SHELLS} shells are open on this node: close one");
            return Err(ErrorBody::new(ErrorCode::Busy, text));
        }
        let (sender, typed) = mpsc::channel(WAITING);
        open.insert(name.clone(), sender);
        Ok((name, typed))
    }
}

/// The stream to the replica: the start frame, then the user's input, with pings while idle.
fn input(start: ExecFrame, typed: mpsc::Receiver<Bytes>) -> Body {
    let stream = unfold((Some(start), typed), |(start, mut typed)| async move {
        let next = match start {
            Some(start) => start.encode(),
            None => match timeout(PING_EVERY, typed.recv()).await {
                Ok(bytes) => bytes?,
                Err(_elapsed) => ExecFrame::Ping.encode(),
            },
        };
        Some((Ok::<_, Infallible>(next), (None, typed)))
    });
    Body::from_stream(stream)
}

/// Accepts input frames for a shell.
pub(super) async fn write(
    State(panel): State<Panel>,
    reader: Reader,
    Path(name): Path<String>,
    headers: HeaderMap,
    frames: Bytes,
) -> Answer<Response> {
    let token = headers.get(TOKEN).and_then(|value| value.to_str().ok());
    reader.check(token.unwrap_or_default())?;
    let shell = lock(&panel.kept.shells.0).get(&name).cloned();
    let is_sent = match shell {
        Some(shell) => shell.send(frames).await.is_ok(),
        None => false,
    };
    Ok(match is_sent {
        true => StatusCode::NO_CONTENT.into_response(),
        // The shell has ended, or belongs to another node.
        false => StatusCode::GONE.into_response(),
    })
}
