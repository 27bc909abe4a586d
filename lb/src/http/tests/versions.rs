//! The version of HTTP in which a replica gets a request.

use std::sync::atomic::AtomicUsize;

use dunlin_model::HttpProtocol;

use super::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Speaks {
    One,
    Two,
    Both,
}

/// A proxy whose replica answers with the request's version, its host and the length of its body, and counts requests.
async fn house(speaks: Speaks, protocol: Option<HttpProtocol>) -> (House, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let route = HttpRoute {
        protocol,
        ..at("a.lan")
    };
    let services = vec![("web", route, vec![listener.local_addr().unwrap()])];
    let mut house = House::with(services, Certificates::default()).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let service = service_fn(move |request: Request<Incoming>| {
        counted.fetch_add(usize::from(request.uri().path() != "*"), Ordering::Relaxed);
        async move {
            let (head, body) = request.into_parts();
            let header = head.headers.get(HOST).and_then(|host| host.to_str().ok());
            let host = head.uri.host().or(header).unwrap_or_default();
            let length = body.collect().await?.to_bytes().len();
            let text = format!("{:?} {host} +{length}", head.version);
            Ok::<_, hyper::Error>(Response::new(Full::new(Bytes::from(text))))
        }
    });
    house.tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service.clone();
            tokio::spawn(async move {
                let both = auto::Builder::new(TokioExecutor::new());
                let builder = match speaks {
                    Speaks::One => both.http1_only(),
                    Speaks::Two => both.http2_only(),
                    Speaks::Both => both,
                };
                let _ended = builder
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    });
    (house, calls)
}

fn call(kind: &'static str, bytes: usize) -> Request<Full<Bytes>> {
    let call = Request::post("/shop.Orders/List").header(HOST, "a.lan");
    let body = Full::new(Bytes::from(vec![0; bytes]));
    call.header("content-type", kind).body(body).unwrap()
}

#[tokio::test]
async fn only_grpc_itself_needs_http_2() {
    let (mut house, _) = house(Speaks::Both, None).await;
    for (kind, version) in [
        ("application/grpc", "2.0"),
        ("application/grpc+proto", "2.0"),
        ("Application/GRPC+json", "2.0"),
        ("application/grpc ; charset=utf-8", "2.0"),
        ("application/grpc-web", "1.1"),
        ("application/grpc-web+proto", "1.1"),
        ("application/grpc-web-text", "1.1"),
        ("application/grpcx", "1.1"),
        ("application/connect+proto", "1.1"),
        ("application/json", "1.1"),
    ] {
        let (_, text) = read(house.ask(call(kind, 5)).await).await;
        assert_eq!(text, format!("HTTP/{version} a.lan +5"), "{kind}");
    }
}

/// Each request is the first that its replica gets.
#[tokio::test]
async fn a_call_reaches_a_server_of_either_version_exactly_once() {
    for (speaks, version) in [(Speaks::One, "1.1"), (Speaks::Two, "2.0")] {
        for (kind, bytes) in [
            ("", 0),
            ("application/json", 0),
            ("application/json", 60_000),
            ("application/grpc-web+proto", 9),
            ("application/grpc-web-text", 3 << 20),
            ("application/connect+proto", 3 << 20),
        ] {
            let (mut house, calls) = house(speaks, None).await;
            for count in 1..=3 {
                let asked = match kind {
                    "" => request("a.lan", "/shop.Orders/List?connect=v1"),
                    kind => call(kind, bytes),
                };
                let (_, text) = read(house.ask(asked).await).await;
                assert_eq!(text, format!("HTTP/{version} a.lan +{bytes}"), "{kind}");
                assert_eq!(calls.load(Ordering::Relaxed), count, "{speaks:?} {kind}");
            }
        }
    }
}

/// A stream in both directions has no length, and Connect's servers refuse it in HTTP/1.1.
#[tokio::test]
async fn a_stream_of_connect_uses_http_2_where_it_can() {
    let (mut house, _) = house(Speaks::Both, None).await;
    assert_eq!(house.get("a.lan", "/").await.1, "HTTP/1.1 a.lan +0");
    let mut client = house.visit().await;
    let head = "POST /a.B/C HTTP/1.1\r\nHost: a.lan\r\nContent-Type: application/connect+json";
    let call = format!("{head}\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{{}}\r\n0\r\n\r\n");
    client.write_all(call.as_bytes()).await.unwrap();
    let answer = until(&mut client, "+2").await;
    assert!(answer.ends_with("HTTP/2.0 a.lan +2"), "{answer}");
}

#[tokio::test]
async fn a_route_states_its_protocol() {
    for (protocol, version) in [(HttpProtocol::Http1, "1.1"), (HttpProtocol::Http2, "2.0")] {
        let (mut house, _) = house(Speaks::Both, Some(protocol)).await;
        let (_, text) = house.get("a.lan", "/").await;
        assert_eq!(text, format!("HTTP/{version} a.lan +0"));
        for kind in ["application/grpc", "application/json"] {
            let (_, text) = read(house.ask(call(kind, 5)).await).await;
            assert_eq!(text, format!("HTTP/{version} a.lan +5"), "{kind}");
        }
    }
    let (mut house, calls) = house(Speaks::Two, Some(HttpProtocol::Http1)).await;
    assert_eq!(house.get("a.lan", "/").await.0, 502);
    assert_eq!(calls.load(Ordering::Relaxed), 0);
}

/// The server speaks HTTP/2 as well, so the probes must not take the break for a refusal of HTTP/1.1.
#[tokio::test]
async fn a_first_post_that_a_server_has_read_is_not_repeated() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let services = vec![("web", at("a.lan"), vec![listener.local_addr().unwrap()])];
    let mut house = House::with(services, Certificates::default()).await;
    let posts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&posts);
    let service = service_fn(move |request: Request<Incoming>| {
        let is_post = request.method() == Method::POST;
        counted.fetch_add(usize::from(is_post), Ordering::Relaxed);
        let answer = Some(Response::new(Empty::<Bytes>::new()));
        std::future::ready(answer.filter(|_| !is_post).ok_or("it crashes"))
    });
    house.tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let builder = auto::Builder::new(TokioExecutor::new());
            let served = builder.serve_connection(TokioIo::new(stream), service.clone());
            let _ended = served.await;
        }
    });
    assert_eq!(house.ask(call("application/json", 5)).await.status(), 502);
    assert_eq!(posts.load(Ordering::Relaxed), 1);
}
