//! Every connection goes to a mock on loopback.
#![cfg(test)]

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dunlin_outbound::{AddressFilter, Body, Client, Connection, Error, Reach, read, secure};
use hyper::{Request, Response};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio_rustls::TlsAcceptor;

struct Mock {
    address: SocketAddr,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    /// Answers with a redirect to itself. As a proxy, it leads every tunnel to `tunnel`.
    async fn start(tls: Option<TlsAcceptor>, tunnel: Option<SocketAddr>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let seen = Arc::clone(&heads);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (tls, seen) = (tls.clone(), Arc::clone(&seen));
                tokio::spawn(async move {
                    let mut stream: Box<dyn Connection> = match tls {
                        Some(tls) => Box::new(tls.accept(stream).await?),
                        None => Box::new(stream),
                    };
                    let mut head = String::new();
                    while !head.ends_with("\r\n\r\n") {
                        head.push(stream.read_u8().await?.into());
                    }
                    seen.lock().unwrap().push(head.clone());
                    if head.starts_with("CONNECT") {
                        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
                        let mut server = TcpStream::connect(tunnel.unwrap()).await?;
                        return copy_bidirectional(&mut stream, &mut server).await.map(drop);
                    }
                    let answer =
                        b"HTTP/1.1 307 Go\r\nlocation: /on\r\ncontent-length: 4\r\n\r\nbody";
                    stream.write_all(answer).await?;
                    stream.shutdown().await
                });
            }
        });
        Self { address, heads }
    }

    /// The directory has the certificate as `ca.pem`.
    async fn with_tls() -> (Self, TempDir) {
        let names = ["127.0.0.1", "hooks.invalid"].map(str::to_owned);
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("ca.pem"), made.cert.pem()).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key.into());
        let tls = Arc::new(config.unwrap()).into();
        (Self::start(Some(tls), None).await, directory)
    }

    fn heads(&self) -> Vec<String> {
        self.heads.lock().unwrap().clone()
    }
}

async fn get(client: &Client, url: &str, limit: usize) -> Result<Response<Bytes>, Error> {
    let request = Request::get(url).body(Body::default()).unwrap();
    read(client.send(request).await?, limit).await
}

#[test]
fn the_filter_classifies_addresses() {
    let filter = AddressFilter {
        denied: vec![[192, 0, 2, 6].into()..=[192, 0, 2, 7].into()],
        allowed: ["127.64.0.9:80".parse().unwrap()].into(),
        ceiling: None,
    };
    let allows = |ip: IpAddr, port| {
        filter.allows((ip, port).into(), |ip| ip == IpAddr::from([192, 0, 2, 1]))
    };
    let denied = "127.0.0.1 127.64.0.8 0.0.0.0 169.254.1.1 224.0.0.1 255.255.255.255 192.0.2.1 192.0.2.7 :: ::1 fe80::1 ff02::1";
    let allowed = "192.0.2.8 10.0.0.1 127.64.0.9 2001:db8::1";
    for (all, expected) in [(denied, false), (allowed, true)] {
        for ip in all.split(' ').map(|ip| ip.parse().unwrap()) {
            assert_eq!(allows(ip, 80), expected, "{ip}");
            if let IpAddr::V4(ip) = ip {
                assert_eq!(allows(ip.to_ipv6_mapped().into(), 80), expected, "{ip}");
            }
        }
    }
    assert!(!allows([127, 64, 0, 9].into(), 81));
}

#[tokio::test]
async fn the_filter_holds_for_names_and_literal_addresses() {
    let mock = Mock::start(None, None).await;
    let port = mock.address.port();
    let mut filter = AddressFilter::default();
    let reach = Reach::Filtered(filter.clone());
    for host in ["127.0.0.1", "localhost", "0x7f.1", "[::ffff:127.0.0.1]"] {
        let got = get(
            &Client::within(reach.clone()),
            &format!("http://{host}:{port}/"),
            4,
        )
        .await;
        assert!(matches!(got, Err(Error::Forbidden)), "{host}: {got:?}");
    }
    let got = reach.connect("localhost", port).await;
    assert!(matches!(got, Err(Error::Forbidden)), "{got:?}");
    assert!(mock.heads().is_empty());
    filter.allowed.insert(mock.address);
    for reach in [Reach::Filtered(filter), Reach::Loopback] {
        let got = get(
            &Client::within(reach),
            &format!("http://localhost:{port}/"),
            4,
        )
        .await;
        assert_eq!(got.unwrap().status(), 307, "no redirect is followed");
    }
}

