//! Membership: node removal and the audit log.

use std::time::Duration;

use dunlin_api::{AuditEntry, AuditList, ErrorBody, ErrorCode, NodeState, RemovalResponse, op};

use dunlin_base::streams::StreamRequest;
use dunlin_base::{Answer, Call, Failure, nodes, views};
use dunlin_core::data::{failing_over_from, leaving_with, lost_with, needing_vote_of, node_name};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_data::target_on;
use dunlin_runtime::SecretVault;
use dunlin_state::desired::{Command, TrustCommand};
use dunlin_state::model::NodeId;
use dunlin_trust::PublicKey;

use crate::access::{upkeep, users};
use crate::{Members, leftovers, tickets};

pub async fn remove(context: &Members, call: Call<op::RemoveNode>) -> Answer<RemovalResponse> {
    let (caller, word, query) = (call.caller, call.target, call.query);
    let asked = word.clone();
    let resolved = context
        .engine
        .ask(move |engine| {
            nodes::resolve_absent(engine, &asked).or_else(|unknown| {
                departed(engine, &asked)
                    .filter(|_| unknown.0.code == ErrorCode::NoSuchNode)
                    .ok_or(unknown)
            })
        })
        .await?;
    // A member that has never reported can only be named by its full id.
    let node = match (resolved, word.parse::<NodeId>()) {
        (Ok(node), _) => node,
        (Err(_unknown), Ok(node)) if query.force => node,
        (Err(unknown), _) if query.force && unknown.0.code == ErrorCode::NoSuchNode => {
            return match users::remove_named(context, &caller, &word).await {
                Ok(answer) => Ok(RemovalResponse {
                    changed: answer.changed,
                    was_user: true,
                    ..RemovalResponse::default()
                }),
                Err(failure) if failure.0.code == ErrorCode::NoSuchItem => Err(unknown),
                Err(failure) => Err(failure),
            };
        }
        (Err(unknown), _) => return Err(unknown),
    };
    // Certificates without a grant end with the node that issued them.
    upkeep::record_certificates(context).await;
    let removed = PublicKey(*node.as_bytes());
    let ask = move |engine: &Engine| (engine.me().node, lost_root(engine, &removed));
    let (me, root) = context.engine.ask(ask).await?;
    if !query.force && node == me {
        return Err(Failure::new(
            ErrorCode::Refused,
            "this is the node you are connected to: `dunlin leave` takes it out gracefully; to remove it for good, ask another node, or add --force".to_owned(),
        ));
    }
    if !query.force {
        check_data(context, node, &word).await?;
    }
    let (name, asked) = (word.clone(), query.clone());
    let plan = move |engine: &Engine| tickets::removal::plan(engine, (removed, &name), &asked);
    let tickets = context.engine.ask(plan).await??;
    let mut commands = tickets.renewals;
    commands.extend(leftovers::with_removal(context, node, query.revoke_identities).await?);
    commands.push(Command::Trust(TrustCommand::Revoke {
        key: removed.to_string(),
        reason: query.reason.unwrap_or_default(),
        root,
    }));
    let http_proxy = context.monitor.traffic.http_proxy.as_ref();
    let had_authority = http_proxy.is_some_and(|http_proxy| http_proxy.has_key_of_authority(node));
    let lost = move |engine: &Engine| lost_with(engine, node).map(|id| id.to_string()).collect();
    let volumes = context.engine.ask(lost).await?;
    let changed = context.engine.propose(&caller, commands).await?;
    if node != me {
        await_keyring(context, &word).await?;
    }
    Ok(RemovalResponse {
        changed,
        had_authority: changed && had_authority,
        was_user: false,
        volumes,
        ended_tickets: tickets.ended,
        kept_tickets: tickets.kept,
        open_tickets: tickets.open,
    })
}

/// A node that has left is not listed, but its key is valid until it is removed.
fn departed(engine: &Engine, name: &str) -> Option<NodeId> {
    let named = engine
        .roster()
        .iter()
        .filter(|(_, entry)| entry.host.name.eq_ignore_ascii_case(name));
    named
        .max_by_key(|(_, entry)| entry.seen)
        .map(|(node, _)| *node)
}

async fn check_data(context: &Members, node: NodeId, name: &str) -> Answer<()> {
    let vault = context.vault.clone();
    let ask = move |engine: &Engine| {
        (
            failing_over_from(engine, node),
            would_lose(engine, &vault, node),
        )
    };
    match context.engine.ask(ask).await? {
        (Some(volume), _) => Err(Failure::new(
            ErrorCode::Refused,
            format!(
                "{name} has the last writes to volume {volume}, which would fail over to an older copy: run `dunlin drain {name}` or `dunlin volume move {volume} --node NODE` while it is up, or add --force"
            ),
        )),
        (None, Some(refusal)) if answers(context, node).await? => Err(refusal),
        (None, _) => Ok(()),
    }
}

