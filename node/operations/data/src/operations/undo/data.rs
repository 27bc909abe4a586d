//! Chooses the kept data that comes back, and has the nodes put it in place.

use std::collections::BTreeSet;

use dunlin_api::Undone;
use dunlin_base::streams::BackupRequest;
use dunlin_base::{Answer, Caller};
use dunlin_core::data::rollback::{self, Kept};
use dunlin_core::data::{VolumeError, history, is_per_node, remove};
use dunlin_core::engine::Engine;
use dunlin_state::model::{Cause, CopyKind, KeptData, Mode, VolumeId, VolumeKind};
use dunlin_state::windows::in_words;
use serde::{Deserialize, Serialize};

use super::owner::{DataChange, mounts};
use super::removals::Taken;
use crate::Data;
use crate::operations::kept;
use crate::operations::volumes::heard;

/// The copies that are not back yet.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Exchange {
    /// Of volumes that each node has for itself.
    own: Vec<Kept>,
    shared: Vec<Kept>,
    /// All that the nodes kept of these namespaces when the copies were chosen.
    known: Vec<Kept>,
    /// Volumes of the removal whose data is gone.
    lost: Vec<VolumeId>,
}

impl Exchange {
    /// Only missing data comes back with services.
    pub(super) fn for_services(engine: &Engine, taken: &Taken, known: &[Kept]) -> Answer<Self> {
        let is_global = |volume: &VolumeId| {
            let mut services = taken.services.iter();
            volume.kind() != VolumeKind::Anonymous
                && services.any(|one| {
                    one.spec.mode == Mode::Global && mounts(&one.service, &one.spec, volume)
                })
        };
        let volumes: BTreeSet<_> = known.iter().map(|(_, kept)| &kept.volume).collect();
        let mut chosen = Self::among(known);
        for volume in volumes.into_iter().filter(|volume| taken.has(volume)) {
            if is_global(volume) {
                let each = rollback::for_each_node(engine, volume, known)?;
                chosen.own.extend(each);
            } else if taken.mounts(volume) {
                let data = rollback::for_service(engine, volume, known)?;
                chosen.shared.extend(data);
            } else if history::active(engine, volume).is_none() {
                match rollback::for_volume(engine, volume, None, known) {
                    // No service would start empty for it.
                    Err(VolumeError::Deleted(_)) => chosen.lost.push(volume.clone()),
                    data => chosen.shared.extend(data?),
                }
            }
        }
        Ok(chosen)
    }

    /// Includes the volumes that were removed or restored together with this one.
    pub(super) fn for_volume(
        engine: &Engine,
        volume: &VolumeId,
        id: Option<&str>,
        known: &[Kept],
    ) -> Answer<Self> {
        let mut chosen = Self::among(known);
        if is_per_node(engine, volume) {
            let data = rollback::for_one_node(engine, volume, id, known);
            chosen.own.extend(data);
        } else if let Some(named) = rollback::for_stopped_volume(engine, volume, id, known)? {
            let mut others = rollback::removed_with(engine, &named, known);
            if id.is_none() && named.1.kind != CopyKind::Discarded {
                others.extend(rollback::restored_with(engine, volume, known)?);
            }
            chosen.shared = [vec![named], others].concat();
        }
        Ok(chosen)
    }

    pub(super) fn for_changes(
        engine: &Engine,
        changes: &[DataChange],
        known: &[Kept],
    ) -> Answer<Self> {
        let mut chosen = Self::among(known);
        for DataChange { volume, at, .. } in changes {
            let data = rollback::for_replacement(engine, volume, *at, known)?;
            chosen.shared.extend(data);
        }
        Ok(chosen)
    }

