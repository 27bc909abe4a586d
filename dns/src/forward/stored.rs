//! An upstream's answer, validated and stored in wire form.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use thiserror::Error;

use super::{FAILURE, Key, LONGEST, LONGEST_DENIAL};
use crate::answer::{Counts, Out};
use crate::wire::{HEADER, WireName, flag, skip_name, u16_at, u32_at};

/// Largest answer to cache, in bytes. Larger answers are rare, and a few of them would evict everything else.
const MAX_KEPT: usize = 4_096;

/// Why an upstream's reply is not an answer to the query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum BadReply {
    #[error("it does not answer the question")]
    Foreign,
    #[error("it is malformed")]
    Malformed,
    #[error("it is cut")]
    Cut,
    #[error("EDNS is not understood")]
    NoEdns,
    #[error("the upstream answers {0}")]
    Failed(ResponseCode),
}

/// A validated answer from an upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stored {
    code: ResponseCode,
    authentic: bool,
    counts: Counts,
    /// The records after the question, without EDNS.
    body: Box<[u8]>,
    /// Offsets of the TTL fields in `body`.
    lifetimes: Box<[u16]>,
    /// How long the cache may keep it.
    pub(super) keep: Duration,
}

impl Stored {
    /// A denial of the name that comes from no upstream.
    pub(super) fn no_such_name() -> Self {
        Self {
            code: ResponseCode::NXDomain,
            ..Self::failure()
        }
    }

    /// Whether the name does not exist. A failure says nothing about that.
    pub(super) fn is_denial(&self) -> bool {
        self.code == ResponseCode::NXDomain
    }

    /// Parses the reply to the query that was sent with `id`.
    pub(super) fn read(packet: &[u8], id: u16, key: &Key) -> Result<Self, BadReply> {
        let header = packet.first_chunk::<HEADER>().ok_or(BadReply::Malformed)?;
        let count = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
        let answers = header[2] & flag::QR != 0 && header[2] & flag::OPCODE == 0;
        if !answers || count(0) != id {
            return Err(BadReply::Foreign);
        }
        let code = ResponseCode::from_low(header[3]);
        let question = (count(4) == 1)
            .then(|| WireName::read(packet, HEADER))
            .flatten();
        let Some((name, at)) = question else {
            // Servers from before EDNS may send the header alone.
            return Err(match code {
                ResponseCode::FormErr | ResponseCode::NotImp => BadReply::NoEdns,
                _other => BadReply::Foreign,
            });
        };
        let same = key.name.strip_suffix(&[0]) == Some(name.as_bytes())
            && u16_at(packet, at) == Some(key.record_type)
            && u16_at(packet, at + 2) == Some(key.class);
        if !same {
            return Err(BadReply::Foreign);
        }
        match code {
            ResponseCode::NoError | ResponseCode::NXDomain => {}
            ResponseCode::FormErr | ResponseCode::NotImp => return Err(BadReply::NoEdns),
            other => return Err(BadReply::Failed(other)),
        }
        if header[2] & flag::TC != 0 {
            return Err(BadReply::Cut);
        }
        let sections = [count(6), count(8), count(10)];
        let walked = walk(packet, at + 4, sections).ok_or(BadReply::Malformed)?;
        match walked.edns {
            Edns::InTheMiddle => {
                let without = without_edns(packet).ok_or(BadReply::Malformed)?;
                Self::read(&without, id, key)
            }
            Edns::ExtendedCode => Err(BadReply::Failed(ResponseCode::ServFail)),
            Edns::None | Edns::Last => {
                let authentic = header[3] & flag::AD != 0;
                Ok(walked.into_stored(packet, at + 4, code, authentic))
            }
        }
    }

    /// A SERVFAIL answer that is cached briefly.
    pub(super) fn failure() -> Self {
        Self {
            code: ResponseCode::ServFail,
            authentic: false,
            counts: Counts::default(),
            body: Box::default(),
            lifetimes: Box::default(),
            keep: FAILURE,
        }
    }

    pub(super) fn is_kept(&self) -> bool {
        self.keep > Duration::ZERO && self.body.len() <= MAX_KEPT
    }

    /// Cache memory that the answer takes, in bytes.
    pub(super) fn size(&self) -> usize {
        self.body.len() + 2 * self.lifetimes.len()
    }