/// The refusal to let a node go, by `leave` or by removal, while the cluster needs its data or its vote.
pub(crate) fn would_lose(engine: &Engine, vault: &SecretVault, node: NodeId) -> Option<Failure> {
    let name = node_name(engine, node);
    // The last member has no node to give its volumes and votes to.
    let has_others = views::nodes(engine)
        .iter()
        .any(|other| other.id != node && other.state != NodeState::Left);
    let (text, hint) = if let Some(volume) = leaving_with(engine, node).filter(|_| has_others) {
        (
            format!("{name} has the data of volume {volume}, which the cluster would lose"),
            format!(
                "move it with `dunlin volume move {volume} --node NODE`; or add --force if you have a backup, the data may go, or the host is stolen"
            ),
        )
    } else if let Some(service) = needing_vote_of(engine, node).filter(|_| has_others) {
        (
            format!("{service} would stop, since it has a majority of its voters only with {name}"),
            format!(
                "wait until its absent voters are back or replaced, or run `dunlin stop {service}`; or add --force if it may stop, or the host is stolen"
            ),
        )
    } else {
        let target =
            target_on(engine, vault, node).filter(|_| engine.health(node).holds_claims())?;
        (
            format!("{name} stores the backups of target {target}, which the cluster would lose"),
            format!(
                "back up to another target and run `dunlin backup target rm {target}`; or add --force if they may go, or the host is stolen"
            ),
        )
    };
    Some(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
}

/// A dead leaf counts as alive for more than a minute, so the node gets an empty question. A full node that leaves it
/// unanswered and still answers probes is only slow.
async fn answers(context: &Members, node: NodeId) -> Answer<bool> {
    const PATIENCE: Duration = Duration::from_secs(5);
    let place = move |engine: &Engine| {
        engine
            .register(node)
            .map(|_| nodes::place(engine, node, ""))
    };
    let Some(to) = context.engine.ask(place).await? else {
        return Ok(true);
    };
    let question = context
        .streams
        .open(&to, StreamRequest::EngineVolumes(Vec::new()));
    let is_slow = move |engine: &Engine| {
        engine.health(node) == NodeHealth::Alive
            && engine.register(node).is_some_and(|of| !of.report.is_leaf())
    };
    Ok(match tokio::time::timeout(PATIENCE, question).await {
        Ok(answer) => answer.is_ok(),
        Err(_elapsed) => context.engine.ask(is_slow).await?,
    })
}

/// Until the keyring is replaced, the removed node can certify others.
async fn await_keyring(context: &Members, name: &str) -> Answer<()> {
    let until = tokio::time::Instant::now() + Duration::from_secs(8);
    while context
        .engine
        .ask(|engine| engine.desired().trust.is_compromised())
        .await?
    {
        if tokio::time::Instant::now() > until {
            let text = format!(
                "{name} is removed, but the cluster's keys are not replaced yet, so it can still admit other hosts; a node with the role admin must be up for that"
            );
            return Err(Failure::new(ErrorCode::Refused, text));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// If the removed node has the root key, returns the epoch of the last keyring that this key vouches for.
fn lost_root(engine: &Engine, removed: &PublicKey) -> Option<u64> {
    let trust = &engine.desired().trust;
    let has_it = trust
        .roles
        .get(removed)
        .is_some_and(|record| record.has_root);
    let newest = trust.newest_keyring();
    has_it.then(|| newest.map_or(1, |(newest, _)| newest.epoch))
}

pub async fn audit(context: &Members, _call: Call<op::Audit>) -> Answer<AuditList> {
    let entries = context.engine.ask(|engine| engine.audit()).await?;
    let view = context.access();
    let named = |key: &str| {
        let (kind, id) = key
            .rsplit_once('/')
            .filter(|(kind, _)| matches!(*kind, "trust/grant" | "trust/ended"))?;
        let grant = &view.trust.grants.records.get(&id.parse().ok()?)?.grant;
        let role = grant
            .role
            .as_ref()
            .map(|role| format!(", {role}"))
            .unwrap_or_default();
        Some(format!(
            "{kind}/{id:.10} ({} {}{role})",
            grant.kind.as_str(),
            grant.name
        ))
    };
    let entries = entries.into_iter().map(|entry| AuditEntry {
        at: entry.time,
        what: named(&entry.key).unwrap_or(entry.key),
        removed: entry.removed,
        author: entry.author,
        key: entry.signer.map(|key| key.to_string()),
        role: entry.role,
        void: entry.void,
    });
    Ok(AuditList {
        entries: entries.collect(),
    })
}
