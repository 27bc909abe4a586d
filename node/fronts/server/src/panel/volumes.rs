//! The page of a volume, backups and restores, and the recovery from a lost host.

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use dunlin_api::{
    BackupOrder, ErrorBody, ErrorCode, Operation as _, ProjectKey, RestoreOrder, Volume,
    VolumeTarget, op,
};
use dunlin_panel::{Fields, VolumePage, volume_path};
use dunlin_state::model::VolumeId;

use super::actions::unknown;
use super::ask::Api;
use super::follow::progress;
use super::reader::{Answer, Posted, Reader, back, bad, html};

pub(super) async fn show(
    reader: Reader,
    Path(path): Path<(String, String)>,
) -> Answer<impl IntoResponse> {
    let (id, api): (VolumeId, _) = (reader.target(&path)?, &reader.api);
    let history = reader.or_trouble(api.ask::<op::VolumeHistory>(&id).await)?;
    // A deleted volume still has its history.
    let deleted = Volume {
        name: None,
        basis: None,
        is_written: false,
        is_watched: false,
        volume: id.clone(),
        used_by: Vec::new(),
        copies: Vec::new(),
        standbys: Vec::new(),
        aside: Vec::new(),
        protection: None,
    };
    let volume = api.ask::<op::Volume>(&id).await.unwrap_or(deleted);
    let mut screen = VolumePage {
        volume,
        history,
        policy: None,
        project: None,
        is_in_use: false,
    };
    for user in &screen.volume.used_by {
        if let Ok(mut detail) = api.ask::<op::Inspect>(user).await {
            screen.is_in_use |= detail.wanted > 0;
            screen.policy = screen
                .policy
                .or(detail.spec.policy.backups.remove(id.name()));
            screen.project = ProjectKey::of(user, detail.spec.policy.project.as_deref());
        }
    }
    Ok(html(screen.page(&reader.frame)))
}

async fn back_up(reader: Reader, volume: &VolumeId, page: &str) -> Answer<Response> {
    progress(
        reader,
        &format!("Back up {volume}"),
        &op::BackUpVolume::path(volume, &BackupOrder::default()),
        page,
    )
    .await
}

pub(super) async fn act(
    Path(path): Path<(String, String)>,
    Posted(reader, fields): Posted,
) -> Answer<Response> {
    let (id, api): (VolumeId, _) = (reader.target(&path)?, &reader.api);
    let (page, copy) = (volume_path(&id), fields.given("subject"));
    let seen = VolumeTarget {
        basis: fields.given("seen"),
        ..VolumeTarget::default()
    };
    // Only the state that the page has shown justifies the force.
    let forced = VolumeTarget {
        force: seen.basis.is_some(),
        copy: copy.clone(),
        ..seen.clone()
    };
    let done = match fields.get("do") {
        "backup" => return back_up(reader, &id, &page).await,
        "restore" => {
            let order = RestoreOrder {
                id: copy,
                set: true,
                basis: seen.basis,
                ..RestoreOrder::default()
            };
            return progress(
                reader,
                &format!("Restore {id}"),
                &op::RestoreVolume::path(&id, &order),
                &page,
            )
            .await;
        }
        "promote" => api.query::<op::PromoteVolume>(&id, &forced).await.map(drop),
        "undo" => return super::rollback::volume(&reader, &id, &fields).await,
        "empty" => api.query::<op::CreateVolume>(&id, &forced).await.map(drop),
        "delete" => api.query::<op::RemoveVolume>(&id, &seen).await.map(drop),
        other => Err(unknown(other)),
    };
    reader.or_trouble(done)?;
    Ok(back(&page).into_response())
}

pub(super) async fn act_in_list(Posted(reader, fields): Posted) -> Answer<Response> {
    let id = |text: &str| reader.or_trouble(text.parse::<VolumeId>().map_err(bad));
    match fields.get("do") {
        "backup" => {
            let volume = id(fields.get("volume"))?;
            back_up(reader, &volume, "/volumes").await
        }
        "restore" => {
            let mut words = fields.get("backup").splitn(3, ' ').map(str::to_owned);
            let (volume, new) = (
                id(&words.next().unwrap_or_default())?,
                id(fields.get("as"))?,
            );
            let order = RestoreOrder {
                target: words.next(),
                id: words.next(),
                to: Some(new.to_string()),
                ..RestoreOrder::default()
            };
            progress(
                reader,
                &format!("Restore {volume} as {new}"),
                &op::RestoreVolume::path(&volume, &order),
                "/volumes",
            )
            .await
        }
        other => Err(reader.trouble(unknown(other))),
    }
}

/// A page may be old. Each request checks that too, but a refusal of the last would leave a project half recovered.
async fn check_lost(api: &Api, id: &VolumeId) -> Result<(), ErrorBody> {
    match api
        .ask::<op::Volume>(id)
        .await?
        .copies
        .iter()
        .find(|copy| copy.counts && copy.reachable)
    {
        Some(copy) => Err(ErrorBody::new(
            ErrorCode::Conflict,
            format!(
                "{id} is no longer lost: {} has its data; nothing was changed",
                copy.node_name
            ),
        )),
        None => Ok(()),
    }
}

/// Promotes and restores exactly what the question has listed.
pub(super) async fn recover(Posted(reader, fields): Posted) -> Answer<Response> {
    let (restores, node) = reader.or_trouble(promote(&reader.api, &fields).await)?;
    let Some((first, others)) = restores.split_first() else {
        return Ok(back("/").into_response());
    };
    let also = Some(Vec::from_iter(others.iter().map(|volume| volume.local_name())).join(","))
        .filter(|names| !names.is_empty());
    // With a time, a standby copy that cannot be promoted by itself does not stand in the way.
    let order = RestoreOrder {
        set: true,
        also,
        node,
        at: Some(reader.frame.at),
        basis: fields.given("seen"),
        ..RestoreOrder::default()
    };
    progress(
        reader,
        &format!("Recover {}", first.namespace()),
        &op::RestoreVolume::path(first, &order),
        "/",
    )
    .await
}

/// Returns the volumes that are left to restore, and the node that has the promoted ones.
async fn promote(api: &Api, fields: &Fields) -> Result<(Vec<VolumeId>, Option<String>), ErrorBody> {
    let named = |prefix| {
        fields
            .below(prefix)
            .map(|(id, _)| id.parse().map_err(bad))
            .collect::<Result<Vec<VolumeId>, _>>()
    };
    let (mut promotions, restores, mut node) = (named("promote:")?, named("restore:")?, None);
    for id in [&promotions[..], &restores].concat() {
        check_lost(api, &id).await?;
    }
    while let Some(id) = promotions.pop() {
        node = fields.given(&format!("promote:{id}"));
        let promoted = api
            .query::<op::PromoteVolume>(
                &id,
                &VolumeTarget {
                    node: node.clone(),
                    basis: fields.given("seen"),
                    ..VolumeTarget::default()
                },
            )
            .await?;
        promotions.retain(|other| !promoted.volumes.contains(other));
    }
    Ok((restores, node))
}
