//! HTTP/3, with a client of the same library.

use std::net::UdpSocket;

use bytes::Buf as _;
use quinn::crypto::rustls::QuicClientConfig;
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

#[tokio::test]
async fn http_3_is_answered_too() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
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
    let (mut driver, mut sender) = h3::client::new(connection).await.unwrap();
    house.tasks.spawn(async move {
        let _ended = std::future::poll_fn(|cx| driver.poll_close(cx)).await;
    });
    let request = |method: Method, path: &str| {
        let uri = format!("https://a.lan{path}");
        Request::builder().method(method).uri(uri).body(()).unwrap()
    };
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
