//! Looks at the paths that services mount from this host, or have mounted.

use std::collections::BTreeSet;

use dunlin_api::ErrorBody;
use dunlin_core::data::paths::{Holding, holding, layout};
use dunlin_runtime::StaleMount;
use dunlin_state::model::{HostLayout, PathSurvey, ServiceKey, VolumeId};
use dunlin_storage::Gap;

use crate::Data;
use crate::volume::{blocking, unanswered};

/// A mounted folder or file of which this node has data, a copy or records.
#[derive(Clone)]
pub(super) struct Local {
    pub(super) volume: VolumeId,
    pub(super) layout: HostLayout,
    pub(super) holding: Holding,
}

impl Local {
    pub(super) async fn all(server: &Data) -> Result<Vec<Self>, ErrorBody> {
        let root = server.volumes.clone();
        let recorded =
            blocking("the records cannot be listed", move || Ok(root.recorded())).await?;
        let found = server.engine.ask(move |engine| {
            let held = engine
                .register(engine.me().node)
                .into_iter()
                .flat_map(|own| &own.report.volumes)
                .map(|held| &held.volume);
            let all = BTreeSet::from_iter(
                held.chain(&recorded)
                    .filter(|volume| volume.kind().is_host_volume()),
            );
            Vec::from_iter(all.into_iter().filter_map(|volume| {
                Some(Self {
                    layout: layout(engine.desired(), volume)?,
                    holding: holding(engine, volume),
                    volume: volume.clone(),
                })
            }))
        });
        found.await.map_err(unanswered)
    }

    /// Blocking.
    pub(super) fn unused_edits(&self, server: &Data) -> Option<Vec<String>> {
        let Holding::Elsewhere { moved_at } = self.holding else {
            return None;
        };
        let moved = moved_at.or_else(|| server.copies.left_at(&self.volume));
        server
            .volumes
            .unused_edits(&self.volume, &self.layout, moved)
            .ok()
            .filter(|files| !files.is_empty())
    }

    /// Blocking.
    pub(super) fn gap(&self) -> Option<Gap> {
        (self.holding == Holding::Active).then(|| Gap::find(&self.layout))?
    }
}

pub(super) async fn stale(
    server: &Data,
    namespace: Option<&str>,
) -> Result<Vec<(ServiceKey, StaleMount)>, ErrorBody> {
    let namespace = namespace.map(str::to_owned);
    let running = server.engine.ask(move |engine| {
        let claims = engine
            .register(engine.me().node)
            .into_iter()
            .flat_map(|own| &own.report.claims);
        let near = claims.filter(|claim| {
            claim.container.is_some()
                && namespace
                    .iter()
                    .all(|own| own == claim.slot.service.namespace())
        });
        let running = near.filter_map(|claim| {
            engine
                .running(&claim.slot)
                .zip(engine.running_spec(&claim.slot))
        });
        Vec::from_iter(running.filter(|(_, spec)| spec.own_binds().next().is_some()))
    });
    let mut found = Vec::new();
    for (id, spec) in running.await.map_err(unanswered)? {
        let mounts = server.runtimes.stale_mounts(&id, spec).await;
        found.extend(
            mounts
                .into_iter()
                .map(|mount| (id.slot.service.clone(), mount)),
        );
    }
    Ok(found)
}

pub(super) async fn survey(server: &Data, namespace: &str) -> Result<PathSurvey, ErrorBody> {
    let (mut all, shared) = (Local::all(server).await?, server.clone());
    all.retain(|local| local.volume.namespace() == namespace);
    super::watch::hasten(server, namespace, &all).await?;
    let stale = stale(server, Some(namespace))
        .await?
        .into_iter()
        .map(|(service, mount)| (service, mount.source))
        .collect();
    blocking("the paths cannot be read", move || {
        Ok(PathSurvey {
            stale,
            unused_edits: all
                .iter()
                .filter_map(|local| Some((local.volume.clone(), local.unused_edits(&shared)?)))
                .collect(),
            gaps: all
                .iter()
                .filter_map(|local| Some((local.volume.clone(), local.gap()?.to_string())))
                .collect(),
        })
    })
    .await
}
