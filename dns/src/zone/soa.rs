//! The SOA record: the zone's authority and its negative TTL.

use hickory_proto::rr::rdata::SOA;
use hickory_proto::rr::{Name, RData, Record};

use super::TTL;
use super::records::RecordSet;
use crate::wire::HEADER;

/// Refresh, retry and expiry in seconds: for secondary servers, which do not exist.
const TIMERS: i32 = 60;

/// First label of the contact address in the SOA record.
const PERSON: &[u8] = b"\x0ahostmaster";

/// The SOA record that goes with every negative answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Soa {
    serial: u32,
}

impl Soa {
    /// Length of the encoded record. Its three names are pointers to the suffix in the question.
    pub(crate) const LENGTH: usize = 2 + 10 + 2 + PERSON.len() + 2 + 20;

    pub(super) fn new(serial: u32) -> Self {
        Self { serial }
    }

    pub(crate) fn serial(self) -> u32 {
        self.serial
    }

    /// Appends the record to an answer. In the answer's question, the suffix starts `before` octets into the name.
    pub(crate) fn write(self, before: usize, reply: &mut Vec<u8>) {
        // A name has at most 255 octets, so the offset always fits the pointer's 14 bits.
        let offset = u16::try_from(HEADER + before).unwrap_or_default();
        let pointer = (0xc000 | offset).to_be_bytes();
        let data = u16::try_from(Self::LENGTH - 12).unwrap_or_default();
        reply.extend_from_slice(&pointer);
        reply.extend_from_slice(&[0, 6, 0, 1]);
        reply.extend_from_slice(&TTL.to_be_bytes());
        reply.extend_from_slice(&data.to_be_bytes());
        reply.extend_from_slice(&pointer);
        reply.extend_from_slice(PERSON);
        reply.extend_from_slice(&pointer);
        reply.extend_from_slice(&self.serial.to_be_bytes());
        for _ in 0..3 {
            reply.extend_from_slice(&TIMERS.to_be_bytes());
        }
        reply.extend_from_slice(&TTL.to_be_bytes());
    }

    /// The answer to a query for the SOA record.
    pub(super) fn apex(self, suffix: &Name) -> RecordSet {
        let person = suffix.prepend_label(b"hostmaster".as_slice());
        let person = person.unwrap_or_else(|_too_long| suffix.clone());
        let data = SOA::new(
            suffix.clone(),
            person,
            self.serial,
            TIMERS,
            TIMERS,
            TIMERS,
            TTL,
        );
        let record = Record::from_rdata(suffix.clone(), TTL, RData::SOA(data));
        RecordSet::new(suffix, &[record]).unwrap_or_else(RecordSet::none)
    }
}
