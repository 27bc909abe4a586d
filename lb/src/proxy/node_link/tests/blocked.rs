//! A stream that is not read leaves the other streams of its connection alone.

use std::io::IoSliceMut;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::*;

const PATIENCE: Duration = Duration::from_secs(60);

/// The sizes of a feed's messages. quinn merges the small ones, and keeps the large ones apart.
const SIZES: [usize; 3] = [850, 40, 40];

/// More messages than two windows hold, so that a larger buffer alone does not pass.
const MESSAGES: usize = 7_500;

/// The address of the other node in the tunnel.
const FAR: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// A tunnel with one other node.
#[derive(Debug)]
struct Pipe {
    socket: Arc<dyn AsyncUdpSocket>,
    peer: SocketAddr,
}

impl AsyncUdpSocket for Pipe {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(&Transmit {
            destination: self.peer,
            ..*transmit
        })
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(cx, buffers, meta))?;
        for one in &mut meta[..count] {
            one.addr = FAR;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }
}

impl Addresses for Pipe {
    fn of(&self, _node: NodeId) -> Option<SocketAddr> {
        Some(FAR)
    }

    fn found(&self, _node: NodeId) -> Pin<Box<dyn Future<Output = SocketAddr> + Send + '_>> {
        Box::pin(async { FAR })
    }
}

fn tunnelled(n: usize, socket: UdpSocket, peer: SocketAddr) -> Node {
    let socket = TokioRuntime.wrap_udp_socket(socket).unwrap();
    let pipe = Arc::new(Pipe { socket, peer });
    let tunnel = TunnelConfig {
        socket: pipe.clone(),
        addresses: pipe,
        mtu: 1_200,
        keep_alive: PATIENCE,
        idle: 2 * PATIENCE,
    };
    node_in(n, room(), Some(tunnel))
}

/// A connection from the first node to the replica, as a stream and as the replica's socket.
struct Call {
    link: Arc<Link>,
    wire: Wire,
    server: TcpStream,
}

impl Call {
    async fn open(from: &Node, replica: &TcpListener) -> Self {
        let at = replica.local_addr().unwrap();
        let client = SocketAddr::from(([192, 0, 2, 1], 9));
        let opened = from
            .node_link
            .open(&target(at), &port(), client, client)
            .await;
        let (link, wire) = opened.unwrap();
        let (server, _) = replica.accept().await.unwrap();
        server.set_nodelay(true).unwrap();
        Self { link, wire, server }
    }

    async fn expect(&mut self, expected: &[u8]) {
        let Wire::NodeLink(_, recv) = &mut self.wire else {
            panic!("{:?} is no stream", self.wire);
        };
        let mut got = vec![0; expected.len()];
        let read = timeout(PATIENCE, recv.read_exact(&mut got)).await;
        read.expect("the stream stands still").unwrap();
        assert!(got == expected, "other bytes arrived");
    }

    async fn ping(&mut self) {
        self.server.write_all(b"p").await.unwrap();
        self.expect(b"p").await;
    }
}

/// Returns the link that carried the calls.
async fn an_unread_feed_waits_alone(a: &Node, b: &Node) -> Arc<Link> {
    let (replica, at) = listen().await;
    join(&[a, b], 1, at, |_| {});
    let mut feed = Call::open(a, &replica).await;
    let mut other = Call::open(a, &replica).await;
    let mut sent = Vec::new();
    for (number, size) in SIZES.into_iter().cycle().take(MESSAGES).enumerate() {
        let message = vec![number as u8; size];
        feed.server.writable().await.unwrap();
        let Ok(count) = feed.server.try_write(&message) else {
            break;
        };
        sent.extend_from_slice(&message[..count]);
        // The round trip also puts each message into a packet of its own.
        other.ping().await;
        if count < size {
            break;
        }
    }
    feed.expect(&sent).await;
    feed.ping().await;
    assert!(Arc::ptr_eq(&feed.link, &other.link));
    feed.link
}

#[tokio::test]
async fn an_unread_feed_waits_alone_on_a_plain_link() {
    let link = an_unread_feed_waits_alone(&node(0), &node(1)).await;
    assert!(!link.is_tunnelled());
}

#[tokio::test]
async fn an_unread_feed_waits_alone_in_the_tunnel() {
    let here = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let there = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let back = here.local_addr().unwrap();
    let a = tunnelled(0, here, there.local_addr().unwrap());
    let b = tunnelled(1, there, back);
    let link = an_unread_feed_waits_alone(&a, &b).await;
    assert!(link.is_tunnelled());
}
