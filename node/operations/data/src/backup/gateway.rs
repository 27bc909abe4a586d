//! Uses a backup target for a plain node, which may be in a thief's hands. That node adds and reads backups of its pool's
//! namespaces, and deletes none.

use std::collections::BTreeMap;
use std::io::{BufWriter, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_backup::remote::{PIECE, dismiss, receive, send};
use dunlin_backup::{Backup as Snapshot, Subject};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::Stream;
use dunlin_state::desired::Desired;
use dunlin_state::model::{NodeId, VolumeId};
use dunlin_storage::archive::exact;
use serde_json::{Value, json};

use super::catalog::{CLUSTER, DUE, LINEAGE, NODE, PROJECT, REVISION, WHY, WITH, shown};
use super::relay::{self, Link, Request};
use super::restore::{Scratch, fetch};
use super::schedule::prune;
use crate::Data;
use crate::volume::failed;

const DAY_MS: u64 = 24 * 3_600_000;

/// `keep` does not count younger backups, or a thief could push all good ones out by saving rubbish. It is a week, and
/// the day by which a node can date a backup back.
const PROBATION_MS: u64 = 8 * DAY_MS;

const SILENCE: Duration = Duration::from_secs(60);
const TURN: Duration = Duration::from_secs(600);
const MAX_TAG_BYTES: usize = 32 << 10;
const MAX_OPEN: usize = 4_096;

#[derive(Default)]
pub(crate) struct Gateway {
    /// Other nodes share one turn, so that this node's own backups go on.
    turn: tokio::sync::Mutex<()>,
    /// The backups whose sets are not closed, with their nodes and times.
    open: Mutex<BTreeMap<String, (NodeId, u64)>>,
}

impl Gateway {
    fn open(&self) -> MutexGuard<'_, BTreeMap<String, (NodeId, u64)>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, (_, at)| *at + DAY_MS > wall_millis());
        open
    }
}

struct Relayed<'a> {
    server: &'a Data,
    from: NodeId,
    target: &'a str,
    link: &'a Link,
    desired: Arc<Desired>,
    name: String,
}

pub async fn serve(server: &Data, stream: Stream, from: NodeId, target: &str) {
    let (link, _open) = Link::new(stream, SILENCE);
    let Ok(request) = link.with(|link| receive(link, PIECE / 4)).await else {
        return;
    };
    let (is_saving, mut folder) = (matches!(request, Request::Save(_)), None);
    let turn = match request {
        Request::Host | Request::List | Request::Close { .. } => Ok(None),
        _ => tokio::time::timeout(TURN, server.backups.gateway.turn.lock())
            .await
            .map(Some),
    };
    let known = server.engine.ask(move |engine| {
        (
            Arc::clone(engine.desired()),
            dunlin_base::nodes::place(engine, from, "").name,
        )
    });
    let Ok((desired, name)) = known.await else {
        return;
    };
    let answer = match turn.is_ok() && !relay::is_needed(server, target) {
        true => {
            Relayed {
                server,
                from,
                target,
                link: &link,
                desired,
                name,
            }
            .perform(request, &mut folder)
            .await
        }
        false => Err(ErrorBody::new(
            ErrorCode::Busy,
            format!(
                "{} is busy with the backups of other nodes; try again",
                server.name
            ),
        )),
    };
    let sent = link.with(move |link| {
        if is_saving {
            dismiss(link)?;
        }
        send(link, &answer)?;
        if let Some(folder) = folder {
            let mut out = BufWriter::with_capacity(1 << 16, &mut *link);
            exact::send(&folder.0, &mut out)?;
            out.flush()?;
        }
        link.close()
    });
    if let Err(body) = sent.await {
        tracing::debug!(%from, "a node has not got its answer about backups: {}", body.message);
    }
}

