//! HTTP/3, with a client of the same library.

use std::net::UdpSocket;
use std::pin::pin;

use bytes::Buf as _;
use futures::FutureExt as _;
use quinn::crypto::rustls::QuicClientConfig;
use tokio::time::timeout;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::*;

type Asked = h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>;

async fn ask(sender: &mut Asked, request: Request<()>, body: &'static [u8]) -> (u16, String) {
    let mut stream = sender.send_request(request).await.unwrap();
    if !body.is_empty() {
        stream.send_data(Bytes::from_static(body)).await.unwrap();
    }
    stream.finish().await.unwrap();
    let answer = stream.recv_response().await.unwrap();
    let mut text = Vec::new();
    while let Some(mut data) = stream.recv_data().await.unwrap() {
        text.extend_from_slice(&data.copy_to_bytes(data.remaining()));
    }
    (answer.status().as_u16(), String::from_utf8(text).unwrap())
}

/// Lets the proxy serve HTTP/3, and connects to it.
async fn connect(house: &mut House) -> Asked {
    let made = rcgen::generate_simple_self_signed(vec!["a.lan".to_owned()]).unwrap();
    let certificate = made.cert.der().clone();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let provider = Arc::new(aws_lc_rs::default_provider());
    let tls = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let tls = tls.with_safe_default_protocol_versions().unwrap();
    let tls = tls.with_no_client_auth();
    let mut tls = tls
        .with_single_cert(vec![certificate.clone()], key.into())
        .unwrap();
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let (proxy, stop) = (Arc::clone(&house.proxy), house.stop.clone());
    house.tasks.spawn(async move {
        proxy.serve_quic(socket, Arc::new(tls), stop).await.unwrap();
    });

    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let tls = ClientConfig::builder_with_provider(provider);
    let tls = tls.with_safe_default_protocol_versions().unwrap();
    let tls = tls.with_root_certificates(roots);
    let mut tls = tls.with_no_client_auth();
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let connecting = endpoint.connect_with(config, address, "a.lan").unwrap();
    let connection = h3_quinn::Connection::new(connecting.await.unwrap());
    let (mut driver, sender) = h3::client::new(connection).await.unwrap();
    house.tasks.spawn(async move {
        let _ended = std::future::poll_fn(|cx| driver.poll_close(cx)).await;
    });
    sender
}

fn request(method: Method, path: &str) -> Request<()> {
    let uri = format!("https://a.lan{path}");
    Request::builder().method(method).uri(uri).body(()).unwrap()
}

#[tokio::test]
async fn http_3_is_answered_too() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
    let mut sender = connect(&mut house).await;
    let got = ask(&mut sender, request(Method::GET, "/x?y"), b"").await;
    assert_eq!(
        got,
        (200, "web GET /x?y a.lan 127.0.0.1 https +0".to_owned())
    );
    let sent = ask(&mut sender, request(Method::POST, "/up"), b"hello").await;
    assert_eq!(
        sent,
        (200, "web POST /up a.lan 127.0.0.1 https +5".to_owned())
    );
    house.stop.cancel();
}

/// A proxy for `a.lan`, and for `slow.lan`, whose requests wait for a replica with their bodies unread.
async fn with_a_slow_service() -> House {
    let web = service(at("a.lan"), vec![replica("web").await]);
    let mut slow = service(at("slow.lan"), vec![]);
    slow.wakes = true;
    House::of(vec![("web", web), ("slow", slow)], Certificates::default()).await
}

fn upload() -> Request<()> {
    Request::post("https://slow.lan/").body(()).unwrap()
}

async fn ping(sender: &mut Asked) {
    assert_eq!(ask(sender, request(Method::GET, "/"), b"").await.0, 200);
}

/// quinn merges the small pieces and keeps the large ones apart, which gives the most pieces for a window.
#[tokio::test]
async fn an_unread_upload_of_small_pieces_waits_alone() {
    let mut house = with_a_slow_service().await;
    let mut sender = connect(&mut house).await;
    let mut stream = sender.send_request(upload()).await.unwrap();
    let mut total = 0;
    for size in [600, 1, 1].into_iter().cycle() {
        total += size;
        let mut sending = pin!(stream.send_data(vec![7; size].into()));
        let sent = sending.as_mut().now_or_never();
        // The round trip also puts each piece into a packet of its own.
        ping(&mut sender).await;
        if let Some(sent) = sent {
            sent.unwrap();
            continue;
        }
        let mut table = RouteTable::clone(&house.routes.borrow());
        let ready = service(at("slow.lan"), vec![replica("slow").await]);
        table.services.insert("slow".parse().unwrap(), ready);
        house.routes.send_replace(Arc::new(table));
        sending.await.unwrap();
        break;
    }
    stream.finish().await.unwrap();
    assert_eq!(stream.recv_response().await.unwrap().status(), 200);
    let mut text = stream.recv_data().await.unwrap().unwrap();
    let text = text.copy_to_bytes(text.remaining());
    assert!(text.ends_with(format!("+{total}").as_bytes()), "{text:?}");
}

#[tokio::test]
async fn unread_uploads_leave_room_for_the_last_request() {
    let mut house = with_a_slow_service().await;
    let mut sender = connect(&mut house).await;
    let body = Bytes::from(vec![7; 4 << 20]);
    let mut unread = Vec::new();
    let all = async {
        for _ in 1..STREAMS {
            let mut stream = sender.send_request(upload()).await.unwrap();
            assert!(stream.send_data(body.clone()).now_or_never().is_none());
            unread.push(stream);
        }
        // More than the rest of the connection's window, so that the proxy must renew it.
        let mut last = sender
            .send_request(request(Method::POST, "/"))
            .await
            .unwrap();
        last.send_data(body.clone()).await.unwrap();
        last.finish().await.unwrap();
        last.recv_response().await.unwrap().status()
    };
    assert_eq!(timeout(Duration::from_secs(40), all).await.unwrap(), 200);
}
