//! Serves a repository folder to other cluster members, using restic's REST protocol over a stream.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, RANGE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustic_core::Id;
use rustix::fs::statvfs;
use tokio::task::spawn_blocking;

use crate::Connection;
use crate::store::{Folder, Kind, LIST_TYPE, Listed, Store, id_of};

/// Maximum file size in bytes: four times the largest file that Dunlin writes.
const MAX_FILE: usize = 256 << 20;

/// Bytes that must stay free on this disk when other nodes write backups to it.
const RESERVE: u64 = 256 << 20;

/// Serves requests until the peer closes the stream.
///
/// # Errors
/// When the stream breaks.
pub async fn serve(stream: Connection, folder: &Path) -> io::Result<()> {
    let folder: Arc<Path> = Arc::from(folder);
    let service = service_fn(move |request: Request<Incoming>| {
        let folder = Arc::clone(&folder);
        async move {
            let answer = answer(request, folder.to_path_buf()).await;
            Ok::<_, Infallible>(answer.unwrap_or_else(|error| refusal(&error)))
        }
    });
    let served = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    served.await.map_err(io::Error::other)
}

pub(crate) fn refusal(error: &io::Error) -> Response<Full<Bytes>> {
    let status = match error.kind() {
        io::ErrorKind::NotFound => StatusCode::NOT_FOUND,
        io::ErrorKind::PermissionDenied => StatusCode::FORBIDDEN,
        io::ErrorKind::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
        io::ErrorKind::InvalidData => StatusCode::RANGE_NOT_SATISFIABLE,
        io::ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let mut response = Response::new(Full::from(error.to_string()));
    *response.status_mut() = status;
    response
}

enum Place {
    Whole,
    All(Kind),
    File(Kind, Id),
}

/// Parses a request path. Ids are parsed as ids, which prevents path traversal.
fn place(path: &str) -> Option<Place> {
    match path.trim_start_matches('/') {
        "" => Some(Place::Whole),
        "config" => Some(Place::File(Kind::Config, Id::default())),
        path => {
            let (folder, name) = path.split_once('/')?;
            let kind = Kind::FOLDERS.into_iter().find(|k| k.dirname() == folder)?;
            match name {
                "" => Some(Place::All(kind)),
                name if name.len() == 64 => Some(Place::File(kind, name.parse().ok()?)),
                _ => None,
            }
        }
    }
}

/// The offset and length of the `Range` header.
fn part(request: &Request<Incoming>) -> Option<(u32, u32)> {
    let text = request.headers().get(RANGE)?.to_str().ok()?;
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    let (first, last): (u32, u32) = (first.parse().ok()?, last.parse().ok()?);
    Some((first, last.checked_sub(first)?.checked_add(1)?))
}

fn room_in(folder: &Path) -> io::Result<()> {
    let found = statvfs(folder)?;
    match found.f_bavail.saturating_mul(found.f_frsize) < RESERVE {
        true => {
            let text = format!("its disk has less than {} MiB left", RESERVE >> 20);
            Err(io::Error::new(io::ErrorKind::StorageFull, text))
        }
        false => Ok(()),
    }
}

pub(crate) async fn answer(
    request: Request<Incoming>,
    folder: PathBuf,
) -> io::Result<Response<Full<Bytes>>> {
    let place = place(request.uri().path()).ok_or(io::ErrorKind::NotFound)?;
    let (method, part) = (request.method().clone(), part(&request));
    let body = Limited::new(request.into_body(), MAX_FILE).collect().await;
    let body = body.map_err(io::Error::other)?.to_bytes();
    let done = spawn_blocking(move || {
        let store = Folder::new(&folder);
        match (&method, place) {
            (&Method::POST, Place::Whole) => store.create().map(|()| Bytes::new()),
            (&Method::GET, Place::All(kind)) => {
                let listed = store.list(kind)?.into_iter().map(|(id, size)| Listed {
                    name: id.to_hex().as_str().to_owned(),
                    size: size.into(),
                });
                let listed: Vec<Listed> = listed.collect();
                Ok(serde_json::to_vec(&listed)?.into())
            }
            (&Method::HEAD, Place::File(kind, id)) => {
                let found = store.list(kind)?.iter().any(|(known, _)| *known == id);
                match found {
                    true => Ok(Bytes::new()),
                    false => Err(io::ErrorKind::NotFound.into()),
                }
            }
            (&Method::GET, Place::File(kind, id)) => store.read(kind, &id, part),
            (&Method::POST, Place::File(kind, id)) => {
                if kind != Kind::Config && id_of(&body) != id {
                    let text = "a file came damaged";
                    return Err(io::Error::other(text));
                }
                // Only packs need free space: pruning also writes, but no data.
                if kind == Kind::Pack {
                    room_in(&folder)?;
                }
                store.write(kind, &id, vec![body]).map(|()| Bytes::new())
            }
            (&Method::DELETE, Place::File(kind, id)) => {
                store.remove(kind, &id).map(|()| Bytes::new())
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    });
    let bytes = done.await.map_err(io::Error::other)??;
    let response = Response::builder().header(CONTENT_TYPE, LIST_TYPE);
    response.body(Full::new(bytes)).map_err(io::Error::other)
}
