//! The admission handshake, which every connection passes before any other component sees it.
//!
//! The transport has proven that each side holds its key; in this handshake both sides prove that their key belongs to
//! the cluster. The dialer speaks first:
//!
//! ```text
//! dialer    MEMBER   (epoch of its keyring, its chain)       or
//!           INVITED  (cluster, invite, proof)
//! listener  ACCEPTED (root key, its chain, its keyring if the dialer's is older)     or
//!           WELCOME  (root key, its chain, keyring, a chain for the newcomer, another for its
//!                     role)                                                         or
//!           REFUSED  (why; and, if the dialer was removed, the signed order)
//! ```
//!
//! A refusal's reason is untrusted and only logged. A node concludes that it has been removed only from an admin's
//! signed order, which any node can verify.

mod refusal;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Seconds;
use crate::chain::{Chain, Verified};
use crate::credential::Credential;
use crate::encode::Malformed;
use crate::founding::{issue_node, issue_role};
use crate::keyring::{Keyring, KeyringOrder};
use crate::keys::{ClusterId, PublicKey, SecretKey};
use crate::orders::Orders;
use crate::power::{Power, Role};
use crate::rights;
use crate::statement::Signed;
use crate::ticket::InviteKey;

pub use refusal::{GateError, Refusal};
pub use wire::MAX_GATE_MESSAGE;
use wire::{Answer, Hello};

/// How long a node that was turned away stays refused. Only a connection can show that it has been upgraded since.
const TURNED_AWAY: Seconds = 30;

/// Whether a node is invited or already a member.
#[derive(Debug, Clone)]
pub enum Admission {
    /// The node holds a ticket and has not been admitted yet.
    Invited(InviteKey),
    Member {
        root: PublicKey,
        chain: Chain,
        keyring: Keyring,
    },
}

/// A member's record of a ticket that it or another member has issued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invite {
    /// Role that the newcomer gets in addition to node.
    pub role: Role,
    /// 0 if the ticket was revoked.
    pub not_after: Seconds,
    /// How many hosts may use it; 0 is any number.
    pub uses: u32,
}

/// Members, removals and tickets, as desired state lists them.
#[derive(Debug, Clone, Default)]
pub struct Knowledge {
    /// Removed keys, each with the signed order.
    pub revoked: BTreeMap<PublicKey, Vec<u8>>,
    /// The orders that limit certificates: removals and ended roles.
    pub orders: Arc<Orders>,
    pub invites: BTreeMap<PublicKey, Invite>,
    /// Keys of the nodes that used each ticket.
    pub uses: BTreeMap<PublicKey, BTreeSet<PublicKey>>,
    /// Members that are known to belong although their certificate is older than the keyring.
    pub members: BTreeSet<PublicKey>,
    /// Members that may do everything.
    pub admins: BTreeSet<PublicKey>,
    /// Removed keys that are known or assumed to belong to nodes; the others belong to users.
    pub removed_nodes: BTreeSet<PublicKey>,
    /// Whether only admins' nodes admit hosts, and only `members` get in.
    pub is_tight: bool,
}

/// The data that a newly admitted node receives.
#[derive(Debug, Clone)]
pub struct Welcome {
    pub root: PublicKey,
    pub keyring: Keyring,
    pub node: Chain,
    /// Its certificate for another role, if the ticket was for one.
    pub role: Option<Chain>,
}

/// A ticket that was redeemed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redeemed {
    pub invite: PublicKey,
    pub role: Role,
    /// The certificate for that role, if it is more than a node's.
    pub chain: Option<Chain>,
}

/// The listener's verdict on a hello, and its reply.
#[derive(Debug)]
pub struct Heard {
    /// Sent to the dialer even when the connection is refused.
    pub answer: Vec<u8>,
    /// Whether the connection may be used, and the ticket that it redeemed, if any.
    pub verdict: Result<Option<Redeemed>, GateError>,
}

/// The dialer's conclusion from the listener's answer.
#[derive(Debug)]
pub enum Answered {
    Accepted,
    /// The connection may be used, and the listener sent a newer keyring.
    NewKeyring(Box<Keyring>),
    /// This node is a member now.
    Welcomed(Box<Welcome>),
}

/// Decides which nodes may connect and join.
#[derive(Debug)]
pub struct Gatekeeper {
    key: SecretKey,
    cluster: ClusterId,
    admission: Admission,
    admin: Option<Credential>,
    knowledge: Knowledge,
    /// Ticket uses that desired state does not list yet.
    granted: BTreeMap<PublicKey, BTreeSet<PublicKey>>,
    turned_away: BTreeMap<PublicKey, TurnedAway>,
}

