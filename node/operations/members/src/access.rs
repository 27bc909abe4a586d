//! Users, their logins, and tokens.

pub mod logins;
pub mod peers;
pub mod roles;
pub mod tokens;
pub mod upkeep;
pub mod users;

use dunlin_api::{Access, ChangeResponse, ErrorCode};
use dunlin_base::access::AccessView;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_state::desired::Permit;
use dunlin_state::desired::{Command, Grant, GrantKind, GrantRecord, MAX_COMMANDS, TrustCommand};
use dunlin_trust::{PublicKey, Role};

use crate::Members;

const DAY_MS: u64 = 24 * 3_600_000;
const MAX_NAME: usize = 64;
/// Grants that are valid or younger than a week. They take about 2 MiB of the desired state.
const MAX_GRANTS: usize = 3_000;
/// One name's share of them, so that no viewer can lock the others out.
const MAX_GRANTS_PER_NAME: usize = 100;

impl Members {
    pub(crate) fn access(&self) -> AccessView {
        self.authority.directory.view()
    }

    /// Proposes the commands, and reports a change as an event.
    async fn record(
        &self,
        caller: &Caller,
        commands: Vec<TrustCommand>,
        deed: &str,
    ) -> Answer<ChangeResponse> {
        let mut changed = false;
        for commands in commands.chunks(MAX_COMMANDS) {
            let commands = commands.iter().cloned().map(Command::Trust).collect();
            changed |= self.engine.propose(caller, commands).await?;
        }
        if changed {
            self.events
                .note(self.node, false, format!("{} {deed}", caller.author()));
        }
        Ok(ChangeResponse { changed })
    }
}

/// Writes records of trust, and reports a change as an event.
pub(crate) async fn write(
    context: &Members,
    caller: &Caller,
    commands: Vec<TrustCommand>,
    deed: &str,
) -> Answer<ChangeResponse> {
    context.record(caller, commands, deed).await
}

/// The command for a new grant, if the limits allow it.
fn grant(view: &AccessView, id: &PublicKey, grant: Grant) -> Answer<TrustCommand> {
    let since = wall_millis().saturating_sub(7 * DAY_MS);
    let counted = view
        .trust
        .grants
        .records
        .iter()
        .filter(|(id, record)| record.at > since || view.role(id).is_ok());
    let own = counted
        .clone()
        .filter(|(_, record)| record.grant.name == grant.name);
    let full = match grant.kind {
        // An admin must always be able to lower a role.
        GrantKind::Role => None,
        _ if own.count() >= MAX_GRANTS_PER_NAME => Some((grant.name.as_str(), MAX_GRANTS_PER_NAME)),
        _ => (counted.count() >= MAX_GRANTS).then_some(("the cluster", MAX_GRANTS)),
    };
    if let Some((who, limit)) = full {
        let text = format!(
            "{who} has {limit} logins, tickets and tokens that are valid or younger than a week, which is the limit: end older ones, or wait"
        );
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    Ok(TrustCommand::Grant {
        id: id.to_string(),
        grant: Box::new(grant),
    })
}

fn end(id: &PublicKey, grant: &Grant) -> TrustCommand {
    match grant.kind {
        // A certificate has power of its own, also on nodes that know no grants.
        GrantKind::Certificate => TrustCommand::Revoke {
            key: id.to_string(),
            reason: "the user was removed".to_owned(),
            root: None,
        },
        _ => TrustCommand::End { id: id.to_string() },
    }
}

fn entry(id: &PublicKey, record: &GrantRecord, role: String, uses: &peers::LastUses) -> Access {
    Access {
        id: id.short(),
        name: record.grant.name.clone(),
        kind: record.grant.kind.as_str().to_owned(),
        role,
        created_at: record.at,
        created_by: record.author.clone(),
        expires_at: record.grant.expires_at,
        last_used_at: uses.get(&id.short()).copied(),
    }
}

fn check_name(name: &str) -> Answer<()> {
    let is_letter = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if name.len() <= MAX_NAME
        && name.starts_with(is_letter)
        && name.chars().all(|c| is_letter(c) || "-_.@".contains(c))
    {
        return Ok(());
    }
    let text = format!(
        "'{name:.80}' is not a valid name: use at most {MAX_NAME} of a-z, 0-9 and '-_.@', beginning with a letter or digit"
    );
    Err(Failure::new(ErrorCode::Invalid, text))
}

fn parse_role(context: &Members, text: &str) -> Answer<Permit> {
    Permit::read(text, &context.access().trust.settings).filter(|permit| permit.role != Role::Node).ok_or_else(|| {
        let text = format!("--role: '{text:.80}' is not a role of users and tokens: use viewer, operator, operator:NAMESPACE[,NAMESPACE…] or admin, or one of `dunlin role ls`");
        Failure::new(ErrorCode::Invalid, text)
    })
}

fn expiry(ttl_ms: u64, max_ms: u64) -> Answer<u64> {
    if (1_000..=max_ms).contains(&ttl_ms) {
        return Ok(wall_millis() + ttl_ms);
    }
    let text = format!("--ttl must be between 1 s and {} days", max_ms / DAY_MS);
    Err(Failure::new(ErrorCode::Invalid, text))
}

pub fn random<const N: usize>() -> Answer<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| Failure::new(ErrorCode::Internal, format!("no randomness: {error}")))?;
    Ok(bytes)
}

/// Whether the author of a record is this user or token, and not a local user of the same name.
pub(crate) fn is_by(author: &str, name: &str) -> bool {
    author
        .split_once(" (")
        .is_some_and(|(who, role)| who == name && !role.starts_with("uid "))
}

/// Ends the open tickets that a user or token has made, since they would be a way back in.
fn end_tickets_by(view: &AccessView, name: &str) -> Vec<TrustCommand> {
    let is_theirs = |author: &str| is_by(author, name);
    let of_users = view.trust.grants.records.iter().filter(|(id, record)| {
        matches!(record.grant.kind, GrantKind::Ticket(_))
            && is_theirs(&record.author)
            && view.role(id).is_ok()
    });
    let now = wall_millis() / 1_000;
    let of_hosts = view
        .trust
        .invites
        .iter()
        .filter(|(_, ticket)| is_theirs(&ticket.author) && ticket.not_after >= now);
    let expired = of_hosts.map(|(id, _)| TrustCommand::RevokeInvite {
        invite: id.to_string(),
    });
    of_users
        .map(|(id, record)| end(id, &record.grant))
        .chain(expired)
        .collect()
}
