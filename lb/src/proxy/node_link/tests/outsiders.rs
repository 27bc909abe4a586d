//! Clients that start a handshake and never finish it.

use std::collections::BTreeSet;

use super::*;

/// Exceeds the limit of concurrent handshakes.
const FORGED: usize = 300;

/// The destination connection id of a handshake packet (RFC 8999, 5.1). Other packets have short headers.
fn destination(packet: &[u8]) -> Option<Vec<u8>> {
    let is_long = packet[0] & 0x80 != 0;
    is_long.then(|| packet[6..][..packet[5].into()].to_vec())
}

// docs/operate/security.md: resource exhaustion
#[tokio::test]
async fn unfinished_handshakes_keep_no_member_out() {
    let (a, b, outsider) = (node(0), node(1), node(2));
    let (_replica, at) = listen().await;
    join(&[&a, &b], 1, at, |_| {});
    // The unknown peer's packets reach the node, but no answers come back.
    let front = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let front = front.unwrap();
    let back = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let back = back.unwrap();
    back.connect(b.address).await.unwrap();
    let members = [(1, front.local_addr().unwrap()), (2, outsider.address)];
    outsider
        .routes
        .send_replace(Arc::new(table(&members, 1, at)));
    let (mut begun, mut answered) = (JoinSet::new(), BTreeSet::new());
    let (mut there, mut here) = ([0; 2_048], [0; 2_048]);
    while answered.len() < FORGED {
        if begun.len() == answered.len() {
            let node_link = Arc::clone(&outsider.node_link);
            begun.spawn(async move { node_link.connect(id(1)).await });
        }
        tokio::select! {
            sent = front.recv(&mut there) => {
                back.send(&there[..sent.unwrap()]).await.unwrap();
            }
            answer = back.recv(&mut here) => {
                answered.extend(destination(&here[..answer.unwrap()]));
            }
        }
    }
    let opened = a.node_link.connect(id(1)).await;
    assert!(opened.is_ok(), "{opened:?}");
}
