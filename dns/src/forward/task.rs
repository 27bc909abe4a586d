//! The task that queries upstreams.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{MissedTickBehavior, interval};

use super::local::is_inside;
use super::stored::Stored;
use super::upstreams::{STUB, Stub};
use super::{Forwarder, Job, Key, Upstreams, Waiter, exchange};
use hickory_proto::rr::{DNSClass, RecordType};

/// Most queries in flight. Each holds a socket for milliseconds, or for seconds when the network is down. This limit
/// leaves most file descriptors to the rest of the process.
const MAX_IN_FLIGHT: usize = 128;

/// Most clients that wait for one answer.
const MAX_WAITERS: usize = 64;

/// Most pending queries per client address, so that a client with unresolvable names leaves capacity for others.
const MAX_PER_CLIENT: usize = 64;

/// How often the list of upstreams is read again.
const REREAD: Duration = Duration::from_secs(5);

/// Number of rereads of the list between loop probes: five minutes.
const PROBE_EVERY: u32 = 60;

/// The task that queries upstreams and answers waiting clients.
pub(crate) struct Asking {
    forwarder: Forwarder,
    jobs: mpsc::Receiver<Job>,
    source: Upstreams,
    own: Vec<SocketAddr>,
    upstreams: Arc<[SocketAddr]>,
    /// Read only if the stub of systemd-resolved is an upstream. Only the stub knows which server has the names of a VPN.
    stub: Stub,
    domains: Vec<Box<[u8]>>,
    /// Upstreams that forward queries back to this server.
    looped: Vec<SocketAddr>,
    /// Index of the upstream to ask first: the last that answered.
    first: usize,
    waiting: HashMap<Arc<Key>, Vec<Waiter>>,
    exchanges: JoinSet<Option<(Stored, usize)>>,
    keys: HashMap<Id, Arc<Key>>,
    probes: JoinSet<()>,
    probed: Vec<SocketAddr>,
    readings: u32,
}

type Ended = Result<(Id, Option<(Stored, usize)>), JoinError>;

