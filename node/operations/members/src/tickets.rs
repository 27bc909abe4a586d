//! Creates, lists and revokes tickets.

pub(crate) mod removal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{
    ChangeResponse, ErrorCode, NodeState, Ticket as TicketAnswer, TicketList, TicketSummary, op,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure, views};
use dunlin_core::data::node_name;
use dunlin_core::engine::Engine;
use dunlin_state::desired::InviteRecord;
use dunlin_state::desired::{Command, TrustCommand};
use dunlin_state::model::NodeId;
use dunlin_trust::{InviteKey, MAX_ADDRESSES, MAX_TICKET_LABELS, PublicKey, Role, Ticket};

use crate::Members;

/// Default lifetime of a ticket.
const TTL: Duration = Duration::from_secs(3_600);
/// Maximum lifetime of a ticket. A ticket that lies around longer is likely to leak.
const MAX_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);

/// A disk image may wait on a shelf for years.
const MAX_NODE_TTL: Duration = Duration::from_secs(3_650 * 24 * 3_600);
const MAX_LABELS: usize = 16;

pub async fn create(context: &Members, call: Call<op::Ticket>) -> Answer<TicketAnswer> {
    let (caller, request) = (call.caller, call.body);
    let ttl = request.ttl_ms.map_or(TTL, Duration::from_millis);

    let role = request.role.as_deref().unwrap_or("node");
    let role: Role = role
        .parse()
        .map_err(|e| Failure::new(ErrorCode::Invalid, format!("--role: {e}")))?;
    if ttl.is_zero()
        || ttl
            > if role == Role::Node {
                MAX_NODE_TTL
            } else {
                MAX_TTL
            }
    {
        let text = "--ttl must be between 1 s and 30 days, or 10 years for the role node";
        return Err(Failure::new(ErrorCode::Invalid, text));
    }
    check_labels(&request.labels)?;
    if role == Role::Admin && request.labels.contains_key(dunlin_state::model::LEAF_LABEL) {
        return Err(Failure::new(
            ErrorCode::Invalid,
            "a leaf knows only its site, so it cannot be an admin's node",
        ));
    }
    let (mut labels, is_tight) = (
        request.labels.clone(),
        context.access().trust.settings.is_tight(),
    );
    labels.remove(InviteRecord::POOL);
    if let Some(pool) = request.pool {
        crate::rights::pools::check_name(&pool, is_tight)?;
        labels.insert(InviteRecord::POOL.to_owned(), pool);
    }
    let mut secret = [0; 16];
    getrandom::fill(&mut secret)
        .map_err(|e| Failure::new(ErrorCode::Internal, format!("no randomness: {e}")))?;
    let not_after = wall_millis() / 1_000 + ttl.as_secs().max(1);
    let command = TrustCommand::Invite {
        invite: InviteKey::of(&secret).id().to_string(),
        role: role.to_string(),
        not_after,
        labels,
        // A host keeps its ticket, and a thief could use it again.
        uses: request.uses.unwrap_or(if role == Role::Node && !is_tight {
            0
        } else {
            1
        }),
    };
    let commands = vec![Command::Trust(command)];
    context.engine.propose(&caller, commands).await?;
    context.carriers.invite(ttl);
    let ticket = Ticket {
        cluster: context.info.cluster,
        secret,
        labels: request.labels,
        addresses: addresses(context).await?,
    };
    Ok(TicketAnswer {
        ticket: ticket.to_string(),
        expires_at: Some(not_after * 1_000),
        role: role.to_string(),
    })
}

/// Member addresses for a ticket; this node's first, since it knows the ticket.
async fn addresses(context: &Members) -> Result<Vec<std::net::SocketAddr>, Failure> {
    let addresses = context.engine.ask(move |engine| {
        let own = engine.me().address;
        let others = engine.members().into_iter().filter(|m| {
            views::node_state(m.state) == NodeState::Alive
                && m.id.address != own
                && engine.is_peer(m.id.node)
        });
        let others = others.map(|m| m.id.address).take(MAX_ADDRESSES - 1);
        std::iter::once(own).chain(others).collect()
    });
    Ok(addresses.await?)
}

