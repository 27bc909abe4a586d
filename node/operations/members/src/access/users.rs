//! Users. Operations go by name and cover all its grants, since two admins can add one name during a partition.

use std::collections::BTreeMap;

use dunlin_api::{Access, ChangeResponse, ErrorCode, Right, UserList, op};
use dunlin_base::access::AccessView;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_state::desired::{Grant, GrantKind, MAX_TICKET_MS};
use dunlin_trust::{InviteKey, PublicKey, Role, Ticket};

use super::{
    DAY_MS, check_name, end, end_tickets_by, entry, expiry, grant, parse_role, peers, random,
    upkeep,
};
use crate::Members;

const MAX_USES: u32 = 20;

/// The grants of a person. Sessions that no OpenID rule allows at present are included: a later rule would revive them.
fn grants_of<'a>(view: &'a AccessView, name: &str) -> Vec<(&'a PublicKey, &'a Grant)> {
    let grants = &view.trust.grants;
    let valid = grants
        .records
        .keys()
        .filter_map(|id| Some((id, grants.valid(id, wall_millis()).ok()?)));
    valid
        .filter(|(_, grant)| grant.name == name && grant.kind != GrantKind::Token)
        .filter(|(id, grant)| grant.account.is_some() || view.role(id).is_ok())
        .collect()
}

/// The ids of the users of this name: at least one.
fn users_named(view: &AccessView, name: &str) -> Answer<Vec<PublicKey>> {
    let grants = grants_of(view, name);
    let users = grants
        .iter()
        .filter(|(_, grant)| grant.kind == GrantKind::User);
    let ids: Vec<_> = users.map(|(id, _)| **id).collect();
    match (ids.is_empty(), grants.is_empty()) {
        (false, _) => Ok(ids),
        (true, true) => Err(no_such_user(name)),
        (true, false) => {
            let text = format!(
                "{name} has logged in by OpenID or with a ticket of `dunlin ticket`; this works only for users of `dunlin user add`"
            );
            Err(Failure::new(ErrorCode::Refused, text))
        }
    }
}

fn no_such_user(name: &str) -> Failure {
    Failure::new(
        ErrorCode::NoSuchItem,
        format!("there is no user '{name:.80}': `dunlin user ls` lists them"),
    )
}

/// Checks that the caller is the user `name` or an admin. Returns the writer of the change, and the caller's user if it is that one.
fn self_or_admin(
    view: &AccessView,
    caller: Caller,
    name: &str,
) -> Answer<(Caller, Option<PublicKey>)> {
    let login = caller
        .key()
        .and_then(|key| view.trust.grants.records.get(&key));
    match login
        .filter(|login| login.grant.name == name)
        .and_then(|login| login.grant.user())
    {
        Some(user) if caller.check(Right::Admin, None).is_ok() => Ok((caller, Some(user))),
        Some(user) => Ok((Caller::login(caller.author()), Some(user))),
        None => caller.check(Right::Admin, None).map(|()| (caller, None)),
    }
}

pub async fn list(context: &Members, _call: Call<op::Users>) -> Answer<UserList> {
    upkeep::record_certificates(context).await;
    let (uses, unreached) = peers::last_uses(context).await?;
    let view = context.access();
    let (mut users, mut logins) = (BTreeMap::<_, Access>::new(), Vec::new());
    let mut records: Vec<_> = view.trust.grants.records.iter().collect();
    records.sort_by_key(|(_, record)| {
        (
            &record.grant.name,
            record.grant.kind != GrantKind::User,
            record.at,
        )
    });
    for (id, record) in records {
        let (Ok(role), grant) = (view.role(id), &record.grant) else {
            continue;
        };
        let kind = match grant.kind {
            GrantKind::Role | GrantKind::Ticket(_) | GrantKind::Token => continue,
            GrantKind::User | GrantKind::Certificate => grant.kind.as_str(),
            _ if grant.user.is_some() => GrantKind::User.as_str(),
            _ if grant.account.is_some() => "openid",
            _ => "unnamed",
        };
        let entry = entry(id, record, role.to_string(), &uses);
        let user = users
            .entry((&grant.name, kind, entry.role.clone()))
            .or_insert_with(|| Access {
                kind: kind.to_owned(),
                ..entry.clone()
            });
        user.last_used_at = user.last_used_at.max(entry.last_used_at);
        logins.extend(grant.kind.is_login().then_some(entry));
    }
    Ok(UserList {
        users: users.into_values().collect(),
        logins,
        unreached,
    })
}

pub async fn add(context: &Members, call: Call<op::AddUser>) -> Answer<ChangeResponse> {
    let (name, role) = (&call.target, parse_role(context, &call.body.role)?);
    check_name(name)?;
    let _alone = context.grants.lock().await;
    let view = context.access();
    if users_named(&view, name).is_ok() {
        let text = format!(
            "there is a user '{name}' already: `dunlin user ticket {name}` prints another ticket, and `dunlin user update` changes the role"
        );
        return Err(Failure::new(ErrorCode::Conflict, text));
    }
    let user = Grant {
        role: Some(role.to_string()),
        ..Grant::new(GrantKind::User, name)
    };
    let command = grant(&view, &PublicKey(random()?), user)?;
    context
        .record(
            &call.caller,
            vec![command],
            &format!("added the user {name} as {role}"),
        )
        .await
}

