//! Backs up the desired state next to the volumes, so that a new cluster can recover a lost one.
//!
//! Every node that can decrypt all secrets takes part: when the desired state has changed and a repository does not
//! have it yet, the node saves it. The state is identified by its hash, so several nodes save it only once.
//!
//! Every member can read and write a repository. So the state is sealed with the passphrase, which plain nodes lack.

use super::images::{self, IMAGE};
use dunlin_core::data::backups::records::Records;
use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{ErrorBody, SavedState};
use dunlin_backup::{Backup as Snapshot, Fault, Subject};
use dunlin_base::clock::{background_period, wall_millis};
use dunlin_core::data::backups::finished::FinishedJobs;
use dunlin_core::data::backups::holds::HeldSites;
use dunlin_core::data::backups::retained;
use dunlin_core::data::is_dispensable;
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::{KeepBackups, Lineage, VolumeId};
use dunlin_trust::SealedFile;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::catalog::{CLUSTER, active_lines, cluster_of};
use super::{Listing, record};
use crate::Data;
use crate::saved_state::{fill, gather};
use crate::targets::{addresses_of_users, random};
use crate::volume::{failed, unanswered};

/// The name of desired state in repositories. No volume can have it.
pub(super) const NAME: &str = "/.dunlin/state";
/// The tag of a sealed state.
const SEALED: &str = "sealed";
/// The size up to which a saved state is read.
const MAX_BYTES: u64 = 256 << 20;

/// Interval between checks for a changed desired state.
const LOOK: Duration = Duration::from_secs(60);
/// Interval between checks for access that was taken away.
const GLANCE: Duration = Duration::from_secs(5);
/// Time that a node gives each node before it to save the state.
const TURN: Duration = Duration::from_secs(20);
/// Maximum nodes that take turns. Further nodes share the last turn.
const TURNS: usize = 10;
/// Retention: the newest states, one per day for a month, and one per month for a year.
const KEEP: KeepBackups = KeepBackups {
    last: Some(5),
    daily: Some(30),
    hourly: None,
    weekly: None,
    monthly: Some(12),
    yearly: None,
};

/// The saved file. It may have nothing but `state`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Document {
    /// It is parsed on its own, because `flatten` changes how nested values are read.
    #[serde(flatten, skip_deserializing)]
    pub(super) state: SavedState,
    /// The cluster and the time, which a member could change in the snapshot.
    origin: Option<(String, u64)>,
    /// The active line of each volume but scratch space.
    pub(super) volumes: Option<BTreeMap<VolumeId, Lineage>>,
    /// The address of each backup target.
    #[serde(default)]
    pub(super) targets: BTreeMap<String, String>,
    /// `None` if the file has none, or is not sealed.
    pub(super) records: Option<Records>,
    #[serde(default)]
    pub(super) finished: FinishedJobs,
    #[serde(default, skip_serializing_if = "HeldSites::is_empty")]
    pub(super) held: HeldSites,
}

fn look(engine: &Engine) -> Document {
    let mut volumes = active_lines(engine);
    volumes.retain(|volume, _| !is_dispensable(engine, volume));
    Document {
        state: gather(engine),
        origin: None,
        finished: FinishedJobs::of(engine.desired()),
        held: HeldSites::of(engine),
        volumes: Some(volumes),
        targets: addresses_of_users(engine),
        records: Some(Records::of(
            engine.desired(),
            |node| dunlin_base::nodes::place(engine, node, &node.short()).name,
            wall_millis(),
        )),
    }
}

fn nodes_before(engine: &Engine) -> usize {
    let nodes = engine.live_peers().map(|register| register.node);
    nodes
        .filter(|node| *node < engine.me().node && engine.health(*node) == NodeHealth::Alive)
        .count()
}

/// A state that is ready for one target.
struct Prepared {
    document: Document,
    passphrase: Option<String>,
    tag: String,
}

