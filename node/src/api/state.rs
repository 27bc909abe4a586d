//! Exports and imports the whole desired state.

use axum::extract::State;
use axum::{Extension, Json};
use dunlin_api::{ErrorBody, ErrorCode, SavedState, StateImported};

use super::body::Body;
use super::failure::{Answer, Failure};
use super::{Caller, Context, backups};
use crate::backups::state::{deploy, fill, gather, items, propose};

pub(super) async fn export(State(context): State<Context>) -> Answer<SavedState> {
    let mut state = context.engine.ask(gather).await?;
    if let Err(secret) = fill(&context.vault, &mut state) {
        let text = format!("this node cannot open secret '{secret}'");
        let hint = "ask a node whose role lets it read all secrets: an admin's or operator's";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    Ok(Json(state))
}

/// Imports the services and items that do not exist yet.
pub(super) async fn import(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(state): Body<SavedState>,
) -> Answer<StateImported> {
    let author = caller.author();
    let desired = context
        .engine
        .ask(|engine| engine.desired().clone())
        .await?;
    let new_items = items(&context.vault, &desired, &state).map_err(Failure)?;
    let mut services = state.services;
    services.retain(|saved| !desired.services.contains_key(&saved.service));
    let imported = StateImported {
        services: services.iter().map(|saved| saved.service.clone()).collect(),
        items: new_items.len(),
    };
    let commands: Vec<_> = services.into_iter().flat_map(deploy).collect();
    backups::check_deploy(&context, &commands).await?;
    for commands in [new_items, commands] {
        let proposed = propose(&context.engine, commands, &author).await;
        proposed.map_err(Failure)?;
    }
    Ok(Json(imported))
}
