//! Reads the requests of jobs one by one, and limits the room that they take.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Table;
use crate::desired::register::{Stamp, newest};
use crate::desired::rules::confined_signer;
use crate::desired::{Ask, Asks, Aspect, Command, PastRun, Rejection, TOMBSTONE_AGE_MS};
use crate::model::{MAX_OUTPUT_BYTES, RunId, ServiceKey, share};

/// Bytes of all requests, and of the results of a week. A namespace gets half of what the others leave.
const ROOM: usize = 64 << 20;

#[derive(Debug, Clone, Default)]
pub(super) struct AskCells {
    pub(super) all: Asks,
    written: BTreeMap<RunId, Written>,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct Written {
    stamp: Stamp,
    time: u64,
    bytes: usize,
    cancelled: bool,
}

impl AskCells {
    pub(super) fn is_empty(&self) -> bool {
        self.written.is_empty()
    }

    /// Cancels the runs that were requested before the job was last stopped, started or created. One change could
    /// not write to all of them.
    pub(super) fn cancel_before(&mut self, switched: Option<Stamp>) {
        for (run, written) in &self.written {
            if let Some(ask) = self.all.get(run) {
                let cancelled = written.cancelled || Some(written.stamp) < switched;
                self.all.insert(
                    run.clone(),
                    Ask {
                        cancelled,
                        ..Ask::clone(ask)
                    },
                );
            }
        }
    }

    /// Bytes that the next compaction would keep.
    fn lasting_bytes(&self, wall: u64) -> usize {
        let lasts = |(run, written): &(&RunId, &Written)| {
            wall.saturating_sub(written.time) < TOMBSTONE_AGE_MS || self.all.get(run).is_some()
        };
        self.written
            .iter()
            .filter(lasts)
            .map(|(_, written)| written.bytes)
            .sum()
    }
}

impl Table {
    pub(super) fn refresh_ask(
        &mut self,
        text: &str,
        service: ServiceKey,
        run: RunId,
        values: Vec<Bytes>,
    ) {
        let mut cells = self.services.remove(&service).unwrap_or_default();
        let switched = cells.stamp(Aspect::Run);
        let asks = &mut cells.asks;
        asks.all.remove(&run);
        asks.bytes -= asks.written.remove(&run).map_or(0, |old| old.bytes);
        if let Some(cell) = self.decode::<Ask>(text, values.clone()) {
            let bytes = values.iter().map(Bytes::len).max().unwrap_or(0);
            let mut written = Written {
                stamp: cell.stamp,
                time: cell.time,
                bytes,
                cancelled: false,
            };
            if let Some(mut ask) = cell.value {
                written.bytes += usize::from(ask.feeds) * MAX_OUTPUT_BYTES;
                written.cancelled = ask.cancelled;
                ask.cancelled |= Some(cell.stamp) < switched;
                asks.all.insert(run.clone(), ask);
            } else if let Some(past) = past(values).filter(|_| run.is_asked()) {
                asks.all.end(run.clone(), past);
            }
            asks.bytes += written.bytes;
            asks.written.insert(run, written);
        }
        if !cells.is_empty() {
            self.services.insert(service, cells);
        }
    }

    pub(in crate::desired) fn check_room_for_runs(
        &self,
        commands: &[Command],
        wall: u64,
    ) -> Result<(), Rejection> {
        let namespaces = commands.iter().filter_map(|command| match command {
            Command::AskRun { service, .. } => Some(service.namespace()),
            _ => None,
        });
        for namespace in BTreeSet::from_iter(namespaces) {
            let exhausted = |bytes: &dyn Fn(&AskCells) -> usize| {
                let mut sums = [0, 0];
                for (key, cells) in &self.services {
                    sums[usize::from(key.namespace() == namespace)] += bytes(&cells.asks);
                }
                let [others, own] = sums;
                Some(share(ROOM, others)).filter(|max| own >= *max)
            };
            if let Some(max) = exhausted(&|asks| asks.bytes)
                .and_then(|_| exhausted(&|asks| asks.lasting_bytes(wall)))
            {
                return Err(Rejection::NoRoomForRuns {
                    namespace: namespace.to_owned(),
                    mib: max >> 20,
                });
            }
        }
        Ok(())
    }
}

fn past(values: Vec<Bytes>) -> Option<PastRun> {
    let (bytes, register) = newest(values)?;
    let mut past: PastRun = serde_json::from_value(register.ok()?.past).ok()?;
    Arc::make_mut(&mut past.ask).confined = confined_signer(&bytes).is_some();
    past.state.result.is_some().then_some(past)
}
