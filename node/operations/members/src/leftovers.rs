//! Records what a removed node or person still has. The [verdict](dunlin_core::verdict) makes open risks of it.

use std::collections::BTreeSet;

use dunlin_api::{ChangeResponse, ErrorCode, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::secrets::{SecretKind, is_worth_naming};
use dunlin_runtime::SecretVault;
use dunlin_state::desired::{Command, GrantKind, Grants, Leftovers, Setting, TrustCommand};
use dunlin_state::model::{ItemKind, NodeId};
use dunlin_trust::PublicKey;

use crate::Members;
use crate::access::{is_by, peers};

fn record(key: String, left: Leftovers) -> Option<TrustCommand> {
    (!left.is_empty()).then(|| TrustCommand::Set(Setting::Leftovers(key, Some(Box::new(left)))))
}

/// The commands that go with the removal of a node.
pub(crate) async fn with_removal(
    context: &Members,
    node: NodeId,
    revokes_identities: bool,
) -> Answer<Vec<Command>> {
    let (vault, trust) = (context.vault.clone(), context.access().trust);
    let left = context
        .engine
        .ask(move |engine| of_node(engine, &vault, node))
        .await?;
    // An admin's node makes a new authority when it finds its own withdrawn.
    let issuers = trust.settings.issuers().filter(|_| revokes_identities);
    let withdrawn = issuers.map(|(issuer, _)| TrustCommand::Set(Setting::Issuer(issuer, None)));
    Ok(left
        .into_iter()
        .chain(withdrawn)
        .map(Command::Trust)
        .collect())
}

/// `None` for a node that has nothing, or was removed before.
fn of_node(engine: &Engine, vault: &SecretVault, node: NodeId) -> Option<TrustCommand> {
    let desired = engine.desired();
    if desired
        .trust
        .revoked
        .contains_key(&PublicKey(*node.as_bytes()))
    {
        return None;
    }
    let mut left = engine.leftovers_of(node, wall_millis());
    // The risk must return if such a repository is added again, which gives it a label.
    let targets = dunlin_core::services::backups::targets(desired);
    let known = targets.filter(|(key, item)| left.secrets.contains(&Leftovers::mark(key, item)));
    let repositories =
        Vec::from_iter(known.filter_map(|(key, _)| dunlin_data::repository_of(vault, key.name())));
    left.secrets.extend(repositories);
    let made = desired.trust.grants.records.iter().filter(|(_, record)| {
        record.signer == Some(PublicKey(*node.as_bytes()))
            && stays_with_author(record.grant.kind)
            && record.grant.account.is_none()
    });
    left.tokens.extend(made.map(|(id, _)| id.short()));
    record(node.to_string(), left)
}

/// Whether the person who has made a grant may hold its key.
fn stays_with_author(kind: GrantKind) -> bool {
    match kind {
        GrantKind::Token | GrantKind::User => true,
        // The removal ends the person's tickets and logins, and a role has no key.
        GrantKind::Ticket(_)
        | GrantKind::Device
        | GrantKind::Browser
        | GrantKind::Certificate
        | GrantKind::Role => false,
    }
}

/// The names under which an author has acted: its own, and those of the tokens that it or those tokens have made.
fn names_of(grants: &Grants, author: String) -> Vec<String> {
    let (mut names, mut next) = (vec![author], 0);
    while let Some(name) = names.get(next).cloned() {
        for record in grants.records.values() {
            if record.grant.kind == GrantKind::Token && is_by(&record.author, &name) {
                let token = format!("token {}", record.grant.name);
                names.extend((!names.contains(&token)).then_some(token));
            }
        }
        next += 1;
    }
    names
}

/// `key` is one of the person's grants.
pub(crate) async fn of_person(
    context: &Members,
    name: &str,
    key: &PublicKey,
) -> Answer<Option<TrustCommand>> {
    Ok(record(key.to_string(), set_up_by(context, name).await?))
}

/// What a removed node or person has set up with a token outlives the token, so its risk passes on.
pub(crate) async fn of_token(
    context: &Members,
    name: &str,
    key: &PublicKey,
) -> Answer<Option<TrustCommand>> {
    let view = context.access();
    let mut removed = view.trust.settings.leftovers();
    let Some((_, holder)) = removed.find(|(_, left)| left.tokens.contains(&key.short())) else {
        return Ok(None);
    };
    let left = Leftovers {
        name: holder.name.clone(),
        is_person: holder.is_person,
        ..set_up_by(context, &format!("token {name}")).await?
    };
    Ok(record(key.to_string(), left))
}

async fn set_up_by(context: &Members, name: &str) -> Answer<Leftovers> {
    let (commands, name) = (peers::commands_of(context, name).await?, name.to_owned());
    let left = context.engine.ask(move |engine| {
        let (desired, mut seen) = (engine.desired(), BTreeSet::new());
        let names = names_of(&desired.trust.grants, name.clone());
        let is_theirs = |author: &str| names.iter().any(|name| is_by(author, name));
        let newest = engine
            .audit()
            .into_iter()
            .filter(|record| seen.insert(record.key.clone()));
        let written = BTreeSet::from_iter(
            newest
                .filter(|record| is_theirs(&record.author))
                .map(|record| record.key),
        );
        let doors = desired.items.secrets.iter().filter(|(key, item)| {
            SecretKind::of(key, item).stays_with_author()
                && is_worth_naming(key, item)
                && written.contains(&format!("{}/{key}", ItemKind::Secret))
        });
        let tokens = desired.trust.grants.records.iter().filter(|(_, record)| {
            stays_with_author(record.grant.kind) && is_theirs(&record.author)
        });
        Leftovers {
            is_person: true,
            at: wall_millis(),
            secrets: doors
                .map(|(key, item)| Leftovers::mark(key, item))
                .collect(),
            tokens: tokens.map(|(id, _)| id.short()).collect(),
            commands,
            name,
            ..Leftovers::default()
        }
    });
    Ok(left.await?)
}

pub async fn forget_node(context: &Members, call: Call<op::ForgetNode>) -> Answer<ChangeResponse> {
    forget(context, &call.caller, &call.target, false).await
}

pub async fn forget_user(context: &Members, call: Call<op::ForgetUser>) -> Answer<ChangeResponse> {
    forget(context, &call.caller, &call.target, true).await
}

async fn forget(
    context: &Members,
    caller: &Caller,
    name: &str,
    is_person: bool,
) -> Answer<ChangeResponse> {
    let (view, kind) = (context.access(), if is_person { "user" } else { "node" });
    let named = view
        .trust
        .settings
        .leftovers()
        .filter(|(_, left)| left.is_person == is_person && left.name == name);
    let commands = Vec::from_iter(
        named.map(|(key, _)| TrustCommand::Set(Setting::Leftovers(key.to_owned(), None))),
    );
    if commands.is_empty() {
        let text = format!(
            "no removed {kind} '{name:.80}' has an open risk; `dunlin status` lists the risks"
        );
        return Err(Failure::new(ErrorCode::NoSuchItem, text));
    }
    crate::access::write(
        context,
        caller,
        commands,
        &format!("accepted the risks of the removed {kind} {name}"),
    )
    .await
}
