//! Finds the saved state that a recovery deploys.

use dunlin_api::{ErrorBody, ErrorCode, RecoverOrder, Recovered};
use dunlin_backup::Backup as Snapshot;
use dunlin_core::data::backups::recovery::Recovery;
use dunlin_state::model::{Choice, CopyKind, DataCopy, Lineage};
use dunlin_state::windows::in_words;

use crate::Data;
use crate::backup::Listing;
use crate::backup::catalog::cluster_of;
use crate::backup::state::{Document, is_sealed, open};

/// Maximum number of unusable states that are passed over.
const ATTEMPTS: usize = 64;

fn as_copy((target, state): &(String, Snapshot)) -> DataCopy {
    DataCopy {
        id: state.id.clone(),
        kind: CopyKind::Backup,
        place: target.clone(),
        cluster: cluster_of(state),
        lineage: Lineage::default(),
        at: state.at,
    }
}

pub(super) fn describe(state: &DataCopy, own: &str) -> String {
    let whose = match state.cluster.as_deref() == Some(own) {
        true => "this cluster itself".to_owned(),
        false => cluster(state),
    };
    let (target, time) = (&state.place, in_words(state.at));
    format!("recovering the state that {whose} saved in {target} at {time}")
}

fn cluster(copy: &DataCopy) -> String {
    copy.cluster.as_ref().map_or_else(
        || "an unnamed cluster".to_owned(),
        |id| format!("cluster {id}"),
    )
}

/// An id in the order sets the time of `recovery`.
pub(super) async fn find(
    server: &Data,
    listing: &Listing,
    order: &RecoverOrder,
    recovery: &mut Recovery<'_>,
    report: &mut Recovered,
) -> Result<(DataCopy, Document), ErrorBody> {
    let mut states: Vec<_> = listing.states.iter().collect();
    states.retain(|(target, _)| order.target.as_ref().is_none_or(|named| named == target));
    if let Some(id) = &order.id {
        let named = named(listing, id)?;
        states.retain(|(_, state)| cluster_of(state) == named.cluster);
        recovery.until = Some(named.at);
    }
    for _ in 0..ATTEMPTS {
        let copies: Vec<_> = states.iter().copied().map(as_copy).collect();
        let chosen = match recovery.state(&copies, &listing.catalog) {
            Choice::One(chosen) => chosen,
            Choice::Diverged(choices) => return Err(ambiguous(&choices)),
            Choice::Nothing => break,
        };
        let index = copies.iter().take_while(|copy| *copy != chosen).count();
        let (target, state) = states.remove(index);
        match open(server, target, state).await? {
            Ok(mut document) => {
                keep_closed(server, listing, state, &mut document, report).await;
                if !is_sealed(state) {
                    report.notes.push("the state is not sealed, so any node of the lost cluster could read or change it".to_owned());
                }
                if order.id.is_none() {
                    report
                        .notes
                        .extend(other_cluster(listing, chosen, recovery.own));
                }
                return Ok((chosen.clone(), document));
            }
            Err(why) => report.lacking.push(format!(
                "the state {} of {} in {target} is passed over: {why}",
                state.id,
                in_words(state.at)
            )),
        }
    }
    let place = order.target.as_deref().unwrap_or("the backup targets");
    let own = Some(recovery.own);
    let (text, hint) = match report.lacking.first() {
        Some(text) => (
            text.clone(),
            "add the target with the passphrase that was in use then",
        ),
        None if listing
            .backups
            .iter()
            .all(|backup| backup.cluster.as_deref() == own)
            && states.is_empty() =>
        {
            (
                format!("no other cluster has backups in {place}"),
                "check the address in `dunlin backup target ls`: a mistyped one begins a new repository",
            )
        }
        None if order.at.is_some() => (
            format!("no cluster had saved anything in {place} by that time"),
            "`dunlin backup ls` shows the times",
        ),
        None => (
            format!("there is no desired state in {place}"),
            "`dunlin backup restore` brings back volumes; then deploy their Compose files",
        ),
    };
    Err(ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint(hint))
}

/// An older state must not bring back an access that its cluster has ended since.
async fn keep_closed(
    server: &Data,
    listing: &Listing,
    chosen: &Snapshot,
    document: &mut Document,
    report: &mut Recovered,
) {
    let later = listing
        .states
        .iter()
        .filter(|(_, state)| cluster_of(state) == cluster_of(chosen) && state.at > chosen.at);
    let Some(((target, newest), records)) = later
        .max_by_key(|(_, state)| state.at)
        .zip(document.records.as_mut())
    else {
        return;
    };
    let opened = open(server, target, newest).await.ok().and_then(Result::ok);
    match opened.and_then(|newest| newest.records) {
        Some(newest) => {
            let ended = records.keep_closed(&newest).into_iter();
            report.notes.extend(ended.map(|who| format!("{who} had lost access by the last saved state, and does not return")));
        }
        None => report.notes.push("a later state cannot be read, so users and tokens that were removed since return; check `dunlin user ls` and `dunlin token ls`".to_owned()),
    }
}

/// Names the last backup of another cluster: a drill that began after it looks like that cluster's successor.
fn other_cluster(listing: &Listing, chosen: &DataCopy, own: &str) -> Option<String> {
    let mut all = listing.catalog.all().iter().map(|backup| &backup.copy);
    let other =
        all.rfind(|copy| copy.cluster != chosen.cluster && copy.cluster.as_deref() != Some(own))?;
    Some(format!(
        "{} made backups until {}; if that is the one that you lost, recover it on a new host with --at {}",
        cluster(other),
        in_words(other.at),
        other.id
    ))
}

fn named(listing: &Listing, id: &str) -> Result<DataCopy, ErrorBody> {
    let fits = |full: &str| id.len() >= 8 && full.starts_with(id);
    let state = listing
        .states
        .iter()
        .find(|(_, state)| fits(&state.full_id))
        .map(as_copy);
    let backup = listing.backups.iter().find(|backup| fits(&backup.full_id));
    let absent = || {
        ErrorBody::new(ErrorCode::NoSuchItem, format!("there is no backup '{id}'"))
            .with_hint("`dunlin backup ls` lists the backups")
    };
    state
        .or(backup.map(|backup| backup.as_copy()))
        .ok_or_else(absent)
}

fn ambiguous(choices: &[&DataCopy]) -> ErrorBody {
    let each = choices
        .iter()
        .take(8)
        .map(|last| format!("{} ({}, {})", last.id, cluster(last), in_words(last.at)));
    let text = format!(
        "several clusters have saved their state, so none is chosen; their last backups are {}",
        Vec::from_iter(each).join(", ")
    );
    ErrorBody::new(ErrorCode::Conflict, text)
        .with_hint("name one with --at ID; --dry-run shows what it would bring back")
}
