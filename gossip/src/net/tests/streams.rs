//! Bidirectional streams.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::super::control::testing::Bare;
use super::super::control::{PROBE_TIME, PeerStream, REPLACED};
use super::*;

pub(super) async fn pair(a: &Node, b: &mut Node) -> (PeerStream, PeerStream) {
    let (control, node, address) = (a.net.control.clone(), b.net.node, b.address);
    let asked = async move { control.open_stream(node, address, PATIENCE).await };
    let asked = tokio::spawn(asked);
    let mut opened = asked.await.unwrap().unwrap();
    // The peer sees the stream only with its first bytes.
    opened.write_all(b"!").await.unwrap();
    opened.flush().await.unwrap();
    let accept = |event| match event {
        ControlEvent::Stream { from, stream } => Some((from, stream)),
        _ => None,
    };
    let (from, mut accepted) = b.wait(accept).await;
    assert_eq!(from, a.net.node);
    assert_eq!(
        timeout(PATIENCE, accepted.read_u8())
            .await
            .unwrap()
            .unwrap(),
        b'!'
    );
    (opened, accepted)
}

async fn carries_bytes_both_ways(listen: Listen) {
    let (a, mut b) = (start(1, 1), start_with(2, 1, listen));
    let (mut here, mut there) = pair(&a, &mut b).await;
    // More than the window of a stream, so that both sides must read to go on.
    let bytes = vec![7; 5_000_000];
    let sent = bytes.clone();
    let echo = tokio::spawn(async move {
        let (mut from, mut to) = tokio::io::split(&mut there);
        tokio::io::copy(&mut from, &mut to).await.unwrap();
        to.shutdown().await.unwrap();
    });
    let (mut from, mut to) = tokio::io::split(here);
    let write = async {
        to.write_all(&sent).await.unwrap();
        to.shutdown().await.unwrap();
    };
    let mut got = Vec::new();
    let (_, read) = timeout(PATIENCE, async {
        tokio::join!(write, from.read_to_end(&mut got))
    })
    .await
    .unwrap();
    read.unwrap();
    assert!(got == bytes, "{} bytes came back", got.len());
    echo.await.unwrap();
    here = from.unsplit(to);
    drop(here);
}

#[tokio::test]
async fn a_stream_carries_bytes_both_ways_over_quic() {
    carries_bytes_both_ways(Listen::Both).await;
}

#[tokio::test]
async fn a_stream_carries_bytes_both_ways_over_tcp() {
    carries_bytes_both_ways(Listen::TcpOnly).await;
}

#[tokio::test]
async fn dropping_one_end_ends_the_other() {
    let (a, mut b) = (start(1, 1), start(2, 1));
    let (here, mut there) = pair(&a, &mut b).await;
    drop(here);
    let mut rest = Vec::new();
    // Both EOF and a reset mean that the other end is gone.
    let ended = timeout(PATIENCE, there.read_to_end(&mut rest)).await;
    assert!(matches!(ended, Ok(Ok(0) | Err(_))), "{ended:?}");
    assert!(rest.is_empty());
}

/// Makes `from` open another connection to `to`, as a dial does that began while `to` was down.
async fn dial_late(from: &Node, to: &mut Node) {
    // A younger connection would count as opened simultaneously.
    tokio::time::sleep(REPLACED).await;
    from.net.control.knock(to.address);
    assert_eq!(to.disconnected().await, from.net.node);
}

#[tokio::test]
async fn a_stream_outlasts_a_late_dial() {
    let (a, mut b) = (start(1, 1), start(2, 1));
    let (mut here, mut there) = pair(&a, &mut b).await;
    dial_late(&a, &mut b).await;
    let ended = timeout(2 * PROBE_TIME, there.read_u8()).await;
    assert!(ended.is_err(), "the stream has ended: {ended:?}");
    there.write_all(b"?").await.unwrap();
    there.flush().await.unwrap();
    assert_eq!(here.read_u8().await.unwrap(), b'?');
}

