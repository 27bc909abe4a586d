//! A private registry for one user, with as much of the protocol as the engine needs.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use tokio::task::JoinHandle;

const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// The registry's content, by the last part of each request path.
#[derive(Default)]
struct Store {
    blobs: BTreeMap<String, Bytes>,
    /// Each with its media type.
    manifests: BTreeMap<String, (String, Bytes)>,
    uploads: BTreeMap<String, Vec<u8>>,
    /// Requests that had the right login, as method and path.
    asked: Vec<String>,
}

/// A test registry that stops when dropped.
pub(crate) struct Registry {
    pub(crate) name: String,
    store: Arc<Mutex<Store>>,
    task: JoinHandle<()>,
}

#[derive(Clone)]
struct Site {
    store: Arc<Mutex<Store>>,
    /// The required login, if the registry is private.
    login: Option<String>,
}

impl Registry {
    /// Starts a registry that requires this user and password. Engines connect to local addresses without TLS.
    pub(crate) async fn start(user: &str, password: &str) -> Self {
        let both = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
        Self::serve(Some(format!("Basic {both}"))).await
    }

    /// Starts a registry that needs no login.
    pub(crate) async fn open() -> Self {
        Self::serve(None).await
    }

    /// Another registry with the same manifests, whose blobs each have a wrong byte.
    pub(crate) async fn corrupted(&self) -> Self {
        let other = Self::open().await;
        let (own, mut store) = (self.store.lock().unwrap(), other.store.lock().unwrap());
        store.manifests = own.manifests.clone();
        for (digest, blob) in &own.blobs {
            let mut wrong = blob.to_vec();
            wrong[blob.len() / 2] ^= 1;
            store.blobs.insert(digest.clone(), wrong.into());
        }
        drop(store);
        other
    }

    async fn serve(login: Option<String>) -> Self {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await;
        let listener = listener.unwrap();
        let name = listener.local_addr().unwrap().to_string();
        let store = Arc::<Mutex<Store>>::default();
        let site = Site {
            store: Arc::clone(&store),
            login,
        };
        let router = Router::new().fallback(answer).with_state(site);
        let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { name, store, task }
    }

    pub(crate) fn digest(&self, tag: &str) -> String {
        sha256(&self.store.lock().unwrap().manifests[tag].1)
    }

    /// Counts the authenticated requests that contain `what`.
    pub(crate) fn asked(&self, what: &str) -> usize {
        let store = self.store.lock().unwrap();
        store
            .asked
            .iter()
            .filter(|line| line.contains(what))
            .count()
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn answer(
    State(site): State<Site>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let given = headers.get(header::AUTHORIZATION).map(|l| l.as_bytes());
    let needed = site.login.as_ref().map(String::as_bytes);
    if needed.is_some() && given != needed {
        let ask = [(header::WWW_AUTHENTICATE, "Basic realm=\"test\"")];
        let why = r#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#;
        return (StatusCode::UNAUTHORIZED, ask, why).into_response();
    }
    let mut store = site.store.lock().unwrap();
    let path = uri.path().to_owned();
    store.asked.push(format!("{method} {path}"));
    let last = path.rsplit('/').next().unwrap_or_default().to_owned();
    if path == "/v2/" {
        return StatusCode::OK.into_response();
    }
    if path.contains("/blobs/uploads/") {
        let digest = uri.query().and_then(|q| q.split("digest=").nth(1));
        let digest = digest.map(|digest| digest.replace("%3A", ":"));
        return upload(&mut store, &path, digest, &body);
    }
    if path.contains("/blobs/") {
        return match store.blobs.get(&last) {
            Some(blob) => ([(DIGEST, last)], blob.clone()).into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        };
    }
    if method == Method::PUT {
        let kind = headers.get(header::CONTENT_TYPE).unwrap();
        let manifest = (kind.to_str().unwrap().to_owned(), body.clone());
        let digest = sha256(&body);
        store.manifests.insert(last, manifest.clone());
        store.manifests.insert(digest.clone(), manifest);
        return (StatusCode::CREATED, [(DIGEST, digest)]).into_response();
    }
    match store.manifests.get(&last) {
        Some((kind, manifest)) => {
            let headers = [
                (header::CONTENT_TYPE, kind.clone()),
                (DIGEST, sha256(manifest)),
            ];
            (headers, manifest.clone()).into_response()
        }
        None => {
            let why = r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#;
            (StatusCode::NOT_FOUND, why).into_response()
        }
    }
}

/// A blob is uploaded in pieces, with its digest at the end.
fn upload(store: &mut Store, path: &str, digest: Option<String>, body: &[u8]) -> Response {
    let path = match path.ends_with("/uploads/") {
        true => format!("{path}{}", store.uploads.len()),
        false => path.to_owned(),
    };
    let so_far = store.uploads.entry(path.clone()).or_default();
    so_far.extend_from_slice(body);
    if let Some(digest) = digest {
        let blob = Bytes::from(std::mem::take(so_far));
        store.blobs.insert(digest.clone(), blob);
        return (StatusCode::CREATED, [(DIGEST, digest)]).into_response();
    }
    let range = format!("0-{}", so_far.len().saturating_sub(1));
    let headers = [(header::LOCATION, path), (header::RANGE, range)];
    (StatusCode::ACCEPTED, headers).into_response()
}

fn sha256(bytes: &[u8]) -> String {
    let mut child = Command::new("sha256sum")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(bytes).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    format!("sha256:{}", text.split(' ').next().unwrap())
}