    /// Writes the answer for a client and lowers its TTLs by `age`.
    pub(super) fn write(&self, out: &mut Out<'_, '_>, age: Duration) {
        out.start(self.code, 0);
        if self.body.len() > out.room() {
            return out.empty(self.code, flag::TC);
        }
        let start = out.reply.len();
        out.reply.extend_from_slice(&self.body);
        let age = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        if age > 0 {
            for at in &self.lifetimes {
                let at = start + usize::from(*at);
                if let Some(field) = out.reply.get_mut(at..at + 4)
                    && let Ok(bytes) = <[u8; 4]>::try_from(&*field)
                {
                    let left = lifetime(u32::from_be_bytes(bytes)).saturating_sub(age);
                    field.copy_from_slice(&left.to_be_bytes());
                }
            }
        }
        // A client that understands the bit has set it, or asks for signatures (RFC 6840, 5.8).
        let (_, asked) = out.query.flags();
        let understands = asked & flag::AD != 0 || out.query.edns.is_some_and(|e| e.dnssec_ok);
        if self.authentic
            && understands
            && let Some(fourth) = out.reply.get_mut(3)
        {
            *fourth |= flag::AD;
        }
        out.finish(self.code, self.counts);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Edns {
    None,
    Last,
    InTheMiddle,
    ExtendedCode,
}

/// The result of scanning an answer's records.
struct Walked {
    /// Offset of the end of the records, excluding a trailing EDNS record.
    end: usize,
    /// Offsets of the TTL fields from the start of the packet.
    lifetimes: Vec<usize>,
    /// Smallest TTL in the answer section.
    least: Option<u32>,
    /// How long a negative answer may be cached (RFC 2308, 5).
    denial: Option<u32>,
    counts: Counts,
    edns: Edns,
}

fn walk(packet: &[u8], start: usize, sections: [u16; 3]) -> Option<Walked> {
    let [answers, authority, additional] = sections;
    let mut walked = Walked {
        end: start,
        lifetimes: Vec::new(),
        least: None,
        denial: None,
        counts: Counts {
            answers,
            authority,
            additional,
        },
        edns: Edns::None,
    };
    let mut at = start;
    let all = u32::from(answers) + u32::from(authority) + u32::from(additional);
    for index in 0..all {
        let kind_at = skip_name(packet, at)?;
        let kind = RecordType::from(u16_at(packet, kind_at)?);
        let ttl = u32_at(packet, kind_at + 4)?;
        let data = kind_at + 10;
        let next = data + usize::from(u16_at(packet, kind_at + 8)?);
        packet.get(data..next)?;
        if kind == RecordType::OPT {
            if walked.edns != Edns::None || index < u32::from(answers) + u32::from(authority) {
                return None;
            }
            walked.edns = match ttl >> 24 {
                0 => Edns::Last,
                _extended => Edns::ExtendedCode,
            };
            walked.counts.additional -= 1;
        } else {
            if walked.edns == Edns::Last {
                walked.edns = Edns::InTheMiddle;
            }
            walked.lifetimes.push(kind_at + 4);
            let ttl = lifetime(ttl);
            if index < u32::from(answers) {
                walked.least = Some(walked.least.map_or(ttl, |least| least.min(ttl)));
            } else if kind == RecordType::SOA && index < u32::from(answers) + u32::from(authority) {
                let minimum = u32_at(packet, next.checked_sub(4)?)?;
                walked.denial = Some(ttl.min(minimum));
            }
            walked.end = next;
        }
        at = next;
    }
    Some(walked)
}

impl Walked {
    fn into_stored(
        self,
        packet: &[u8],
        start: usize,
        code: ResponseCode,
        authentic: bool,
    ) -> Stored {
        let seconds = |s: u32| Duration::from_secs(s.into());
        let denies = code == ResponseCode::NXDomain || self.counts.answers == 0;
        let keep = match (denies, self.denial) {
            // A negative answer without an SOA record is not cached (RFC 2308, 5).
            (true, None) => Duration::ZERO,
            (true, Some(denial)) => {
                let least = self.least.map_or(denial, |least| least.min(denial));
                seconds(least).min(LONGEST_DENIAL)
            }
            (false, _) => seconds(self.least.unwrap_or(0)).min(LONGEST),
        };
        let lifetimes = self.lifetimes.iter();
        Stored {
            code,
            authentic,
            counts: self.counts,
            body: packet.get(start..self.end).unwrap_or_default().into(),
            // A packet has less than 65,536 bytes.
            lifetimes: lifetimes
                .filter_map(|at| u16::try_from(at - start).ok())
                .collect(),
            keep,
        }
    }
}

/// The effective TTL: a value with the highest bit set means zero (RFC 2181, 8).
fn lifetime(ttl: u32) -> u32 {
    if ttl > i32::MAX.unsigned_abs() {
        0
    } else {
        ttl
    }
}

/// Removes an EDNS record that is not the last record. Later records may contain compression pointers past it, so the
/// message must be decoded and encoded again.
fn without_edns(packet: &[u8]) -> Option<Vec<u8>> {
    let mut message = Message::from_vec(packet).ok()?;
    message.edns = None;
    message.to_vec().ok()
}

pub(super) fn question(key: &Key, id: u16, edns: bool) -> Vec<u8> {
    let fourth = if key.checking_disabled { flag::CD } else { 0 };
    // Setting AD costs nothing. Clients that did not request the bit do not get it.
    let mut packet = id.to_be_bytes().to_vec();
    packet.extend_from_slice(&[
        flag::RD,
        fourth | flag::AD,
        0,
        1,
        0,
        0,
        0,
        0,
        0,
        edns.into(),
    ]);
    packet.extend_from_slice(&key.name);
    packet.extend_from_slice(&key.record_type.to_be_bytes());
    packet.extend_from_slice(&key.class.to_be_bytes());
    if edns {
        packet.extend_from_slice(&crate::wire::opt(ResponseCode::NoError, key.dnssec_ok));
    }
    packet
}

/// The address that `localhost` resolves to (RFC 6761, 6.3).
pub(super) const LOOPBACK_4: [u8; 4] = Ipv4Addr::LOCALHOST.octets();
pub(super) const LOOPBACK_6: [u8; 16] = Ipv6Addr::LOCALHOST.octets();
