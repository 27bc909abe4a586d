//! From a packet to its datagrams, and on to the frames of a device, for which a socket stands in.

use std::net::Ipv4Addr;
use std::os::unix::net::UnixDatagram;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::frame::{Frame, HEAD};
use super::*;

const PEER: NodeId = NodeId::from_bytes([1; 32]);
const THIRD: NodeId = NodeId::from_bytes([2; 32]);
const TCP: u8 = 6;
const UDP: u8 = 17;

fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(172, 26, 0, number)
}

fn segment(name: &str) -> SegmentId {
    SegmentId::of(&Segment {
        name: name.to_owned(),
        subnet: "172.26.0.0/22".parse().unwrap(),
    })
}

fn packet(protocol: u8, from: u8, to: u8, payload: usize) -> Vec<u8> {
    let mut packet = vec![0x45, 0];
    packet.extend((40 + payload as u16).to_be_bytes());
    packet.extend([
        0, 1, 0x40, 0, 64, protocol, 0, 0, 172, 26, 0, from, 172, 26, 0, to,
    ]);
    // The sequence number is about to wrap, and the flags are ACK, PSH and FIN.
    packet.extend([
        0, 80, 0, 81, 255, 255, 255, 0, 0, 0, 0, 1, 0x50, 0x19, 1, 0, 0, 0, 0, 0,
    ]);
    packet.extend((0..payload).map(|n| (n % 251) as u8));
    packet
}

fn datagrams(network: &str, packet: &[u8]) -> Vec<Bytes> {
    let mut all = Vec::new();
    Outgoing {
        segment: segment(network),
        packet,
        segment_size: Some(1_460),
    }
    .encode(1_048, 7, |datagram| all.push(datagram));
    assert!(
        all.iter()
            .all(|datagram| is_packet(datagram) && datagram.len() <= 1_048)
    );
    all
}

/// The frames that reach the bridge of `p/net`, where this host has the address 20, the sender 21 and another node 22.
fn deliver(datagrams: impl IntoIterator<Item = Bytes>) -> Vec<Vec<u8>> {
    let (device, bridge) = UnixDatagram::pair().unwrap();
    bridge.set_nonblocking(true).unwrap();
    let addresses = Addresses {
        local: [(address(20), None)].into(),
        remote: [(address(21), PEER), (address(22), THIRD)].into(),
    };
    let ports = Ports::default();
    lock(&ports.0).insert(
        segment("p/net"),
        Arc::new(Port::new(device.into(), watch::channel(addresses).1).unwrap()),
    );
    let mut receiver = Receiver::new(PEER, ports);
    datagrams
        .into_iter()
        .for_each(|datagram| receiver.take(datagram));
    receiver.flush();
    let mut buffer = vec![0; 70_000];
    std::iter::from_fn(|| {
        bridge
            .recv(&mut buffer)
            .ok()
            .map(|count| buffer[..count].to_vec())
    })
    .collect()
}

// docs/operate/security.md: forged packets
#[tokio::test]
async fn a_packet_with_a_source_that_its_node_does_not_claim_is_dropped() {
    for protocol in [TCP, UDP] {
        let passes = |network, from, to| {
            deliver(datagrams(network, &packet(protocol, from, to, 3_000))).len()
        };
        assert_eq!(passes("p/net", 21, 20), 1);
        for (from, to) in [
            (22, 20),
            (23, 20),
            (20, 20),
            (1, 20),
            (21, 22),
            (21, 1),
            (21, 255),
        ] {
            assert_eq!(passes("p/net", from, to), 0, "{from} to {to}");
        }
        assert_eq!(passes("p/other", 21, 20), 0);
    }
}

#[tokio::test]
async fn packets_of_all_sizes_arrive_whole() {
    for size in [0, 1, 999, 1_000, 1_001, 1_460, 9_000, 63_000] {
        let sent = packet(UDP, 21, 20, size);
        assert!(deliver(datagrams("p/net", &sent))[0][HEAD..] == sent);
        let sent = packet(TCP, 21, 20, size);
        let mut frames = deliver(datagrams("p/net", &sent));
        let Some(Frame::Ip {
            packet,
            segment_size,
        }) = Frame::read(&mut frames[0])
        else {
            panic!("no packet");
        };
        assert_eq!(segment_size, (size > 1_000).then_some(1_000));
        assert_eq!(ip::sum(&packet[..20], 0), u16::MAX);
        assert!(
            packet[..10] == sent[..10]
                && packet[12..36] == sent[12..36]
                && packet[38..] == sent[38..]
        );
    }
}

#[tokio::test]
async fn a_lost_datagram_costs_tcp_only_its_own_bytes() {
    let without_second = |protocol| {
        let mut all = datagrams("p/net", &packet(protocol, 21, 20, 5_000));
        all.remove(1);
        deliver(all)
    };
    assert!(without_second(UDP).is_empty());
    let frames = without_second(TCP);
    let parts = frames
        .iter()
        .map(|frame| (frame.len() - HEAD - 40, frame[HEAD + 33]));
    assert_eq!(Vec::from_iter(parts), [(1_000, 0x10), (3_000, 0x19)]);
}

#[tokio::test]
async fn damaged_datagrams_and_frames_neither_panic_nor_forge() {
    let edits = prop::collection::vec((0..3_usize, 0..64_usize, any::<u8>(), any::<bool>()), 1..5);
    let mut runner = TestRunner::new_with_rng(
        ProptestConfig::with_cases(500),
        TestRng::deterministic_rng(RngAlgorithm::ChaCha),
    );
    runner
        .run(
            &(prop::sample::select(&[TCP, UDP][..]), edits),
            |(protocol, edits)| {
                let mut all: Vec<Vec<u8>> = datagrams("p/net", &packet(protocol, 21, 20, 2_500))
                    .into_iter()
                    .map(Vec::from)
                    .collect();
                let mut own = [
                    &frame::head([0; 6], address(20))[..],
                    &packet(protocol, 20, 21, 2_500),
                ]
                .concat();
                for (index, at, value, cuts) in edits {
                    own[at] = value;
                    match all[index].get_mut(at) {
                        Some(byte) if !cuts => *byte = value,
                        _ => all[index].truncate(at),
                    }
                }
                if let Some(Frame::Ip { packet, .. }) = Frame::read(&mut own) {
                    datagrams("p/net", packet);
                }
                for frame in deliver(all.into_iter().map(Bytes::from)) {
                    prop_assert_eq!(ip::ends(&frame[HEAD..]), Some((address(21), address(20))));
                }
                Ok(())
            },
        )
        .unwrap();
}
