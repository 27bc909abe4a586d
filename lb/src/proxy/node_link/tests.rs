//! Two nodes on loopback, each with its own node link.

mod blocked;
mod holds;
mod outsiders;

use std::net::Ipv4Addr;

use dunlin_model::route::{Backend, NodeRoute, ServiceRoute};
use dunlin_model::{Endpoint, PortSpec, ProxyProtocol, ServiceKey, Slot};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::transport::MAX_MTU;
use super::*;
use crate::proxy::{Limits, Proxy};
use crate::publish::room;

/// Ed25519 keys need a crate of their own; these pairs of seed and public key are from RFC 8032
/// (7.1, tests 1 to 3).
const KEYS: [(&str, &str); 3] = [
    (
        "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
    ),
    (
        "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb",
        "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
    ),
    (
        "c5aa8df43f9f837bedb7442f31dcb7b166d38535076f094b85ce3a2e0b4458f7",
        "fc51cd8e6218a1a38da47ed00230f0580816ed13ba3303ac5deb911548908025",
    ),
];

fn bytes(hex: &str) -> [u8; 32] {
    let digits = |i: usize| u8::from_str_radix(&hex[i * 2..i * 2 + 2], 16).unwrap();
    std::array::from_fn(digits)
}

fn id(n: usize) -> NodeId {
    NodeId::from_bytes(bytes(KEYS[n].1))
}

struct Node {
    node_link: Arc<NodeLink>,
    routes: watch::Sender<Arc<RouteTable>>,
    address: SocketAddr,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

fn node(n: usize) -> Node {
    node_with(n, room())
}

fn node_with(n: usize, places: Arc<Semaphore>) -> Node {
    node_in(n, places, None)
}

fn node_in(n: usize, places: Arc<Semaphore>, tunnel: Option<TunnelConfig>) -> Node {
    let (routes, watched) = watch::channel(Arc::new(RouteTable::default()));
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = socket.local_addr().unwrap();
    let config = NodeLinkConfig {
        tunnel,
        node: id(n),
        seed: bytes(KEYS[n].0),
        socket,
    };
    let (node_link, task) = NodeLink::new(config, watched, places).unwrap();
    let stop = CancellationToken::new();
    let task = tokio::spawn(task.run(stop.clone(), Duration::from_secs(2)));
    Node {
        node_link,
        routes,
        address,
        stop,
        task,
    }
}

fn service() -> ServiceKey {
    "web".parse().unwrap()
}

/// A table in which these nodes are members, and a replica on node `at` answers at `replica`.
fn table(members: &[(usize, SocketAddr)], at: usize, replica: SocketAddr) -> RouteTable {
    let backend = Backend {
        slot: Slot::Replica(0),
        node: id(at),
        epoch: 7,
        endpoints: [Protocol::Tcp, Protocol::Udp]
            .map(|protocol| Endpoint {
                target: 80,
                protocol,
                address: replica,
                more: 0,
            })
            .to_vec(),
    };
    let route = ServiceRoute {
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        backends: vec![backend],
        ..ServiceRoute::default()
    };
    let mut table = RouteTable::default();
    table.services.insert(service(), route);
    for (n, address) in members {
        let mut address = *address;
        address.set_port(address.port() - PORT_OFFSET);
        let route = NodeRoute {
            address: Some(address),
            ..NodeRoute::default()
        };
        table.nodes.insert(id(*n), route);
    }
    table
}

fn join(nodes: &[&Node], at: usize, replica: SocketAddr, edit: impl Fn(&mut RouteTable)) {
    let members: Vec<_> = nodes.iter().map(|n| n.address).enumerate().collect();
    let mut table = table(&members, at, replica);
    edit(&mut table);
    for node in nodes {
        node.routes.send_replace(Arc::new(table.clone()));
    }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn proxy(n: usize, node: &Node) -> SocketAddr {
    let (listener, address) = listen().await;
    let limits = Limits {
        patience: Duration::from_secs(30),
        connect: Duration::from_secs(10),
        ..Limits::default()
    };
    let proxy = Proxy::new(service(), 80).limits(limits);
    let proxy = proxy.node_link(id(n), Arc::clone(&node.node_link));
    let watched = node.routes.subscribe();
    tokio::spawn(proxy.run(listener, watched, node.stop.clone()));
    address
}

// docs/operate/security.md: plaintext overlay
#[tokio::test]
async fn connections_reach_replicas_of_other_nodes_and_end_as_they_ended() {
    let (a, b) = (node(0), node(1));
    let (replica, at) = listen().await;
    join(&[&a, &b], 1, at, |_| {});
    let proxy = proxy(0, &a).await;
    let text: Vec<u8> = (0..3_000_000_u32).map(|n| n as u8).collect();
    let expected = text.clone();
    let served = tokio::spawn(async move {
        let (mut server, _) = replica.accept().await.unwrap();
        let mut all = Vec::new();
        server.read_to_end(&mut all).await.unwrap();
        server.write_all(&all).await.unwrap();
        drop(server);
        // A second one is reset after a byte.
        let (mut server, _) = replica.accept().await.unwrap();
        server.write_u8(9).await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 8);
        server.set_zero_linger().unwrap();
    });
    let client = TcpStream::connect(proxy).await.unwrap();
    let (mut read, mut write) = client.into_split();
    let sending = tokio::spawn(async move {
        write.write_all(&text).await.unwrap();
        write.shutdown().await.unwrap();
    });
    let mut back = Vec::new();
    read.read_to_end(&mut back).await.unwrap();
    sending.await.unwrap();
    assert!(back == expected);

    let mut client = TcpStream::connect(proxy).await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), 9);
    client.write_u8(8).await.unwrap();
    let error = client.read_u8().await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    served.await.unwrap();
}

