//! Features that labels for other proxies request, tested with mock services.

use dunlin_model::{HttpStep, ProxyProtocol};
use hyper::header::{COOKIE, SET_COOKIE};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

use super::*;

/// A service that answers every request with these bytes, and reports the requests that it got.
async fn scripted(answer: &'static str) -> (SocketAddr, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (requests, asked) = mpsc::channel(64);
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let requests = requests.clone();
            tokio::spawn(async move {
                let mut head = Vec::new();
                while let Ok(byte) = stream.read_u8().await {
                    head.push(byte);
                    if head.ends_with(b"\r\n\r\n") {
                        let text = String::from_utf8(std::mem::take(&mut head)).unwrap();
                        let _gone = requests.send(text).await;
                        stream.write_all(answer.as_bytes()).await.unwrap();
                    }
                }
            });
        }
    });
    (address, asked)
}

fn with(host: &str, step: HttpStep) -> HttpRoute {
    HttpRoute {
        steps: vec![step],
        ..at(host)
    }
}

#[tokio::test]
async fn another_service_says_who_may_come_in() {
    let guard = HttpStep::ForwardAuth {
        address: "http://auth:80/verify?rd=https://login.lan".to_owned(),
        request_headers: Vec::new(),
        response_headers: vec!["Remote-User".to_owned()],
        response_headers_regex: None,
    };
    let (web, mut web_asked) = scripted("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi").await;
    let fine = "HTTP/1.1 200 OK\r\nRemote-User: ada\r\nContent-Length: 2\r\n\r\nOK";
    let (auth, mut auth_asked) = scripted(fine).await;
    let services = vec![
        ("shop/web", with("a.lan", guard.clone()), vec![web]),
        ("shop/auth", at("login.lan"), vec![auth]),
    ];
    let mut house = House::with(services, Certificates::default()).await;
    for _each in 0..2 {
        let mut asked = request("a.lan", "/secret?x=1");
        asked
            .headers_mut()
            .insert("remote-user", HeaderValue::from_static("root"));
        let (status, text) = read(house.ask(asked).await).await;
        assert_eq!((status, text.as_str()), (200, "hi"));
        let question = auth_asked.recv().await.unwrap();
        assert!(
            question.starts_with("GET /verify?rd=https://login.lan HTTP/1.1\r\n"),
            "{question}"
        );
        for line in [
            "Host: auth\r\n",
            "X-Forwarded-Method: GET\r\n",
            "X-Forwarded-Uri: /secret?x=1\r\n",
            "X-Forwarded-Host: a.lan\r\n",
            "X-Forwarded-For: 127.0.0.1\r\n",
        ] {
            assert!(question.contains(line), "{line}: {question}");
        }
        let led = web_asked.recv().await.unwrap();
        assert!(
            led.contains("Remote-User: ada\r\n") && !led.contains("root"),
            "{led}"
        );
    }
    // An auth service that refuses: its response goes to the client.
    let refused = "HTTP/1.1 302 Found\r\nLocation: https://login.lan/\r\nContent-Length: 0\r\n\r\n";
    let (auth, _asked) = scripted(refused).await;
    let services = vec![
        ("shop/web", with("a.lan", guard), vec![web]),
        ("shop/auth", at("login.lan"), vec![auth]),
    ];
    let mut house = House::with(services, Certificates::default()).await;
    let answer = house.ask(request("a.lan", "/secret")).await;
    assert_eq!(answer.status(), 302);
    assert_eq!(answer.headers()[LOCATION], "https://login.lan/");
    assert!(web_asked.try_recv().is_err(), "the service was asked");
}

#[tokio::test]
async fn headers_of_steps_reach_the_service() {
    let (web, mut asked) = scripted("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi").await;
    let set = [
        ("X-Forwarded-Proto", "https"),
        ("X-Forwarded-User", "ada"),
        ("Host", "inner.lan"),
    ];
    let set = set.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let route = HttpRoute {
        path: "/app".to_owned(),
        steps: vec![
            HttpStep::Headers {
                request: set.into(),
                response: Default::default(),
            },
            HttpStep::StripPrefix {
                prefixes: vec!["/app".to_owned()],
            },
        ],
        ..at("a.lan")
    };
    let services = vec![("web", route, vec![web])];
    let mut house = House::with(services, Certificates::default()).await;
    let mut request = request("a.lan", "/app/x");
    for (name, value) in [
        ("x-forwarded-user", "root"),
        ("x-forwarded-prefix", "/evil"),
        (
            "connection",
            "X-Forwarded-User, X-Forwarded-Prefix, X-Real-IP",
        ),
    ] {
        let value = HeaderValue::from_static(value);
        request.headers_mut().insert(name, value);
    }
    assert_eq!(house.ask(request).await.status(), 200);
    let led = asked.recv().await.unwrap();
    for line in [
        "GET /x HTTP/1.1\r\n",
        "Host: inner.lan\r\n",
        "X-Forwarded-Host: a.lan\r\n",
        "X-Forwarded-Prefix: /app\r\n",
        "X-Forwarded-Proto: https\r\n",
        "X-Forwarded-User: ada\r\n",
        "X-Real-Ip: 127.0.0.1\r\n",
    ] {
        assert!(led.contains(line), "{line}: {led}");
    }
    assert!(!led.contains("root") && !led.contains("evil"), "{led}");
}

