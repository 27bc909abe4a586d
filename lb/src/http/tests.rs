//! Tests of the HTTP proxy with real replicas on loopback, and with browsers, programs and hostile clients.

mod hostile;
mod labels;
mod losses;
mod quic;
mod repeats;
mod simple;
mod two;
mod versions;

use std::net::SocketAddr;

use bytes::Bytes;
use dunlin_model::route::{Backend, NodeRoute, ServiceRoute};
use dunlin_model::{Endpoint, HttpRoute, HttpStep, NodeId, PortSpec, Protocol, Slot};
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::header::{HOST, HeaderMap, LOCATION, UPGRADE};
use hyper::{Method, Request, Version};
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::*;

/// Knows one challenge, and has certificates where a test says so.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    of: Option<&'static str>,
}

impl Tls for Certificates {
    fn port(&self, host: &str) -> Option<u16> {
        (self.of == Some(host)).then_some(8443)
    }

    fn challenge(&self, _host: &str, token: &str) -> Proof<'_> {
        let proof = (token == "t").then(|| "t.proof".to_owned());
        Box::pin(async move { proof })
    }
}

struct House {
    proxy: Arc<HttpProxy>,
    stop: CancellationToken,
    tasks: JoinSet<()>,
    /// The task that serves the latest client.
    served: Option<tokio::task::AbortHandle>,
    routes: watch::Sender<Arc<RouteTable>>,
    views: Views,
}

/// A service with this route and these replicas.
fn service(http: HttpRoute, replicas: Vec<SocketAddr>) -> ServiceRoute {
    let mut route = ServiceRoute {
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        ..ServiceRoute::default()
    };
    route.traffic.http = vec![http];
    let numbered = (1..).zip(replicas);
    route.backends = numbered
        .map(|(number, address)| Backend {
            slot: Slot::Replica(number),
            node: NodeId::from_bytes([1; 32]),
            epoch: 1,
            endpoints: vec![Endpoint {
                target: 80,
                protocol: Protocol::Tcp,
                address,
                more: 0,
            }],
        })
        .collect();
    route
}

impl House {
    async fn with(services: Vec<(&str, HttpRoute, Vec<SocketAddr>)>, tls: Certificates) -> Self {
        let services = services.into_iter();
        let services = services.map(|(name, http, replicas)| (name, service(http, replicas)));
        Self::of(services.collect(), tls).await
    }

    async fn of(services: Vec<(&str, ServiceRoute)>, tls: Certificates) -> Self {
        let mut table = RouteTable::default();
        let node = NodeId::from_bytes([1; 32]);
        table.nodes.insert(node, NodeRoute::default());
        for (name, route) in services {
            table.services.insert(name.parse().unwrap(), route);
        }
        let publisher = Publisher::new([127, 0, 5, 9].into(), |_event| {});
        let proxy = HttpProxy::new(&publisher, Arc::new(tls), Vec::new());
        let table = Arc::new(table);
        proxy.follow(&table);
        let (views, stop) = (publisher.views(), CancellationToken::new());
        let (routes, watched) = watch::channel(table);
        let mut tasks = JoinSet::new();
        let running = publisher.run(watched, stop.clone());
        tasks.spawn(async move { running.await.unwrap() });
        while views.ports(None).is_empty() {
            tokio::task::yield_now().await;
        }
        Self {
            proxy,
            stop,
            tasks,
            served: None,
            routes,
            views,
        }
    }

    async fn visit(&mut self) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = TcpStream::connect(address).await.unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        let arrival = Arrival {
            from,
            to: address,
            secure: false,
        };
        let (proxy, stop) = (Arc::clone(&self.proxy), self.stop.clone());
        let serving = proxy.serve(Box::new(stream), arrival, stop);
        self.served = Some(self.tasks.spawn(serving));
        client
    }

    async fn ask(&mut self, request: Request<Full<Bytes>>) -> Response<Incoming> {
        let stream = self.visit().await;
        self.ask_by(stream, request).await
    }

    async fn ask_by(
        &mut self,
        stream: TcpStream,
        request: Request<Full<Bytes>>,
    ) -> Response<Incoming> {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        self.tasks.spawn(async move {
            let _ended = connection.with_upgrades().await;
        });
        sender.send_request(request).await.unwrap()
    }

    async fn get(&mut self, host: &str, path: &str) -> (u16, String) {
        let answer = self.ask(request(host, path)).await;
        read(answer).await
    }
}

