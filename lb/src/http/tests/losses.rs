//! Replicas that fail during a request.

use super::*;

/// A replica that closes each connection after reading `bytes` bytes.
async fn breaking(bytes: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _gone = stream.read_exact(&mut vec![0; bytes]).await;
        }
    });
    address
}

async fn gone() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap()
}

fn upload(method: Method, bytes: usize) -> Request<Full<Bytes>> {
    let mut upload = request("a.lan", "/");
    *upload.method_mut() = method;
    *upload.body_mut() = Full::new(Bytes::from(vec![b'x'; bytes]));
    upload
}

#[tokio::test]
async fn a_replica_that_is_gone_costs_no_request() {
    let mut all = vec![gone().await, breaking(20).await];
    // A request that a replica has received is not repeated on the last one.
    all.extend([replica("good").await, replica("good").await]);
    let mut house = House::with(vec![("web", at("a.lan"), all)], Certificates::default()).await;
    for _each in 0..20 {
        let (status, text) = house.get("a.lan", "/").await;
        assert_eq!((status, &text[..4]), (200, "good"));
    }
}

#[tokio::test]
async fn a_replica_that_keeps_answering_500_is_set_aside() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let all = vec![listener.local_addr().unwrap(), replica("good").await];
    let mut house = House::with(vec![("web", at("a.lan"), all)], Certificates::default()).await;
    house.tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _count = stream.read(&mut [0; 1024]).await.unwrap();
            let answer = b"HTTP/1.1 500 No\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(answer).await.unwrap();
        }
    });
    let mut failed = 0;
    for _each in 0..200 {
        failed += u32::from(house.get("a.lan", "/").await.0 == 500);
    }
    // Five failures and a trial, and then one for each doubling of the time.
    assert!(failed <= 12, "{failed}");
}

/// The replica's close crosses the second request on the connection.
#[tokio::test]
async fn an_upload_avoids_a_connection_that_its_replica_may_be_closing() {
    let (mut house, mut connections) = by_hand(at("a.lan")).await;
    house.tasks.spawn(async move {
        while let Some(mut stream) = connections.recv().await {
            tokio::spawn(async move {
                until(&mut stream, "xxxx").await;
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
                stream.write_all(answer).await.unwrap();
                let _next = stream.read(&mut [0]).await;
            });
        }
    });
    assert_eq!(house.ask(upload(Method::POST, 4)).await.status(), 200);
    sleep(Duration::from_millis(1_500)).await;
    assert_eq!(house.ask(upload(Method::POST, 4)).await.status(), 200);
}

/// `PUT` is idempotent; a repeated `POST` may place an order twice.
#[tokio::test]
async fn an_upload_is_sent_again_if_that_does_no_harm() {
    let mut house = House::with(
        vec![
            (
                "web",
                at("a.lan"),
                vec![
                    breaking(20_000).await,
                    replica("good").await,
                    replica("good").await,
                ],
            ),
            ("other", at("b.lan"), vec![breaking(20_000).await]),
        ],
        Certificates::default(),
    )
    .await;
    for _each in 0..20 {
        let answer = house.ask(upload(Method::PUT, 50_000)).await;
        let (status, text) = read(answer).await;
        assert_eq!(status, 200, "{text}");
        assert!(
            text.starts_with("good PUT") && text.ends_with("+50000"),
            "{text}"
        );
    }
    let mut once = upload(Method::POST, 50_000);
    once.headers_mut()
        .insert(HOST, HeaderValue::from_static("b.lan"));
    assert_eq!(house.ask(once).await.status(), 502);
}

/// A server that rejects an upload answers at once and closes the connection with most of the body unread.
#[tokio::test]
async fn a_refusal_arrives_before_the_end_of_an_upload() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let services = vec![("web", at("a.lan"), vec![listener.local_addr().unwrap()])];
    let mut house = House::with(services, Certificates::default()).await;
    house.tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _count = stream.read(&mut [0; 1024]).await.unwrap();
            let answer =
                b"HTTP/1.1 413 Too Large\r\nConnection: close\r\nContent-Length: 3\r\n\r\nno!";
            stream.write_all(answer).await.unwrap();
        }
    });
    for _each in 0..30 {
        let answer = house.ask(upload(Method::POST, 3 << 20)).await;
        assert_eq!(read(answer).await, (413, "no!".to_owned()));
    }
}

