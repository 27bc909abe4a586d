//! Open risks of rights that end soon. Nothing here is extended without a person.

use dunlin_state::desired::{GrantKind, GrantRecord, InviteRecord, MAX_TICKET_MS, TrustRecords};
use dunlin_state::model::{LEAF_LABEL, NodeId};
use dunlin_state::windows::in_words;
use dunlin_trust::{PublicKey, Role};

use super::risks::{risk, some};
use super::{Fault, rule};
use crate::cluster::ClusterView;

const DAY_MS: u64 = 86_400_000;

/// The notice for what an admin renews with one command, and for what needs the root key from its safe place.
const NOTICE_MS: u64 = 30 * DAY_MS;
const ROOT_NOTICE_MS: u64 = 365 * DAY_MS;

/// A token or login for less time is meant to end. The risk of an expired one also stays this long.
const WEEK_MS: u64 = 7 * DAY_MS;

pub(super) fn risks(view: &ClusterView, now: u64) -> Vec<Fault> {
    // A leaf knows too little of the others, and can renew nothing.
    if view.is_leaf() {
        return Vec::new();
    }
    let trust = &view.desired.trust;
    let grants = trust
        .grants
        .records
        .iter()
        .filter(|(id, _)| !trust.grants.has_ended(id));
    let grants = grants.filter_map(|(id, record)| grant(id, record, now));
    grants
        .chain(tickets(trust, now))
        .chain(roles(view, now))
        .collect()
}

fn ending(subject: &str, what: &str, (end, now): (u64, u64), next: String) -> Fault {
    let verb = if end <= now { "expired" } else { "expires" };
    let title = format!("{what} {verb} on {}", in_words(end));
    risk(rule::ACCESS_ENDING, subject, title, next)
}

/// A short life gets a shorter notice, so that a new token is no risk.
fn is_near(begin: u64, end: u64, now: u64) -> bool {
    now.saturating_add(NOTICE_MS.min(end.saturating_sub(begin) / 6)) >= end
}

fn grant(id: &PublicKey, record: &GrantRecord, now: u64) -> Option<Fault> {
    let (grant, end) = (&record.grant, record.grant.expires_at?);
    if end <= record.at.saturating_add(WEEK_MS)
        || !is_near(record.at, end, now)
        || now > end.saturating_add(WEEK_MS)
    {
        return None;
    }
    let (name, role) = (&grant.name, grant.role.as_deref()?);
    let (what, next) = match grant.kind {
        GrantKind::Token => (
            format!("the token {name}"),
            format!(
                "replace it with `dunlin token create {name}-{:.4} --role {role}`, then run `dunlin token rm {name}`",
                id.to_string()
            ),
        ),
        GrantKind::Device | GrantKind::Certificate => (
            format!("the login {name}"),
            format!(
                "give its owner a lasting one with `dunlin user add NAME --role {role}`, then run `dunlin user rm {name}`"
            ),
        ),
        // A browser logs in again, a user's ticket is for the first logins, and the others do not expire.
        GrantKind::Browser | GrantKind::Ticket(_) | GrantKind::User | GrantKind::Role => {
            return None;
        }
    };
    Some(ending(
        &format!("{}/{name}", grant.kind.as_str()),
        &what,
        (end, now),
        next,
    ))
}

/// Only a lasting ticket is in the images of hosts.
fn tickets(trust: &TrustRecords, now: u64) -> impl Iterator<Item = Fault> {
    trust.open_invites(now / 1_000).filter_map(move |(id, ticket)| {
        let (id, end) = (id.short(), ticket.not_after.saturating_mul(1_000));
        let is_lasting = end > ticket.made_at.saturating_add(MAX_TICKET_MS + DAY_MS);
        (is_lasting && is_near(ticket.made_at, end, now)).then(|| {
            let next = format!("give new hosts one from `dunlin ticket {}`, then run `dunlin ticket rm {id}`; members need none", flags(ticket));
            ending(&format!("ticket/{id}"), &format!("the ticket {id}"), (end, now), next)
        })
    })
}

/// The flags for a ticket that admits the same kind of host, and no more of them.
fn flags(ticket: &InviteRecord) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let labels = ticket.labels.iter().map(|(key, value)| match key.as_str() {
        LEAF_LABEL => " --leaf".to_owned(),
        InviteRecord::POOL => format!(" --pool {}", quoted(value)),
        _ => format!(" --label {}", quoted(&format!("{key}={value}"))),
    });
    let uses = (ticket.uses > 0).then(|| format!(" --uses {}", ticket.uses));
    format!("--ttl 1y{}", String::from_iter(labels.chain(uses)))
}

fn roles(view: &ClusterView, now: u64) -> Vec<Fault> {
    let (mut faults, mut admins) = (Vec::new(), Vec::new());
    for (key, record) in &view.desired.trust.roles {
        let node = NodeId::from_bytes(key.0);
        let is_member =
            node == view.me() || view.roster.members().any(|(member, _)| member == node);
        let Some(chain) = record.chain.as_ref().filter(|_| is_member) else {
            continue;
        };
        let (name, role, end) = (
            view.name(node),
            &record.role,
            chain.ends().saturating_mul(1_000),
        );
        if *role == Role::Admin && now.saturating_add(ROOT_NOTICE_MS) >= end {
            admins.push((end, name));
        } else if now.saturating_add(NOTICE_MS) >= end {
            let next = format!("`dunlin node update {name} --role {role}` renews it");
            faults.push(ending(
                &format!("role/{name}"),
                &format!("the role {role} of {name}"),
                (end, now),
                next,
            ));
        }
    }
    faults.extend(admins.iter().min().map(|(end, _)| {
        let next = if view.desired.trust.orders.has_lost_root() {
            "the root key was removed with its host, so move to a new cluster with `dunlin backup recover`"
        } else {
            "on an admin's host, run `dunlin root import FILE` with the root key or the recovery file. When this risk has ended, \
            `dunlin root export FILE` takes the key away again. Without the key, move to a new cluster with `dunlin backup recover`"
        };
        let what = format!("the admin role of {}", some(admins.iter().map(|(_, name)| name)));
        let mut fault = ending("admins", &what, (*end, now), next.to_owned());
        fault.finding.reason = "without an admin, the cluster takes no changes and its nodes cannot connect".to_owned();
        fault
    }));
    faults
}
