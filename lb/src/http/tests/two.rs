//! Flow control, resets and the end of connections in HTTP/2.

use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use hyper::header::{CONTENT_LENGTH, DATE};

use super::*;

/// More than all windows and buffers of the proxy hold.
const LARGE: usize = 3 << 20;

/// The client's window for the connection is so large that a stream which is not read leaves room for others.
async fn connect(house: &mut House) -> SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(1 << 20);
    let (sender, connection) = builder.handshake(house.visit().await).await.unwrap();
    house.tasks.spawn(async move { drop(connection.await) });
    sender
}

async fn begin(
    sender: &SendRequest<Bytes>,
    request: hyper::http::request::Builder,
) -> (ResponseFuture, SendStream<Bytes>) {
    let request = request.body(()).unwrap();
    let is_whole = request.method() != Method::POST;
    let mut sender = sender.clone().ready().await.unwrap();
    sender.send_request(request, is_whole).unwrap()
}

async fn all(mut body: RecvStream) -> Result<Vec<u8>, h2::Error> {
    let mut read = Vec::new();
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        read.extend_from_slice(&data);
    }
    Ok(read)
}

fn head(length: usize) -> Vec<u8> {
    format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n").into()
}

#[tokio::test]
async fn uploads_pass_with_a_length_and_without() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
    let sender = connect(&mut house).await;
    let post = || Request::post("http://a.lan/");
    for request in [post(), post().header(CONTENT_LENGTH, LARGE)] {
        let (answer, mut upload) = begin(&sender, request).await;
        upload.send_data(vec![7; LARGE].into(), true).unwrap();
        let text = all(answer.await.unwrap().into_body()).await.unwrap();
        assert!(text.ends_with(format!(" +{LARGE}").as_bytes()));
    }
}

/// So many that the connection writes them in batches of its own.
#[tokio::test]
async fn many_streams_at_a_time_each_get_their_own_answer() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
    let sender = &connect(&mut house).await;
    let lane = async |lane: usize| {
        for turn in 0..20 {
            let uri = format!("http://a.lan/{lane}/{turn}/");
            let uploads = (lane + turn).is_multiple_of(5);
            let method = if uploads { Method::POST } else { Method::GET };
            let (answer, mut upload) = begin(sender, Request::get(uri).method(method)).await;
            if uploads {
                upload.send_data(vec![7; 50_000].into(), true).unwrap();
            }
            let text = all(answer.await.unwrap().into_body()).await.unwrap();
            let text = String::from_utf8(text).unwrap();
            assert!(text.contains(&format!("/{lane}/{turn}/")), "{text}");
            assert_eq!(text.ends_with(" +50000"), uploads, "{text}");
        }
    };
    futures::future::join_all((0..40).map(lane)).await;
}

#[tokio::test]
async fn refused_uploads_leave_room_for_later_ones() {
    let services = vec![("web", at("a.lan"), vec![replica("web").await])];
    let mut house = House::with(services, Certificates::default()).await;
    let sender = connect(&mut house).await;
    for (uri, status) in [("http://b.lan/", 404), ("http://a.lan/", 200)].repeat(2) {
        let (answer, mut upload) = begin(&sender, Request::post(uri)).await;
        upload.send_data(vec![7; LARGE].into(), true).unwrap();
        assert_eq!(answer.await.unwrap().status(), status);
    }
}

/// curl drops an answer that a reset follows at once.
#[tokio::test]
async fn a_refused_upload_is_reset_only_if_it_goes_on() {
    let (mut house, _asked) = by_hand(at("a.lan")).await;
    let sender = connect(&mut house).await;
    let (refused, mut upload) = begin(&sender, Request::post("http://b.lan/")).await;
    assert_eq!(refused.await.unwrap().status(), 404);
    let (later, _) = begin(&sender, Request::get("http://b.lan/")).await;
    later.await.unwrap();
    let mut reset = std::future::poll_fn(|cx| upload.poll_reset(cx));
    assert!(futures::poll!(&mut reset).is_pending());
    assert_eq!(reset.await.unwrap(), Reason::NO_ERROR);
}

