//! Keeps one ACME account for the whole cluster. Let's Encrypt allows an address ten new ones in three hours.
//!
//! A node that needs an account first says so, and then asks the others. So of two nodes that begin at once, at least
//! one sees the other. The one that ranks lower steps back, and gets the account from the other.

use std::time::Duration;

use dunlin_base::streams::CertificateRequest;
use tokio::time::{Instant, sleep};

use super::acme::{self, ACCOUNT, Refused};
use super::bundle::Bundle;
use super::peers::{Reply, replies};
use super::{Certificates, now, plan};
use crate::http_proxy::AcmeConfig;

/// Most nodes that are asked. In a larger cluster, nodes that rank lower can miss each other.
const ASKED: usize = 64;

const AGAIN: Duration = Duration::from_millis(250);

/// How long a node waits for another one that registers. A second account is better than no certificate.
const PATIENCE: Duration = Duration::from_secs(60);

impl Certificates {
    /// The configured ACME authority and this node's account there, if it has one.
    pub(super) fn account(&self) -> Option<(AcmeConfig, String)> {
        let config = self.acme()?;
        let account = self.with_state(|state| state.bundles.get(&name_of(&config)).cloned())?;
        Some((config, account.key))
    }

    /// The credentials of the cluster's account, which this node registers if no other has. `unknown` are credentials
    /// that the authority has refused.
    pub(super) async fn shared_account(
        &self,
        config: &AcmeConfig,
        unknown: Option<&str>,
    ) -> Result<String, Refused> {
        let _alone = self.registering.lock().await;
        let settled = self.find_or_register(config, unknown).await;
        self.with_state(|state| state.is_registering = false);
        settled
    }

    async fn find_or_register(
        &self,
        config: &AcmeConfig,
        unknown: Option<&str>,
    ) -> Result<String, Refused> {
        let name = name_of(config);
        let (own, membership) =
            self.with_state(|state| (state.bundles.get(&name).cloned(), state.membership.clone()));
        let is_known = |bundle: &Bundle| Some(bundle.key.as_str()) != unknown;
        // With the account's key, a removed node could order certificates for our hosts for weeks.
        let is_good = |bundle: &Bundle| is_known(bundle) && !membership.has_lost(bundle);
        if let Some(own) = own.as_ref().filter(|own| is_good(own)) {
            return Ok(own.key.clone());
        }
        let found = self
            .ask_for_account(&name, is_good)
            .await
            .into_iter()
            .chain(own);
        let bundle = match found
            .filter(is_known)
            .max_by_key(|bundle| (is_good(bundle), bundle.made))
        {
            Some(bundle) if is_good(&bundle) => bundle,
            lost => {
                match acme::register(config, lost.as_ref().map(|lost| lost.key.as_str())).await? {
                    Some(key) => Bundle {
                        key,
                        made: now(),
                        by: "account".to_owned(),
                        removals: Some(membership.removals()),
                        ..Bundle::default()
                    },
                    // The next order tries again.
                    None => lost.unwrap_or_default(),
                }
            }
        };
        let credentials = bundle.key.clone();
        self.with_state(|state| state.put(name, bundle));
        Ok(credentials)
    }

    /// The accounts of other nodes, once one of them is good or no other node registers.
    async fn ask_for_account(&self, name: &str, is_good: impl Fn(&Bundle) -> bool) -> Vec<Bundle> {
        let (order, me) = (plan::order(name, self.members(), 0), self.me());
        let others = Vec::from_iter(order.iter().copied().filter(|node| *node != me).take(ASKED));
        let place = |node| order.iter().position(|other| *other == node);
        let asked = CertificateRequest::Certificate(name.to_owned());
        let has_it = |reply: &Reply| reply.bundle.as_ref().is_some_and(&is_good);
        let until = Instant::now() + PATIENCE;
        loop {
            self.with_state(|state| state.is_registering = true);
            let replies = replies(self.asking(&others, &asked), has_it).await;
            let rivals = replies.iter().filter(|(_, reply)| reply.order.making);
            let first_rival = rivals.map(|(node, _)| place(*node)).min();
            match first_rival {
                Some(rival)
                    if Instant::now() < until
                        && !replies.iter().any(|(_, reply)| has_it(reply)) =>
                {
                    self.with_state(|state| state.is_registering = place(me) < rival);
                    sleep(AGAIN).await;
                }
                _ => {
                    return replies
                        .into_iter()
                        .filter_map(|(_, reply)| reply.bundle)
                        .collect();
                }
            }
        }
    }
}

fn name_of(config: &AcmeConfig) -> String {
    format!("{ACCOUNT}{}", config.directory)
}
