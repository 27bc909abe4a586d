use std::sync::atomic::{AtomicUsize, Ordering};

use data_encoding::HEXLOWER;
use dunlin_outbound::{Body, Client, read};
use futures::FutureExt as _;
use hyper::StatusCode;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use super::*;

const LAYER: &[u8] = &[7; 700_000];

fn digest(of: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(of)))
}

fn manifest() -> String {
    let (layer, size) = (digest(LAYER), LAYER.len());
    format!(
        r#"{{"config":{{"digest":"{layer}","size":{size}}},"layers":[{{"digest":"{layer}","size":{size}}}]}}"#
    )
}

/// A registry with one image, which counts the bytes of its layer that it has sent. It breaks off the first time.
async fn registry(sent: Arc<AtomicUsize>) -> (Registry, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut asked = Vec::new();
            while !asked.ends_with(b"\r\n\r\n") {
                asked.push(stream.read_u8().await.unwrap());
            }
            let asked = String::from_utf8(asked).unwrap().to_lowercase();
            let range = asked.split_once("range: bytes=").map(|(_, range)| range);
            let from = range.and_then(|range| range.split_once('-')?.0.parse::<usize>().ok());
            let (from, status) = match from {
                Some(from) => (from, "206 Partial Content"),
                None => (0, "200 OK"),
            };
            let manifest = manifest();
            let is_layer = asked.contains("/blobs/");
            let body = if is_layer {
                &LAYER[from..]
            } else {
                manifest.as_bytes()
            };
            let length = body.len();
            let head = format!(
                "HTTP/1.1 {status}\r\nContent-Type: a/b\r\nContent-Length: {length}\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await.unwrap();
            let is_cut = is_layer && from == 0;
            let body = if is_cut { &body[..length / 2] } else { body };
            if is_layer {
                sent.fetch_add(body.len(), Ordering::Relaxed);
            }
            stream.write_all(body).await.unwrap();
        }
    });
    (Registry::at(address, "team/web"), served)
}

fn alone() -> Upstream {
    Arc::new(|_digest, _offset| std::future::ready(None).boxed())
}

/// Asks the loopback registry as an engine does.
async fn get(offer: &Offer, path: &str) -> (StatusCode, Bytes) {
    let (place, _digest) = offer.reference.split_once('@').unwrap();
    let (host, name) = place.split_once('/').unwrap();
    let url = format!("http://{host}/v2/{name}/{path}");
    let request = hyper::Request::get(url).body(Body::default());
    let answer = Client::default().send(request.unwrap()).await.unwrap();
    let answer = read(answer, 1 << 20).await.unwrap();
    (answer.status(), answer.into_body())
}

/// A node whose engine pulls the image.
struct Node {
    pulls: Arc<Pulls>,
    offer: Offer,
    _registry: AbortOnDropHandle<()>,
}

fn image() -> String {
    format!("team/web:1@{}", digest(manifest().as_bytes()))
}

async fn node(sent: &Arc<AtomicUsize>, upstream: Upstream) -> Node {
    let pulls = Arc::new(Pulls::new(&std::env::temp_dir()));
    let (registry, served) = registry(Arc::clone(sent)).await;
    let offer = pulls.offer((&image(), "shop"), registry, upstream).await;
    Node {
        pulls,
        offer: offer.unwrap(),
        _registry: AbortOnDropHandle::new(served),
    }
}

fn behind(node: &Node) -> Upstream {
    let pulls = Arc::clone(&node.pulls);
    Arc::new(move |digest, offset| {
        let pulls = Arc::clone(&pulls);
        async move {
            pulls
                .blob((&image(), "shop"), (&digest, offset), true)
                .await
        }
        .boxed()
    })
}

#[tokio::test]
async fn a_layer_leaves_the_registry_once_though_it_breaks_off() {
    let sent = Arc::default();
    let first = node(&sent, alone()).await;
    let second = node(&sent, behind(&first)).await;
    let third = node(&sent, behind(&second)).await;
    let path = format!("blobs/{}", digest(LAYER));
    let pulled = [&third, &first, &second].map(|node| get(&node.offer, &path));
    for (status, bytes) in futures::future::join_all(pulled).await {
        assert_eq!(status, StatusCode::OK);
        assert!(bytes == LAYER, "{} bytes", bytes.len());
    }
    assert_eq!(sent.load(Ordering::Relaxed), LAYER.len());
}

#[tokio::test]
async fn a_node_serves_only_what_its_manifest_names_to_the_same_namespace() {
    let node = node(&Arc::default(), alone()).await;
    assert_eq!(
        get(&node.offer, "blobs/sha256:0").await.0,
        StatusCode::NOT_FOUND
    );
    let (image, layer) = (image(), digest(LAYER));
    let gives = async |namespace, follows| {
        let blob = node.pulls.blob((&image, namespace), (&layer, 0), follows);
        blob.await.is_some()
    };
    assert!(
        !gives("shop", false).await,
        "two nodes would wait for each other"
    );
    get(&node.offer, &format!("blobs/{layer}")).await;
    assert!(gives("shop", false).await, "it is complete");
    assert!(!gives("blog", true).await);
}

#[tokio::test]
async fn the_registry_sends_the_rest_of_what_a_node_broke_off() {
    let half: Upstream = Arc::new(|_digest, offset| {
        let pieces = futures::stream::iter([Ok(Bytes::from_static(&LAYER[..500_000]))]);
        std::future::ready((offset == 0).then(|| pieces.boxed())).boxed()
    });
    let sent = Arc::default();
    let node = node(&sent, half).await;
    let (_, bytes) = get(&node.offer, &format!("blobs/{}", digest(LAYER))).await;
    assert!(bytes == LAYER, "{} bytes", bytes.len());
    assert_eq!(sent.load(Ordering::Relaxed), LAYER.len() - 500_000);
}