#[derive(Debug)]
struct TurnedAway {
    since: Seconds,
    advice: &'static str,
}

impl TurnedAway {
    /// A clock that was set back does not prolong the refusal.
    fn lasts(&self, now: Seconds) -> bool {
        now.abs_diff(self.since) < TURNED_AWAY
    }
}

impl Gatekeeper {
    pub fn new(key: SecretKey, cluster: ClusterId, admission: Admission) -> Self {
        Self {
            key,
            cluster,
            admission,
            admin: None,
            knowledge: Knowledge::default(),
            granted: BTreeMap::new(),
            turned_away: BTreeMap::new(),
        }
    }

    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Replaces the admission after a welcome, a renewal, or a change of the keyring.
    pub fn set_admission(&mut self, admission: Admission) {
        self.admission = admission;
    }

    /// With an admin's credential, this node can redeem tickets for every role.
    pub fn set_admin(&mut self, admin: Option<Credential>) {
        self.admin = admin;
    }

    pub fn set_knowledge(&mut self, knowledge: Knowledge) {
        for (invite, subjects) in &knowledge.uses {
            if let Some(granted) = self.granted.get_mut(invite) {
                granted.retain(|subject| !subjects.contains(subject));
            }
        }
        self.granted.retain(|_, subjects| !subjects.is_empty());
        self.knowledge = knowledge;
    }

    /// Refuses a member whose program is too old for a while. The refusal carries the advice to that member's log.
    pub fn turn_away(&mut self, key: PublicKey, advice: &'static str, now: Seconds) {
        self.turned_away.retain(|_, known| known.lasts(now));
        let since = now;
        self.turned_away.insert(key, TurnedAway { since, advice });
    }

    pub fn knowledge(&self) -> &Knowledge {
        &self.knowledge
    }

    pub fn is_revoked(&self, key: &PublicKey) -> bool {
        self.knowledge.revoked.contains_key(key)
    }

    /// Whether an admin's order has ended one of the certificates in a chain.
    pub fn has_ended(&self, chain: &Chain) -> bool {
        !self.knowledge.orders.against(chain).is_empty()
    }

    pub fn hello(&self, to: &PublicKey) -> Vec<u8> {
        let hello = match &self.admission {
            Admission::Invited(invite) => Hello::Invited {
                cluster: self.cluster,
                invite: invite.id(),
                proof: invite.prove(self.cluster, &self.key.public(), to),
            },
            Admission::Member { chain, keyring, .. } => Hello::Member {
                epoch: keyring.epoch,
                chain: chain.clone(),
            },
        };
        hello.encode()
    }

    /// Checks the hello that `from` sent when it dialed this node.
    pub fn hear(&mut self, message: &[u8], from: &PublicKey, now: Seconds) -> Heard {
        let hello = match Hello::decode(message) {
            Ok(hello) => hello,
            Err(malformed) => {
                let answer = Answer::refused("this is a dunlin node", &[]);
                let verdict = Err(GateError::Malformed(malformed));
                return Heard { answer, verdict };
            }
        };
        let judged = match hello {
            Hello::Member { epoch, chain } => self.accept(epoch, &chain, from, now),
            Hello::Invited {
                cluster,
                invite,
                proof,
            } => self
                .check_invite(cluster, &invite, from, &proof, now)
                .and_then(|role| self.welcome(invite, role, from, now)),
        };
        match judged {
            Ok((answer, used)) => Heard {
                answer: answer.encode(),
                verdict: Ok(used),
            },
            Err(refusal) => {
                let order = self.knowledge.revoked.get(from);
                let order = order.filter(|_| refusal == Refusal::Removed);
                Heard {
                    answer: Answer::refused(&refusal.to_string(), order.map_or(&[], Vec::as_slice)),
                    verdict: Err(refusal.into()),
                }
            }
        }
    }

    fn accept(
        &self,
        epoch: u64,
        chain: &Chain,
        from: &PublicKey,
        now: Seconds,
    ) -> Result<(Answer, Option<Redeemed>), Refusal> {
        let Admission::Member {
            root,
            chain: ours,
            keyring,
        } = &self.admission
        else {
            return Err(Refusal::NotYetMember);
        };
        let verified = self.check_member(root, keyring, chain, from, now)?;
        // Only the listener checks this: a device that was away may know none of today's members.
        if self.knowledge.is_tight
            && !self.knowledge.members.contains(from)
            && !self.granted.values().any(|new| new.contains(from))
        {
            return Err(Refusal::Unrecorded);
        }
        let theirs = verified.issuers.last().map(|admission| KeyringOrder {
            epoch,
            admission: *admission,
        });
        let older = theirs.is_none_or(|theirs| theirs < keyring.order());
        let keyring = older.then(|| keyring.clone());
        let answer = Answer::Accepted {
            root: *root,
            chain: ours.clone(),
            keyring,
        };
        Ok((answer, None))
    }

