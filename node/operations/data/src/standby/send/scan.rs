//! Reads a set of volumes once for several copies, and delivers the result to each at its own speed.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::{CopyAct, Destination};
use dunlin_core::data::pauses;
use dunlin_core::io::Measured;
use dunlin_state::model::VolumeId;
use dunlin_storage::transfer::{CopyState, Shortcuts, Source, Spool, Untracked};
use dunlin_storage::{Moment, NoSnapshot};
use tokio::task::spawn_blocking;

use super::listings::{Listing, marks_to_confirm, merge};
use super::wire::transmit;
use super::{Pace, Sender};
use crate::copies::{self, millis};
use crate::paths::checks;
use crate::pause::SharedPause;
use crate::standby::disks::broken;
use crate::standby::turns::Turn;
use crate::volume::{failed, unanswered};

#[derive(Clone, Copy)]
pub(in crate::standby) struct Order<'a> {
    volumes: &'a [VolumeId],
    pace: Pace,
    /// Bytes per second for each copy.
    pub(in crate::standby) limit: Option<u64>,
    shared: Option<&'a SharedPause<'a>>,
}

impl<'a> Order<'a> {
    pub(in crate::standby) fn new(volumes: &'a [VolumeId], pace: Pace, limit: Option<u64>) -> Self {
        Self {
            volumes,
            pace,
            limit,
            shared: None,
        }
    }

    pub(in crate::standby) fn sharing(mut self, pause: &'a SharedPause<'a>) -> Self {
        self.shared = Some(pause);
        self
    }
}

/// What one node has yet to get.
pub(in crate::standby) struct Delivery<'a> {
    pub(in crate::standby) to: &'a Destination,
    _turn: Turn<'a>,
    requests: Vec<(VolumeId, CopyAct, Option<Arc<Spool>>)>,
    attachments: Vec<(VolumeId, Vec<u8>)>,
    /// Bytes that it has got already.
    sent: u64,
}