#[test]
fn the_kernel_takes_a_full_batch_of_the_largest_packets() {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let batch = vec![0; 10 * usize::from(MAX_MTU)];
    let sent = socket.send_to(&batch, socket.local_addr().unwrap());
    assert_eq!(sent.unwrap(), batch.len());
}

/// A full server sends an error and closes, before or after it has received the client's data.
#[tokio::test]
async fn the_last_words_of_a_server_reach_its_client() {
    let (a, b) = (node(0), node(1));
    let (replica, at) = listen().await;
    join(&[&a, &b], 1, at, |_| {});
    let proxy = proxy(0, &a).await;
    tokio::spawn(async move {
        for is_first_of_two in [true, false].into_iter().cycle() {
            let (mut server, _) = replica.accept().await.unwrap();
            if is_first_of_two {
                server.peek(&mut [0]).await.unwrap();
            }
            server.write_all(b"421 full").await.unwrap();
        }
    });
    for _each in 0..200 {
        let mut client = TcpStream::connect(proxy).await.unwrap();
        client.write_all(b"EHLO a.lan").await.unwrap();
        let mut said = [0; 8];
        client.read_exact(&mut said).await.unwrap();
        assert_eq!(&said, b"421 full");
    }
}

#[tokio::test]
async fn replicas_get_the_client_where_their_service_says_so() {
    let (a, b) = (node(0), node(1));
    let (replica, at) = listen().await;
    join(&[&a, &b], 1, at, |table| {
        let route = table.services.get_mut(&service()).unwrap();
        route.traffic.proxy_protocol = Some(ProxyProtocol::V1);
    });
    let proxy = proxy(0, &a).await;
    let client = TcpStream::connect(proxy).await.unwrap();
    let from = client.local_addr().unwrap();
    let (mut server, _) = replica.accept().await.unwrap();
    let expected = format!(
        "PROXY TCP4 127.0.0.1 127.0.0.1 {} {}\r\n",
        from.port(),
        proxy.port()
    );
    let mut line = vec![0; expected.len()];
    server.read_exact(&mut line).await.unwrap();
    assert_eq!(String::from_utf8(line).unwrap(), expected);
}