impl Relayed<'_> {
    fn check(&self, volume: &VolumeId) -> Result<(), ErrorBody> {
        let (desired, namespace) = (&self.desired, volume.namespace());
        match desired.trust.may_know(self.from, namespace)
            && !desired.is_of_other_site(self.from, namespace)
        {
            true => Ok(()),
            false => Err(ErrorBody::new(
                ErrorCode::Forbidden,
                format!("the node is outside the pools or the site of volume {volume}"),
            )),
        }
    }

    async fn perform(
        &self,
        request: Request,
        folder: &mut Option<Scratch>,
    ) -> Result<Value, ErrorBody> {
        let (server, backups) = (self.server, &self.server.backups);
        match request {
            Request::List => Ok(json!(self.list().await?)),
            Request::Save(subject) => Ok(json!(self.save(subject).await?)),
            Request::Close { ids, is_sound } => {
                for id in ids {
                    let was_open = backups
                        .gateway
                        .open()
                        .extract_if(id.clone()..=id.clone(), |_, (node, _)| *node == self.from)
                        .count()
                        > 0;
                    match (is_sound, was_open) {
                        (true, _) => {}
                        (false, true) => {
                            backups
                                .with(&backups.target(self.target)?, move |open| open.forget(&id))
                                .await?
                        }
                        (false, false) => {
                            return Err(failed(&format!(
                                "backup {id:.8} may be inconsistent, and stays; remove it with `dunlin backup rm`"
                            )));
                        }
                    }
                }
                Ok(Value::Null)
            }
            Request::Host => Ok(json!(super::host_of(server, self.target).await?)),
            Request::Fetch {
                id,
                path,
                with_parents,
            } => {
                let found = self
                    .list()
                    .await?
                    .0
                    .into_iter()
                    .find(|known| known.full_id == id)
                    .and_then(|found| shown(&found, self.target));
                let backup = found.ok_or_else(|| ErrorBody::new(ErrorCode::Forbidden, "the namespaces of that node's pool have no such backup; choose another node"))?;
                let (restored, written) = fetch(server, &backup, &path, with_parents).await?;
                *folder = Some(restored);
                Ok(json!(written))
            }
            Request::Tidy(set) => {
                set.iter().try_for_each(|(volume, _)| self.check(volume))?;

                prune(
                    server,
                    (&self.name, set),
                    self.target,
                    wall_millis().saturating_sub(PROBATION_MS),
                )
                .await
                .map(|()| Value::Null)
            }
        }
    }

    async fn list(&self) -> Result<(Vec<Snapshot>, Vec<String>), ErrorBody> {
        let backups = &self.server.backups;
        let (mut found, skipped) = backups.list(&backups.target(self.target)?).await?;
        found.retain(|one| {
            shown(one, self.target).is_some_and(|backup| self.check(&backup.volume).is_ok())
        });
        Ok((found, skipped))
    }

    async fn save(&self, mut subject: Subject) -> Result<Snapshot, ErrorBody> {
        let (server, backups) = (self.server, &self.server.backups);
        let volume: VolumeId = subject
            .name
            .trim_start_matches('/')
            .parse()
            .map_err(|bad| failed(&bad))?;
        self.check(&volume)?;
        if subject
            .at
            .is_none_or(|at| at.abs_diff(wall_millis()) > DAY_MS)
        {
            return Err(failed(&format!(
                "the clock of the node with volume {volume} differs from that of {} by more than a day; correct the wrong one",
                server.name
            )));
        }
        let is_own = subject.tags.iter().any(|tag| tag.starts_with(NODE));
        subject.tags.retain(|tag| {
            [DUE, LINEAGE, PROJECT, REVISION, WHY, WITH]
                .iter()
                .any(|key| tag.starts_with(key))
                && !tag.contains(',')
        });
        if subject.tags.iter().map(String::len).sum::<usize>() > MAX_TAG_BYTES {
            return Err(failed(&"the set has too many volumes"));
        }
        subject
            .tags
            .push(format!("{CLUSTER}{}", server.info.cluster));
        subject
            .tags
            .extend(is_own.then(|| format!("{NODE}{}", self.name)));
        subject.name = format!("/{volume}");
        let link = self.link.clone();
        let saved = backups
            .with(&backups.target(self.target)?, move |open| {
                open.save_from(link, &subject)
            })
            .await?;
        let mut open = backups.gateway.open();
        if open.len() < MAX_OPEN {
            open.insert(saved.full_id.clone(), (self.from, wall_millis()));
        }
        Ok(saved)
    }
}
