//! Lists every copy of a volume.

use std::cmp::Reverse;

use dunlin_api::{BackupQuery, Empty, HistoryCopy, VolumeHistory, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call};
use dunlin_core::data::{VolumeError, history};
use dunlin_state::model::{CopyKind, DataCopy, Lineage};

use super::backups;
use crate::Data;

pub async fn list(context: &Data, call: Call<op::VolumeHistory>) -> Answer<VolumeHistory> {
    let (volume, cluster) = (call.target, context.info.cluster.to_string());
    let query = BackupQuery {
        volume: Some(volume.to_string()),
        ..BackupQuery::default()
    };
    let saved = backups::list(context, Call::new(call.caller, (), query, Empty {})?).await?;
    let asked = volume.clone();
    let known = context.engine.ask(move |engine| {
        (
            history::active(engine, &asked),
            history::on_nodes(engine, &asked, wall_millis()),
        )
    });
    let (active, on_nodes) = known.await?;
    let on_nodes = on_nodes.into_iter().map(|known| {
        (
            DataCopy {
                cluster: Some(cluster.clone()),
                ..known.copy
            },
            known.is_reachable,
        )
    });
    let all = on_nodes.chain(saved.backups.iter().map(|backup| (backup.as_copy(), true)));
    let mut copies: Vec<_> = all
        .map(|(copy, reachable)| {
            let (line, id) = (&copy.lineage, |id: u32| {
                (id != 0).then(|| format!("{id:08x}"))
            });
            HistoryCopy {
                note: note(&copy, &cluster, active.as_ref()).map(str::to_owned),
                identity: id(line.identity),
                line: id(line.line),
                generation: line.generation,
                cause: line.cause.name().to_owned(),
                ancestor: line.ancestors.first().and_then(|fork| id(fork.line)),
                id: copy.id,
                kind: copy.kind,
                place: copy.place,
                reachable,
                at: copy.at,
                cluster: copy.cluster,
            }
        })
        .collect();
    if copies.is_empty() && saved.faults.is_empty() {
        return Err(VolumeError::NoData(volume).into());
    }
    copies.sort_by_key(|copy| Reverse((copy.kind == CopyKind::Active, copy.at)));
    Ok(VolumeHistory {
        copies,
        faults: saved.faults,
    })
}

fn note(copy: &DataCopy, cluster: &str, active: Option<&Lineage>) -> Option<&'static str> {
    if copy.lineage.is_unknown() {
        Some("of unknown origin")
    } else if copy.cluster.as_ref().is_some_and(|other| other != cluster) {
        Some("of another cluster")
    } else if active?.identity != copy.lineage.identity {
        Some("of another volume with this name")
    } else {
        active?
            .distance(&copy.lineage, copy.at)
            .is_none()
            .then_some("may have writes that the active data lacks")
    }
}