fn request(host: &str, path: &str) -> Request<Full<Bytes>> {
    let request = Request::builder().uri(path).header(HOST, host);
    request.body(Full::default()).unwrap()
}

async fn read(answer: Response<Incoming>) -> (u16, String) {
    let status = answer.status().as_u16();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

fn at(host: &str) -> HttpRoute {
    HttpRoute {
        host: host.to_owned(),
        ..HttpRoute::default()
    }
}

/// A replica that answers with its name and the request's method, URI, headers and body length.
async fn replica(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let service = service_fn(move |request: Request<Incoming>| async move {
                let mut text = format!("{name} {} {}", request.method(), request.uri());
                for header in ["host", "x-forwarded-for", "x-forwarded-proto"] {
                    let value = request.headers().get(header);
                    let value = value.map_or("-", |value| value.to_str().unwrap());
                    text = format!("{text} {value}");
                }
                let body = request.into_body().collect().await?.to_bytes();
                let text = format!("{text} +{}", body.len());
                Ok::<_, hyper::Error>(Response::new(Full::new(Bytes::from(text))))
            });
            tokio::spawn(async move {
                let builder = auto::Builder::new(TokioExecutor::new());
                let _ended = builder
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    });
    address
}

async fn until(stream: &mut TcpStream, end: &str) -> String {
    let mut read = Vec::new();
    while !read.ends_with(end.as_bytes()) {
        read.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(read).unwrap()
}

/// A proxy whose replica is the test: it gets each connection once a request has come on it.
async fn by_hand(route: HttpRoute) -> (House, mpsc::Receiver<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let services = vec![("web", route, vec![listener.local_addr().unwrap()])];
    let mut house = House::with(services, Certificates::default()).await;
    let (found, asked) = mpsc::channel(1);
    house.tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            until(&mut stream, "\r\n\r\n").await;
            found.send(stream).await.unwrap();
        }
    });
    (house, asked)
}

/// Autoscaling reads this count, and would stop a function in the middle of its work.
#[tokio::test]
async fn a_request_that_waits_for_its_answer_counts_as_open() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    let mut client = house.visit().await;
    let request = b"GET / HTTP/1.1\r\nHost: a.lan\r\n\r\n";
    client.write_all(request).await.unwrap();
    let _unanswered = asked.recv().await.unwrap();
    let ports = house.views.ports(None);
    assert_eq!(ports.iter().map(|port| port.tally.active).sum::<u64>(), 1);
}

#[tokio::test]
async fn requests_are_routed_by_host_and_name_the_client() {
    let (web, api) = (replica("web").await, replica("api").await);
    let services = vec![
        ("shop/web", at("shop.lan"), vec![web]),
        ("blog/api", at("blog.lan"), vec![api]),
    ];
    let mut house = House::with(services, Certificates::default()).await;
    let (status, text) = house.get("shop.lan:8080", "/a?b=c").await;
    assert_eq!(status, 200);
    assert_eq!(text, "web GET /a?b=c shop.lan:8080 127.0.0.1 http +0");
    let (_, text) = house.get("BLOG.lan", "/").await;
    assert!(text.starts_with("api GET /"), "{text}");
    assert_eq!(house.get("other.lan", "/").await.0, 404);
    let tallies = house.proxy.tallies();
    assert_eq!(tallies.iter().map(|t| t.statuses[1]).sum::<u64>(), 2);
}

