//! Makes the packet filter fail closed.
//!
//! `nft flush ruleset` removes every table, also while no daemon runs. So Dunlin's tables mark the packets that they
//! pass, and an interlock, which is a filter of `tc`, drops those without the mark. A flush does not touch it.

use std::net::IpAddr;

use dunlin_state::model::Cidr;

/// The bit of the packet mark that the tables of rules set.
pub(super) const RULES_MARK: u32 = 0x1000_0000;
/// The bit that the table of the direct path sets. It stays on the packet inside the tunnel.
pub(super) const DIRECT_MARK: u32 = 0x2000_0000;

const FILTER: &str = "pref 1 handle 0xd093 protocol all bpf";

// Classic BPF: operations, and the offsets of a packet's fields.
const LOAD: u16 = 0x20;
const LOAD_HALF: u16 = 0x28;
const AND: u16 = 0x54;
const IF_EQUAL: u16 = 0x15;
const IF_ANY_BIT: u16 = 0x45;
const RETURN: u16 = 0x06;
const PROTOCOL: u32 = 0xffff_f000;
const PACKET_TYPE: u32 = 0xffff_f004;
const MARK: u32 = 0xffff_f014;
const DESTINATION_MAC: u32 = 0xffe0_0000;
const IPV4_DESTINATION: u32 = 0xfff0_0010;

/// Goes on to the next filter, which may limit the bandwidth.
const CONTINUE: u32 = u32::MAX;
const DROP: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Interlock {
    /// A packet needs one of these bits in its mark.
    pub(super) marks: u32,
    /// Checks only IPv4 packets to this range.
    pub(super) only: Option<Cidr>,
}

impl Interlock {
    pub(super) const OF_TUNNEL: Self = Self {
        marks: DIRECT_MARK,
        only: None,
    };

    /// The lines for `tc`. `hook` is `ingress` or `egress`.
    pub(super) fn add(self, device: &str, hook: &str) -> [String; 2] {
        let mut program = Vec::new();
        if let Some(range) = self.only
            && let IpAddr::V4(first) = range.address()
            && let IpAddr::V4(mask) = range.mask()
        {
            program.extend([
                (LOAD, 0, 0, PROTOCOL),
                (IF_EQUAL, 0, 5, 0x0800),
                (LOAD, 0, 0, IPV4_DESTINATION),
                (AND, 0, 0, mask.to_bits()),
                (IF_EQUAL, 0, 2, first.to_bits()),
            ]);
        }
        if self == Self::OF_TUNNEL {
            // A VXLAN device itself answers ARP, and packets that are too large. It types those frames as for the host.
            // A frame from the wire has that type only with the device's own address, which begins with fe:ff.
            program.extend([
                (LOAD, 0, 0, PACKET_TYPE),
                (IF_EQUAL, 0, 2, libc::PACKET_HOST.into()),
                (LOAD_HALF, 0, 0, DESTINATION_MAC),
                (IF_EQUAL, 0, 2, 0xfeff),
            ]);
        }
        program.extend([
            (LOAD, 0, 0, MARK),
            (IF_ANY_BIT, 0, 1, self.marks),
            (RETURN, 0, 0, CONTINUE),
            (RETURN, 0, 0, DROP),
        ]);
        let steps = program.iter();
        let steps = steps.map(|(code, yes, no, value)| format!("{code} {yes} {no} {value}"));
        let bytecode = format!("{},{}", program.len(), Vec::from_iter(steps).join(","));
        [
            format!("qdisc replace dev {device} clsact"),
            format!("filter replace dev {device} {hook} {FILTER} da bytecode \"{bytecode}\""),
        ]
    }

    pub(super) fn remove(device: &str, hook: &str) -> String {
        format!("filter del dev {device} {hook} {FILTER}")
    }
}