pub async fn update(context: &Members, call: Call<op::UpdateUser>) -> Answer<ChangeResponse> {
    let (name, role) = (&call.target, parse_role(context, &call.body.role)?);
    let (view, mut commands) = (context.access(), Vec::new());
    for user in users_named(&view, name)? {
        if !view.role(&user).is_ok_and(|old| old.name == role.name) {
            let new = Grant {
                role: Some(role.to_string()),
                user: Some(user.to_string()),
                ..Grant::new(GrantKind::Role, name)
            };
            commands.push(grant(&view, &PublicKey(random()?), new)?);
            if view.role(&user).is_ok_and(|old| old.role == Role::Admin) {
                commands.extend(end_tickets_by(&view, name));
            }
        }
    }
    context
        .record(
            &call.caller,
            commands,
            &format!("gave the user {name} the role {role}"),
        )
        .await
}

pub async fn remove(context: &Members, call: Call<op::RemoveUser>) -> Answer<ChangeResponse> {
    remove_named(context, &call.caller, &call.target).await
}

pub(crate) async fn remove_named(
    context: &Members,
    caller: &Caller,
    name: &str,
) -> Answer<ChangeResponse> {
    upkeep::record_certificates(context).await;
    let view = context.access();
    let mut grants = grants_of(&view, name);
    grants.retain(|(_, grant)| grant.user.is_none());
    if grants.is_empty() {
        return Err(no_such_user(name));
    }
    let ended = grants.iter().map(|(id, grant)| end(id, grant));
    // The record comes first, since the removal may end the caller's own rights.
    let left = crate::leftovers::of_person(context, name, grants[0].0).await?;
    let commands = left
        .into_iter()
        .chain(ended)
        .chain(end_tickets_by(&view, name))
        .collect();
    let answer = context
        .record(caller, commands, &format!("removed the user {name}"))
        .await?;
    if grants
        .iter()
        .any(|(id, grant)| grant.account.is_some() && view.role(id).is_ok())
    {
        let text = format!(
            "{name} is logged out, but can log in again by OpenID: disable the account at the provider, or take its rule off `dunlin panel login --allow`"
        );
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    Ok(answer)
}

pub async fn ticket(context: &Members, call: Call<op::UserTicket>) -> Answer<dunlin_api::Ticket> {
    let _alone = context.grants.lock().await;
    let (view, name) = (context.access(), &call.target);
    let (caller, own) = self_or_admin(&view, call.caller, name)?;
    let user = own.unwrap_or(users_named(&view, name)?[0]);
    let role = view
        .role(&user)
        .map_err(|_ended| no_such_user(name))?
        .to_string();
    let expires_at = Some(expiry(call.body.ttl_ms.unwrap_or(DAY_MS), MAX_TICKET_MS)?);
    let uses = call.body.uses.unwrap_or(3);
    if !(1..=MAX_USES).contains(&uses) {
        return Err(Failure::new(
            ErrorCode::Invalid,
            format!("--uses must be between 1 and {MAX_USES}"),
        ));
    }
    let ticket = Ticket {
        cluster: context.info.cluster,
        labels: Default::default(),
        secret: random()?,
        addresses: Vec::new(),
    };
    let new = Grant {
        user: Some(user.to_string()),
        expires_at,
        ..Grant::new(GrantKind::Ticket(uses), name)
    };
    let command = grant(&view, &InviteKey::of(&ticket.secret).id(), new)?;
    context
        .record(&caller, vec![command], &format!("made a ticket for {name}"))
        .await?;
    Ok(dunlin_api::Ticket {
        ticket: ticket.to_string(),
        expires_at,
        role,
    })
}

pub async fn log_out(context: &Members, call: Call<op::LogOutUser>) -> Answer<ChangeResponse> {
    let _alone = context.grants.lock().await;
    let (view, name) = (context.access(), &call.target);
    let (caller, _own) = self_or_admin(&view, call.caller, name)?;
    let mut grants = grants_of(&view, name);
    if grants.is_empty() {
        return Err(no_such_user(name));
    }
    grants.retain(|(_, grant)| !matches!(grant.kind, GrantKind::User | GrantKind::Role));
    if let Some(login) = &call.body.login {
        grants.retain(|(id, _)| id.short() == *login);
        if grants.is_empty() {
            let text = format!(
                "{name} has no login '{login:.80}': `dunlin user logins {name}` lists them"
            );
            return Err(Failure::new(ErrorCode::NoSuchItem, text));
        }
    }
    let ended = grants.iter().map(|(id, grant)| end(id, grant));
    let commands = ended.chain(end_tickets_by(&view, name)).collect();
    context
        .record(&caller, commands, &format!("logged {name} out"))
        .await
}