fn port() -> PortKey {
    PortKey {
        service: service(),
        target: 80,
        protocol: Protocol::Tcp,
    }
}

fn target(at: SocketAddr) -> Target {
    Target {
        slot: Slot::Replica(0),
        node: id(1),
        epoch: 7,
        address: at,
    }
}

// docs/operate/security.md: request forgery, open relays
#[tokio::test]
async fn a_node_opens_nothing_but_its_own_ready_replicas() {
    let (a, b) = (node(0), node(1));
    let (replica, at) = listen().await;
    join(&[&a, &b], 1, at, |_| {});
    let client = SocketAddr::from(([192, 0, 2, 1], 9));
    let ask = async |target: &Target, port: &PortKey| {
        a.node_link.open(target, port, client, client).await
    };
    let slot = SlotId {
        service: service(),
        slot: Slot::Replica(0),
    };
    assert!(!b.node_link.is_used(&slot));
    let open = ask(&target(at), &port()).await.unwrap();
    assert!(b.node_link.is_used(&slot));
    drop((replica.accept().await.unwrap(), open));
    while b.node_link.is_used(&slot) {
        tokio::task::yield_now().await;
    }
    let mut other_port = port();
    other_port.target = 22;
    let mut earlier = target(at);
    earlier.epoch = 6;
    let mut other_slot = target(at);
    other_slot.slot = Slot::Replica(1);
    for (target, port) in [
        (target(at), other_port),
        (earlier, port()),
        (other_slot, port()),
    ] {
        let refused = ask(&target, &port).await;
        assert!(
            matches!(refused, Err(NodeLinkError::Answer(Answer::Gone))),
            "{refused:?}"
        );
    }
    // The second node must not connect to another node's replica.
    join(&[&a, &b], 0, at, |_| {});
    let refused = ask(&target(at), &port()).await;
    assert!(
        matches!(refused, Err(NodeLinkError::Answer(Answer::Gone))),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_peer_that_opens_streams_without_an_end_leaves_places_to_others() {
    let b = node_with(1, Arc::new(Semaphore::new(8)));
    let (a, c) = (node(0), node(2));
    let (_replica, at) = listen().await;
    join(&[&a, &b, &c], 1, at, |_| {});
    let client = SocketAddr::from(([192, 0, 2, 1], 9));
    let mut open = Vec::new();
    let refused = loop {
        match a.node_link.open(&target(at), &port(), client, client).await {
            Ok(stream) => open.push(stream),
            Err(error) => break error,
        }
    };
    assert!(
        matches!(refused, NodeLinkError::Answer(Answer::Busy)),
        "{refused:?}"
    );
    assert_eq!(open.len(), 6);
    let other = c.node_link.open(&target(at), &port(), client, client).await;
    assert!(other.is_ok(), "{other:?}");
}

// docs/operate/security.md: outsiders among peers
#[tokio::test]
async fn outsiders_and_impostors_are_refused_and_previous_members_cut_off() {
    let (a, b, c) = (node(0), node(1), node(2));
    let (_replica, at) = listen().await;
    let client = SocketAddr::from(([192, 0, 2, 1], 9));
    join(&[&a, &b], 1, at, |_| {});
    // The third node knows the other two, but they do not know it.
    let all = [(0, a.address), (1, b.address), (2, c.address)];
    c.routes.send_replace(Arc::new(table(&all, 1, at)));
    let refused = c.node_link.open(&target(at), &port(), client, client).await;
    assert!(refused.is_err());
    // The third node answers at the second's address, but cannot prove the second's key.
    let imposed = [(0, a.address), (1, c.address)];
    a.routes.send_replace(Arc::new(table(&imposed, 1, at)));
    let refused = a.node_link.open(&target(at), &port(), client, client).await;
    assert!(
        matches!(
            refused,
            Err(NodeLinkError::Link(_) | NodeLinkError::Connect(_))
        ),
        "{refused:?}"
    );
    // A removed member loses its connection.
    let (d, e) = (node(0), node(1));
    join(&[&d, &e], 1, at, |_| {});
    let (link, mut wire) = d
        .node_link
        .open(&target(at), &port(), client, client)
        .await
        .unwrap();
    e.routes
        .send_replace(Arc::new(table(&[(1, e.address)], 1, at)));
    link.connection.closed().await;
    let Wire::NodeLink(_, recv) = &mut wire else {
        panic!("{wire:?} is no stream");
    };
    assert!(recv.read_u8().await.is_err());
}

#[tokio::test]
async fn a_previous_member_loses_every_connection_that_it_opened() {
    let (a, b) = (node(0), node(1));
    let (_replica, at) = listen().await;
    join(&[&a, &b], 1, at, |_| {});
    let mut opened = Vec::new();
    for _ in 0..2 {
        let connection = a.node_link.connect(id(1)).await.unwrap();
        // An invalid request: the peer accepts the stream and drops it.
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        send.write_all(&[0, 0]).await.unwrap();
        let _dropped = recv.read_to_end(1).await;
        opened.push(connection);
    }
    b.routes
        .send_replace(Arc::new(table(&[(1, b.address)], 1, at)));
    for connection in opened {
        let reason = connection.closed().await.to_string();
        assert!(reason.contains("no member"), "{reason}");
    }
}

#[tokio::test]
async fn one_connection_serves_both_directions_also_when_both_open_one() {
    let (a, b) = (node(0), node(1));
    let (_replica, at) = listen().await;
    join(&[&a, &b], 1, at, |table| {
        let route = table.services.get_mut(&service()).unwrap();
        let mut mine = route.backends[0].clone();
        (mine.node, mine.slot) = (id(0), Slot::Replica(1));
        route.backends.push(mine);
    });
    let client = SocketAddr::from(([192, 0, 2, 1], 9));
    let mut to_a = target(at);
    (to_a.node, to_a.slot) = (id(0), Slot::Replica(1));
    for _ in 0..20 {
        let (there, port) = (target(at), port());
        let (one, two) = tokio::join!(
            a.node_link.open(&there, &port, client, client),
            b.node_link.open(&to_a, &port, client, client)
        );
        assert!(one.is_ok() && two.is_ok());
    }
    let live = |node_link: &NodeLink, n: usize| {
        node_link.lock()[&id(n)]
            .live()
            .map(|l| l.connection.stable_id())
    };
    // Both have settled on the connection that the smaller one opened.
    let smaller_dialed = |node_link: &NodeLink, n: usize| {
        let peers = node_link.lock();
        let link = peers[&id(n)].live().unwrap();
        link.dialed == (node_link.node < link.node)
    };
    assert!(live(&a.node_link, 1).is_some() && live(&b.node_link, 0).is_some());
    assert!(smaller_dialed(&a.node_link, 1) == smaller_dialed(&b.node_link, 0));
}

#[tokio::test]
async fn stopping_lets_streams_end_and_frees_the_port() {
    let (a, b) = (node(0), node(1));
    let (replica, at) = listen().await;
    join(&[&a, &b], 1, at, |_| {});
    let client = SocketAddr::from(([192, 0, 2, 1], 9));
    let (_link, wire) = a
        .node_link
        .open(&target(at), &port(), client, client)
        .await
        .unwrap();
    let Wire::NodeLink(mut send, mut recv) = wire else {
        panic!("{wire:?} is no stream");
    };
    let (mut server, _) = replica.accept().await.unwrap();
    b.stop.cancel();
    send.write_all(b"last words").await.unwrap();
    send.finish().unwrap();
    let mut heard = Vec::new();
    server.read_to_end(&mut heard).await.unwrap();
    assert_eq!(heard, b"last words");
    server.write_all(b"heard").await.unwrap();
    drop(server);
    let mut answer = Vec::new();
    recv.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer, b"heard");
    b.task.await.unwrap();
    drop(b.node_link);
    while UdpSocket::bind(b.address).is_err() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn datagrams_of_all_sizes_arrive_both_ways() {
    let (a, b) = (node(0), node(1));
    let echo = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let at = echo.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut buffer = vec![0; 65_535];
        while let Ok((count, from)) = echo.recv_from(&mut buffer).await {
            echo.send_to(&buffer[..count], from).await.unwrap();
        }
    });
    join(&[&a, &b], 1, at, |_| {});
    let mut port = port();
    port.protocol = Protocol::Udp;
    let client = SocketAddr::from(([192, 0, 2, 1], 9));
    let (link, wire) = a
        .node_link
        .open(&target(at), &port, client, client)
        .await
        .unwrap();
    let Wire::NodeLink(send, recv) = wire else {
        panic!("{wire:?} is no stream");
    };
    let (mut sink, mut inbox, mut stream) = far(link, send, recv);
    for size in [0, 1, 500, 1_000, 5_000, 40_000] {
        let sent = vec![3; size];
        // Any datagram may be lost, so it is resent until one comes back.
        loop {
            sink.send(&sent).await.unwrap();
            let came = async {
                tokio::select! {
                    small = inbox.datagrams.recv() => small,
                    large = stream.next() => large.unwrap(),
                }
            };
            match timeout(Duration::from_secs(2), came).await {
                Ok(Some(back)) if back.len() == size => break,
                Ok(Some(_)) | Err(_) => {}
                Ok(None) => panic!("the session has ended"),
            }
        }
    }
    task.abort();
}

