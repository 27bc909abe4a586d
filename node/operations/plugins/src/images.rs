//! The operations on the list of permitted images.

use std::sync::Arc;

use dunlin_api::{ChangeResponse, ErrorBody, ErrorCode, PermittedImages, op};
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::admission::forbidden_by;
use dunlin_state::desired::Setting;

use crate::Plugins;

const SHOWN: usize = 10;

pub async fn show(
    context: &Plugins,
    call: Call<op::ShowPermittedImages>,
) -> Answer<PermittedImages> {
    let desired = context
        .engine
        .ask(|engine| Arc::clone(engine.desired()))
        .await?;
    let policy = desired.trust.settings.images().cloned();
    let forbidden = policy
        .iter()
        .flat_map(|policy| forbidden_by(policy, &desired, |namespace| call.caller.sees(namespace)))
        .collect();
    Ok(PermittedImages { policy, forbidden })
}

pub async fn permit(context: &Plugins, call: Call<op::PermitImages>) -> Answer<ChangeResponse> {
    let policy = call.body.policy;
    policy
        .check()
        .map_err(|why| Failure::new(ErrorCode::Invalid, why))?;
    let desired = context
        .engine
        .ask(|engine| Arc::clone(engine.desired()))
        .await?;
    let mut forbidden = forbidden_by(&policy, &desired, |_| true);
    if !forbidden.is_empty() && !call.body.force {
        let count = forbidden.len();
        forbidden.truncate(SHOWN);
        let text = format!(
            "with this list, {count} of the present services could not start again: {}",
            forbidden.join("; ")
        );
        return Err(ErrorBody::new(ErrorCode::Refused, text)
            .with_hint("permit what they run, change them first, or add --force")
            .into());
    }
    context
        .set(
            &call.caller,
            Setting::Images(Some(policy)),
            "changed the list of permitted images".to_owned(),
        )
        .await
}

pub async fn permit_all(
    context: &Plugins,
    call: Call<op::PermitAllImages>,
) -> Answer<ChangeResponse> {
    context
        .set(
            &call.caller,
            Setting::Images(None),
            "permitted all images".to_owned(),
        )
        .await
}
