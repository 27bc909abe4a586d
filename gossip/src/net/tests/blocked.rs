//! A stream that is not read leaves the other streams of its connection alone.

use std::net::IpAddr;

use futures::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::super::control::PeerStream;
use super::super::control::testing::Bare;
use super::streams::pair;
use super::*;

/// The sizes of a feed's messages. quinn merges the small ones, and keeps the large ones apart.
const SIZES: [usize; 3] = [850, 40, 40];

/// A writer that waits this long counts as blocked.
const BLOCKED: Duration = Duration::from_millis(300);

async fn ping(from: &mut PeerStream, to: &mut PeerStream) {
    let write = async {
        from.write_all(b"p").await.unwrap();
        from.flush().await.unwrap();
    };
    // At the same time, since yamux renews a window only when its reader asks for more.
    let both = async { tokio::join!(write, to.read_u8()).1.unwrap() };
    assert_eq!(timeout(PATIENCE, both).await, Ok(b'p'));
}

async fn an_unread_feed_waits_alone(a: &Node, b: &mut Node) {
    let (mut feed, mut unread) = pair(a, b).await;
    let (mut here, mut there) = pair(a, b).await;
    let mut sent = Vec::new();
    for (number, size) in SIZES.into_iter().cycle().enumerate() {
        let message = vec![number as u8; size];
        let Ok(count) = timeout(BLOCKED, feed.write(&message)).await else {
            break;
        };
        sent.extend_from_slice(&message[..count.unwrap()]);
        assert!(sent.len() < 4 << 20, "the writer is never held up");
        // This also puts each message into a packet of its own.
        ping(&mut here, &mut there).await;
    }
    let mut got = vec![0; sent.len()];
    let read = timeout(PATIENCE, unread.read_exact(&mut got)).await;
    read.unwrap().unwrap();
    assert!(got == sent, "other bytes arrived");
    ping(&mut feed, &mut unread).await;
}

#[tokio::test]
async fn an_unread_feed_waits_alone_over_quic() {
    an_unread_feed_waits_alone(&start(1, 1), &mut start(2, 1)).await;
}

#[tokio::test]
async fn an_unread_feed_waits_alone_over_tcp() {
    an_unread_feed_waits_alone(&start(1, 1), &mut start_with(2, 1, Listen::TcpOnly)).await;
}

/// A node whose carriers lead to `peer`.
fn with_carriers_to(peer: &Node) -> Node {
    let tunnel = peer.net.tunnel.clone();
    let dialer: Dialer = Arc::new(move |host: IpAddr| {
        let (client, server) = tokio::io::duplex(1 << 16);
        tunnel.accept(Box::new(server), host);
        let client: Box<dyn Duplex> = Box::new(client);
        std::future::ready(Ok(client)).boxed()
    });
    let attempt = |_| {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let mut config = config(1, gatekeeper(1, 1), socket);
        config.tunnel.dialer = Some(Arc::clone(&dialer));
        let net = Net::start(config).ok()?;
        Some(Node { net, address })
    };
    (0..50).find_map(attempt).expect("two free ports in a row")
}

#[tokio::test]
async fn an_unread_feed_waits_alone_in_the_tunnel() {
    let mut b = start(2, 1);
    let mut a = with_carriers_to(&b);
    // A control port that never answers, as behind a firewall.
    let silent = |_| {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind(tcp.local_addr().unwrap()).ok()?;
        Some((tcp, udp))
    };
    let (tcp, _udp) = (0..50).find_map(silent).expect("a free port");
    b.address.set_port(tcp.local_addr().unwrap().port() - 1);
    a.net.control.knock(b.address);
    assert_eq!(a.connected().await, b.net.node);
    an_unread_feed_waits_alone(&a, &mut b).await;
}

async fn unread_streams_leave_room_for_others(listen: Listen) {
    let a = start(1, 1);
    let mut b = start_with(2, 1, listen);
    let (mut here, mut there) = pair(&a, &mut b).await;
    let mut pairs = Vec::new();
    for _ in 0..8 {
        pairs.push(pair(&a, &mut b).await);
    }
    let filling = pairs.iter_mut().map(async |(writer, _unread)| {
        while let Ok(written) = timeout(BLOCKED, writer.write(&[7; 1 << 14])).await {
            written.unwrap();
        }
    });
    futures::future::join_all(filling).await;
    ping(&mut here, &mut there).await;
    a.send(&b, vec![8; MAX_MESSAGE]);
    assert_eq!(b.message().await.1.len(), MAX_MESSAGE);
}

#[tokio::test]
async fn unread_streams_leave_room_for_others_over_quic() {
    unread_streams_leave_room_for_others(Listen::Both).await;
}

#[tokio::test]
async fn unread_streams_leave_room_for_others_over_tcp() {
    unread_streams_leave_room_for_others(Listen::TcpOnly).await;
}

#[tokio::test]
async fn a_blocked_writer_learns_that_its_reader_is_gone() {
    let a = start(1, 1);
    let mut b = start(2, 1);
    let (mut writer, unread) = pair(&a, &mut b).await;
    let chunk = [7; 1 << 14];
    while let Ok(written) = timeout(BLOCKED, writer.write(&chunk)).await {
        written.unwrap();
    }
    drop(unread);
    let refused = async { while writer.write_all(&chunk).await.is_ok() {} };
    timeout(PATIENCE, refused).await.unwrap();
}

/// The bare connection stands for a peer without the flow control. Only a first stream carries reports, so the node's
/// swarm gets the second one, as that peer's swarm gets the node's reports.
#[tokio::test]
async fn a_peer_without_reports_is_heard_and_unexpected_reports_are_dropped() {
    let mut node = start(1, 1);
    let bare = Bare::dial([2; 32], node.address).await;
    let mut member = bare.prove(gatekeeper(2, 1)).await;
    let from = node.connected().await;
    let hello = [&5u32.to_be_bytes(), b"hello".as_slice()].concat();
    let _first = member.write_messages(&hello).await;
    assert_eq!(node.message().await, (from, "hello".into()));
    let report = [[0].as_slice(), &[0xff; 8], &(1_u64 << 20).to_be_bytes()].concat();
    let mut reports = member.write(&report).await;
    let mut answer = Vec::new();
    let ended = futures::AsyncReadExt::read_to_end(&mut reports, &mut answer);
    timeout(PATIENCE, ended).await.unwrap().unwrap();
    let _second = member.write_messages(&hello).await;
    assert_eq!(node.message().await, (from, "hello".into()));
}
