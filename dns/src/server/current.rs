//! Keeps the name index current and answers from it.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_model::Networks;
use dunlin_model::route::RouteTable;
use tokio::sync::watch;
use tokio::time::sleep;

use super::admission::is_of_this_host;
use crate::alias;
use crate::answer::{Manner, Out};
use crate::forward::{Forwarder, Now};
use crate::respond::{Outcome, decline, respond, respond_with};
use crate::tally::{self, Counters};
use crate::wire::{Packet, Query, Transport};
use crate::zone::{Caller, Found, RecordSet, Zone};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, RecordType};

/// Pause after an index update. A deployment changes the table many times a second; the pause coalesces a burst into
/// one update and delays a change by at most this long.
const BUILD_PAUSE: Duration = Duration::from_millis(5);

/// The longest chain of external names that is followed.
const MAX_ALIASES: u8 = 4;

/// Updates the index when the table changes. Keeps the last index if the table's sender is dropped.
pub(super) async fn keep_current(
    mut last: Arc<RouteTable>,
    mut routes: watch::Receiver<Arc<RouteTable>>,
    newest: watch::Sender<Arc<Zone>>,
) {
    while routes.changed().await.is_ok() {
        let table = routes.borrow_and_update().clone();
        let zone = newest.borrow().updated(&last, &table);
        newest.send_replace(Arc::new(zone));
        last = table;
        sleep(BUILD_PAUSE).await;
    }
    std::future::pending().await
}

#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation per query"
)]
pub(super) enum Answer<'p> {
    Ready,
    None,
    /// The query must go to an upstream. For an external name, it has the name of the host, and the client's packet.
    Ask(Query<'p>),
}

/// The newest index, cached: one atomic load per query as long as it does not change.
#[derive(Clone)]
pub(super) struct Current {
    zone: Arc<Zone>,
    zones: watch::Receiver<Arc<Zone>>,
    forwarder: Option<Forwarder>,
    guests: Option<Guests>,
    counters: Counters,
    answers: u32,
}

/// Returns a client's networks if it is a container of this host. Called for each query, so it must be fast.
pub type Guests = Arc<dyn Fn(IpAddr) -> Option<Arc<Networks>> + Send + Sync>;

impl Current {
    pub(super) fn new(
        mut zones: watch::Receiver<Arc<Zone>>,
        forwarder: Option<Forwarder>,
        guests: Option<Guests>,
        counters: Counters,
    ) -> Self {
        let zone = zones.borrow_and_update().clone();
        Self {
            zone,
            zones,
            forwarder,
            guests,
            counters,
            answers: 0,
        }
    }

    pub(super) fn forwarder(&self) -> Option<&Forwarder> {
        self.forwarder.as_ref()
    }

