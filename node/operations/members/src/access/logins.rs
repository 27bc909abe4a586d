//! Begins and ends logins. Only admin nodes write them; other nodes pass the person's proof on, and add no claim of their own.

use std::time::Duration;

use data_encoding::HEXLOWER;
use dunlin_api::tls::{Presented, Proof};
use dunlin_api::{ErrorBody, ErrorCode, NodeState};
use dunlin_base::access::AccessView;
use dunlin_base::authority::{Authority as _, judge};
use dunlin_base::clock::wall_millis;
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, Caller, Failure, nodes};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Grant, GrantKind, MAX_TICKET_MS, PERSON, TrustCommand};
use dunlin_state::model::OpenIdAccount;
use dunlin_trust::{Chain, InviteKey, PublicKey, Refusal, Role, Signature};
use serde::{Deserialize, Serialize};

use super::{DAY_MS, end, grant};
use crate::Members;

/// As long as the longest ticket, so that a session counts as a use until its ticket has expired.
const TICKET_SESSION_MS: u64 = MAX_TICKET_MS;
/// The provider is asked again after a working day.
const OPENID_SESSION_MS: u64 = DAY_MS / 2;

/// Long enough for an admin node's requests to an OpenID provider.
const PEER_DEADLINE: Duration = Duration::from_secs(15);
/// The time in which an admin node's change reaches this node.
const ARRIVAL: Duration = Duration::from_secs(5);
const MOST_ASKED: usize = 3;

