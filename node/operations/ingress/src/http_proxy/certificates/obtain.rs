//! Gets a public certificate from another node, or from an authority if it is this node's turn.

use std::sync::Arc;
use std::time::Duration;

use dunlin_api::tls::provider;
use dunlin_base::streams::CertificateRequest;
use dunlin_state::model::NodeId;

use super::acme;
use super::authority::SIGNED;
use super::bundle::Bundle;
use super::peers::{Reply, replies};
use super::plan::{self, Next, OrderState};
use super::wanted::is_authority;
use super::{Certificates, now};

/// Attempts to reach an unresponsive node before another node takes over its work.
const CHANCES: u32 = 3;

/// After startup the daemon orders nothing for this long, so that it first learns of other nodes that may already have
/// ordered.
const ACQUAINTANCE: Duration = Duration::from_secs(3);

pub(super) struct Outcome {
    pub(super) name: String,
    /// The new certificate, and whether this node created it.
    pub(super) bundle: Option<(Bundle, bool)>,
    /// Seconds until the next check.
    pub(super) wait: u64,
    pub(super) failure: Option<String>,
}

impl Outcome {
    pub(super) fn got(name: &str, bundle: Option<Bundle>) -> Self {
        Self {
            name: name.to_owned(),
            bundle: bundle.map(|bundle| (bundle, false)),
            wait: 0,
            failure: None,
        }
    }

    pub(super) fn wait(name: &str, wait: u64, failure: Option<String>) -> Self {
        Self {
            name: name.to_owned(),
            bundle: None,
            wait,
            failure,
        }
    }

    pub(super) fn made(name: &str, bundle: Bundle) -> Self {
        Self {
            name: name.to_owned(),
            bundle: Some((bundle, true)),
            wait: 0,
            failure: None,
        }
    }
}

impl Certificates {
    pub(super) async fn obtain(self: Arc<Self>, name: String, place: usize) -> Outcome {
        if is_authority(&name) {
            self.obtain_authority(&name).await
        } else if let Some(host) = name.strip_prefix(SIGNED) {
            self.obtain_signed(&name, host).await
        } else {
            self.obtain_public(&name, place).await
        }
    }

    /// Whether this node can order a certificate for a name.
    pub(super) fn is_able(&self, name: &str) -> bool {
        let authority = self.acme();
        // Wildcards can only be validated through DNS.
        authority.is_some_and(|a| a.dns.is_some() || !name.starts_with("*."))
    }

    async fn obtain_public(&self, name: &str, place: usize) -> Outcome {
        let failures = self.with_state(|state| {
            let trouble = state.troubles.get(name);
            trouble.map_or(0, |trouble| trouble.order.failures)
        });
        let order = plan::order(name, self.members(), failures);
        let asked = CertificateRequest::Certificate(name.to_owned());
        let (known, membership) =
            self.with_state(|state| (state.bundles.get(name).cloned(), state.membership.clone()));
        // If this node has no certificate, the first usable one will do.
        let found = |reply: &Reply| known.is_none() && reply.bundle.as_ref().is_some_and(is_usable);
        let asking = self.asking(&plan::asked(&order, self.me()), &asked);
        let replies = replies(asking, found).await;
        let mut best = known.clone();
        let mut troubles = Vec::new();
        for (node, reply) in replies {
            if let Some(bundle) = reply.bundle.filter(is_usable) {
                best = Some(membership.better(best, bundle));
            }
            troubles.push((node, reply.order));
        }
        if best != known {
            self.with_state(|state| state.unorderable.remove(name));
            return Outcome::got(name, best);
        }
        let is_orderable = self.is_able(name) || troubles.iter().any(|(_, order)| order.able);
        self.with_state(|state| match is_orderable {
            true => state.unorderable.remove(name),
            false => state.unorderable.insert(name.to_owned()),
        });
        let is_superseded = known.is_some_and(|known| self.is_superseded(name, &known, &troubles));
        self.with_state(|state| match is_superseded {
            true => state.superseded.insert(name.to_owned()),
            false => state.superseded.remove(name),
        });
        if self.with_state(|state| state.is_fresh(name, place, self.me())) {
            return Outcome::got(name, None);
        }
        let own = self.order_state(name, &troubles);
        if self.opened.elapsed() < ACQUAINTANCE || self.waits_for_silent(name, &order, &troubles) {
            return Outcome::wait(name, 1, None);
        }
        match plan::next(&order, (self.me(), &own), &troubles) {
            Next::Wait(seconds) => Outcome::wait(name, seconds, None),
            Next::Make => self.make(name).await,
        }
    }