#[tokio::test]
async fn redirects_of_a_proxy_that_ends_tls_are_noticed() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let house = House::with(services, Certificates { of: Some("a.lan") }).await;
    let arrival = Arrival {
        from: ([192, 0, 2, 9], 5000).into(),
        to: ([127, 0, 0, 1], 80).into(),
        secure: false,
    };
    for (scheme, times, expected) in [
        ("http", 20, None),
        ("https", 1, None),
        ("https", 19, Some(arrival.from.ip())),
    ] {
        for _ in 0..times {
            let mut request = request("a.lan", "/").map(|_none| Upload::Nothing);
            request
                .headers_mut()
                .insert("x-forwarded-proto", scheme.parse().unwrap());
            assert!(
                house
                    .proxy
                    .answer(&mut request, &arrival)
                    .await
                    .status()
                    .is_redirection()
            );
        }
        assert_eq!(house.proxy.tallies()[0].looping_proxy, expected);
    }
}

/// Certificate authorities follow redirects, also to HTTPS.
#[tokio::test]
async fn the_token_of_an_authority_is_shown_on_both_ports() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let house = House::with(services, Certificates::default()).await;
    for secure in [false, true] {
        let arrival = Arrival {
            from: ([127, 0, 0, 1], 5000).into(),
            to: ([127, 0, 0, 1], 443).into(),
            secure,
        };
        let mut request =
            request("x", "/.well-known/acme-challenge/t").map(|_none| Upload::Nothing);
        let answer = house.proxy.answer(&mut request, &arrival).await;
        let proof = answer.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(proof, "t.proof");
    }
}

#[tokio::test]
async fn no_spelling_of_a_path_avoids_its_password() {
    let locked = HttpRoute {
        path: "/admin".to_owned(),
        steps: vec![HttpStep::BasicAuth {
            users: Vec::new(),
            realm: None,
            remove_header: false,
        }],
        ..at("a.lan")
    };
    let mut web = service(at("a.lan"), vec![replica("web").await]);
    web.traffic.http.push(locked);
    let mut house = House::of(vec![("web", web)], Certificates::default()).await;
    for path in [
        "/admin",
        "//admin",
        "/./admin",
        "/x/../admin",
        "/%61dmin",
        "http://a.lan//admin",
    ] {
        assert_eq!(house.get("a.lan", path).await.0, 401, "{path}");
    }
    assert_eq!(house.get("a.lan", "/%2fadmin").await.0, 400);
    let (_, text) = house.get("a.lan", "/group%2Fproject//x").await;
    assert!(text.starts_with("web GET /group%2Fproject//x "), "{text}");
}

#[tokio::test]
async fn large_uploads_pass_and_connections_are_used_again() {
    let web = replica("web").await;
    let mut house = House::with(
        vec![("web", at("a.lan"), vec![web])],
        Certificates::default(),
    )
    .await;
    let stream = TokioIo::new(house.visit().await);
    let (mut sender, connection) = http1::handshake(stream).await.unwrap();
    house.tasks.spawn(async move {
        let _ended = connection.await;
    });
    for _each in 0..3 {
        let mut upload = request("a.lan", "/up");
        *upload.method_mut() = Method::POST;
        *upload.body_mut() = Full::new(Bytes::from(vec![7; 3 << 20]));
        let answer = sender.send_request(upload).await.unwrap();
        let (status, text) = read(answer).await;
        assert_eq!(status, 200);
        assert!(text.ends_with(" +3145728"), "{text}");
        sender.ready().await.unwrap();
    }
}

#[tokio::test]
async fn http_2_is_answered_too() {
    let web = replica("web").await;
    let mut house = House::with(
        vec![("web", at("a.lan"), vec![web])],
        Certificates::default(),
    )
    .await;
    let stream = TokioIo::new(house.visit().await);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream)
        .await
        .unwrap();
    house.tasks.spawn(async move {
        let _ended = connection.await;
    });
    let asked = Request::builder().uri("http://a.lan/x");
    let answer = sender.send_request(asked.body(Empty::<Bytes>::new()).unwrap());
    let (status, text) = read(answer.await.unwrap()).await;
    assert_eq!(
        (status, text.as_str()),
        (200, "web GET /x a.lan 127.0.0.1 http +0")
    );
}