    pub(super) fn answer<'p>(
        &mut self,
        packet: &'p [u8],
        (transport, client): (Transport, IpAddr),
        now: Instant,
        reply: &mut Vec<u8>,
    ) -> Answer<'p> {
        let answer = self.find(packet, (transport, client), now, reply, MAX_ALIASES);
        let outcome = match answer {
            Answer::Ready => tally::Outcome::Reply(reply),
            Answer::None => tally::Outcome::Silent,
            Answer::Ask(_) => tally::Outcome::Asked,
        };
        self.counters.count(transport, outcome);
        answer
    }

    fn find<'p>(
        &mut self,
        packet: &'p [u8],
        (transport, client): (Transport, IpAddr),
        now: Instant,
        reply: &mut Vec<u8>,
        aliases: u8,
    ) -> Answer<'p> {
        if self.zones.has_changed().unwrap_or(false) {
            self.zone = self.zones.borrow_and_update().clone();
        }
        self.answers = self.answers.wrapping_add(1);
        let manner = self.manner();
        let turn = mix(self.answers);
        if let Some((query, found)) = self.for_endpoint(packet, client, turn) {
            match found {
                Some(found) => respond_with(&query, &found, transport, manner, reply),
                None => decline(&query, ResponseCode::NXDomain, manner, reply),
            }
            return Answer::Ready;
        }
        if let Some((mut query, host)) = self.for_alias(packet) {
            let (renamed, mut inner) = (alias::renamed(&query, &host), Vec::new());
            let found = aliases
                .checked_sub(1)
                .map(|left| self.find(&renamed, (transport, client), now, &mut inner, left));
            if let Some(Answer::Ask(outside)) = found {
                query.name = outside.name;
                return Answer::Ask(query);
            }
            let mut out = Out {
                query: &query,
                limit: query.limit(transport),
                manner,
                reply,
            };
            alias::write(&mut out, &host, &inner);
            return Answer::Ready;
        }
        if let Some((query, found)) = self.for_container(packet, client, turn) {
            respond_with(&query, &found, transport, manner, reply);
            return Answer::Ready;
        }
        let query = match respond(&self.zone, packet, transport, manner, turn, reply) {
            Outcome::Silent => return Answer::None,
            Outcome::Answered => return Answer::Ready,
            Outcome::Elsewhere(query) => query,
        };

        match &self.forwarder {
            Some(forwarder) => match forwarder.try_now(&query, (transport, client), now, reply) {
                Now::Answered if forwarder.is_permitted(client, reply) => Answer::Ready,
                Now::Answered | Now::Ask => Answer::Ask(query),
            },
            None => {
                decline(&query, ResponseCode::Refused, manner, reply);
                Answer::Ready
            }
        }
    }

    /// The records for a container, if they differ from those for other clients.
    fn for_container<'p>(
        &self,
        packet: &'p [u8],
        client: IpAddr,
        turn: u32,
    ) -> Option<(Query<'p>, Cow<'_, RecordSet>)> {
        let guests = self.guests.as_ref().filter(|_| !client.is_loopback())?;
        let query = usual_query(packet)?;
        let caller = Caller::at(&self.zone, client, turn, || guests(client));
        if let Some(found) = caller.and_then(|caller| caller.find(&query.name, query.record_type)) {
            return Some((query, found));
        }
        // Few containers can reach IPv6 addresses, and scripts take the first address from `getent hosts`, which would be
        // IPv6. A container can query before its address is registered, so every client other than this host counts.
        let needs_no_ipv6 = query.record_type == RecordType::AAAA
            && client.is_ipv4()
            && matches!(
                self.zone.find(&query.name, RecordType::A),
                Found::Records(_)
            )
            && !is_of_this_host(client);
        needs_no_ipv6.then(|| (query, Cow::Owned(RecordSet::none())))
    }

    /// Answers SERVFAIL, since no upstream can be asked now.
    pub(super) fn fail(&self, query: &Query<'_>, reply: &mut Vec<u8>) {
        decline(query, ResponseCode::ServFail, self.manner(), reply);
    }

    /// The records of a named endpoint, or of a name below one; no set at all if that name does not exist.
    fn for_endpoint<'p>(
        &self,
        packet: &'p [u8],
        client: IpAddr,
        turn: u32,
    ) -> Option<(Query<'p>, Option<Cow<'_, RecordSet>>)> {
        let query = self.zone.has_endpoints().then(|| usual_query(packet))??;
        let asked = self.zone.endpoint(&query.name)?;
        let caller = Caller::at(&self.zone, client, turn, || self.guests.as_ref()?(client));
        let found = asked.records(query.record_type, caller.as_ref());
        (found.is_some() || !asked.is_native).then_some((query, found))
    }

    /// A query for an external name, and the host name that it stands for.
    fn for_alias<'p>(&self, packet: &'p [u8]) -> Option<(Query<'p>, Vec<u8>)> {
        let query = self.zone.has_aliases().then(|| usual_query(packet))??;
        let host = self.zone.alias(&query.name)?.to_vec();
        Some((query, host))
    }

    fn manner(&self) -> Manner {
        Manner {
            recursion: self.forwarder.is_some(),
        }
    }
}

/// Hashes a counter (the finalizer of MurmurHash3), so that clients that alternate A and AAAA queries do not always get
/// the same rotation.
fn mix(counter: u32) -> u32 {
    let mut x = counter;
    x = (x ^ (x >> 16)).wrapping_mul(0x85eb_ca6b);
    x = (x ^ (x >> 13)).wrapping_mul(0xc2b2_ae35);
    x ^ (x >> 16)
}

/// The query of a packet, unless it gets an error whatever its name is.
fn usual_query(packet: &[u8]) -> Option<Query<'_>> {
    let Packet::Query(query) = Packet::read(packet) else {
        return None;
    };
    (query.class == DNSClass::IN && query.edns.is_none_or(|edns| edns.version == 0))
        .then_some(query)
}

#[cfg(test)]
mod tests;
