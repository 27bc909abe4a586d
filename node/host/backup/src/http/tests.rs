use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::*;
use crate::Connection;

const LIMIT: Duration = Duration::from_secs(1);

async fn head(stream: &mut impl dunlin_outbound::Connection) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head
}

fn put(bytes: usize) -> Request<Vec<Bytes>> {
    let content = vec![vec![7; bytes].into()];
    Request::put("/a%2Bb").body(content).unwrap()
}

#[tokio::test]
async fn a_slow_transfer_does_not_count_as_stalled() {
    const STEP: usize = 256 << 10;
    let connect: Connect = Arc::new(|| {
        let (ours, mut theirs) = duplex(FRAME);
        tokio::spawn(async move {
            head(&mut theirs).await;
            for _ in 0..12 {
                sleep(LIMIT / 10).await;
                theirs.read_exact(&mut vec![0; STEP]).await.unwrap();
            }
            let head = b"HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n";
            theirs.write_all(head).await.unwrap();
            for byte in 0..12 {
                sleep(LIMIT / 10).await;
                theirs.write_u8(byte).await.unwrap();
            }
        });
        Box::pin(async { Ok(Box::new(ours) as Connection) })
    });
    let server = Server::Member(connect, Mutex::default());
    let answer = server.ask(put(12 * STEP), LIMIT).await.unwrap();
    assert_eq!(answer.body().len(), 12);
}

#[tokio::test]
async fn a_silent_server_is_given_up() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let server = Server::Outside(Client::pooled(IDLE), origin);
    let error = server.ask(put(20_000), LIMIT).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    let head = head(&mut listener.accept().await.unwrap().0).await;
    assert!(head.starts_with("PUT /a%2Bb HTTP/1.1"), "{head}");
    // S3 refuses chunked uploads.
    assert!(head.contains("content-length: 20000\r\n"), "{head}");
}
