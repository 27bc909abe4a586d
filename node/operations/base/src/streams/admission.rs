//! Decides whether the node that opened a stream may make its request.

use std::time::Duration;

use data_encoding::BASE64;
use dunlin_api::tls::{Presented, Proof};
use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, Right};
use dunlin_core::engine::Engine;
use dunlin_state::desired::Extent;
use dunlin_state::model::{ItemKey, NodeId, PanelSite, Phrase, ServiceKey};
use dunlin_trust::{Chain, Credential, PublicKey, Role};
use tokio::io::AsyncWriteExt as _;

use super::request::PeerRight;
use super::{IncomingStream, Opening, Stream, StreamRequest, frames, take_opening};
use crate::authority::{Authority as _, judge};
use crate::clock::wall_millis;
use crate::handle::EngineHandle;
use crate::{Answer, Caller, Context, Failure};

/// Time limit for the opening message of a stream.
const OPENING: Duration = Duration::from_secs(10);

/// The longest name that another node may put into events and history.
const MAX_AUTHOR: usize = 200;

/// A stream whose sender has the right that its request needs.
#[non_exhaustive]
pub struct Admitted {
    /// `None` for this node itself.
    pub from: Option<NodeId>,
    /// The sending node's rights, under the name of its user.
    pub caller: Caller,
    pub request: StreamRequest,
    pub stream: Stream,
}

/// Reads a stream's request. If it is refused, tells the sender why.
pub async fn admit(context: &Context, incoming: IncomingStream) -> Option<Admitted> {
    let IncomingStream { from, mut stream } = incoming;
    let opening = tokio::time::timeout(OPENING, take_opening(&mut stream)).await;
    let opening = opening.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let opening = opening
        .inspect_err(|error| tracing::debug!(?from, %error, "a stream has no valid request"))
        .ok()?;
    match check(context, from, &opening).await {
        Ok(caller) => Some(Admitted {
            from,
            caller,
            request: opening.purpose,
            stream,
        }),
        Err(Failure(body)) => {
            tracing::info!(?from, "a request is refused: {}", body.message);
            let _gone = frames::write(&mut stream, &ExecFrame::Failed(body)).await;
            let _gone = stream.shutdown().await;
            None
        }
    }
}

async fn check(context: &Context, from: Option<NodeId>, opening: &Opening) -> Answer<Caller> {
    let right = opening.purpose.right();
    let author: String = opening.author.chars().take(MAX_AUTHOR).collect();
    if let PeerRight::Webhook(service) = right {
        let service = service.clone();
        let check = move |engine: &Engine| {
            webhook(service, author, |key| {
                engine.desired().items.secrets.contains_key(key)
            })
        };
        return context.engine.ask(check).await?;
    }
    let sender = match from {
        Some(node) if right.has_role() => peer(context, node, opening.chain.as_deref()).await?,
        Some(_) => Caller::member(),
        None => credential(&context.engine, right)
            .await?
            .map_or_else(Caller::member, |own| holder(&own)),
    };
    right.check(&sender, from.is_none())?;
    check_host_access(&context.engine, &sender, &opening.purpose).await?;
    Ok(sender.named(author))
}

/// Refuses to create, import or restore the volume of a host's folder or file, unless the caller may mount it.
pub(super) async fn check_host_access(
    engine: &EngineHandle,
    caller: &Caller,
    request: &StreamRequest,
) -> Answer<()> {
    let volumes = request.host_volumes();
    let Some(bounds) = caller.bounds().filter(|_| !volumes.is_empty()) else {
        return Ok(());
    };
    let closed = engine.ask(move |engine: &Engine| {
        let desired = engine.desired();
        volumes.into_iter().find(|volume| {
            let extent = bounds.extent(&desired.trust.settings, volume.namespace());
            extent != Extent::Host && !dunlin_core::data::paths::is_open_to(desired, volume, extent)
        })
    });
    let Some(volume) = closed.await? else {
        return Ok(());
    };
    let text = format!(
        "volume {volume} is a path of a host, and you have no access to hosts; nothing was changed"
    );
    let hint = "ask an admin to do this";
    Err(Failure(
        ErrorBody::new(ErrorCode::Forbidden, text).with_hint(hint),
    ))
}

/// Every node serves webhooks, so any member can pretend that one was called, but not that a person acted.
fn webhook(
    service: ServiceKey,
    author: String,
    has_secret: impl Fn(&ItemKey) -> bool,
) -> Answer<Caller> {
    if Phrase::Webhook.is_in(&author)
        && PanelSite::webhook(&service).is_ok_and(|key| has_secret(&key))
    {
        return Ok(Caller::image_trigger(service, author));
    }
    let text = format!("{service} has no such webhook");
    Err(Failure::new(ErrorCode::Forbidden, text))
}

/// Another node with the rights of the certificate that it has shown, or else of its recorded one.
pub async fn peer(context: &Context, node: NodeId, shown: Option<&str>) -> Answer<Caller> {
    let (key, now) = (PublicKey(*node.as_bytes()), wall_millis() / 1_000);
    let chain = match shown {
        Some(text) => {
            let bytes = BASE64.decode(text.as_bytes()).ok();
            bytes.and_then(|bytes| Chain::decode(&bytes).ok())
        }
        None => {
            let recorded =
                move |engine: &Engine| engine.desired().trust.roles.get(&key)?.chain.clone();
            context.engine.ask(recorded).await?
        }
    };
    let (Some(own), Some(chain)) = (context.authority.proof(now), chain) else {
        let reason = "the node that was asked may not change services: ask one whose ticket was for an operator, or one that runs the replica";
        return Ok(Caller::anonymous(Some(key), reason));
    };
    let proof = Some(Proof {
        root: own.root,
        chain,
    });
    Ok(judge(
        &*context.authority,
        Some(&Presented { key, proof }),
        now,
    ))
}

/// This node's certificate for a right, if it needs one and has one.
pub(super) async fn credential(
    engine: &EngineHandle,
    right: PeerRight<'_>,
) -> Answer<Option<Credential>> {
    if !right.has_role() {
        return Ok(None);
    }
    let all = engine.ask(|engine| engine.credentials().to_vec()).await?;
    Ok(all.into_iter().find(|credential| {
        let own = holder(credential);
        own.check(Right::Write, None).is_ok() && right.check(&own, false).is_ok()
    }))
}

fn holder(credential: &Credential) -> Caller {
    let verified = credential.verified();
    Caller::certified(
        verified.subject,
        verified.role().cloned().unwrap_or(Role::Node),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_triggers_only_existing_webhooks_and_names_no_person() {
        let secret = PanelSite::webhook(&"shop/web".parse().unwrap()).unwrap();
        let admits = |service: &str, author: &str| {
            webhook(service.parse().unwrap(), author.to_owned(), |key| {
                *key == secret
            })
            .is_ok()
        };
        assert!(admits("shop/web", "webhook of GitHub"));
        assert!(!admits("shop/db", "webhook of GitHub"));
        assert!(!admits("shop/web", "root (uid 0)"));
    }
}