#[tokio::test]
async fn a_path_is_sent_as_signed_and_an_answer_is_limited() {
    let mock = Mock::start(None, None).await;
    let path = "/b//a%20%2B~%C3%BC?prefix=a%2Fb%3D";
    let (client, url) = (Client::default(), format!("http://{}{path}", mock.address));
    assert_eq!(get(&client, &url, 4).await.unwrap().body(), "body");
    assert!(mock.heads()[0].starts_with(&format!("GET {path} ")));
    assert!(matches!(get(&client, &url, 3).await, Err(Error::TooLong)));
}

#[tokio::test]
async fn only_the_ca_file_is_trusted_and_errors_omit_the_url() {
    let ((mock, own), (_, other)) = (Mock::with_tls().await, Mock::with_tls().await);
    let url = format!("https://{}/secret?secret", mock.address);
    let client = |directory: &TempDir| Client::trusting(Some(directory.path().join("ca.pem")));
    get(&client(&own), &url, 4).await.unwrap();
    let error = get(&client(&other), &url, 4).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    assert!(!format!("{error} {error:?}").contains("secret"));
}

/// Runs in a process of its own, since tests share their environment.
#[tokio::test]
async fn child() {
    let Ok(url) = std::env::var("OUTBOUND_URL") else {
        return;
    };
    if let Ok(port) = url.parse() {
        let stream = Reach::Anywhere.connect("127.0.0.1", port).await.unwrap();
        secure("127.0.0.1", Box::new(stream)).await.unwrap();
        return;
    }
    let reach = std::env::var("OUTBOUND_LIMITED").map_or(Reach::Anywhere, |_| Reach::Loopback);
    get(&Client::within(reach), &url, 4).await.unwrap();
}

async fn reaches(url: &str, environment: &[(&str, &str)]) -> bool {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", "child"]).env_clear();
    child.env("OUTBOUND_URL", url).envs(environment.to_vec());
    child.output().await.unwrap().status.success()
}

#[tokio::test]
async fn the_environment_names_proxies_and_certificates() {
    let (server, directory) = Mock::with_tls().await;
    let plain = Mock::start(None, None).await;
    let proxy = Mock::start(None, Some(server.address)).await;
    let via = format!("http://me:pw@{}", proxy.address);
    let directory = directory.path().to_str().unwrap();
    let file = ("SSL_CERT_FILE", &*format!("{directory}/ca.pem"));
    let no_roots = ("SSL_CERT_FILE", "/dev/null");
    let (http, https) = (("HTTP_PROXY", &*via), ("https_proxy", &*via));

    let direct = format!("https://{}/", server.address);
    assert!(reaches(&direct, &[https, ("SSL_CERT_DIR", directory)]).await);
    assert!(!reaches(&direct, &[no_roots]).await);
    assert!(!reaches(&direct, &[]).await);
    assert!(reaches(&server.address.port().to_string(), &[file]).await);
    let direct = format!("http://localhost:{}/", plain.address.port());
    assert!(reaches(&direct, &[http, no_roots]).await);
    assert!(reaches(&direct, &[http, ("OUTBOUND_LIMITED", "1")]).await);
    assert!(proxy.heads().is_empty());

    assert!(reaches("http://hooks.invalid/in", &[http, no_roots]).await);
    assert!(reaches("https://hooks.invalid/in", &[https, file]).await);
    let heads = proxy.heads();
    assert!(heads[0].starts_with("GET http://hooks.invalid/in "));
    assert!(heads[1].starts_with("CONNECT hooks.invalid:443 "));
    assert!(heads.iter().all(|head| head.contains("Basic bWU6cHc=")));
}