/// `None` if there is nothing to save, or this node lacks a secret.
async fn prepare(server: &Data, target: &str) -> Result<Option<Prepared>, ErrorBody> {
    let Ok(key) = server
        .backups
        .target(target)
        .and_then(|target| target.recovery_key(&server.vault))
    else {
        return Ok(None);
    };
    let mut document = server.engine.ask(look).await.map_err(unanswered)?;
    if document.state.services.is_empty() || fill(&server.vault, &mut document.state).is_err() {
        return Ok(None);
    }
    let text = serde_json::to_vec(&document).map_err(|error| failed(&error))?;
    let digest = blake3::keyed_hash(&key.as_ref().map_or([0; 32], |key| key.salt), &text);
    let (passphrase, tag) = (
        key.map(|key| key.passphrase),
        format!("state={}", &digest.to_hex()[..32]),
    );
    Ok(Some(Prepared {
        document,
        passphrase,
        tag,
    }))
}

/// Saves desired state whenever it has changed, for as long as it is polled.
pub(super) async fn follow(server: &Data) {
    // A recovery would take the share of a leaf for the whole state.
    if server.engine.is_leaf().await {
        return;
    }
    let (mut saved, mut failing) = (BTreeMap::new(), BTreeMap::new());
    loop {
        let closed = server.engine.ask(closures).await.ok();
        let mut before = server.engine.ask(nodes_before).await.unwrap_or(0);
        let reported = std::mem::take(&mut failing);
        for target in server.backups.names_of_users().await.unwrap_or_default() {
            let now = prepare(server, &target)
                .await
                .ok()
                .flatten()
                .map(|now| now.tag);
            if now.is_none() || saved.get(&target) == Some(&now) {
                continue;
            }
            if !reported.contains_key(&target) {
                sleep(TURN * u32::try_from(std::mem::take(&mut before).min(TURNS)).unwrap_or(0))
                    .await;
            }
            let done = async {
                saved.insert(target.clone(), save(server, &target).await?);
                tidy(server, &target).await
            };
            let done = done.await;
            // A failure is retried, but reported only once.
            if let Err(body) = &done {
                failing.insert(target.clone(), body.message.clone());
            }
            if done.is_err() && !reported.contains_key(&target) {
                record(
                    server,
                    &format!("desired state is saved to {target}"),
                    &done,
                );
            }
        }
        server.unsaved.send_replace(failing.clone());
        // The incident lasts until the next attempt.
        let pause = if failing.is_empty() { LOOK } else { 2 * GLANCE };
        for _ in 0..pause.as_secs() / GLANCE.as_secs() {
            sleep(background_period(GLANCE)).await;
            if server.engine.ask(closures).await.ok() != closed {
                break;
            }
        }
    }
}

/// Changes when access is taken away. A recovery from an earlier state would give it back, so that is saved sooner.
fn closures(engine: &Engine) -> [u64; 3] {
    let trust = &engine.desired().trust;
    let ended = trust
        .grants
        .records
        .keys()
        .filter(|id| trust.grants.has_ended(id));
    [
        trust.settings.generation(),
        trust.revoked.len() as u64,
        ended.count() as u64,
    ]
}

/// This cluster's states, the newest first.
fn own(server: &Data, listing: &Listing) -> Vec<Snapshot> {
    let states = listing.states.iter().rev().map(|(_, state)| state.clone());
    let (cluster, now) = (Some(server.info.cluster.to_string()), wall_millis());
    states
        .filter(|state| cluster_of(state) == cluster && state.at <= now)
        .collect()
}