/// gRPC needs HTTP/2 end to end, and reports a call's status in trailers.
#[tokio::test]
async fn grpc_passes_with_its_trailers() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let called = service_fn(|request: Request<Incoming>| async move {
            assert_eq!(request.version(), Version::HTTP_2);
            assert_eq!(request.uri().authority().unwrap(), "a.lan");
            let body = request.into_body().collect().await?.to_bytes();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            let body = Full::new(body).with_trailers(async move { Some(Ok(trailers)) });
            Ok::<_, hyper::Error>(Response::new(body))
        });
        let builder = auto::Builder::new(TokioExecutor::new());
        let _ended = builder.serve_connection(TokioIo::new(stream), called).await;
    });
    let services = vec![("web", at("a.lan"), vec![address])];
    let mut house = House::with(services, Certificates::default()).await;
    let stream = TokioIo::new(house.visit().await);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream)
        .await
        .unwrap();
    house.tasks.spawn(async move {
        let _ended = connection.await;
    });
    // Both calls share one connection, since the replica accepts only one.
    for _call in 0..2 {
        let call = Request::post("http://a.lan/hello.Greeter/Say")
            .header("content-type", "application/grpc+proto")
            .header("te", "trailers");
        let call = call.body(Full::new(Bytes::from("hello"))).unwrap();
        let answer = sender.send_request(call).await.unwrap();
        let answer = answer.into_body().collect().await.unwrap();
        assert_eq!(answer.trailers().unwrap()["grpc-status"], "0");
        assert_eq!(answer.to_bytes(), "hello");
    }
}

#[tokio::test]
async fn other_protocols_take_over_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(
            String::from_utf8(head)
                .unwrap()
                .to_lowercase()
                .contains("upgrade: echo")
        );
        let agreed =
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n";
        stream.write_all(agreed).await.unwrap();
        let (mut from, mut to) = stream.split();
        tokio::io::copy(&mut from, &mut to).await.unwrap();
    });
    let services = vec![("web", at("a.lan"), vec![address])];
    let mut house = House::with(services, Certificates::default()).await;
    let mut asked = request("a.lan", "/chat");
    let headers = asked.headers_mut();
    headers.insert(
        "connection",
        HeaderValue::from_static("keep-alive, Upgrade"),
    );
    headers.insert(UPGRADE, HeaderValue::from_static("echo"));
    let answer = house.ask(asked).await;
    assert_eq!(answer.status(), 101);
    let mut talk = TokioIo::new(hyper::upgrade::on(answer).await.unwrap());
    talk.write_all(b"hello").await.unwrap();
    let mut heard = [0; 5];
    talk.read_exact(&mut heard).await.unwrap();
    assert_eq!(&heard, b"hello");
}

#[tokio::test]
async fn clients_are_sent_to_https_where_there_is_a_certificate() {
    let web = replica("web").await;
    let plain = HttpRoute {
        plain: true,
        ..at("b.lan")
    };
    let services = vec![("web", at("a.lan"), vec![web]), ("api", plain, vec![web])];
    let mut house = House::with(services, Certificates { of: Some("a.lan") }).await;
    let stream = house.visit().await;
    let host = format!("a.lan:{}", stream.peer_addr().unwrap().port());
    let answer = house.ask_by(stream, request(&host, "/x?y")).await;
    assert_eq!(answer.status(), 307);
    assert_eq!(answer.headers()[LOCATION], "https://a.lan:8443/x?y");
    // A router forwards its port 80 to this port, and 443 to the other.
    let answer = house.ask(request("a.lan", "/x?y")).await;
    assert_eq!(answer.headers()[LOCATION], "https://a.lan/x?y");
    assert_eq!(house.get("b.lan", "/").await.0, 200);
}
