//! A container engine that has nothing but one image, and the volumes which Swarm has left.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use serde_json::{Value, json};
use tokio::net::UnixListener;

use crate::neighbour::IMAGE_NAME;

pub(super) fn volume(node: &Path, name: &str) -> PathBuf {
    node.join("engine").join(name).join("_data")
}

/// Returns the engine's address.
pub(super) fn serve(node: &Path) -> String {
    let (socket, node) = (node.join("engine.sock"), node.to_owned());
    let _of_an_earlier_daemon = std::fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket).expect("the socket is free");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let node = node.clone();
            let service = service_fn(move |request: Request<_>| {
                let found = find(&node, request.uri().path());
                let status = if found.is_some() {
                    StatusCode::OK
                } else {
                    StatusCode::NOT_FOUND
                };
                let mut answer = Response::new(Full::new(Bytes::from(
                    found.unwrap_or(json!({"message": "not found"})).to_string(),
                )));
                *answer.status_mut() = status;
                async { Ok::<_, Infallible>(answer) }
            });
            tokio::spawn(
                http1::Builder::new()
                    .serve_connection(hyper_util::rt::TokioIo::new(stream), service),
            );
        }
    });
    socket.display().to_string()
}

fn find(node: &Path, path: &str) -> Option<Value> {
    match Vec::from_iter(
        path.split('/')
            .filter(|part| !part.is_empty() && !part.starts_with("v1.")),
    )[..]
    {
        ["version"] => Some(json!({"Version": "28.0.0", "ApiVersion": "1.41"})),
        ["info" | "_ping"] => Some(json!({})),
        ["images", .., "json"] if path.contains(IMAGE_NAME) => {
            Some(json!({"Id": format!("sha256:{:064}", 1), "Os": "linux", "Architecture": "amd64"}))
        }
        ["networks"] | ["containers", "json"] => Some(json!([])),
        ["volumes", name] if volume(node, name).exists() => Some(json!({
            "Name": name, "Driver": "local", "Mountpoint": volume(node, name), "Scope": "local", "Options": {},
            "Labels": {"com.docker.stack.namespace": name.split('_').next()},
        })),
        _ => None,
    }
}