/// The id of a session's grant.
pub fn session_id(cookie: &str) -> PublicKey {
    PublicKey(blake3::derive_key(
        "dunlin panel: id of a session",
        cookie.as_bytes(),
    ))
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginRequest {
    Ticket(TicketProof),
    /// Ends the session of this cookie.
    Logout(String),
    /// Records a person's certificate, given in hexadecimal.
    Certificate(String),
}

/// A ticket's signature for the id of a new login.
#[derive(Serialize, Deserialize)]
pub struct TicketProof {
    pub invite: [u8; 32],
    pub id: [u8; 32],
    /// The second key that the signature covers.
    pub member: [u8; 32],
    pub signature: Vec<u8>,
    pub is_browser: bool,
}

fn refused(reason: impl ToString) -> Failure {
    Failure::new(ErrorCode::Forbidden, reason.to_string())
}

impl LoginRequest {
    /// Has an admin node perform the request, and waits until this node has the change.
    pub async fn submit(&self, context: &Members) -> Answer<()> {
        if is_admin_node(context).await {
            return self.perform(context).await;
        }
        ask_admin(context, Question::Login, self).await?;
        arrival(context, |view| match self {
            Self::Ticket(proof) => view.trust.grants.knows(&PublicKey(proof.id)),
            Self::Logout(cookie) => view.role(&session_id(cookie)).is_err(),
            Self::Certificate(_) => true,
        })
        .await
    }

    pub async fn perform(&self, context: &Members) -> Answer<()> {
        let _alone = context.grants.lock().await;
        let view = context.access();
        let (name, commands, deed) = match self {
            Self::Ticket(proof) => {
                let (name, commands) = proof.redeem(context, &view)?;
                (
                    name,
                    commands,
                    if proof.is_browser {
                        "logged in to the panel"
                    } else {
                        "added a context"
                    },
                )
            }
            Self::Logout(cookie) => {
                let id = session_id(cookie);
                let session = view
                    .trust
                    .grants
                    .records
                    .get(&id)
                    .ok_or_else(|| refused("the session is not known"))?;
                (
                    session.grant.name.clone(),
                    vec![end(&id, &session.grant)],
                    "logged out of the panel",
                )
            }
            Self::Certificate(chain) => {
                let (id, new) = certificate(context, &view, chain)
                    .ok_or_else(|| refused("it is not a valid certificate of a user"))?;
                (
                    new.name.clone(),
                    vec![grant(&view, &id, new)?],
                    "is now listed as a user",
                )
            }
        };
        context
            .record(&Caller::login(name), commands, deed)
            .await
            .map(drop)
    }
}

impl TicketProof {
    /// The name of the new login, and the commands that record it.
    fn redeem(&self, context: &Members, view: &AccessView) -> Answer<(String, Vec<TrustCommand>)> {
        let [invite, id, member] = [self.invite, self.id, self.member].map(PublicKey);
        let signature = self.signature.as_slice().try_into().map(Signature);
        if !signature.is_ok_and(|signature| {
            InviteKey::is_proven(&invite, context.info.cluster, &id, &member, &signature)
        }) {
            return Err(refused("the ticket is not one of this cluster"));
        }
        let (trust, now, mut commands) = (&view.trust, wall_millis(), Vec::new());
        let kind = if self.is_browser {
            GrantKind::Browser
        } else {
            GrantKind::Device
        };
        let mut login = Grant {
            ticket: Some(invite.to_string()),
            expires_at: self.is_browser.then_some(now + TICKET_SESSION_MS),
            ..Grant::new(kind, id.short())
        };
        let records = &trust.grants.records;
        let (allowed, used) = match records
            .get(&invite)
            .map(|record| (&record.grant, record.grant.kind))
        {
            Some((ticket, GrantKind::Ticket(uses))) => {
                view.role(&invite)
                    .map_err(|why| refused(format!("the ticket {why}: ask for a new one")))?;
                (login.name, login.user) = (ticket.name.clone(), ticket.user.clone());
                let others = records.iter().filter(|(other, _)| **other != id);
                let used = others.filter(|(_, record)| record.grant.ticket == login.ticket);
                (uses, used.count())
            }
            _ => {
                let ticket = trust
                    .invites
                    .get(&invite)
                    .ok_or_else(|| refused(Refusal::UnknownTicket))?;
                if ticket.role == Role::Node.to_string() {
                    return Err(refused(Refusal::ForHosts));
                }
                if now / 1_000 > ticket.not_after {
                    return Err(refused(Refusal::ExpiredTicket(
                        now / 1_000 - ticket.not_after,
                    )));
                }
                login.role = Some(ticket.role.clone());
                login.expires_at.get_or_insert(now + 365 * DAY_MS);
                // Hosts can use this ticket too, so the gate must see the use. It names no role, as no certificate is made.
                commands.push(TrustCommand::Use {
                    invite: invite.to_string(),
                    node: id.to_string(),
                    role: PERSON.to_owned(),
                });
                let used = trust.uses.get(&invite).into_iter().flatten();
                (ticket.uses, used.filter(|other| **other != id).count())
            }
        };
        if allowed > 0 && used >= allowed as usize {
            return Err(match login.user {
                Some(_) => refused(format!(
                    "the ticket has been used as often as it was made for ({allowed}): `dunlin user ticket {}` makes a new one",
                    login.name
                )),
                None => refused(Refusal::UsedUp(allowed)),
            });
        }
        check_unused(view, &id)?;
        let name = login.name.clone();
        commands.push(grant(view, &id, login)?);
        Ok((name, commands))
    }
}

/// The asking node chooses the id of a login, and must not cover another key with it.
fn check_unused(view: &AccessView, id: &PublicKey) -> Answer<()> {
    let trust = &view.trust;
    match trust.members().contains(id)
        || trust.grants.certified.contains_key(id)
        || trust.invites.contains_key(id)
    {
        true => Err(refused("this key is in use")),
        false => Ok(()),
    }
}

fn certificate(context: &Members, view: &AccessView, chain: &str) -> Option<(PublicKey, Grant)> {
    let chain = Chain::decode(&HEXLOWER.decode(chain.as_bytes()).ok()?).ok()?;
    let now = wall_millis() / 1_000;
    let root = context.authority.proof(now)?.root;
    let verified = chain.verify(&root).ok()?;
    let (key, members) = (verified.subject, view.trust.members());
    let role = verified.role().filter(|role| **role != Role::Node)?;
    let presented = Presented {
        key,
        proof: Some(Proof { root, chain }),
    };
    // A certificate that an admin has signed with a personal key must end with that admin.
    let is_of_person = !members.contains(&key) && members.contains(verified.issuers.last()?);
    let is_valid = !judge(&*context.authority, Some(&presented), now).is_anonymous();
    (is_of_person && is_valid).then(|| {
        (
            key,
            Grant::certificate(&key, role, verified.not_after.saturating_mul(1_000)),
        )
    })
}

/// Records the session of an account that this node has got from the provider.
pub async fn begin_openid_session(
    context: &Members,
    id: &PublicKey,
    name: String,
    account: OpenIdAccount,
) -> Answer<()> {
    let _alone = context.grants.lock().await;
    let view = context.access();
    check_unused(&view, id)?;
    let deed = format!("logged in to the panel by {}", account.issuer);
    let session = Grant {
        account: Some(account),
        expires_at: Some(wall_millis() + OPENID_SESSION_MS),
        ..Grant::new(GrantKind::Browser, &name)
    };
    context
        .record(
            &Caller::login(name),
            vec![grant(&view, id, session)?],
            &deed,
        )
        .await
        .map(drop)
}

pub async fn is_admin_node(context: &Members) -> bool {
    context
        .engine
        .ask(nodes::own_role)
        .await
        .is_ok_and(|role| role == "admin")
}

fn admins(engine: &Engine) -> Vec<Destination> {
    let members = nodes::members(engine).into_iter();
    let admins = members.filter(|(to, state)| {
        *state == NodeState::Alive && nodes::role_of(engine, to.node) == "admin"
    });
    admins.map(|(to, _)| to).take(MOST_ASKED).collect()
}

/// Returns the verdict of the first admin node that answers.
pub async fn ask_admin(
    context: &Members,
    question: Question,
    query: &impl Serialize,
) -> Answer<()> {
    for to in context.engine.ask(admins).await? {
        match context
            .streams
            .ask::<Result<(), ErrorBody>>(to.node, to.address, question, query, PEER_DEADLINE)
            .await
        {
            Ok(verdict) => return verdict.map_err(Failure),
            Err(error) => {
                tracing::warn!(node = to.name, %error, "an admin node does not take a login")
            }
        }
    }
    let text = "no admin node answers, and only those record logins and logouts";
    Err(Failure::new(ErrorCode::PeerUnreachable, text))
}

pub async fn arrival(context: &Members, holds: impl FnMut(&AccessView) -> bool) -> Answer<()> {
    let arrived = tokio::time::timeout(ARRIVAL, context.authority.directory.until(holds)).await;
    arrived.map_err(|_elapsed| {
        Failure::new(
            ErrorCode::Timeout,
            "the admin node's change has not reached this node: try again",
        )
    })
}