    fn check_member(
        &self,
        root: &PublicKey,
        keyring: &Keyring,
        chain: &Chain,
        of: &PublicKey,
        now: Seconds,
    ) -> Result<Verified, Refusal> {
        if self.is_revoked(of) {
            return Err(Refusal::Removed);
        }
        let verified = chain.verify_at(root, now)?;
        if verified.subject != *of || verified.power != Power::Role(Role::Node) {
            return Err(Refusal::NotItsOwn);
        }
        self.check_admission(keyring, &verified, chain)?;
        if let Some(refused) = self.turned_away.get(of).filter(|known| known.lasts(now)) {
            return Err(Refusal::OldProgram(refused.advice));
        }
        Ok(verified)
    }

    /// A certificate older than the keyring is accepted only from recorded members, because the removed member could
    /// have issued others with the old key. Of two keyrings with the same epoch, made on two sides of a partition, one
    /// also counts as older.
    fn check_admission(
        &self,
        keyring: &Keyring,
        verified: &Verified,
        chain: &Chain,
    ) -> Result<(), Refusal> {
        let by = verified.epoch.zip(verified.issuers.last());
        let current = by.is_none_or(|(epoch, admission)| {
            let admission = *admission;
            KeyringOrder { epoch, admission } >= keyring.order()
        });
        if !current && !self.knowledge.members.contains(&verified.subject) {
            return Err(Refusal::Outdated);
        }
        match current && self.has_ended(chain) {
            true => Err(Refusal::RemovedIssuer),
            false => Ok(()),
        }
    }

    fn check_invite(
        &self,
        cluster: ClusterId,
        invite: &PublicKey,
        from: &PublicKey,
        proof: &crate::keys::Signature,
        now: Seconds,
    ) -> Result<Role, Refusal> {
        if cluster != self.cluster {
            return Err(Refusal::ForeignTicket(cluster));
        }
        if self.is_revoked(from) {
            return Err(Refusal::Removed);
        }
        let known = self.knowledge.invites.get(invite);
        let known = known.ok_or(Refusal::UnknownTicket)?;
        if !InviteKey::is_proven(invite, cluster, from, &self.key.public(), proof) {
            return Err(Refusal::BadProof);
        }
        if known.not_after == 0 {
            return Err(Refusal::RevokedTicket);
        }
        if now > known.not_after {
            return Err(Refusal::ExpiredTicket(now - known.not_after));
        }
        let recorded = self.knowledge.uses.get(invite);
        let granted = self.granted.get(invite);
        let users: BTreeSet<_> = recorded.into_iter().chain(granted).flatten().collect();
        // A key that has already used the ticket may retry: the answer may have been lost.
        if known.uses > 0 && users.len() >= known.uses as usize && !users.contains(from) {
            return Err(Refusal::UsedUp(known.uses));
        }
        Ok(known.role.clone())
    }