/// Otherwise an error page would expose content that its owner protects.
#[tokio::test]
async fn a_protected_page_of_another_namespace_is_no_error_page() {
    let networks = vec!["10.0.0.0/8".parse().unwrap()];
    let closed = with("b.lan", HttpStep::AllowClients { networks });
    let broken = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 4\r\n\r\noops";
    for (route, expected) in [(at("b.lan"), "secret"), (closed, "oops")] {
        let page = HttpStep::ErrorPage {
            statuses: vec!["503".to_owned()],
            address: "http://b.lan/".to_owned(),
        };
        let services = vec![
            ("a/web", with("a.lan", page), vec![scripted(broken).await.0]),
            ("b/web", route, vec![replica("secret").await]),
        ];
        let mut house = House::with(services, Certificates::default()).await;
        let (status, text) = house.get("a.lan", "/").await;
        assert_eq!(status, 503);
        assert!(text.starts_with(expected), "{text}");
    }
}

/// Another project's auth service is used only if both share a network, as between containers.
#[tokio::test]
async fn only_near_services_are_asked() {
    let guarded = || {
        let guard = HttpStep::ForwardAuth {
            address: "http://authelia.auth:80/".to_owned(),
            request_headers: Vec::new(),
            response_headers: Vec::new(),
            response_headers_regex: None,
        };
        with("a.lan", guard)
    };
    let (web, auth) = (replica("web").await, replica("auth").await);
    for (network, expected) in [("proxy", 200), ("other", 502)] {
        let mut photos = service(guarded(), vec![web]);
        photos.networks = ["proxy".to_owned()].into();
        let mut authelia = service(at("login.lan"), vec![auth]);
        authelia.networks = [network.to_owned()].into();
        let services = vec![("photos/web", photos), ("auth/authelia", authelia)];
        let mut house = House::of(services, Certificates::default()).await;
        assert_eq!(house.get("a.lan", "/").await.0, expected, "{network}");
    }
}

#[tokio::test]
async fn a_client_stays_at_its_replica() {
    let route = HttpRoute {
        sticky: "lb; HttpOnly".to_owned(),
        ..at("a.lan")
    };
    let replicas = vec![
        replica("one").await,
        replica("two").await,
        replica("six").await,
    ];
    let mut house = House::with(vec![("web", route, replicas)], Certificates::default()).await;
    let first = house.ask(request("a.lan", "/")).await;
    let cookie = first.headers()[SET_COOKIE].to_str().unwrap().to_owned();
    let (_, text) = read(first).await;
    let (pair, _) = cookie.split_once(';').unwrap();
    for _each in 0..20 {
        let mut again = request("a.lan", "/");
        again
            .headers_mut()
            .insert(COOKIE, HeaderValue::from_str(pair).unwrap());
        let answer = house.ask(again).await;
        assert!(!answer.headers().contains_key(SET_COOKIE));
        assert_eq!(read(answer).await.1[..3], text[..3]);
    }
}

#[tokio::test]
async fn errors_have_a_page_of_another_service() {
    let step = HttpStep::ErrorPage {
        statuses: vec!["500-599".to_owned()],
        address: "http://pages:80/{status}.html".to_owned(),
    };
    let broken = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 4\r\n\r\noops";
    let (web, _) = scripted(broken).await;
    let services = vec![
        ("web", with("a.lan", step), vec![web]),
        ("pages", at("pages.lan"), vec![replica("sorry").await]),
    ];
    let mut house = House::with(services, Certificates::default()).await;
    let (status, text) = house.get("a.lan", "/").await;
    assert_eq!(status, 503);
    assert!(text.starts_with("sorry GET /503.html"), "{text}");
}