/// Saves the state unless the target has it. Returns its tag, or `None` if this node has none to save.
pub(crate) async fn save(server: &Data, target: &str) -> Result<Option<String>, ErrorBody> {
    let (cluster, at) = (server.info.cluster.to_string(), wall_millis());
    let Some(Prepared {
        mut document,
        passphrase,
        tag,
    }) = prepare(server, target).await?
    else {
        return Ok(None);
    };
    let built = images::built(&document.state.services, &document.held);
    if own(server, &Listing::read(server, Some(target)).await?)
        .first()
        .is_some_and(|newest| newest.tags.contains(&tag))
    {
        return images::save(server, target, built)
            .await
            .map(|()| Some(tag));
    }
    let mut tags = vec![format!("{CLUSTER}{cluster}"), tag.clone()];
    tags.extend(built.keys().map(|id| format!("{IMAGE}{id}")));
    document.origin = Some((cluster, at));
    let (mut text, random) = (
        serde_json::to_vec(&document).map_err(|error| failed(&error))?,
        random()?,
    );
    let target = server.backups.target(target)?;
    let done = server.backups.with(&target, move |open| {
        if let Some(passphrase) = passphrase {
            let sealed = SealedFile::seal(&passphrase, random, &text);
            text = sealed
                .map_err(|error| Fault::Failed(error.to_string()))?
                .into_bytes();
            tags.push(SEALED.to_owned());
        }
        open.save_text(
            text,
            &Subject {
                name: NAME.to_owned(),
                tags,
                at: Some(at),
                settled: None,
            },
        )
    });
    done.await?;
    images::save(server, &target.name, built)
        .await
        .map(|()| Some(tag))
}

async fn tidy(server: &Data, target: &str) -> Result<(), ErrorBody> {
    let listing = Listing::read(server, Some(target)).await?;
    let states = own(server, &listing);
    let kept = retained(&Vec::from_iter(states.iter().map(|state| state.at)), &KEEP);
    // A state that is in the future by this node's clock needs its images too.
    let all = Vec::from_iter(listing.states.iter().map(|(_, state)| state.clone()));
    let unneeded = images::unneeded(server, &listing, &all);
    let old = states
        .into_iter()
        .enumerate()
        .filter(|(index, _)| !kept.contains(index));
    server
        .backups
        .remove(
            target,
            old.map(|(_, state)| state.full_id)
                .chain(unneeded)
                .collect(),
        )
        .await
}

pub(super) fn is_sealed(state: &Snapshot) -> bool {
    state.tags.iter().any(|tag| tag == SEALED)
}

/// Reads a saved state. The inner error says why this one cannot be trusted or used.
pub(super) async fn open(
    server: &Data,
    target: &str,
    state: &Snapshot,
) -> Result<Result<Document, String>, ErrorBody> {
    let target = server.backups.target(target)?;
    let key = target.recovery_key(&server.vault)?;
    let passphrase = key.map_or_else(|| target.access.passphrase.clone(), |key| key.passphrase);
    let (id, is_sealed) = (state.full_id.clone(), is_sealed(state));
    if target.sealed_only && !is_sealed {
        return Ok(Err(
            "it is not sealed, so any node may have written it".to_owned()
        ));
    } else if state.bytes > MAX_BYTES {
        return Ok(Err("it is too large".to_owned()));
    }
    let origin = cluster_of(state).map(|cluster| (cluster, state.at));
    let parse = move |mut text: Vec<u8>| {
        if is_sealed {
            let opened = SealedFile::open(&passphrase, &String::from_utf8_lossy(&text));
            text = opened.or(Err("it is sealed with another passphrase, or forged"))?;
        }
        let unreadable = |_| "this release cannot read it";
        let mut document: Document = serde_json::from_slice(&text).map_err(unreadable)?;
        document.state = serde_json::from_slice(&text).map_err(unreadable)?;
        // Any member could make itself an admin of the next cluster.
        document.records = document.records.filter(|_| is_sealed);
        (document.origin == origin)
            .then_some(document)
            .ok_or("its cluster or time was changed")
    };
    let read = server
        .backups
        .with(&target, move |open| match open.text(&id) {
            Err(Fault::Damaged(text)) => Ok(Err(text)),
            text => Ok(parse(text?).map_err(str::to_owned)),
        });
    read.await
}