#[tokio::test]
async fn a_download_that_is_not_read_holds_up_its_replica_and_no_other_stream() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    let sender = connect(&mut house).await;
    let content: Vec<u8> = (0..LARGE).map(|at| (at % 251) as u8).collect();
    let mut downloads = Vec::new();
    for _ in 0..2 {
        let (answer, _) = begin(&sender, Request::get("http://a.lan/")).await;
        let mut replica = asked.recv().await.unwrap();
        let whole = [head(LARGE), content.clone()].concat();
        let writing = async move { replica.write_all(&whole).await.unwrap() };
        house.tasks.spawn(writing);
        downloads.push(answer.await.unwrap().into_body());
    }
    assert!(all(downloads.pop().unwrap()).await.unwrap() == content);
    let taken = house.proxy.views.ports(None)[0].tally.sent as usize - LARGE;
    assert!(taken < LARGE / 4, "{taken} bytes wait in the proxy");
    assert!(all(downloads.pop().unwrap()).await.unwrap() == content);
}

#[tokio::test]
async fn a_reset_ends_the_request_at_its_replica() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    let sender = connect(&mut house).await;
    // Before the answer, while the proxy waits for the body, and while it waits for the client.
    for sent in [None, Some(1), Some(200_000)] {
        let (answer, mut stream) = begin(&sender, Request::get("http://a.lan/")).await;
        let mut replica = asked.recv().await.unwrap();
        let mut body = None;
        if let Some(sent) = sent {
            let begun = [head(LARGE), vec![7; sent]].concat();
            replica.write_all(&begun).await.unwrap();
            let body = body.insert(answer.await.unwrap().into_body());
            body.data().await.unwrap().unwrap();
        }
        stream.send_reset(Reason::CANCEL);
        assert!(replica.read_u8().await.is_err());
    }
}

#[tokio::test]
async fn neither_end_takes_a_part_of_a_body_for_the_whole() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    let sender = connect(&mut house).await;
    let (answer, _) = begin(&sender, Request::get("http://a.lan/")).await;
    let mut replica = asked.recv().await.unwrap();
    let begun = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n";
    replica.write_all(begun).await.unwrap();
    let body = answer.await.unwrap().into_body();
    drop(replica);
    let reason = all(body).await.unwrap_err().reason();
    assert_eq!(reason, Some(Reason::INTERNAL_ERROR));

    let (_answer, mut upload) = begin(&sender, Request::post("http://a.lan/")).await;
    upload.send_data("a".into(), false).unwrap();
    let mut replica = asked.recv().await.unwrap();
    until(&mut replica, "1\r\na\r\n").await;
    upload.send_reset(Reason::NO_ERROR);
    assert!(replica.read_u8().await.is_err(), "no last chunk follows");
}

#[tokio::test]
async fn own_answers_have_a_date_and_a_length_but_no_body_after_head() {
    let (mut house, _asked) = by_hand(at("a.lan")).await;
    let sender = connect(&mut house).await;
    let (got, _) = begin(&sender, Request::get("http://b.lan/")).await;
    let text = all(got.await.unwrap().into_body()).await.unwrap();
    let (answer, _) = begin(&sender, Request::head("http://b.lan/")).await;
    let answer = answer.await.unwrap();
    assert_eq!(answer.headers()[CONTENT_LENGTH], text.len().to_string());
    assert!(answer.headers().contains_key(DATE));
    assert!(answer.body().is_end_stream());
}

#[tokio::test]
async fn a_stop_lets_streams_finish_and_then_closes_the_connection() {
    let (mut house, mut asked) = by_hand(at("a.lan")).await;
    let all_others = std::mem::take(&mut house.stop);
    let sender = connect(&mut house).await;
    let (answer, _) = begin(&sender, Request::get("http://a.lan/")).await;
    let mut replica = asked.recv().await.unwrap();
    std::mem::replace(&mut house.stop, all_others).cancel();
    while sender.clone().ready().await.is_ok() {
        tokio::task::yield_now().await;
    }
    let whole = [head(2), "hi".into()].concat();
    replica.write_all(&whole).await.unwrap();
    assert_eq!(all(answer.await.unwrap().into_body()).await.unwrap(), b"hi");
    let served = house.served.take().unwrap().id();
    while house.tasks.join_next_with_id().await.unwrap().unwrap().0 != served {}
}

#[tokio::test]
async fn the_first_bytes_may_come_one_by_one() {
    let preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    for (rest, is_two) in [(&preface[1..], true), ("UT / HTTP/1.1", false)] {
        let (mut client, stream) = tokio::io::duplex(1);
        let mut begun = Begun::new(Box::new(stream), Arc::default());
        begun.unread(Bytes::from("P"));
        tokio::spawn(async move { client.write_all(rest.as_bytes()).await });
        assert_eq!(begun.has_preface().await.unwrap(), is_two);
        let mut again = String::new();
        begun.read_to_string(&mut again).await.unwrap();
        assert_eq!(again, format!("P{rest}"));
    }
}