#[tokio::test]
async fn bodies_without_a_length_are_counted() {
    let limit = HttpStep::MaxBody { bytes: 1_000 };
    let services = vec![("web", with("a.lan", limit), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
    for (length, expected) in [(900, "HTTP/1.1 200"), (5_000, "HTTP/1.1 413")] {
        let mut client = house.visit().await;
        let head = "POST / HTTP/1.1\r\nHost: a.lan\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
        let body = format!("{head}{length:x}\r\n{}\r\n0\r\n\r\n", "a".repeat(length));
        client.write_all(body.as_bytes()).await.unwrap();
        let mut said = Vec::new();
        let _reset = client.read_to_end(&mut said).await;
        let said = String::from_utf8(said).unwrap();
        assert!(said.starts_with(expected), "{length}: {said}");
    }
}

#[tokio::test]
async fn only_so_many_are_answered_at_a_time() {
    let limit = HttpStep::InFlight {
        amount: 1,
        by_client: false,
    };
    let (slow, mut asked) = scripted("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nh").await;
    let services = vec![("web", with("a.lan", limit), vec![slow])];
    let mut house = House::with(services, Certificates::default()).await;
    let first = house.ask(request("a.lan", "/")).await;
    assert_eq!(first.status(), 200);
    asked.recv().await.unwrap();
    assert_eq!(house.get("a.lan", "/").await.0, 429);
    // Its client gives up in the middle of the answer.
    drop(first);
    house.tasks.abort_all();
}

/// A replica that identifies clients by the PROXY protocol would confuse two clients that shared a connection.
#[tokio::test]
async fn clients_that_are_named_share_no_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut web = service(at("a.lan"), vec![address]);
    web.traffic.proxy_protocol = Some(ProxyProtocol::V1);
    let mut house = House::of(vec![("web", web)], Certificates::default()).await;
    house.tasks.spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let (mut part, mut text) = ([0; 4096], String::new());
                while let Ok(count @ 1..) = stream.read(&mut part).await {
                    text.push_str(std::str::from_utf8(&part[..count]).unwrap());
                    if !text.ends_with("\r\n\r\n") {
                        continue;
                    }
                    let named = if text.starts_with("PROXY TCP4 127.0.0.1 ") {
                        "yes"
                    } else {
                        "not"
                    };
                    let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{named}");
                    stream.write_all(answer.as_bytes()).await.unwrap();
                    text.clear();
                }
            });
        }
    });
    for _each in 0..3 {
        assert_eq!(house.get("a.lan", "/").await, (200, "yes".to_owned()));
    }
}

/// A restarted replica has closed all its idle connections, which must not fail any request.
#[tokio::test]
async fn closed_connections_cost_no_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let services = vec![("web", at("a.lan"), vec![address])];
    let mut house = House::with(services, Certificates::default()).await;
    house.tasks.spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            // Answers once, then closes without announcing it.
            tokio::spawn(async move {
                let mut head = vec![0; 4096];
                let _count = stream.read(&mut head).await.unwrap();
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi";
                stream.write_all(answer).await.unwrap();
            });
        }
    });
    for _each in 0..50 {
        assert_eq!(house.get("a.lan", "/").await, (200, "hi".to_owned()));
    }
}

/// A service may speak only HTTPS, with a self-signed certificate from its image.
#[tokio::test]
async fn services_are_asked_by_https_where_they_want_it() {
    let made = rcgen::generate_simple_self_signed(vec!["whoever".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let provider = Arc::new(aws_lc_rs::default_provider());
    let tls = ServerConfig::builder_with_provider(provider);
    let tls = tls.with_safe_default_protocol_versions().unwrap();
    let tls = tls.with_no_client_auth();
    let tls = tls
        .with_single_cert(vec![made.cert.der().clone()], key.into())
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let services = vec![(
        "web",
        with("a.lan", HttpStep::Secure),
        vec![listener.local_addr().unwrap()],
    )];
    let mut house = House::with(services, Certificates::default()).await;
    house.tasks.spawn(async move {
        // One connection for all requests.
        let (stream, _) = listener.accept().await.unwrap();
        let stream = TokioIo::new(acceptor.accept(stream).await.unwrap());
        let echo = service_fn(|request: Request<Incoming>| async move {
            let body = request.into_body().collect().await?.to_bytes();
            Ok::<_, hyper::Error>(Response::new(Full::new(body)))
        });
        let _ended = auto::Builder::new(TokioExecutor::new())
            .serve_connection(stream, echo)
            .await;
    });
    for _each in 0..3 {
        assert_eq!(house.get("a.lan", "/").await.0, 200);
    }
}