#[tokio::test]
async fn a_request_outlasts_a_late_dial() {
    let (a, mut b) = (start(1, 1), start(2, 1));
    let (control, node, address) = (a.net.control.clone(), b.net.node, b.address);
    let asked =
        tokio::spawn(async move { control.rpc(node, address, Bytes::new(), PATIENCE).await });
    let request = |event| match event {
        ControlEvent::RpcRequest { reply, .. } => Some(reply),
        _ => None,
    };
    let reply = b.wait(request).await;
    dial_late(&a, &mut b).await;
    reply.send("done".into()).unwrap();
    assert_eq!(asked.await.unwrap(), Ok("done".into()));
}

/// The bare connection stands for a killed daemon: it answers nothing. It never times out, since QUIC keeps it alive.
#[tokio::test]
async fn a_request_to_a_killed_peer_fails_once_the_peer_is_back() {
    let mut node = start(1, 1);
    let _killed = Bare::dial([2; 32], node.address)
        .await
        .prove(gatekeeper(2, 1))
        .await;
    let peer = node.connected().await;
    let (control, mut back) = (node.net.control.clone(), start(2, 1));
    let asked = control.rpc(peer, back.address, Bytes::new(), PATIENCE);
    let (answer, ()) = tokio::join!(asked, dial_late(&back, &mut node));
    assert_eq!(answer, Err(RpcError::Disconnected));
    node.send(&back, "again");
    assert_eq!(back.message().await.1, "again");
}

#[tokio::test]
async fn no_peer_has_more_streams_than_the_limit() {
    let (a, mut b) = (start(1, 1), start(2, 1));
    let mut held = Vec::new();
    let refused = loop {
        assert!(held.len() < 200, "no limit");
        let control = a.net.control.clone();
        match control.open_stream(b.net.node, b.address, PATIENCE).await {
            Ok(stream) => held.push(stream),
            Err(error) => break error,
        }
    };
    assert_eq!(refused, RpcError::Unavailable);
    drop(held);
    // A stream is available again once the peer has noticed.
    let freed = async {
        while let Err(error) = a
            .net
            .control
            .open_stream(b.net.node, b.address, PATIENCE)
            .await
        {
            assert_eq!(error, RpcError::Unavailable);
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, freed).await.unwrap();
    let (_here, _there) = pair(&a, &mut b).await;
}

#[tokio::test]
async fn a_stream_to_an_unknown_node_fails_with_a_reason() {
    let a = start(1, 1);
    let unused = NodeSeed([9; 32]).node();
    let nowhere = "127.0.0.1:1".parse().unwrap();
    let opened = a.net.control.open_stream(unused, nowhere, PATIENCE).await;
    assert!(
        matches!(opened, Err(RpcError::Unreachable(_))),
        "{opened:?}"
    );
}

/// The reader does not read, so the writer blocks and is then dropped. The reader notices when it writes.
async fn a_writer_that_goes_while_held_up_is_missed(listen: Listen) {
    let (a, mut b) = (start(1, 1), start_with(2, 1, listen));
    let (mut here, mut there) = pair(&a, &mut b).await;
    let chunk = vec![7; 16 * 1024];
    let held_up = Duration::from_millis(300);
    while let Ok(written) = timeout(held_up, here.write_all(&chunk)).await {
        written.unwrap();
    }
    drop(here);
    let noticed = async {
        while there.write_all(b"?").await.is_ok() && there.flush().await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, noticed)
        .await
        .expect("the other end never notices");
}

#[tokio::test]
async fn a_held_up_writer_that_goes_is_missed_over_quic() {
    a_writer_that_goes_while_held_up_is_missed(Listen::Both).await;
}

#[tokio::test]
async fn a_held_up_writer_that_goes_is_missed_over_tcp() {
    a_writer_that_goes_while_held_up_is_missed(Listen::TcpOnly).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn the_first_large_message_may_come_late() {
        let (a, mut b) = (start(1, 1), start(2, 1));
        a.send(&b, "small");
        b.message().await;
        let (mut here, mut there) = pair(&a, &mut b).await;
        // Longer than libp2p waits for a stream to name its protocol.
        tokio::time::sleep(Duration::from_secs(11)).await;
        a.send(&b, vec![7; 100_000]);
        assert_eq!(b.message().await.1.len(), 100_000);
        here.write_all(b"?").await.unwrap();
        here.flush().await.unwrap();
        assert_eq!(there.read_u8().await.unwrap(), b'?');
    }
}
