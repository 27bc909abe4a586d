//! Hostile and slow clients.

use super::*;

/// Sends these bytes and returns the proxy's output until it closes the connection.
async fn answers(house: &mut House, bytes: &[u8]) -> String {
    let mut client = house.visit().await;
    let mut read = Vec::new();
    // The proxy may reset the connection, since it stops reading.
    let _reset = client.write_all(bytes).await;
    let _reset = client.read_to_end(&mut read).await;
    String::from_utf8_lossy(&read).into_owned()
}

async fn house() -> House {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    House::with(services, Certificates::default()).await
}

/// When two headers give a request's length, one of them could hide a second request from the proxy and show it to the
/// service.
// docs/operate/security.md: request forgery, open relays
#[tokio::test]
async fn nothing_is_smuggled_behind_a_request() {
    let web = replica("web").await;
    let mut house = House::with(
        vec![("web", at("a.lan"), vec![web])],
        Certificates::default(),
    )
    .await;
    for lengths in [
        "Content-Length: 5\r\nContent-Length: 6",
        "Transfer-Encoding: chunked, identity",
        "Transfer-Encoding: xchunked",
        "Content-Length: +5",
        "Content-Length : 5",
    ] {
        let mut client = house.visit().await;
        let text = format!(
            "POST / HTTP/1.1\r\nHost: a.lan\r\n{lengths}\r\n\r\n0\r\n\r\nGET /two HTTP/1.1\r\nHost: a.lan\r\n\r\n"
        );
        client.write_all(text.as_bytes()).await.unwrap();
        let mut answers = String::new();
        // The proxy may reset the connection, since it stops reading.
        let _reset = client.read_to_string(&mut answers).await;
        assert!(!answers.contains("200 OK"), "{lengths}: {answers}");
        assert!(
            answers.matches("HTTP/1.1").count() <= 1,
            "{lengths}: {answers}"
        );
    }
    // With both headers, `Transfer-Encoding` counts, and the proxy frames the request anew for the service.
    let mut client = house.visit().await;
    let both = "POST / HTTP/1.1\r\nHost: a.lan\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /two HTTP/1.1\r\nHost: a.lan\r\n\r\n";
    client.write_all(both.as_bytes()).await.unwrap();
    let mut answers = String::new();
    let _reset = client.read_to_string(&mut answers).await;
    assert!(
        answers.contains("+0") && !answers.contains("/two"),
        "{answers}"
    );
}

/// The service's parser must not see one request where the proxy saw two, or the reverse.
// docs/operate/security.md: request forgery, open relays
#[tokio::test]
async fn requests_that_can_be_read_in_two_ways_are_refused() {
    let mut house = house().await;
    let two = "GET /two HTTP/1.1\r\nHost: a.lan\r\nConnection: close\r\n\r\n";
    for request in [
        // Lengths of chunks.
        "POST / HTTP/1.1\r\nHost: a.lan\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\n0\r\n\r\n".to_owned(),
        "POST / HTTP/1.1\r\nHost: a.lan\r\nTransfer-Encoding: chunked\r\n\r\n-1\r\n0\r\n\r\n".to_owned(),
        "POST / HTTP/1.1\r\nHost: a.lan\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffffff\r\n".to_owned(),
        "POST / HTTP/1.1\r\nHost: a.lan\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nabc\r\n0\r\n\r\n".to_owned(),
        // Lines.
        format!("GET / HTTP/1.1\r\nHost: a.lan\r\n X: {two}\r\n\r\n"),
        "GET / HTTP/1.1\r\nHost: a.lan\r\nX\r\nY: 1\r\n\r\n".to_owned(),
        "GET / HTTP/1.1\r\nHost: a.lan\r\nX: a\0b\r\n\r\n".to_owned(),
        "GET / HTTP/1.1\r\nHost: a.lan\r\nX: a\rY: b\r\n\r\n".to_owned(),
        "GET / x HTTP/1.1\r\nHost: a.lan\r\n\r\n".to_owned(),
        // Hosts.
        "GET / HTTP/1.1\r\nHost: a.lan\r\nHost: b.lan\r\n\r\n".to_owned(),
        "GET / HTTP/1.1\r\nHost: a.lan/b\r\n\r\n".to_owned(),
        "GET / HTTP/1.1\r\n\r\n".to_owned(),
    ] {
        let request = format!("{request}{two}");
        let said = answers(&mut house, request.as_bytes()).await;
        assert!(!said.starts_with("HTTP/1.1 200"), "{request:?}: {said}");
    }
}

// docs/operate/security.md: resource exhaustion
#[tokio::test]
async fn heads_have_an_end() {
    let mut house = house().await;
    let long = format!(
        "GET / HTTP/1.1\r\nHost: a.lan\r\nX: {}\r\n\r\n",
        "a".repeat(2 * MAX_HEAD)
    );
    let said = answers(&mut house, long.as_bytes()).await;
    assert!(!said.contains("200 OK"), "{said}");
    let many = format!(
        "GET / HTTP/1.1\r\nHost: a.lan\r\n{}\r\n",
        "X: a\r\n".repeat(1_000)
    );
    let said = answers(&mut house, many.as_bytes()).await;
    assert!(said.starts_with("HTTP/1.1 431"), "{said}");
}

/// A client that starts a request and stalls holds its connection only until a timeout.
// docs/operate/security.md: resource exhaustion
#[tokio::test]
async fn slow_clients_lose_their_place() {
    let mut house = house().await;
    let mut waiting = JoinSet::new();
    for begun in [
        "",
        "GET / HTTP/1.1\r\nHost: a.l",
        "PRI * HTTP/2",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a.lan\r\nContent-Length: 10\r\n\r\nabc",
    ] {
        let mut client = house.visit().await;
        waiting.spawn(async move {
            client.write_all(begun.as_bytes()).await.unwrap();
            let mut said = Vec::new();
            // Ends only when the proxy closes the connection.
            let _reset = client.read_to_end(&mut said).await;
            (begun, String::from_utf8_lossy(&said).into_owned())
        });
    }
    while let Some(ended) = waiting.join_next().await {
        let (begun, said) = ended.unwrap();
        assert!(!said.contains("200 OK"), "{begun:?}: {said}");
    }
}

/// An HTTP/2 client may open many streams on one connection, but its concurrent requests are limited too.
#[tokio::test]
async fn streams_of_a_connection_are_counted() {
    // A replica that accepts requests and never answers.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = listener.local_addr().unwrap();
    let services = vec![("web", at("a.lan"), vec![silent])];
    let mut house = House::with(services, Certificates::default()).await;
    house.tasks.spawn(async move {
        let mut held = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            held.push(stream);
        }
    });
    let stream = TokioIo::new(house.visit().await);
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream)
        .await
        .unwrap();
    house.tasks.spawn(async move {
        let _ended = connection.await;
    });
    let mut asked = JoinSet::new();
    for _ in 0..3 * STREAMS {
        let mut sender = sender.clone();
        let request = Request::builder().uri("http://a.lan/");
        let request = request.body(Empty::<Bytes>::new()).unwrap();
        asked.spawn(async move { sender.send_request(request).await.is_ok() });
    }
    let pool = |house: &House| house.proxy.views.ports(None)[0].tally.requests;
    while pool(&house) < u64::from(STREAMS) {
        tokio::task::yield_now().await;
    }
    for _ in 0..1_000 {
        tokio::task::yield_now().await;
    }
    assert_eq!(pool(&house), u64::from(STREAMS));
}
