//! Requests that the proxy serves without hyper, and the change to hyper.

use super::*;

const GET: &str = "GET /one HTTP/1.1\r\nHost: a.lan\r\n\r\n";

async fn rest(stream: &mut TcpStream) -> String {
    let mut read = String::new();
    stream.read_to_string(&mut read).await.unwrap();
    read
}

#[tokio::test]
async fn answers_are_the_same_as_by_hyper() {
    let long = "x".repeat(300_000);
    let answers = [
        "200 OK\r\nContent-Length: 2\r\nSet-Cookie: a\r\nSet-Cookie: b\r\nX:\r\n\r\nhi".to_owned(),
        "200 OK\r\nDate: today\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "299 Odd\r\n\r\nuntil it closes".to_owned(),
        "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\nT: 1\r\n\r\n"
            .to_owned(),
        "204 No Content\r\n\r\n".to_owned(),
        "304 Not Modified\r\nContent-Length: 7\r\n\r\n".to_owned(),
        format!("200 OK\r\nContent-Type: text/html\r\nContent-Length: 300000\r\n\r\n{long}"),
        format!("200 OK\r\nTransfer-Encoding: chunked\r\n\r\n493e0\r\n{long}\r\n0\r\n\r\n"),
    ];
    let route = HttpRoute {
        compress: true,
        ..at("a.lan")
    };
    let (mut house, mut asked) = by_hand(route).await;
    let kinds = [("GET", "identity"), ("GET", "gzip"), ("HEAD", "identity")];
    for (answer, (method, coding)) in answers.iter().flat_map(|a| kinds.map(|kind| (a, kind))) {
        let mut seen = Vec::new();
        // The second header sends a request to hyper.
        for (name, value) in [("accept", "*/*"), ("connection", "te")] {
            let request = Request::builder().method(method).header(HOST, "a.lan");
            let request = request
                .header("accept-encoding", coding)
                .header(name, value);
            let text = answer.replacen("\r\n", "\r\nConnection: close\r\n", 1);
            let replica = async {
                let mut stream = asked.recv().await.unwrap();
                let _unwanted = stream
                    .write_all(format!("HTTP/1.1 {text}").as_bytes())
                    .await;
            };
            let client = async {
                let answer = house.ask(request.body(Full::default()).unwrap()).await;
                let (mut head, body) = answer.into_parts();
                assert!(head.headers.remove("date").is_some());
                let mut body = body.collect().await.unwrap().to_bytes().to_vec();
                if head.headers.contains_key("content-encoding") {
                    let text = std::io::read_to_string(flate2::read::GzDecoder::new(&body[..]));
                    body = text.unwrap().into_bytes();
                }
                (head.status, head.headers, blake3::hash(&body))
            };
            seen.push(tokio::join!(client, replica).0);
        }
        assert_eq!(seen[0], seen[1], "{method} {coding} {answer:.60}");
    }
}

#[tokio::test]
async fn hyper_goes_on_where_simple_requests_end() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
    let mut client = house.visit().await;
    let post = "POST /two HTTP/1.1\r\nHost: a.lan\r\nContent-Length: 3\r\n\r\nabc";
    for (request, end) in [(GET, "+0"), (GET, "+0"), (post, "+3"), (GET, "+0")] {
        client.write_all(request.as_bytes()).await.unwrap();
        let answer = until(&mut client, end).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    }
}

#[tokio::test]
async fn a_request_that_comes_early_waits_for_its_turn() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    let mut client = house.visit().await;
    client.write_all(GET.as_bytes()).await.unwrap();
    let mut replica = asked.recv().await.unwrap();
    client
        .write_all(GET.replace("one", "two").as_bytes())
        .await
        .unwrap();
    let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n!";
    replica.write_all(answer).await.unwrap();
    until(&mut client, "!").await;
    let second = until(&mut replica, "\r\n\r\n").await;
    assert!(second.starts_with("GET /two "), "{second}");
}

#[tokio::test]
async fn events_pass_one_by_one_until_an_end_breaks_off() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    for client_leaves in [true, false] {
        let mut client = house.visit().await;
        client.write_all(GET.as_bytes()).await.unwrap();
        let mut replica = asked.recv().await.unwrap();
        let head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        replica.write_all(head).await.unwrap();
        until(&mut client, "\r\n\r\n").await;
        replica.write_all(b"5\r\nevent\r\n").await.unwrap();
        assert_eq!(until(&mut client, "t\r\n").await, "5\r\nevent\r\n");
        let (leaves, mut stays) = match client_leaves {
            true => (client, replica),
            false => (replica, client),
        };
        drop(leaves);
        assert_eq!(rest(&mut stays).await, "", "a cut body has no last chunk");
    }
}

#[tokio::test]
async fn a_stop_lets_requests_finish_and_closes_idle_connections() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    let answer = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\n!";
    let (mut idle, mut busy) = (house.visit().await, house.visit().await);
    idle.write_all(GET.as_bytes()).await.unwrap();
    asked.recv().await.unwrap().write_all(answer).await.unwrap();
    assert!(!until(&mut idle, "!").await.contains("close"));
    busy.write_all(GET.as_bytes()).await.unwrap();
    let mut replica = asked.recv().await.unwrap();
    house.stop.cancel();
    assert_eq!(rest(&mut idle).await, "");
    replica.write_all(answer).await.unwrap();
    let last = rest(&mut busy).await;
    assert!(last.ends_with("Connection: close\r\n\r\n!"), "{last}");
}

// docs/operate/security.md: resource exhaustion
#[tokio::test]
async fn a_client_that_stalls_after_a_request_loses_its_place() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
    let mut waiting = JoinSet::new();
    // The second could begin the preface of HTTP/2.
    for next in ["", "P", "GET / HTTP/1.1\r\nHost: a.lan\r\nX"] {
        let mut client = house.visit().await;
        waiting.spawn(async move {
            client.write_all(GET.as_bytes()).await.unwrap();
            until(&mut client, "+0").await;
            client.write_all(next.as_bytes()).await.unwrap();
            rest(&mut client).await
        });
    }
    assert_eq!(waiting.join_all().await, ["", "", ""]);
}