/// Carries packets between one client and a node, as long as it is not aborted.
fn carry(front: &Arc<tokio::net::UdpSocket>, to: SocketAddr) -> JoinHandle<()> {
    let front = Arc::clone(front);
    tokio::spawn(async move {
        let back = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
        let back = back.await.unwrap();
        back.connect(to).await.unwrap();
        let (mut there, mut here) = (vec![0; 65_535], vec![0; 65_535]);
        let mut client = None;
        loop {
            // A packet that cannot be delivered is dropped.
            tokio::select! {
                Ok((length, from)) = front.recv_from(&mut there) => {
                    client = Some(from);
                    let _lost = back.send(&there[..length]).await;
                }
                Ok(length) = back.recv(&mut here) => {
                    if let Some(client) = client {
                        let _lost = front.send_to(&here[..length], client).await;
                    }
                }
            }
        }
    })
}

#[tokio::test]
async fn a_node_that_was_killed_and_is_back_reports_that_it_knows_nothing() {
    let (a, dead) = (node(0), node(1));
    let (_replica, at) = listen().await;
    let front = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let front = Arc::new(front.unwrap());
    let members = [(0, a.address), (1, front.local_addr().unwrap())];
    let table = Arc::new(table(&members, 1, at));
    a.routes.send_replace(Arc::clone(&table));
    dead.routes.send_replace(Arc::clone(&table));
    let carried = carry(&front, dead.address);
    let client = SocketAddr::from(([192, 0, 2, 1], 9));
    let asked = (target(at), port());
    let (link, _wire) = a
        .node_link
        .open(&asked.0, &asked.1, client, client)
        .await
        .unwrap();
    // From here on no packet of the first process arrives, not even its close.
    carried.abort();
    let _aborted = carried.await;
    let back = node(1);
    back.routes.send_replace(table);
    let _carried = carry(&front, back.address);
    let first = a.node_link.open(&asked.0, &asked.1, client, client).await;
    assert!(
        matches!(first, Err(NodeLinkError::Link(_) | NodeLinkError::Stream)),
        "{first:?}"
    );
    let reason = link.connection.closed().await;
    assert!(matches!(reason, ConnectionError::Reset), "{reason:?}");
    let again = a.node_link.open(&asked.0, &asked.1, client, client).await;
    assert!(again.is_ok(), "{again:?}");
}
