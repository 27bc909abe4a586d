//! Answers a query for a name that stands for another one.
//!
//! Stub resolvers do not follow a CNAME themselves, so the answer has the addresses of the other name too.

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use crate::answer::{Counts, Out};
use crate::wire::{HEADER, Query, flag, skip_name, u16_at};
use crate::zone::VIP_TTL;

const POINTER: u16 = 0xc000;

/// The same query for another name, which is in wire form without the root label.
pub(crate) fn renamed(query: &Query<'_>, name: &[u8]) -> Vec<u8> {
    let packet = query.packet();
    let (header, rest) = (packet.get(..HEADER), skip_name(packet, HEADER));
    let rest = rest.and_then(|at| packet.get(at..));
    [
        header.unwrap_or_default(),
        name,
        &[0],
        rest.unwrap_or_default(),
    ]
    .concat()
}

/// Writes the answer for an alias, given the answer `inner` for its `target`.
pub(crate) fn write(out: &mut Out<'_, '_>, target: &[u8], inner: &[u8]) {
    let Some((third, code, addresses)) = read(inner, out.query.record_type) else {
        return out.empty(ResponseCode::ServFail, 0);
    };
    out.start(code, 0);
    let room = out.room();
    let mut records = (POINTER | HEADER as u16).to_be_bytes().to_vec();
    records.extend(
        [u16::from(RecordType::CNAME), 1]
            .map(u16::to_be_bytes)
            .concat(),
    );
    records.extend(VIP_TTL.to_be_bytes());
    records.extend((target.len() as u16 + 1).to_be_bytes());
    let owner = POINTER | (out.reply.len() + records.len()) as u16;
    records.extend([target, &[0]].concat());
    for address in &addresses {
        records.extend([&owner.to_be_bytes()[..], address].concat());
    }
    if third & flag::TC != 0 || records.len() > room {
        return out.empty(code, flag::TC);
    }
    out.reply.extend(records);
    let counts = Counts {
        answers: addresses.len() as u16 + 1,
        ..Counts::default()
    };
    out.finish(code, counts);
}

/// An answer's flags and code, and its address records without their owners. Other records may point into the packet.
fn read(packet: &[u8], kind: RecordType) -> Option<(u8, ResponseCode, Vec<&[u8]>)> {
    let code = match packet.get(3)? & 0xf {
        0 => ResponseCode::NoError,
        3 => ResponseCode::NXDomain,
        _ => return None,
    };
    let (mut at, mut addresses) = (skip_name(packet, HEADER)? + 4, Vec::new());
    for _ in 0..u16_at(packet, 6)? {
        let start = skip_name(packet, at)?;
        at = start + 10 + usize::from(u16_at(packet, start + 8)?);
        if kind.is_ip_addr() && u16_at(packet, start)? == u16::from(kind) {
            addresses.push(packet.get(start..at)?);
        }
    }
    Some((*packet.get(2)?, code, addresses))
}