impl Asking {
    pub(super) fn new(
        forwarder: Forwarder,
        jobs: mpsc::Receiver<Job>,
        source: Upstreams,
        own: Vec<SocketAddr>,
    ) -> Self {
        Self {
            forwarder,
            jobs,
            source,
            own,
            upstreams: Arc::default(),
            stub: Stub::default(),
            domains: Vec::new(),
            looped: Vec::new(),
            first: 0,
            waiting: HashMap::new(),
            exchanges: JoinSet::new(),
            keys: HashMap::new(),
            probes: JoinSet::new(),
            probed: Vec::new(),
            readings: 0,
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let mut reread = interval(REREAD);
        reread.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = reread.tick() => self.read_upstreams().await,
                job = self.jobs.recv() => match job {
                    Some(Job::Ask(key, waiter)) if key.lone_label().is_some() => self.search(key, 0, waiter),
                    Some(Job::Ask(key, waiter)) => self.take(key, waiter),
                    Some(Job::Looped(index)) => self.break_loop(index),
                    // Cannot happen: the task holds a sender itself.
                    None => return,
                },
                Some(ended) = self.exchanges.join_next_with_id() => self.finish(ended),
                Some(_done) = self.probes.join_next() => {}
            }
        }
    }

    /// Looks for a name without a dot in the host's search domains, from the one with this index on.
    ///
    /// A resolver asks for such a name last, after the cluster's domains. If containers had the host's domains in their
    /// own list, they would try `example.com` there first, and a wildcard record would capture it.
    fn search(&mut self, lone: Arc<Key>, first: usize, mut waiter: Waiter) {
        let (label, manner) = (
            lone.lone_label().unwrap_or_default(),
            self.forwarder.manner(),
        );
        for (index, domain) in self.domains.iter().enumerate().skip(first) {
            waiter.name = [label, domain].concat().into();
            let name = [&*waiter.name, &[0]].concat().into();
            let key = Key {
                name,
                ..Key::clone(&lone)
            };
            let mut cache = (self.forwarder.cache.lock()).unwrap_or_else(PoisonError::into_inner);
            let known = cache
                .get(&key, Instant::now())
                .map(|(stored, _)| stored.clone());
            drop(cache);
            match known {
                Some(stored) if !stored.is_denial() => {
                    return waiter.deliver(Some(&stored), manner);
                }
                Some(_denied) => {}
                None => {
                    waiter.search = Some((lone, index + 1));
                    return self.take(Arc::new(key), waiter);
                }
            }
        }
        waiter.name = label.into();
        waiter.deliver(Some(&Stored::no_such_name()), manner);
    }

    fn take(&mut self, key: Arc<Key>, waiter: Waiter) {
        let manner = self.forwarder.manner();
        let of_client = |ip: IpAddr| {
            let all = self.waiting.values().flatten();
            all.filter(|w| w.client == ip).count()
        };
        let upstreams = match key.bypasses_stub {
            true => self.stub.upstreams.as_slice().into(),
            false => self.upstreams.clone(),
        };
        if of_client(waiter.client) >= MAX_PER_CLIENT || upstreams.is_empty() {
            return waiter.deliver(None, manner);
        }
        if let Some(others) = self.waiting.get_mut(&key) {
            if others.len() < MAX_WAITERS {
                others.push(waiter);
            }
            return;
        }
        if self.exchanges.len() >= MAX_IN_FLIGHT {
            return waiter.deliver(None, manner);
        }
        let asked = exchange::ask(upstreams, self.first, key.clone());
        let id = self.exchanges.spawn(asked).id();
        self.keys.insert(id, key.clone());
        self.waiting.insert(key, vec![waiter]);
    }

    fn finish(&mut self, ended: Ended) {
        let (id, answer) = match ended {
            Ok((id, answer)) => (id, answer),
            Err(panic) => {
                // A panic while parsing remote input fails only that query.
                tracing::warn!(%panic, "a task that asks a resolver failed");
                (panic.id(), None)
            }
        };
        let Some(key) = self.keys.remove(&id) else {
            return;
        };
        let stored = match answer {
            Some((stored, index)) => {
                self.first = index;
                stored
            }
            None => Stored::failure(),
        };
        let stored = Arc::new(stored);
        {
            let cache = &self.forwarder.cache;
            let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
            cache.put(key.clone(), stored.clone(), Instant::now());
        }
        for mut waiter in self.waiting.remove(&key).unwrap_or_default() {
            match waiter.search.take().filter(|_| stored.is_denial()) {
                Some((lone, next)) => self.search(lone, next, waiter),
                None => waiter.deliver(Some(&stored), self.forwarder.manner()),
            }
        }
    }

    /// Rereads the upstream list and applies changes. Reading small local files takes microseconds but may wait for a
    /// disk, so it runs on a blocking thread.
    async fn read_upstreams(&mut self) {
        let (source, own) = (self.source.clone(), self.own.clone());
        let read = move || {
            let found = source.read(&own);
            let stub = found.contains(&STUB).then(|| Stub::read(&own));
            (found, stub.unwrap_or_default(), source.search_domains())
        };
        let Ok((found, stub, domains)) = tokio::task::spawn_blocking(read).await else {
            return;
        };
        self.stub = stub;
        self.follow_stub();
        self.domains = if found.is_empty() {
            Vec::new()
        } else {
            domains
        };
        self.forwarder.policy.set_searches(!self.domains.is_empty());
        let changed = found != self.probed;
        self.readings = self.readings.wrapping_add(1);
        if changed {
            tracing::info!(upstreams = ?found, "forwarding other DNS queries to");
        }
        if changed || self.readings.is_multiple_of(PROBE_EVERY) {
            self.probed = found;
            self.looped.clear();
            self.use_upstreams();
            self.look_for_loops();
        }
    }

    fn follow_stub(&self) {
        let asks_back = self.stub.asks_back || self.looped.contains(&STUB);
        self.forwarder.policy.set_stub_asks_back(asks_back);
    }

    /// Uses only upstreams that do not forward queries back to this server. The stub may: its queries bypass it.
    fn use_upstreams(&mut self) {
        let is_usable = |one: &&SocketAddr| **one == STUB || !self.looped.contains(one);
        let usable = self.probed.iter().filter(is_usable);
        self.upstreams = usable.copied().collect();
        self.first = 0;
        let inside = self.upstreams.iter().all(|a| is_inside(a.ip()));
        self.forwarder.policy.set_upstreams(inside);
    }

    fn look_for_loops(&mut self) {
        self.probes.abort_all();
        for (index, upstream) in self.probed.iter().enumerate() {
            let key = Arc::new(Key {
                name: self.forwarder.policy.probe(index),
                record_type: RecordType::TXT.into(),
                class: DNSClass::IN.into(),
                dnssec_ok: false,
                checking_disabled: false,
                bypasses_stub: false,
            });
            self.probes.spawn(exchange::probe(*upstream, key));
        }
    }

    /// Stops using an upstream that forwards queries back to this server.
    fn break_loop(&mut self, index: usize) {
        let Some(upstream) = self.probed.get(index).copied() else {
            return;
        };
        if !self.looped.contains(&upstream) {
            self.looped.push(upstream);
            if upstream == STUB {
                return self.follow_stub();
            }
            tracing::warn!(
                %upstream,
                "this resolver forwards queries back to this server, so it is not used; choose another one with --upstream-dns"
            );
            self.use_upstreams();
        }
    }
}
