//! Builds the answer to a query by copying pre-encoded records.

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, RecordType};

use crate::answer::{Counts, Manner, Out};
use crate::wire::{HEADER, Packet, Query, Transport, flag};
use crate::zone::{Found, RecordSet, Soa, Zone};

#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation per query"
)]
pub enum Outcome<'p> {
    /// The packet gets no answer.
    Silent,
    Answered,
    /// A query for a name outside the cluster. Nothing has been written.
    Elsewhere(Query<'p>),
}

/// Writes the answer to `packet` into `reply`, replacing its contents.
///
/// `turn` rotates the records, see [`RecordSet::write`](crate::zone::RecordSet::write).
pub fn respond<'p>(
    zone: &Zone,
    packet: &'p [u8],
    transport: Transport,
    manner: Manner,
    turn: u32,
    reply: &mut Vec<u8>,
) -> Outcome<'p> {
    let query = match Packet::read(packet) {
        Packet::Silent => return Outcome::Silent,
        Packet::Bad(code) => {
            bare(packet, code, reply);
            return Outcome::Answered;
        }
        Packet::Query(query) => query,
    };
    let mut out = Out {
        query: &query,
        limit: query.limit(transport),
        manner,
        reply,
    };
    if query.edns.is_some_and(|edns| edns.version > 0) {
        out.empty(ResponseCode::BADVERS, 0);
        return Outcome::Answered;
    }
    // Clients have no need for a zone transfer, and its answer would be the largest of all.
    let transfer = matches!(query.record_type, RecordType::AXFR | RecordType::IXFR);
    if query.class != DNSClass::IN || transfer {
        out.empty(ResponseCode::Refused, 0);
        return Outcome::Answered;
    }
    match zone.find(&query.name, query.record_type) {
        Found::NotOurs => return Outcome::Elsewhere(query),
        Found::NoSuchName => denial(&mut out, ResponseCode::NXDomain, zone),
        Found::NoSuchAddress => out.empty(ResponseCode::NXDomain, flag::AA),
        Found::Empty => denial(&mut out, ResponseCode::NoError, zone),
        Found::Records(set) | Found::Reverse(set) => records(&mut out, set, turn),
    }
    Outcome::Answered
}

/// Answers with the records that were found for this client, in their order.
pub(crate) fn respond_with(
    query: &Query<'_>,
    found: &RecordSet,
    transport: Transport,
    manner: Manner,
    reply: &mut Vec<u8>,
) {
    let mut out = Out {
        query,
        limit: query.limit(transport),
        manner,
        reply,
    };
    records(&mut out, found, 0);
}

/// Writes the answer to a query that is not served: no records, and EDNS if the query has it.
pub(crate) fn decline(query: &Query<'_>, code: ResponseCode, manner: Manner, reply: &mut Vec<u8>) {
    let mut out = Out {
        query,
        limit: usize::from(u16::MAX),
        manner,
        reply,
    };
    out.empty(code, 0);
}

/// Writes a REFUSED answer for a client that is not served: a bare header, never longer than the packet. Returns false
/// if the packet gets no answer.
pub(crate) fn refuse(packet: &[u8], reply: &mut Vec<u8>) -> bool {
    match Packet::read(packet) {
        Packet::Silent => false,
        Packet::Bad(_) | Packet::Query(_) => {
            bare(packet, ResponseCode::Refused, reply);
            true
        }
    }
}

/// Writes a header-only answer with the query's id, opcode and RD flag.
fn bare(packet: &[u8], code: ResponseCode, reply: &mut Vec<u8>) {
    reply.clear();
    let [id0, id1, third, ..] = packet else {
        return;
    };
    let third = flag::QR | (third & (flag::OPCODE | flag::RD));
    reply.extend_from_slice(&[*id0, *id1, third, code.low()]);
    reply.resize(HEADER, 0);
}

/// Writes NXDOMAIN or NODATA, with the negative TTL in the authority section (RFC 2308, 3).
fn denial(out: &mut Out<'_, '_>, code: ResponseCode, zone: &Zone) {
    out.start(code, flag::AA);
    let mut counts = Counts::default();
    if out.room() >= Soa::LENGTH {
        let before = out.query.name.as_bytes().len() - zone.suffix_wire().len();
        zone.soa().write(before, out.reply);
        counts.authority = 1;
    }
    out.finish(code, counts);
}

/// If space is short, omits the additional records first, without setting TC (RFC 2181, 9). An answer that still does
/// not fit is sent empty: the client must retry over TCP and may not use a partial answer.
fn records(out: &mut Out<'_, '_>, set: &RecordSet, turn: u32) {
    let code = ResponseCode::NoError;
    out.start(code, flag::AA);
    let room = out.room();
    if !set.write(turn, out.reply, room) {
        return out.empty(code, flag::AA | flag::TC);
    }
    let mut counts = Counts {
        answers: set.count(),
        ..Counts::default()
    };
    let (extra, count) = set.extra();
    if extra.len() <= out.room() {
        out.reply.extend_from_slice(extra);
        counts.additional = count;
    }
    out.finish(code, counts);
}

#[cfg(test)]
mod tests;
