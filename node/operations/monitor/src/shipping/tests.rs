use dunlin_runtime::LogStream;
use dunlin_state::model::Slot;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, UdpSocket};

use super::*;

fn lines() -> Vec<(SlotId, LogLine)> {
    let line = |slot, at, stream, text: &str| {
        let service = "shop/web".parse().unwrap();
        let slot = SlotId {
            service,
            slot: Slot::Replica(slot),
        };
        let line = LogLine {
            at,
            stream,
            text: text.as_bytes().to_vec(),
            partial: false,
        };
        (slot, line)
    };
    vec![
        line(0, 1_000, LogStream::Out, "same"),
        line(0, 1_000, LogStream::Out, "same"),
        line(1, 2_000, LogStream::Err, "two\0\nlines"),
    ]
}

#[test]
fn equal_lines_of_one_time_stay_two() {
    let pushed = formats::loki("n1", &lines());
    let first = &pushed["streams"][0];
    assert_eq!(first["stream"]["service"], "web");
    assert_eq!(first["values"][0][0], "1000000000");
    assert_eq!(first["values"][1][0], "1000000001");
    assert_eq!(pushed["streams"][1]["stream"]["stream"], "stderr");
}

#[test]
fn opentelemetry_groups_lines_by_replica() {
    let sent = formats::opentelemetry("n1", &lines());
    let resources = sent["resourceLogs"].as_array().unwrap();
    let records = |at: usize| &resources[at]["scopeLogs"][0]["logRecords"];
    assert_eq!(resources.len(), 2);
    assert_eq!(records(0).as_array().unwrap().len(), 2);
    assert_eq!(records(1)[0]["timeUnixNano"], "2000000000");
}

#[tokio::test]
async fn syslog_counts_bytes_over_tcp_and_cuts_datagrams() {
    let second = "<27>1 1970-01-01T00:00:02.000Z n1 shop/web 1 - - two  lines";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("syslog://{}", listener.local_addr().unwrap());
    let (address, lines) = (address.parse().unwrap(), lines());
    let read = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    };
    let (sent, text) = tokio::join!(send_to(&Reach::Anywhere, &address, "n1", &lines), read);
    assert_eq!(sent, Ok(()));
    assert!(
        text.starts_with("53 <30>1 1970-01-01T00:00:01.000Z n1 shop/web 0 - - same"),
        "{text}"
    );
    assert!(
        text.ends_with(&format!("{} {second}", second.len())),
        "{text}"
    );

    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = format!("syslog+udp://{}", socket.local_addr().unwrap());
    let sent = send_to(
        &Reach::Anywhere,
        &address.parse().unwrap(),
        "n1",
        &lines[2..],
    )
    .await;
    assert_eq!(sent, Ok(()));
    let mut datagram = [0; 4_096];
    let length = socket.recv(&mut datagram).await.unwrap();
    assert_eq!(std::str::from_utf8(&datagram[..length]).unwrap(), second);
}
