//! Exports and imports the whole desired state.

use dunlin_api::{ErrorBody, ErrorCode, SavedState, StateImported, op};
use dunlin_base::{Answer, Call, Failure};

use super::backups;
use crate::Data;
use crate::saved_state::{
    adapt, deploy, differences, fill, gather, items, propose, restore_images,
};

pub async fn export(context: &Data, _call: Call<op::State>) -> Answer<SavedState> {
    let mut state = context.engine.ask(gather).await?;
    if let Err(secret) = fill(&context.vault, &mut state) {
        let text = format!("this node cannot open secret '{secret}'");
        let hint = "ask a node whose role lets it read all secrets: an admin's or operator's";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    Ok(state)
}

/// Imports the services and items that do not exist yet.
pub async fn import(context: &Data, call: Call<op::ImportState>) -> Answer<StateImported> {
    let (caller, state) = (call.caller, call.body);
    let caller = caller.accepting(&state.accept, false);

    let desired = context
        .engine
        .ask(|engine| engine.desired().clone())
        .await?;
    let new_items = items(&context.vault, &desired, &state).map_err(Failure)?;
    let mut services = state.services;
    services.retain(|saved| !desired.services.contains_key(&saved.service));
    let mut notes = Vec::new();
    for saved in &mut services {
        notes.extend(differences(saved));
        notes.extend(adapt(&context.engine, saved).await.map_err(Failure)?);
    }
    let mut imported = StateImported {
        notes,
        services: services.iter().map(|saved| saved.service.clone()).collect(),
        items: new_items.len(),
    };
    let commands: Vec<_> = services.into_iter().flat_map(deploy).collect();
    backups::check_deploy(context, &commands, &[]).await?;
    // A refusal must come before the secrets are stored.
    context.engine.admit(&caller, &commands, true).await?;
    for commands in [new_items, commands] {
        let proposed = propose(&context.engine, commands, &caller).await;
        proposed.map_err(Failure)?;
    }
    imported
        .notes
        .extend(restore_images(&context.engine, state.images, &caller).await?);
    Ok(imported)
}
