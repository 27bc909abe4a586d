//! Login with a ticket. Any node accepts the ticket, and an admin node exchanges it for a certificate.

use std::time::Duration;

use data_encoding::HEXLOWER;
use dunlin_api::NodeState;
use dunlin_base::Context;
use dunlin_base::authority::Authority;
use dunlin_base::clock::wall_millis;
use dunlin_base::nodes::{self, members};
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_core::engine::Engine;
use dunlin_trust::{Chain, InviteKey, PublicKey, Signature, Ticket};
use serde::{Deserialize, Serialize};

use super::SignIn;

/// Long enough for two requests to an OpenID provider.
const PEER_DEADLINE: Duration = Duration::from_secs(10);

/// Maximum number of admin nodes tried, one after the other.
const MOST_ASKED: usize = 5;

/// Asks another node for the certificate of a key. The proof is valid at that node only, as in
/// [`dunlin_api::RedeemRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Redeem {
    invite: String,
    key: String,
    proof: String,
}

impl Redeem {
    fn new(ticket: &Ticket, key: &PublicKey, member: &PublicKey) -> Self {
        let invite = InviteKey::of(&ticket.secret);
        Self {
            invite: invite.id().to_string(),
            key: key.to_string(),
            proof: HEXLOWER.encode(&invite.prove(ticket.cluster, key, member).0),
        }
    }

    /// The chain in hexadecimal, or why there is none.
    pub(crate) fn answer(&self, people: &dyn Authority) -> Result<String, String> {
        let chain = self.redeem(people)?;
        Ok(HEXLOWER.encode(&chain.encode()))
    }

    fn redeem(&self, people: &dyn Authority) -> Result<Chain, String> {
        let proof = HEXLOWER.decode(self.proof.as_bytes());
        let proof = proof.ok().and_then(|bytes| bytes.try_into().ok());
        let (Ok(invite), Ok(key), Some(proof)) = (self.invite.parse(), self.key.parse(), proof)
        else {
            return Err("the ticket is malformed".to_owned());
        };
        people.redeem(&invite, &key, &Signature(proof), wall_millis() / 1_000)
    }
}

/// Gets a certificate for `key` with the ticket's role.
pub(super) async fn redeem(
    context: &Context,
    people: &dyn Authority,
    ticket: &Ticket,
    key: &PublicKey,
) -> Result<Chain, String> {
    let own = Redeem::new(ticket, key, &people.key().public());
    let mut reason = match own.redeem(people) {
        Ok(chain) => return Ok(chain),
        Err(reason) => reason,
    };
    let admins = context.engine.ask(admins).await;
    for to in admins.unwrap_or_default().iter().take(MOST_ASKED) {
        let asked = Redeem::new(ticket, key, &PublicKey(*to.node.as_bytes()));
        match ask(context, to, Question::Redeem, &asked).await {
            Ok(chain) => return Ok(chain),
            Err(why) => reason = why,
        }
    }
    Err(reason)
}

/// Gets a certificate for a user that the provider has authenticated. The code is single-use, so only one node is
/// asked.
pub(super) async fn sign_in(
    context: &Context,
    people: &dyn Authority,
    login: SignIn,
) -> Result<Chain, String> {
    let own = context
        .engine
        .ask(|engine| nodes::role_of(engine, engine.me().node))
        .await;
    if own.is_ok_and(|role| role == "admin") {
        return login.chain(&context.engine, people).await;
    }
    let admins = context.engine.ask(admins).await.unwrap_or_default();
    let to = admins
        .first()
        .ok_or("no admin node answers, and only admin nodes can log you in")?;
    ask(context, to, Question::SignIn, &login).await
}

/// The other nodes that can sign user certificates.
fn admins(engine: &Engine) -> Vec<Destination> {
    let own = engine.me().node;
    let others = members(engine).into_iter().filter(|(to, state)| {
        to.node != own && *state == NodeState::Alive && nodes::role_of(engine, to.node) == "admin"
    });
    others.map(|(to, _)| to).collect()
}

async fn ask(
    context: &Context,
    to: &Destination,
    question: Question,
    query: &impl Serialize,
) -> Result<Chain, String> {
    let asked = context
        .streams
        .ask(to.node, to.address, question, query, PEER_DEADLINE);
    let chain: String = asked.await?;
    let chain = HEXLOWER.decode(chain.as_bytes()).ok();
    let chain = chain.and_then(|bytes| Chain::decode(&bytes).ok());
    chain.ok_or_else(|| "its certificate is malformed".to_owned())
}
