//! Requests between nodes about certificates.

use std::time::Duration;

use dunlin_base::streams::{CertificateRequest, Destination, Stream, StreamRequest};
use dunlin_state::model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::acme::ACCOUNT;
use super::authority::SIGNED;
use super::bundle::{Bundle, MAX_PEM};
use super::plan::{self, OrderState};
use super::wanted::is_authority;
use super::{Certificates, alpn};

const PATIENCE: Duration = Duration::from_secs(2);

/// The shorter timeout for a node that may be down.
const UNSURE: Duration = Duration::from_millis(500);

/// How long the lookup of a challenge waits for its turn. Authorities give up after 10 s.
const TURN: Duration = Duration::from_secs(8);

/// Maximum reply size: a chain, its key and some overhead.
const MAX_REPLY: u64 = 3 * MAX_PEM as u64;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reply {
    pub(super) bundle: Option<Bundle>,
    #[serde(rename = "standing")]
    pub(super) order: OrderState,
    pub(super) proof: Option<String>,
    /// For an authority: whether this node signs for others.
    pub(super) signs: bool,
}

/// Answers another node. A member gets the certificates of the hosts that it may serve.
pub async fn serve(
    certificates: &Certificates,
    (mut stream, from): (Stream, Option<NodeId>),
    asked: CertificateRequest,
) {
    let reply = match asked {
        CertificateRequest::Certificate(name) if is_authority(&name) => {
            certificates.authority_for(&name, from)
        }
        CertificateRequest::Certificate(name)
            if from.is_some_and(|node| !certificates.is_for(node, &name)) =>
        {
            Reply::default()
        }
        CertificateRequest::Certificate(name) => match name.strip_prefix(SIGNED) {
            Some(host) => certificates.signed_for(host),
            None => certificates.reply(&name),
        },
        CertificateRequest::Challenge(token) => Reply {
            proof: certificates.with_state(|state| state.challenges.get(&token).cloned()),
            ..Reply::default()
        },
    };
    let Ok(text) = serde_json::to_vec(&reply) else {
        return;
    };
    // The peer may have gone.
    let _gone = timeout(PATIENCE, async {
        stream.write_all(&text).await?;
        stream.shutdown().await
    })
    .await;
}

impl Certificates {
    fn is_for(&self, node: NodeId, name: &str) -> bool {
        let (host, table) = (
            name.strip_prefix(SIGNED).unwrap_or(name),
            self.setup.routes.borrow().clone(),
        );
        let routes = table.services.iter().flat_map(|(service, route)| {
            route.traffic.http.iter().map(move |http| (service, http))
        });
        let mut owners = routes
            .chain(
                table
                    .site_hosts
                    .iter()
                    .map(|(service, http)| (service, http)),
            )
            .filter(|(_, http)| http.host == host);
        self.membership().has_all(node)
            || self.records.get().is_some_and(|records| {
                owners.any(|(service, _)| records.may_serve(node, service.namespace()))
            })
    }

    fn reply(&self, name: &str) -> Reply {
        let able = self.is_able(name);
        let directory = self.acme().map(|config| config.directory);
        self.with_state(|state| {
            let trouble = state.troubles.get(name).cloned().unwrap_or_default();
            Reply {
                bundle: state.bundles.get(name).cloned(),
                order: OrderState {
                    able,
                    directory,
                    making: trouble.order.making
                        || state.is_registering && name.starts_with(ACCOUNT),
                    pause: trouble.barred.saturating_sub(super::now()),
                    reason: trouble.reason,
                    ..trouble.order
                },
                ..Reply::default()
            }
        })
    }

    /// Queries the nodes concurrently.
    pub(super) fn asking(
        &self,
        nodes: &[NodeId],
        asked: &CertificateRequest,
    ) -> JoinSet<Option<(NodeId, Reply)>> {
        let mut asking = JoinSet::new();
        let Some(streams) = self.streams.get() else {
            return asking;
        };
        let table = self.setup.routes.borrow().clone();
        for node in nodes {
            let Some(route) = table.nodes.get(node) else {
                continue;
            };
            let destination = Destination {
                node: *node,
                name: route.name.clone(),
                address: route.address,
            };
            let request = StreamRequest::Certificate(asked.clone());
            let patience = if route.serving { PATIENCE } else { UNSURE };
            let (streams, node) = (streams.clone(), *node);
            asking.spawn(async move {
                let answer = async {
                    let stream = streams.open(&destination, request).await.ok()?;
                    let mut text = Vec::new();
                    let mut limited = stream.take(MAX_REPLY);
                    limited.read_to_end(&mut text).await.ok()?;
                    serde_json::from_slice::<Reply>(&text).ok()
                };
                Some((node, timeout(patience, answer).await.ok()??))
            });
        }
        asking
    }

    /// Gets a challenge response from other nodes. The authority may contact any node, but only the node that ordered
    /// knows the response.
    pub(super) async fn challenge_elsewhere(&self, host: &str, token: &str) -> Option<String> {
        // Validate first, or any client could make this node query its peers with arbitrary input.
        let fits = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
        let is_token = (16..=128).contains(&token.len()) && token.bytes().all(fits);
        let is_token = is_token || (token == alpn::key(host) && self.shown(host).is_some());
        let turn = is_token.then(|| timeout(TURN, self.asking.acquire()))?;
        let _place = turn.await.ok()?.ok()?;
        let order = plan::order(host, self.members(), 0);
        let asked = CertificateRequest::Challenge(token.to_owned());
        let asking = self.asking(&plan::asked(&order, self.me()), &asked);
        let replies = replies(asking, |reply| reply.proof.is_some()).await;
        replies.into_iter().find_map(|(_, reply)| reply.proof)
    }
}

/// Collects replies until one satisfies `is_found`, because the remaining nodes may be down and slow to time out. Nodes
/// that do not answer are left out.
pub(super) async fn replies(
    mut asking: JoinSet<Option<(NodeId, Reply)>>,
    is_found: impl Fn(&Reply) -> bool,
) -> Vec<(NodeId, Reply)> {
    let mut replies = Vec::new();
    while let Some(reply) = asking.join_next().await {
        replies.extend(reply.ok().flatten());
        if replies.last().is_some_and(|(_, reply)| is_found(reply)) {
            break;
        }
    }
    replies
}
