//! The newest index of names, and answers from it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_model::route::RouteTable;
use tokio::sync::watch;
use tokio::time::sleep;

use super::admission::is_of_this_host;
use crate::answer::Manner;
use crate::forward::{Forwarder, Now};
use crate::respond::{Outcome, decline, respond, respond_with};
use crate::tally::{self, Counters};
use crate::wire::{Packet, Query, Transport};
use crate::zone::{Found, RecordSet, Zone};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, RecordType};

/// Pause after a change of the index. While a deployment runs, the table changes many times a
/// second; this makes one index of a burst and delays a change by no more than this.
const BUILD_PAUSE: Duration = Duration::from_millis(5);

/// Renews the index when the table changes. When its writer is gone, the last one stays.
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
    /// The query must go to an upstream.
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

/// The namespaces of a client, if it is a replica of this host: what its neighbours are called there goes
/// before what the rest of the world is called. Called for each question about other names, so it must
/// be quick.
pub type Guests = Arc<dyn Fn(IpAddr) -> Vec<String> + Send + Sync>;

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
        let answer = self.find(packet, (transport, client), now, reply);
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
    ) -> Answer<'p> {
        if self.zones.has_changed().unwrap_or(false) {
            self.zone = self.zones.borrow_and_update().clone();
        }
        self.answers = self.answers.wrapping_add(1);
        let manner = self.manner();
        let turn = mix(self.answers);
        if let Some(query) = self.needs_no_ipv6(packet, client) {
            respond_with(&query, None, transport, (manner, turn), reply);
            return Answer::Ready;
        }
        let query = match respond(&self.zone, packet, transport, manner, turn, reply) {
            Outcome::Silent => return Answer::None,
            Outcome::Answered => return Answer::Ready,
            Outcome::Elsewhere(query) => query,
        };
        let namespaces = self.guests.as_ref().map(|guests| guests(client));
        let mut namespaces = namespaces.iter().flatten();
        let found = |namespace| self.zone.find_in(&query.name, namespace, query.record_type);
        if let Some(found) = namespaces.find_map(|namespace| found(namespace)) {
            respond_with(&query, found, transport, (manner, turn), reply);
            return Answer::Ready;
        }
        match &self.forwarder {
            Some(forwarder) => match forwarder.try_now(&query, transport, now, reply) {
                Now::Answered => Answer::Ready,
                Now::Ask => Answer::Ask(query),
            },
            None => {
                decline(&query, ResponseCode::Refused, manner, reply);
                Answer::Ready
            }
        }
    }

    /// The question of a container for the addresses of IPv6 of a name that has others. Few containers have a way
    /// to them, and scripts take the first address that `getent hosts` shows, which is one of these. A container asks
    /// before anybody has noted whose it is, so all count that are not this host.
    fn needs_no_ipv6<'p>(&self, packet: &'p [u8], client: IpAddr) -> Option<Query<'p>> {
        let guests = self.guests.as_ref().filter(|_| client.is_ipv4())?;
        if client.is_loopback() {
            return None;
        }
        let Packet::Query(query) = Packet::read(packet) else {
            return None;
        };
        if query.record_type != RecordType::AAAA || query.class != DNSClass::IN {
            return None;
        }
        let has_others = |found: Option<&RecordSet>| found.is_some();
        let is_ours = match self.zone.find(&query.name, RecordType::A) {
            Found::Records(_) => !is_of_this_host(client),
            Found::NotOurs => guests(client).iter().any(|namespace| {
                let found = self.zone.find_in(&query.name, namespace, RecordType::A);
                found.is_some_and(has_others)
            }),
            _ => false,
        };
        is_ours.then_some(query)
    }

    /// Answers SERVFAIL, since no upstream can be asked now.
    pub(super) fn fail(&self, query: &Query<'_>, reply: &mut Vec<u8>) {
        decline(query, ResponseCode::ServFail, self.manner(), reply);
    }

    fn manner(&self) -> Manner {
        Manner {
            recursion: self.forwarder.is_some(),
        }
    }
}

/// Spreads a counter over all numbers (the finalizer of MurmurHash3), so that clients that ask for
/// A and AAAA in turn do not always meet the same remainder.
fn mix(counter: u32) -> u32 {
    let mut x = counter;
    x = (x ^ (x >> 16)).wrapping_mul(0x85eb_ca6b);
    x = (x ^ (x >> 13)).wrapping_mul(0xc2b2_ae35);
    x ^ (x >> 16)
}