impl Sender {
    /// Reads the volumes for these nodes, in one pause. Several nodes should be [ready](Self::is_ready), or each waits for
    /// the first copies of the others. Returns a delivery for each, in order.
    pub(in crate::standby) async fn scan<'a>(
        &'a self,
        to: &'a [Destination],
        order: Order<'_>,
    ) -> Result<Vec<Delivery<'a>>, ErrorBody> {
        let only = match to {
            [] => return Ok(Vec::new()),
            [only] => Some(only.node),
            _ => None,
        };
        tokio::select! {
            scanned = Box::pin(self.try_scan(to, order)) => scanned,
            body = broken(&self.engine, (self.node, only), order.volumes) => Err(body),
        }
    }

    async fn try_scan<'a>(
        &'a self,
        to: &'a [Destination],
        order: Order<'_>,
    ) -> Result<Vec<Delivery<'a>>, ErrorBody> {
        let Order { volumes, pace, .. } = order;
        let busy = || {
            ErrorBody::new(
                ErrorCode::Busy,
                "another transfer is still updating this copy",
            )
        };
        checks::readable(&self.volumes, volumes).await?;
        let mut deliveries = Vec::new();
        for to in to {
            deliveries.push(Delivery {
                to,
                _turn: self
                    .transfers
                    .turns
                    .take(volumes, to.node)
                    .ok_or_else(busy)?,
                requests: Vec::new(),
                // Read first, so that no ledger is newer than the data that it describes.
                attachments: self.attachments(to, volumes).await?,
                sent: 0,
            });
        }
        let (nodes, mut all) = (Vec::from_iter(to.iter().map(|to| to.node)), Vec::new());
        for volume in volumes {
            let mut listings = self.transfers.listings.take(volume, &nodes);
            for to in to {
                if !listings
                    .iter()
                    .any(|listing| listing.copies.contains_key(&to.node))
                {
                    listings.push(self.list(to, volume).await?);
                }
            }
            let shortcuts = self.shortcuts(volume, pace).await?;
            for mut listing in listings {
                listing.source.set_shortcuts(shortcuts);
                // Send most of a new copy live, so that it need not be staged on this disk.
                if pace != Pace::Still && !listing.is_whole() {
                    listing = self.stream(listing, None, order, &mut deliveries).await?;
                }
                all.push(listing);
            }
        }
        // The receiver applies a new copy's differences at once, so they come last.
        all.sort_by_key(|listing| !listing.is_whole());
        let mut done =
            Vec::from_iter(all.extract_if(.., |listing| pace == Pace::Live && !listing.is_whole()));
        if pace == Pace::Still {
            let mut next = self.next_states(&all, Some(wall_millis()), order).await?;
            self.count(&mut next).await?;
            for listing in all {
                let next = next.remove(&listing.volume);
                done.push(self.stream(listing, next, order, &mut deliveries).await?);
            }
        } else if !all.is_empty() {
            done.extend(self.pause(all, order, &mut deliveries).await?);
        }
        self.transfers.listings.put(done);
        Ok(deliveries)
    }

    /// Only a regular refresh takes shortcuts, since the data of a move or a handover becomes the only one.
    async fn shortcuts(&self, volume: &VolumeId, pace: Pace) -> Result<Shortcuts, ErrorBody> {
        let volume = volume.clone();
        let asked = self
            .engine
            .ask(move |engine| pauses::tracks_blocks(engine, &volume));
        Ok(match (pace, asked.await.map_err(unanswered)?) {
            (Pace::Paused, true) => Shortcuts::ChangedBlocks,
            (Pace::Paused, false) => Shortcuts::ChangedFiles,
            (Pace::Live | Pace::Still, _) => Shortcuts::None,
        })
    }

    /// The states that these copies get, if they show the moment `at`.
    async fn next_states(
        &self,
        listings: &[Listing],
        at: Option<u64>,
        order: Order<'_>,
    ) -> Result<BTreeMap<VolumeId, CopyState>, ErrorBody> {
        let mut own = Vec::from_iter(listings.iter().map(|listing| listing.volume.clone()));
        own.sort();
        own.dedup();
        let all = order.shared.map_or(&own[..], |shared| shared.volumes);
        let mut states = BTreeMap::new();
        for (volume, with) in all
            .iter()
            .zip(all.iter().cycle().skip(1))
            .filter(|(volume, _)| own.contains(volume))
        {
            let with = (with != volume && at.is_some()).then(|| with.clone());
            let state = CopyState {
                at,
                with,
                ..self.state(&self.held(volume).await?)
            };
            states.insert(volume.clone(), state);
        }
        Ok(states)
    }

    async fn count(&self, states: &mut BTreeMap<VolumeId, CopyState>) -> Result<(), ErrorBody> {
        let progress = self.counter.advance(&self.engine).await?;
        states
            .values_mut()
            .for_each(|state| state.progress = Some(progress.clone()));
        Ok(())
    }

    /// Sends the differences of a single copy while it reads them. With a `next` state, nothing writes meanwhile.
    async fn stream(
        &self,
        Listing {
            volume,
            mut source,
            mut copies,
        }: Listing,
        next: Option<CopyState>,
        order: Order<'_>,
        deliveries: &mut [Delivery<'_>],
    ) -> Result<Listing, ErrorBody> {
        let is_still = next.is_some();
        let next = match next {
            Some(next) => next,
            None => CopyState {
                progress: Some(self.counter.advance(&self.engine).await?),
                ..self.state(&self.held(&volume).await?)
            },
        };
        let delivery = deliveries
            .iter_mut()
            .find(|one| copies.keys().eq([&one.to.node]));
        let (delivery, copy) = delivery
            .zip(copies.values_mut().next())
            .ok_or_else(|| failed("the copy is shared"))?;
        let base = std::mem::replace(copy, next.clone()).mark;
        let stream = self
            .open(delivery.to, &volume, CopyAct::Update { base, next })
            .await?;
        let send = move |to| source.send(is_still, to).map(|_| source);
        let (mut source, sent) = transmit(stream, order.limit, send).await?;
        delivery.sent += sent;
        if is_still {
            source.set_renames(false);
        }
        Ok(Listing {
            volume,
            source,
            copies,
        })
    }

    /// Spools the differences of all these copies as of one moment, and adds them to the deliveries. Returns the
    /// listings after them.
    async fn pause(
        &self,
        mut listings: Vec<Listing>,
        order: Order<'_>,
        deliveries: &mut [Delivery<'_>],
    ) -> Result<Vec<Listing>, ErrorBody> {
        let mut next = self.next_states(&listings, Some(0), order).await?;
        let volumes = Vec::from_iter(next.keys().cloned());
        let sources = Vec::from_iter(
            listings
                .iter_mut()
                .map(|one| std::mem::take(&mut one.source)),
        );
        let moment = self.spool(&volumes, sources, order).await?;
        // The disk may have gone while it was read.
        checks::readable(&self.volumes, &volumes).await?;
        let at = order
            .shared
            .and_then(SharedPause::moment)
            .unwrap_or(moment.at);
        for (volume, next) in &mut next {
            next.at = Some(at);
            if next.lineage != Some(self.held(volume).await?.lineage_on(self.node)) {
                return Err(failed(&format!(
                    "the data of volume {volume} was replaced meanwhile"
                )));
            }
        }
        let (may_confirm, mut updated) = (moment.is_same && order.pace == Pace::Paused, Vec::new());
        for delivery in deliveries {
            match marks_to_confirm(&listings, delivery.to.node, &next).filter(|_| may_confirm) {
                Some(marks) => {
                    let act = CopyAct::Confirm { marks, at };
                    delivery.requests.push((volumes[0].clone(), act, None));
                }
                None => updated.push(delivery),
            }
        }
        if !updated.is_empty() {
            self.count(&mut next).await?;
        }
        for ((source, spool), listing) in moment.copies.into_iter().zip(&mut listings) {
            let (spool, volume) = (Arc::new(spool), &listing.volume);
            for delivery in &mut updated {
                if let Some(copy) = listing.copies.get_mut(&delivery.to.node) {
                    let next = next[volume].clone();
                    let base = std::mem::replace(copy, next.clone()).mark;
                    let (act, spool) = (CopyAct::Update { base, next }, Arc::clone(&spool));
                    delivery.requests.push((volume.clone(), act, Some(spool)));
                }
            }
            if let Some(why) = source.untracked() {
                let measured = match why {
                    Untracked::Unavailable(why) => Measured::Untracked(why.clone()),
                    Untracked::Missed => Measured::MissedWrite,
                };
                copies::note(&self.engine, std::slice::from_ref(volume), measured);
            }
            listing.source = source;
            listing.source.set_renames(false);
        }
        spawn_blocking(move || merge(listings))
            .await
            .map_err(|panic| failed(&panic))
    }

    /// Pauses the writers, and tells the engine for how long.
    async fn spool(
        &self,
        volumes: &[VolumeId],
        sources: Vec<Source>,
        order: Order<'_>,
    ) -> Result<Moment<(Source, Spool)>, ErrorBody> {
        let others = order.shared.and_then(SharedPause::barrier);
        let pause = copies::pause(&self.engine, volumes, others).await?;
        let spooled = self.runtimes.differences(sources, &pause).await;
        if let Ok(Moment { paused: needed, .. }) | Err(NoSnapshot::TooLong { needed, .. }) =
            &spooled
            && order.pace == Pace::Paused
        {
            copies::note(&self.engine, volumes, Measured::Refresh(millis(*needed)));
        }
        spooled.map_err(|error| {
            let body = failed(&format!("on {}, {error}", self.name));
            match error {
                NoSnapshot::TooLong { .. } => {
                    body.with_hint("'x-dunlin.max_pause' of its service allows a longer one")
                }
                _ => body,
            }
        })
    }

    /// Returns the bytes that the node has got in all.
    pub(in crate::standby) async fn deliver(
        &self,
        delivery: Delivery<'_>,
        order: Order<'_>,
    ) -> Result<u64, ErrorBody> {
        let Delivery {
            to,
            _turn,
            requests,
            attachments,
            mut sent,
        } = delivery;
        let delivering = async {
            for (volume, act, spool) in requests {
                let Some(spool) = spool else {
                    self.ask(to, &volume, act).await?;
                    continue;
                };
                let stream = self.open(to, &volume, act).await?;
                sent += transmit(stream, order.limit, move |to| spool.pour(to))
                    .await?
                    .1;
            }
            if let Some(shared) = order.shared {
                // The receiver drops these differences unless all nodes have sent theirs.
                shared.step(&()).await?;
            }
            for (volume, text) in attachments {
                self.attach(to, volume, &text).await?;
            }
            Ok(sent)
        };
        let delivered = tokio::select! {
            delivered = Box::pin(delivering) => delivered,
            body = broken(&self.engine, (self.node, Some(to.node)), order.volumes) => Err(body),
        };
        for volume in order.volumes.iter().filter(|_| delivered.is_err()) {
            self.transfers
                .listings
                .forget(volume, |node| node == to.node);
        }
        delivered
    }
}