    /// Grants a ticket's role to a user who proves possession of the ticket to this node.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn redeem(
        &mut self,
        invite: &PublicKey,
        person: &PublicKey,
        proof: &crate::keys::Signature,
        now: Seconds,
    ) -> Result<(Chain, Role), Refusal> {
        let role = self.check_invite(self.cluster, invite, person, proof, now)?;
        if role == Role::Node {
            return Err(Refusal::ForHosts);
        }
        let chain = self.grant(person, &role, now)?;
        self.granted.entry(*invite).or_default().insert(*person);
        Ok((chain, role))
    }

    fn welcome(
        &mut self,
        invite: PublicKey,
        role: Role,
        newcomer: &PublicKey,
        now: Seconds,
    ) -> Result<(Answer, Option<Redeemed>), Refusal> {
        let Admission::Member {
            root,
            chain,
            keyring,
        } = &self.admission
        else {
            return Err(Refusal::NotYetMember);
        };
        let granted = match &role {
            Role::Node if self.knowledge.is_tight && self.admin.is_none() => {
                return Err(Refusal::NotHere(role.to_string()));
            }
            Role::Node => None,
            role => Some(self.grant(newcomer, role, now)?),
        };
        let answer = Answer::Welcome {
            chain: chain.clone(),
            welcome: Box::new(Welcome {
                root: *root,
                keyring: keyring.clone(),
                node: issue_node(self.cluster, keyring, *newcomer, now),
                role: granted.clone(),
            }),
        };
        self.granted.entry(invite).or_default().insert(*newcomer);
        let redeemed = Redeemed {
            invite,
            role,
            chain: granted,
        };
        Ok((answer, Some(redeemed)))
    }

    /// A certificate for a role that only an admin grants.
    fn grant(&self, subject: &PublicKey, role: &Role, now: Seconds) -> Result<Chain, Refusal> {
        let Some(admin) = &self.admin else {
            return Err(Refusal::NotHere(role.to_string()));
        };
        if *role == Role::Admin && !admin.may_make_admins() {
            return Err(Refusal::TooFar);
        }
        // The new certificate must start after any certificate of this key that an order has ended.
        let ended = self.knowledge.orders.lowered(subject);
        let begin = ended.map_or(now, |ended| now.max(ended.saturating_add(1)));
        let role = role.clone();
        Ok(issue_role(self.cluster, admin, *subject, role, begin))
    }

    /// Checks the answer of the dialed node `from`. A welcome is not applied here: the caller persists it first, and
    /// then changes the admission.
    pub fn judge(
        &self,
        message: &[u8],
        from: &PublicKey,
        now: Seconds,
    ) -> Result<Answered, GateError> {
        match (Answer::decode(message)?, &self.admission) {
            (Answer::Refused { reason, order }, _) => {
                if self.is_removed_by(&order, from) {
                    return Err(GateError::WasRemoved);
                }
                Err(GateError::RefusedUs(reason))
            }
            (
                Answer::Accepted {
                    root,
                    chain,
                    keyring,
                },
                Admission::Member {
                    root: our_root,
                    keyring: our_keyring,
                    ..
                },
            ) => {
                if root != *our_root {
                    return Err(GateError::Foreign);
                }
                self.check_member(&root, our_keyring, &chain, from, now)?;
                match keyring {
                    Some(newer)
                        if newer.order() > our_keyring.order()
                            && !self.has_ended(&newer.admission) =>
                    {
                        newer.verify_at(&root, now).map_err(Refusal::from)?;
                        Ok(Answered::NewKeyring(Box::new(newer)))
                    }
                    Some(_) | None => Ok(Answered::Accepted),
                }
            }
            // Two concurrent dials were both welcomed: the first welcome stands.
            (Answer::Welcome { chain, welcome }, Admission::Member { root, keyring, .. })
                if welcome.root == *root =>
            {
                self.check_member(root, keyring, &chain, from, now)?;
                Ok(Answered::Accepted)
            }
            (Answer::Welcome { chain, welcome }, Admission::Invited(_)) => {
                self.check_welcome(&chain, &welcome, from, now)?;
                Ok(Answered::Welcomed(welcome))
            }
            (Answer::Accepted { .. } | Answer::Welcome { .. }, _) => {
                Err(Malformed("an answer to another question").into())
            }
        }
    }

    fn check_welcome(
        &self,
        chain: &Chain,
        welcome: &Welcome,
        from: &PublicKey,
        now: Seconds,
    ) -> Result<(), GateError> {
        let root = &welcome.root;
        if ClusterId::of(root) != self.cluster {
            return Err(GateError::Foreign);
        }
        self.check_member(root, &welcome.keyring, chain, from, now)?;
        welcome
            .keyring
            .verify_at(root, now)
            .map_err(Refusal::from)?;
        let me = self.key.public();
        let node = welcome.node.verify_at(root, now).map_err(Refusal::from)?;
        let role = welcome
            .role
            .as_ref()
            .map(|chain| chain.verify_at(root, now));
        let role = role.transpose().map_err(Refusal::from)?;
        let mine = node.subject == me && role.is_none_or(|role| role.subject == me);
        match mine && node.power == Power::Role(Role::Node) {
            true => Ok(()),
            false => Err(Refusal::NotItsOwn.into()),
        }
    }

    /// Whether `order`, presented by `reporter`, is an admin's valid order that removes this node.
    ///
    /// Admins who remove each other across a partition are both removed, so a removed admin's order may still be valid.
    /// But it may also have been signed after the removal, and be presented by any host that answers at an address.
    /// Such an order is therefore accepted only from a recorded member.
    fn is_removed_by(&self, order: &[u8], reporter: &PublicKey) -> bool {
        let Admission::Member { root, .. } = &self.admission else {
            return false;
        };
        let key = rights::revocation_key(&self.key.public());
        let signed = Signed::decode(order).map_err(crate::statement::StatementError::from);
        let author = signed.and_then(|signed| signed.verify(root, &key));
        let Ok(author) = author else {
            return false;
        };
        let chain = Signed::decode(order).and_then(|signed| Chain::decode(signed.chain));
        let doubtful = chain.is_ok_and(|chain| self.has_ended(&chain));
        rights::check(&author.power, &key).is_ok()
            && (!doubtful || self.knowledge.members.contains(reporter))
    }
}
