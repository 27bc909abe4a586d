//! The membership socket.

use super::*;

// docs/operate/security.md: outsiders among peers
#[tokio::test]
async fn datagrams_arrive_and_outsiders_datagrams_do_not() {
    let (a, mut b, outsider) = (start(1, 1), start(2, 1), start(3, 9));
    outsider.net.datagrams.send(b.address, "intruder".into());
    UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .send_to(b"not even sealed", b.address)
        .unwrap();
    let refused = Instant::now();
    while b.net.counters.read().datagrams_refused < 2 {
        assert!(refused.elapsed() < PATIENCE);
        tokio::task::yield_now().await;
    }
    a.net.datagrams.send(b.address, "hello".into());
    let received = timeout(PATIENCE, b.net.received.recv()).await.unwrap();
    let received = received.map(|datagram| (datagram.from, datagram.sender, datagram.bytes));
    assert_eq!(received, Some((a.address, a.net.node, "hello".into())));
}

/// One socket for all addresses of the host, as a daemon has by default.
#[tokio::test]
async fn a_node_on_all_addresses_is_reached_at_each_and_reaches_each() {
    let everywhere = || UdpSocket::bind("[::]:0").ok();
    let mut all = None;
    for _ in 0..50 {
        let Some(socket) = everywhere() else {
            eprintln!("skipped: this host has no IPv6");
            return;
        };
        let port = socket.local_addr().unwrap().port();
        if let Ok(net) = Net::start(config(1, gatekeeper(1, 1), socket)) {
            all = Some((net, port));
            break;
        }
    }
    let (mut all, port) = all.expect("two free ports in a row");
    let mut other = start(2, 1);
    let v4: SocketAddr = ([127, 0, 0, 1], port).into();
    other.net.datagrams.send(v4, "there".into());
    let received = timeout(PATIENCE, all.received.recv()).await.unwrap();
    assert_eq!(received.unwrap().from, other.address);
    all.datagrams.send(other.address, "back".into());
    let received = timeout(PATIENCE, other.net.received.recv()).await.unwrap();
    assert_eq!(received.unwrap().from, v4);
    assert!(other.net.control.probe(all.node, v4).await);
    let v6 = SocketAddr::new(std::net::Ipv6Addr::LOCALHOST.into(), port);
    assert!(other.net.control.probe(all.node, v6).await);
    all.control.renew();
    assert_eq!(other.disconnected().await, all.node);
    assert!(other.net.control.probe(all.node, v4).await);
}

#[tokio::test]
async fn a_closed_port_does_not_stop_the_membership_socket() {
    let (a, mut b) = (start(1, 1), start(2, 1));
    let closed = {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.local_addr().unwrap()
    };
    for _ in 0..20 {
        a.net.datagrams.send(closed, "nobody".into());
        a.net.datagrams.send(b.address, "hello".into());
    }
    for _ in 0..20 {
        let received = timeout(PATIENCE, b.net.received.recv()).await.unwrap();
        assert_eq!(received.unwrap().bytes, "hello");
    }
}

#[tokio::test]
async fn too_long_a_datagram_is_counted_and_not_sent() {
    let (a, b) = (start(1, 1), start(2, 1));
    let long = vec![0; seal::MAX_PLAIN + 1];
    a.net.datagrams.send(b.address, long.into());
    let started = Instant::now();
    while a.net.counters.read().datagrams_unsent == 0 {
        assert!(started.elapsed() < PATIENCE);
        tokio::task::yield_now().await;
    }
    assert_eq!(a.net.counters.read().datagrams_sent, 0);
}
