//! Tokens for pipelines and scripts.

use dunlin_api::{ChangeResponse, ErrorCode, NewToken, TokenList, op};
use dunlin_base::access::AccessView;
use dunlin_base::{Answer, Call, Failure};
use dunlin_state::desired::{Grant, GrantKind, GrantRecord};
use dunlin_trust::{PublicKey, SecretKey, Token};

use super::{
    DAY_MS, check_name, end, end_tickets_by, entry, expiry, grant, parse_role, peers, random,
};
use crate::Members;

/// Includes expired tokens, so that the list shows why a pipeline fails.
fn tokens(view: &AccessView) -> impl Iterator<Item = (&PublicKey, &GrantRecord)> {
    let grants = &view.trust.grants;
    grants
        .records
        .iter()
        .filter(|(id, record)| record.grant.kind == GrantKind::Token && !grants.has_ended(id))
}

pub async fn list(context: &Members, _call: Call<op::Tokens>) -> Answer<TokenList> {
    let (uses, unreached) = peers::last_uses(context).await?;
    let mut tokens: Vec<_> = tokens(&context.access())
        .map(|(id, record)| {
            entry(
                id,
                record,
                record.grant.role.clone().unwrap_or_default(),
                &uses,
            )
        })
        .collect();
    tokens.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(TokenList { tokens, unreached })
}

pub async fn create(context: &Members, call: Call<op::CreateToken>) -> Answer<NewToken> {
    let (name, role) = (
        &call.target,
        parse_role(context, &call.body.role)?.to_string(),
    );
    check_name(name)?;
    let expires_at = expiry(call.body.ttl_ms.unwrap_or(90 * DAY_MS), 3_650 * DAY_MS)?;
    let _alone = context.grants.lock().await;
    let (view, mut commands) = (context.access(), Vec::new());
    for (id, record) in tokens(&view).filter(|(_, record)| record.grant.name == *name) {
        if view.role(id).is_ok() {
            let text = format!(
                "there is a token '{name}' already: choose another name, or run `dunlin token rm {name}` first"
            );
            return Err(Failure::new(ErrorCode::Conflict, text));
        }
        commands.push(end(id, &record.grant));
    }
    let token = Token {
        cluster: context.info.cluster,
        key: SecretKey::from_seed(random()?),
    };
    let new = Grant {
        role: Some(role.clone()),
        expires_at: Some(expires_at),
        ..Grant::new(GrantKind::Token, name)
    };
    commands.push(grant(&view, &token.key.public(), new)?);
    context
        .record(
            &call.caller,
            commands,
            &format!("created the token {name} as {role}"),
        )
        .await?;
    Ok(NewToken {
        token: token.reveal(),
        role,
        expires_at,
    })
}

pub async fn remove(context: &Members, call: Call<op::RemoveToken>) -> Answer<ChangeResponse> {
    let name = &call.target;
    let (view, mut commands) = (context.access(), Vec::new());
    for (id, record) in Vec::from_iter(tokens(&view).filter(|(_, one)| one.grant.name == *name)) {
        commands.extend(crate::leftovers::of_token(context, name, id).await?);
        commands.push(end(id, &record.grant));
    }
    if commands.is_empty() {
        let text = format!("there is no token '{name:.64}': `dunlin token ls` lists them");
        return Err(Failure::new(ErrorCode::NoSuchItem, text));
    }
    commands.extend(end_tickets_by(&view, &format!("token {name}")));
    context
        .record(&call.caller, commands, &format!("removed the token {name}"))
        .await
}