    fn among(known: &[Kept]) -> Self {
        Self {
            known: known.to_vec(),
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.shared.is_empty()
    }

    /// What a node puts back when it is asked for this copy.
    fn set_of(&self, (node, asked): &Kept) -> Vec<KeptData> {
        let there = self.known.iter().filter(|(other, _)| other == node);
        let there: Vec<_> = there.map(|(_, kept)| kept.clone()).collect();
        let set = rollback::locally(asked, &there).into_iter();
        set.map(|(kept, _)| kept).collect()
    }

    /// The data that becomes active.
    pub fn copies(&self) -> BTreeSet<KeptData> {
        let all = self.own.iter().chain(&self.shared);
        all.filter(|(_, data)| data.kind != CopyKind::Discarded)
            .flat_map(|chosen| self.set_of(chosen))
            .collect()
    }

    /// Fails if a replica uses data that would be replaced.
    pub fn check_free(&self, engine: &Engine) -> Result<(), VolumeError> {
        let mut shared = self.shared.iter();
        shared.try_for_each(|data| rollback::check_free(engine, data))
    }

    /// Leaves out the copies that an earlier daemon has put back.
    pub async fn skip_returned(&mut self, context: &Data, caller: &Caller) -> Answer<()> {
        let known = self.known.iter().map(|(_, kept)| kept.volume.namespace());
        let now = kept::list(context, &known.map(str::to_owned).collect(), caller).await?;
        let is_kept = |(node, data): &Kept| {
            now.iter().any(|(other, kept)| {
                other == node && kept.volume == data.volume && kept.at == data.at && !kept.deleted
            })
        };
        self.own.retain(is_kept);
        self.shared.retain(is_kept);
        Ok(())
    }

    /// Adds each volume to `undone` as soon as it has its data.
    pub async fn perform(
        &mut self,
        context: &Data,
        caller: &Caller,
        undone: &mut Undone,
    ) -> Answer<()> {
        let asked = self.clone();
        let free = context.engine.ask(move |engine| asked.check_free(engine));
        free.await??;
        for chosen in std::mem::take(&mut self.own) {
            put_back_own(context, caller, chosen, undone).await?;
        }
        undone.volumes.dedup();
        for chosen in std::mem::take(&mut self.shared) {
            if !undone.volumes.contains(&chosen.1.volume) {
                self.put_back(context, caller, chosen, undone).await?;
            }
        }
        undone.notes.extend(self.warnings());
        Ok(())
    }

    pub fn warnings(&self) -> Vec<String> {
        let warn = |volume| format!("warning: the data of {volume} is deleted for good");
        self.lost.iter().map(warn).collect()
    }

    async fn put_back(
        &self,
        context: &Data,
        caller: &Caller,
        chosen: Kept,
        undone: &mut Undone,
    ) -> Answer<()> {
        let set = self.set_of(&chosen);
        let (node, data) = chosen;
        let volume = data.volume.clone();
        let asked = volume.clone();
        let place = move |engine: &Engine| kept::destination(engine, node).0;
        let to = context.engine.ask(place).await?;
        let active = move |engine: &Engine| history::active(engine, &asked);
        let before = context.engine.ask(active).await?;
        kept::ask::<()>(context, caller, &to, BackupRequest::PutBack(data.clone())).await?;
        let name = &to.name;
        if data.kind == CopyKind::Discarded {
            undone.notes.push(format!(
                "the older copy of {volume} is back on {name}, and stays unused"
            ));
            return Ok(());
        }
        let volumes = set.into_iter().map(|kept| kept.volume);
        undone.volumes.extend(volumes);
        undone.notes.push(format!(
            "{volume} is as it was on {name} at {}",
            in_words(data.at)
        ));
        if before.is_some() {
            undone.notes.push(format!(
                "the data that it had is kept: `dunlin volume history {volume}`"
            ));
        }
        let known = self.known.iter().map(|(_, kept)| kept);
        let earlier = rollback::kept_before(&volume, data.at, known);
        if let Some(earlier) = earlier.filter(|_| data.lineage.cause == Cause::Restore) {
            undone.notes.push(format!(
                "this data comes from an earlier restore: another `dunlin rollback {volume}` goes back to {}",
                in_words(earlier.at)
            ));
        }
        // A service that is placed earlier could create the volume empty on another node.
        heard(context, move |engine| {
            history::active(engine, &volume) != before
        })
        .await
    }
}

/// Gives a node its own data of a volume back.
async fn put_back_own(
    context: &Data,
    caller: &Caller,
    (node, data): Kept,
    undone: &mut Undone,
) -> Answer<()> {
    let volume = data.volume.clone();
    let at = in_words(data.at);
    let place = move |engine: &Engine| kept::destination(engine, node).0;
    let to = context.engine.ask(place).await?;
    kept::ask::<()>(context, caller, &to, BackupRequest::PutBack(data)).await?;
    let note = format!("{volume} is as it was on {} at {at}", to.name);
    undone.notes.push(note);
    undone.volumes.push(volume.clone());
    heard(context, move |engine| {
        !remove::is_done(engine, &volume, node)
    })
    .await
}