/// A dead node is silent, and connections to it do not break.
#[tokio::test]
async fn requests_do_not_wait_for_a_node_that_may_have_died() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let services = vec![("web", at("a.lan"), vec![silent.local_addr().unwrap()])];
    let mut house = House::with(services, Certificates::default()).await;
    let mut asking = JoinSet::new();
    for (method, bytes) in [(Method::GET, 0), (Method::PUT, 9)] {
        let stream = TokioIo::new(house.visit().await);
        let (mut sender, connection) = http1::handshake(stream).await.unwrap();
        house.tasks.spawn(async move { drop(connection.await) });
        asking.spawn(async move {
            let answer = sender.send_request(upload(method, bytes)).await;
            read(answer.unwrap()).await
        });
    }
    let _both = (
        silent.accept().await.unwrap(),
        silent.accept().await.unwrap(),
    );
    // The replica's node stops serving, and another node takes over.
    let mut table = RouteTable::clone(&house.routes.borrow());
    let node = NodeId::from_bytes([2; 32]);
    table.nodes.clear();
    table.nodes.insert(node, NodeRoute::default());
    let mut other = service(at("a.lan"), vec![replica("good").await]);
    other.backends[0].node = node;
    table.services.insert("web".parse().unwrap(), other);
    house.routes.send_replace(Arc::new(table));
    while let Some(answered) = asking.join_next().await {
        let (status, text) = answered.unwrap();
        assert_eq!((status, &text[..4]), (200, "good"));
    }
}

/// The client's connection is new, so it would not retry.
#[tokio::test]
async fn a_client_that_has_just_connected_is_answered_when_the_proxy_stops() {
    let services = vec![("web", at("a.lan"), vec![replica("good").await])];
    let mut house = House::with(services, Certificates::default()).await;
    let all = std::mem::replace(&mut house.stop, CancellationToken::new());
    let stream = TokioIo::new(house.visit().await);
    house.stop.cancel();
    let (mut sender, connection) = http1::handshake(stream).await.unwrap();
    house.tasks.spawn(async move { drop(connection.await) });
    let answer = sender.send_request(request("a.lan", "/")).await.unwrap();
    assert_eq!(answer.headers()["connection"], "close");
    assert_eq!(read(answer).await.0, 200);
    house.stop = all;
}

#[tokio::test]
async fn requests_by_http_2_end_with_their_connection() {
    let slow = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let services = vec![("web", at("a.lan"), vec![slow.local_addr().unwrap()])];
    let mut house = House::with(services, Certificates::default()).await;
    for begun in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"] {
        let stream = TokioIo::new(house.visit().await);
        let handshake = http2::handshake(TokioExecutor::new(), stream);
        let (mut sender, connection) = handshake.await.unwrap();
        house.tasks.spawn(async move { drop(connection.await) });
        let asked = Request::builder().uri("http://a.lan/");
        let answer = sender.send_request(asked.body(Empty::<Bytes>::new()).unwrap());
        let (mut replica, _) = slow.accept().await.unwrap();
        replica.write_all(begun.as_bytes()).await.unwrap();
        let _open = match begun {
            "" => (Some(answer), None),
            _ => (None, Some(answer.await.unwrap())),
        };
        // Drops the proxy's end of the connection, as a stop does after the drain time.
        house.served.take().unwrap().abort();
        let closed = timeout(
            Duration::from_secs(10),
            replica.read_to_end(&mut Vec::new()),
        )
        .await
        .is_ok();
        assert!(closed, "{begun:?}");
    }
    timeout(Duration::from_secs(10), house.proxy.end())
        .await
        .unwrap();
}