fn check_labels(labels: &BTreeMap<String, String>) -> Answer<()> {
    let refuse = |text| Err(Failure::new(ErrorCode::Invalid, text));
    if labels.len() > MAX_LABELS
        || labels
            .iter()
            .map(|(key, value)| key.len() + value.len() + 2)
            .sum::<usize>()
            > MAX_TICKET_LABELS
    {
        return refuse(format!(
            "a ticket carries at most {MAX_LABELS} labels of {MAX_TICKET_LABELS} bytes together; `dunlin label` adds more later"
        ));
    }
    let is_text = |text: &str| text.len() <= 256 && !text.contains(char::is_control);
    let is_key = |key: &str| {
        is_text(key) && !key.is_empty() && !key.contains(|c: char| c == '=' || c.is_whitespace())
    };
    match labels
        .iter()
        .find(|(key, value)| !is_key(key) || !is_text(value))
    {
        Some((key, _)) => refuse(format!(
            "the label {key:?} needs a key without blanks, and a value of one line and at most 256 bytes"
        )),
        None => Ok(()),
    }
}

pub async fn list(context: &Members, _call: Call<op::Tickets>) -> Answer<TicketList> {
    let all = |engine: &Engine| Vec::from_iter(open(engine).map(|(.., ticket)| ticket));
    let mut tickets = context.engine.ask(all).await?;
    tickets.sort_by_key(|ticket| ticket.expires_at);
    Ok(TicketList { tickets })
}

fn open(engine: &Engine) -> impl Iterator<Item = (&PublicKey, &InviteRecord, TicketSummary)> {
    let trust = &engine.desired().trust;
    trust
        .open_invites(wall_millis() / 1_000)
        .map(move |(id, invite)| {
            let summary = TicketSummary {
                id: id.to_string(),
                role: invite.role.clone(),
                expires_at: invite.not_after.saturating_mul(1_000),
                uses: invite.uses,
                used: trust.uses.get(id).map_or(0, BTreeSet::len),
                labels: invite.labels.clone(),
                created_by: invite.author.clone(),
                node: invite
                    .signer
                    .map(|key| node_name(engine, NodeId::from_bytes(key.0))),
            };
            (id, invite, summary)
        })
}

pub async fn revoke(context: &Members, call: Call<op::RevokeTicket>) -> Answer<ChangeResponse> {
    // The code of an admitted host is the beginning of its ticket's id.
    let (trust, start) = (context.access().trust, call.target.replace('-', ""));
    let mut found = trust
        .invites
        .iter()
        .filter(|(id, _)| start.len() >= 4 && id.to_string().starts_with(&start));
    match (found.next(), found.next()) {
        (Some((id, ticket)), None) => {
            let invite = id.to_string();
            let waits = context
                .engine
                .ask(crate::lan::waiting)
                .await?
                .iter()
                .any(|host| host.invite == invite);
            // A waiting host keeps its ticket, and may be admitted again.
            let command = match ticket.uses == 1
                && ticket.role == "node"
                && (waits || call.target.contains('-'))
            {
                true => TrustCommand::Invite {
                    invite,
                    role: ticket.role.clone(),
                    not_after: 0,
                    uses: 1,
                    labels: BTreeMap::new(),
                },
                false => TrustCommand::RevokeInvite { invite },
            };
            context.change(&call.caller, Command::Trust(command)).await
        }
        (Some(_), Some(_)) => Err(Failure::new(
            ErrorCode::Ambiguous,
            format!("the ids of several tickets begin with '{start}'"),
        )),
        (None, _) => Err(Failure::new(
            ErrorCode::NoSuchItem,
            format!("no ticket has the id '{start:.52}': `dunlin ticket ls` lists them"),
        )),
    }
}
