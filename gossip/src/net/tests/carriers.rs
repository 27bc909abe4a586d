//! Carriers, with pipes in place of TLS connections.

use std::net::IpAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::*;

fn connect(node: &Node, host: [u8; 4]) -> DuplexStream {
    let (client, server) = tokio::io::duplex(1 << 16);
    node.net.tunnel.accept(Box::new(server), IpAddr::from(host));
    client
}

/// Reads from the connection until the node closes it, and returns the bytes.
async fn closed(mut client: DuplexStream) -> Vec<u8> {
    let mut answer = Vec::new();
    let read = timeout(PATIENCE, client.read_to_end(&mut answer)).await;
    read.expect("a close in time").unwrap();
    answer
}

// docs/operate/security.md: relays that read or serve strangers
#[tokio::test]
async fn a_stranger_gets_no_answer_and_a_packet_that_is_too_long_ends_its_carrier() {
    let node = start(1, 1);
    let mut client = connect(&node, [192, 0, 2, 1]);
    for first in 0..8 {
        for length in [1_u16, 26, 200, 1_500] {
            client.write_u16(length).await.unwrap();
            let packet = [vec![first], vec![0x10; usize::from(length) - 1]].concat();
            client.write_all(&packet).await.unwrap();
        }
    }
    client.write_u16(1_501).await.unwrap();
    // QUIC may answer an unknown connection with a reset, which is smaller than the packet.
    assert!(closed(client).await.len() < 200);
    assert_eq!(node.net.counters.read().bytes_relayed, 0);
}

// docs/operate/security.md: resource exhaustion
#[tokio::test]
async fn one_address_cannot_take_all_places_for_strangers() {
    let node = start(1, 1);
    let _held: Vec<DuplexStream> = (0..8).map(|_| connect(&node, [192, 0, 2, 1])).collect();
    let _other = connect(&node, [192, 0, 2, 2]);
    closed(connect(&node, [192, 0, 2, 1])).await;
    assert_eq!(node.net.counters.read().connections_failed, 1);
    assert_eq!(node.net.tunnel.host(9), Some(IpAddr::from([192, 0, 2, 2])));
}