    fn is_superseded(&self, name: &str, bundle: &Bundle, others: &[(NodeId, OrderState)]) -> bool {
        let own = self.acme().filter(|_| self.is_able(name));
        let able = others.iter().filter(|(_, order)| order.able);
        let mut directories: Vec<_> = able.map(|(_, order)| order.directory.as_deref()).collect();
        directories.extend(own.as_ref().map(|own| Some(own.directory.as_str())));
        let is_staging = bundle
            .ready(&provider())
            .is_ok_and(|ready| ready.is_staging);
        plan::is_superseded(bundle.directory.as_deref(), is_staging, &directories)
    }

    /// The state of a name's order, merged from this node and others.
    fn order_state(&self, name: &str, others: &[(NodeId, OrderState)]) -> OrderState {
        let failures = others.iter().map(|(_, order)| order.failures).max();
        let able = self.is_able(name);
        let reason = others.iter().find_map(|(_, order)| order.reason.clone());
        self.with_state(|state| {
            let trouble = state.troubles.entry(name.to_owned()).or_default();
            // Keep the reason, because users may ask any node for it.
            trouble.reason = reason.or(trouble.reason.take());
            trouble.order.failures = trouble.order.failures.max(failures.unwrap_or_default());
            trouble.order.able = able;
            trouble.order.clone()
        })
    }

    /// Whether to wait for a node that should order the certificate but has not answered. It may be busy, or about to
    /// be marked down. There is no wait for a node that is already marked down.
    pub(super) fn waits_for_silent(
        &self,
        name: &str,
        order: &[NodeId],
        answers: &[(NodeId, OrderState)],
    ) -> bool {
        let table = self.setup.routes.borrow().clone();
        let lives = |node: &NodeId| table.nodes.get(node).is_some_and(|route| route.serving);
        let before = order.iter().take_while(|node| **node != self.me());
        let answered = |node: &NodeId| answers.iter().any(|(other, _)| other == node);
        let mut before = before.take(plan::TURNS);
        let silent = before.any(|node| lives(node) && !answered(node));
        self.with_state(|state| {
            let trouble = state.troubles.entry(name.to_owned()).or_default();
            trouble.unanswered = if silent { trouble.unanswered + 1 } else { 0 };
            (1..=CHANCES).contains(&trouble.unanswered)
        })
    }

    async fn make(&self, name: &str) -> Outcome {
        self.with_state(|state| {
            let trouble = state.troubles.entry(name.to_owned()).or_default();
            trouble.order.making = true;
        });
        match self.order(name).await {
            Ok(bundle) => Outcome::made(name, bundle),
            Err(reason) => {
                let failures = self.with_state(|state| {
                    let trouble = state.troubles.entry(name.to_owned()).or_default();
                    trouble.order.failures += 1;
                    trouble.order.failures
                });
                Outcome::wait(name, plan::pause(failures), Some(reason))
            }
        }
    }

    /// Orders a certificate through ACME.
    async fn order(&self, name: &str) -> Result<Bundle, String> {
        let Some(config) = &self.acme() else {
            return Err("no ACME authority is configured".to_owned());
        };
        let removals = self.with_state(|state| state.membership.removals());
        let publish = |token: &str, proof: Option<String>| {
            self.with_state(|state| match proof {
                Some(proof) => state.challenges.insert(token.to_owned(), proof),
                None => state.challenges.remove(token),
            });
        };
        let old = self.with_state(|state| state.bundles.get(name).cloned());
        let wanted = (name, old.as_ref(), self.only_tls());
        let directory = &config.directory;
        tracing::info!("ordering a certificate for {name} from {directory}");
        let ordering = async {
            let account = self.shared_account(config, None).await?;
            match acme::order(config, &account, wanted, &publish, now()).await {
                Err(refused) if refused.is_unknown_account => {
                    let account = self.shared_account(config, Some(&account)).await?;
                    acme::order(config, &account, wanted, &publish, now()).await
                }
                ordered => ordered,
            }
        };
        let ordered = ordering.await.map_err(|refused| refused.reason)?;
        Ok(Bundle {
            removals: Some(removals),
            directory: Some(directory.clone()),
            // It must outrank the old one even if another node's clock is ahead.
            made: ordered
                .made
                .max(old.map_or(0, |old| old.made.saturating_add(1))),
            ..ordered
        })
    }
}

pub(super) fn is_usable(bundle: &Bundle) -> bool {
    bundle
        .ready(&provider())
        .is_ok_and(|ready| ready.until > now())
}
