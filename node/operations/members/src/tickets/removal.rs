//! Works out what the removal of a node means for tickets.
//!
//! A removed node may have been stolen, so the tickets that it has signed end with it. The admin's node signs those again
//! that the admin wants to keep.

use dunlin_api::{ErrorBody, ErrorCode, RemoveQuery, TicketSummary};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, TrustCommand};
use dunlin_trust::PublicKey;

use super::{MAX_TTL, open};

#[derive(Debug, Default)]
pub(crate) struct Tickets {
    pub(crate) ended: Vec<TicketSummary>,
    pub(crate) kept: Vec<TicketSummary>,
    /// The node has joined with these, and its disk still has them.
    pub(crate) open: Vec<TicketSummary>,
    pub(crate) renewals: Vec<Command>,
}

pub(crate) fn plan(
    engine: &Engine,
    (node, name): (PublicKey, &str),
    query: &RemoveQuery,
) -> Answer<Tickets> {
    let (mut tickets, uses) = (Tickets::default(), &engine.desired().trust.uses);
    let chosen = Vec::from_iter(query.keep_tickets.split(',').filter(|id| !id.is_empty()));
    let names =
        |start: &str, ticket: &TicketSummary| start.len() >= 4 && ticket.id.starts_with(start);
    for (id, invite, ticket) in open(engine) {
        if invite.signer != Some(node) {
            let has_used = uses.get(id).is_some_and(|keys| keys.contains(&node));
            tickets.open.extend(has_used.then_some(ticket));
        } else if chosen.iter().any(|start| names(start, &ticket)) {
            tickets.renewals.push(Command::Trust(TrustCommand::Invite {
                invite: ticket.id.clone(),
                role: invite.role.clone(),
                not_after: invite.not_after,
                uses: invite.uses,
                labels: invite.labels.clone(),
            }));
            tickets.kept.push(ticket);
        } else {
            tickets.ended.push(ticket);
        }
    }
    // A thief could make a ticket whose id begins like that of a good one.
    let is_unclear = |start: &&&str| {
        tickets
            .kept
            .iter()
            .filter(|ticket| names(start, ticket))
            .count()
            != 1
    };
    if let Some(start) = chosen.iter().find(is_unclear) {
        let text = format!(
            "'{start:.52}' does not name exactly one open ticket of {name}; `dunlin ticket ls` lists them, and nothing was changed"
        );
        return Err(Failure::new(ErrorCode::NoSuchItem, text));
    }
    if !chosen.is_empty() && node.0 == *engine.me().node.as_bytes() {
        let text =
            "a node cannot keep its tickets beyond its own removal; ask another admin's node";
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    match query.force || !chosen.is_empty() {
        true => Ok(tickets),
        false => check_lasting(name, &tickets.ended).map(|()| tickets),
    }
}

/// A lasting ticket may be in the image of devices that no user can reach.
fn check_lasting(name: &str, ended: &[TicketSummary]) -> Answer<()> {
    let soon = wall_millis().saturating_add(MAX_TTL.as_secs() * 1_000);
    let lasting = Vec::from_iter(ended.iter().filter(|ticket| ticket.expires_at > soon));
    let Some(first) = lasting.first() else {
        return Ok(());
    };
    let all = Vec::from_iter(lasting.iter().take(10).map(ToString::to_string)).join("; ");
    let text = format!("{name} has made lasting tickets, which would end with it: {all}");
    let hint = format!(
        "keep those that you know with --keep-ticket {:.10}, or add --force to end them all",
        first.id
    );
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
}
