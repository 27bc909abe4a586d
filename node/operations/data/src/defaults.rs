//! Tells the engine what the default protection of data depends on: which anonymous volumes have been written to, how
//! large volumes are, how much room this host has, and which members lie behind a relay.

mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_base::clock::background_period;
use dunlin_core::data::defaults::{self, Measurable, Unwritten};
use dunlin_core::engine::Engine;
use dunlin_core::io::{Measured, ReportPart, VolumeEvent};
use dunlin_gossip::paths::Path;
use dunlin_state::model::{NodeId, VolumeId};
use dunlin_storage::disk_usage;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use crate::Data;
use crate::copies::note;

/// A power cut within this time of a volume's first write finds the other nodes unaware of it.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Looking for writes takes one part in this many of the time.
const WATCH_SHARE: u32 = 100;
/// Measuring takes one part in this many of the time, within these intervals.
const MEASURE_SHARE: u32 = 1_000;
const MEASURE_EVERY: Duration = Duration::from_secs(60);
const LONGEST_WAIT: Duration = Duration::from_secs(3_600);
const MAX_WALKS: usize = 16;
const ROOM_EVERY: Duration = Duration::from_secs(10);

/// What the engine wants to know.
struct Questions {
    unwritten: Vec<Unwritten>,
    measured: Vec<Measurable>,
    may_take_copies: bool,
    peers: Vec<NodeId>,
}

impl Questions {
    fn of(engine: &Engine) -> Self {
        Self {
            unwritten: defaults::unwritten(engine),
            measured: defaults::measured(engine),
            may_take_copies: defaults::may_take_copies(engine),
            peers: engine.live_peers().map(|peer| peer.node).collect(),
        }
    }
}

pub(crate) async fn follow(server: &Data) {
    let mut watched = BTreeMap::new();
    let mut sizes = Sizes::default();
    let mut host = Host::default();
    loop {
        sleep(LOOK_EVERY).await;
        let Ok(asked) = server.engine.ask(Questions::of).await else {
            continue;
        };
        find_writes(server, asked.unwritten, &mut watched).await;
        sizes.follow(server, &asked.measured);
        host.report_relays(server, asked.peers);
        host.report_room(server, asked.may_take_copies).await;
    }
}

/// The walks run apart, so that a large volume delays no look for writes.
#[derive(Default)]
struct Sizes {
    /// When each volume is measured again; `None` while its walk is under way.
    due: BTreeMap<VolumeId, Option<Instant>>,
    walks: JoinSet<(VolumeId, Instant)>,
}

impl Sizes {
    fn follow(&mut self, server: &Data, all: &[Measurable]) {
        while let Some(Ok((volume, again))) = self.walks.try_join_next() {
            self.due.insert(volume, Some(again));
        }
        let now = Instant::now();
        self.due.retain(|_, due| due.is_none_or(|due| now < due));
        for Measurable { volume, has_size } in all {
            // A volume that has come back from another node has lost its size.
            let is_due = self
                .due
                .get(volume)
                .is_none_or(|due| due.is_some() && !has_size);
            if is_due && self.walks.len() < MAX_WALKS {
                self.due.insert(volume.clone(), None);
                self.walks.spawn(measure(server.clone(), volume.clone()));
            }
        }
    }
}

async fn find_writes(server: &Data, all: Vec<Unwritten>, due: &mut BTreeMap<VolumeId, Instant>) {
    due.retain(|_, at| Instant::now() < *at);
    for Unwritten { volume, arrived } in all {
        if due.contains_key(&volume) {
            continue;
        }
        let root = server.volumes.clone();
        let asked = volume.clone();
        let begun = Instant::now();
        let found = spawn_blocking(move || root.is_written(&asked, arrived)).await;
        if matches!(found, Ok(true)) {
            // The next look repeats what a busy engine has refused.
            let _busy = server.engine.volume(VolumeEvent::Written(volume));
        } else {
            due.insert(
                volume,
                begun + (begun.elapsed() * WATCH_SHARE).min(MEASURE_EVERY),
            );
        }
    }
}

/// Returns when the volume is to be measured again.
async fn measure(server: Data, volume: VolumeId) -> (VolumeId, Instant) {
    let root = server.volumes.clone();
    let asked = volume.clone();
    let begun = Instant::now();
    let bytes = spawn_blocking(move || {
        let path = root.path(&asked);
        match std::fs::metadata(&path) {
            Ok(found) if found.is_file() => found.len(),
            _ => disk_usage(&path),
        }
    });
    if let Ok(bytes) = bytes.await {
        note(
            &server.engine,
            std::slice::from_ref(&volume),
            Measured::Size(bytes),
        );
    }
    let wait = (begun.elapsed() * MEASURE_SHARE).clamp(MEASURE_EVERY, LONGEST_WAIT);
    (volume, Instant::now() + background_period(wait))
}

/// What the engine knows of this host.
#[derive(Default)]
struct Host {
    room: Option<u64>,
    /// Until when `room` is taken to hold.
    room_until: Option<Instant>,
    relayed: BTreeSet<NodeId>,
}

impl Host {
    fn report_relays(&mut self, server: &Data, peers: Vec<NodeId>) {
        let is_relayed =
            |node: &NodeId| matches!(server.info.tunnel.view(*node), Some((Path::Relay(_), _)));
        let relayed: BTreeSet<NodeId> = peers.into_iter().filter(is_relayed).collect();
        let report = || server.engine.report(ReportPart::Relayed(relayed.clone()));
        if relayed != self.relayed && report().is_ok() {
            self.relayed = relayed;
        }
    }

    async fn report_room(&mut self, server: &Data, may_take_copies: bool) {
        let now = Instant::now();
        let room = if !may_take_copies {
            self.room_until = None;
            None
        } else if self.room_until.is_none_or(|until| until <= now) {
            self.room_until = Some(now + background_period(ROOM_EVERY));
            let data_dir = server.info.data_dir.clone();
            let reported = self.room;
            let found = spawn_blocking(move || disk::room(&data_dir, reported)).await;
            found.ok().flatten()
        } else {
            self.room
        };
        if room != self.room && server.engine.report(ReportPart::Room(room)).is_ok() {
            self.room = room;
        }
    }
}
