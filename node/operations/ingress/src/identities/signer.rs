//! The work of an admin's node: it publishes its authority, and signs for the nodes that may run a service.

use std::time::Duration;

use dunlin_api::{ErrorCode, ExecFrame};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::{Stream, frames};
use dunlin_base::{Answer, Caller, Context, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Desired, Issuer, Setting, TrustCommand};
use dunlin_state::model::{NodeId, ServiceKey};
use dunlin_trust::Role;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};

use super::authority::Authority;
use super::store::Store;
use super::{ANSWER, Signed};

/// The least time between two changes of the trust bundle by one node.
const RETRY: Duration = Duration::from_secs(5);

pub(super) struct Signer {
    suffix: String,
    /// The certificate of this node's authority, once it is on disk.
    own: Option<String>,
    tried_at: Option<Instant>,
}

fn is_admin(desired: &Desired, node: NodeId) -> bool {
    *desired.trust.role_of(node) == Role::Admin
}

impl Signer {
    pub(super) fn new(suffix: String) -> Self {
        Self {
            suffix,
            own: None,
            tried_at: None,
        }
    }

    /// Adds this node's authority to the trust bundle, and withdraws those of former admins.
    pub(super) async fn publish(&mut self, context: &Context, desired: &Desired) {
        if !is_admin(desired, context.node) || self.tried_at.is_some_and(|at| at.elapsed() < RETRY)
        {
            return;
        }
        if let Err(error) = self.try_publish(context, desired).await {
            self.tried_at = Some(Instant::now());
            tracing::warn!(
                error,
                "this node cannot publish its authority for the identities of services"
            );
        }
    }

    async fn try_publish(&mut self, context: &Context, desired: &Desired) -> Result<(), String> {
        let issuers = || desired.trust.settings.issuers();
        let former = issuers().filter(|(node, _)| !is_admin(desired, *node));
        let mut settings = Vec::from_iter(former.map(|(node, _)| Setting::Issuer(node, None)));
        let store = Store::of(context);
        if self.own.is_none() {
            let known = store.authority().await?;
            let known = known.filter(|known| known.suffix == self.suffix);
            self.own = known.map(|known| known.certificate);
        }
        let own = self.own.as_ref();
        // A withdrawn authority must not return, since all that it has signed would count again.
        if !issuers().any(|(node, one)| node == context.node && Some(&one.certificate) == own) {
            let made = Authority::new(&context.info.cluster.to_string(), &self.suffix)
                .map_err(|error| error.to_string())?;
            store.save_authority(&made).await?;
            self.own = Some(made.certificate.clone());
            let issuer = Issuer {
                certificate: made.certificate,
                since: wall_millis(),
            };
            settings.push(Setting::Issuer(context.node, Some(issuer)));
        }
        if settings.is_empty() {
            return Ok(());
        }
        self.tried_at = Some(Instant::now());
        let commands = settings
            .into_iter()
            .map(|setting| Command::Trust(TrustCommand::Set(setting)));
        let caller = Caller::local(format!("the daemon on {}", context.name));
        let proposed = context.engine.propose(&caller, commands.collect()).await;
        proposed
            .map(drop)
            .map_err(|error| Failure::from(error).0.message)
    }
}

/// Answers a node's request for a certificate. The transport has proven `from`.
pub async fn serve(
    context: &Context,
    (mut stream, from): (Stream, Option<NodeId>),
    service: ServiceKey,
    public_key: &[u8],
) {
    let answer = match sign(context, from.unwrap_or(context.node), service, public_key).await {
        Ok(signed) => vec![
            ExecFrame::Output(serde_json::to_vec(&signed).unwrap_or_default().into()),
            ExecFrame::Exit(0),
        ],
        Err(Failure(body)) => vec![ExecFrame::Failed(body)],
    };
    let send = async {
        for frame in &answer {
            frames::write(&mut stream, frame).await?;
        }
        stream.shutdown().await
    };
    let _gone = timeout(ANSWER, send).await;
}

/// Tells the refusal of an admin's node from a failure to reach one.
pub(super) const REFUSES: &str = "does not sign it";

async fn sign(
    context: &Context,
    node: NodeId,
    service: ServiceKey,
    public_key: &[u8],
) -> Answer<Signed> {
    let refuse = |why: &str| {
        Failure::new(
            ErrorCode::Refused,
            format!("{} {REFUSES}: {why}", context.name),
        )
    };
    let (me, key) = (context.node, service.clone());
    let decide = move |engine: &Engine| {
        (
            is_admin(engine.desired(), me),
            engine.identity_grants(node).remove(&key),
        )
    };
    let lifetime = match context.engine.ask(decide).await? {
        (true, Some(lifetime)) => lifetime,
        (true, None) => {
            return Err(refuse(
                "the node holds no slot of the service, or is outside its pools",
            ));
        }
        (false, _) => return Err(refuse("it is not an admin's node")),
    };
    let authority = Store::of(context)
        .authority()
        .await
        .map_err(|error| refuse(&error))?;
    let authority = authority.ok_or_else(|| refuse("it has no authority; restart its daemon"))?;
    let now = wall_millis();
    let until = now.saturating_add(lifetime);
    let certificate = authority
        .sign(&service, public_key, now..until)
        .map_err(|error| refuse(&error.to_string()))?;
    Ok(Signed {
        certificate,
        issuer: authority.certificate,
        until,
        lifetime,
    })
}
