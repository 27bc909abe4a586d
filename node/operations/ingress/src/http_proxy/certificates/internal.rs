//! The cluster's own certificate authority. Only admin nodes have its key, and they sign for the others.
//!
//! A node renews its hosts' certificates long before they expire, so that it can do without the admin nodes for weeks.
//! During that time, a node that lacks a certificate gets it from any member that has it.

use dunlin_base::streams::CertificateRequest;
use dunlin_state::model::NodeId;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::authority::{self, AUTHORITY, SIGNED};
use super::bundle::{Bundle, MAX_PEM};
use super::members::Membership;
use super::obtain::{Outcome, is_usable};
use super::peers::{Reply, replies};
use super::plan::{self, Next, OrderState};
use super::wanted::is_authority;
use super::{Certificates, LASTS, now};

/// Seconds until the next attempt if the admin nodes did not answer or do not have the certificate yet.
const AGAIN: u64 = 5;

/// Attempts, a second apart, in which the admin nodes may still be learning of a new host or creating the authority.
const QUIET: u32 = 10;

/// The retry interval while the current certificate is far from expiry.
const RELAXED: u64 = 300;

impl Certificates {
    /// Answers a request for an authority. Only admin nodes get its key.
    pub(super) fn authority_for(&self, name: &str, asker: Option<NodeId>) -> Reply {
        self.with_state(|state| {
            let is_admin = |node: NodeId| state.membership.admins.contains(&node);
            let trouble = state.troubles.get(name).cloned().unwrap_or_default();
            let may_have_key = asker.is_some_and(is_admin);
            let mut bundle = state.bundles.get(name).cloned();
            let signs = bundle.as_ref().is_some_and(|b| !b.key.is_empty());
            if let Some(bundle) = bundle.as_mut().filter(|_| !may_have_key) {
                bundle.key.clear();
            }
            Reply {
                bundle,
                order: OrderState {
                    able: is_admin(self.me()),
                    ..trouble.order
                },
                signs,
                ..Reply::default()
            }
        })
    }

    /// Returns a certificate for a host, but only if a service names that host.
    pub(super) fn signed_for(&self, host: &str) -> Reply {
        let (signer, known, removals) = self.with_state(|state| {
            let signer = state.signer(host).cloned();
            let known = state.bundles.get(&format!("{SIGNED}{host}")).cloned();
            let is_named = state.needs.contains_key(host);
            let removals = state.membership.removals();
            (signer.filter(|_| is_named), known, removals)
        });
        let signed = signer.and_then(|signer| {
            let signed = authority::sign((&signer, &self.setup.cluster), host, now());
            signed.ok().map(|signed| Bundle {
                removals: Some(removals),
                ..signed
            })
        });
        Reply {
            bundle: signed.or(known),
            ..Reply::default()
        }
    }

    pub(super) async fn obtain_authority(&self, name: &str) -> Outcome {
        let me = self.me();
        let (known, membership) =
            self.with_state(|state| (state.bundles.get(name).cloned(), state.membership.clone()));
        let is_admin = membership.admins.contains(&me);
        let mut order = plan::order(name, membership.admins.iter().copied(), 0);
        let has_key = known.as_ref().is_some_and(|known| !known.key.is_empty());
        if is_admin && !has_key {
            // Other members may still have the key, such as former admins.
            let others = self.members();
            let others = others.filter(|node| !membership.admins.contains(node));
            order.extend(plan::order(name, others, 0));
        }
        let asked = CertificateRequest::Certificate(name.to_owned());
        let answers = replies(self.asking(&plan::asked(&order, me), &asked), |_| false).await;
        let best = settled((known.clone(), is_admin), &answers, &membership);
        if best != known {
            return Outcome::got(name, best);
        }
        let is_good = |best: &Bundle| !best.key.is_empty() && !membership.has_lost(best);
        if best.as_ref().is_some_and(is_good) {
            return Outcome::got(name, None);
        }
        if !is_admin {
            return Outcome::wait(name, if best.is_some() { AGAIN } else { 1 }, None);
        }
        let answered = |node: &NodeId| answers.iter().any(|(other, _)| other == node);
        let others = membership.admins.iter().copied();
        let silent: Vec<_> = others.filter(|n| *n != me && !answered(n)).collect();
        // Devices trust the existing authority, so do not replace it unless a removed node has its key.
        if best.is_some_and(|best| !membership.has_lost(&best)) && !silent.is_empty() {
            let names = self.names(&silent);
            let reason = format!(
                "this node needs the key of the cluster's certificate authority from {names}, which does not answer; if it is gone for good, `dunlin node rm` it"
            );
            return Outcome::wait(name, AGAIN, Some(reason));
        }
        let orders: Vec<_> = answers.into_iter().map(|(n, r)| (n, r.order)).collect();
        self.found_in_turn(name, &order, &orders)
    }

    /// Creates an authority, unless it is another admin node's turn.
    fn found_in_turn(
        &self,
        name: &str,
        order: &[NodeId],
        answers: &[(NodeId, OrderState)],
    ) -> Outcome {
        if self.waits_for_silent(name, order, answers) {
            return Outcome::wait(name, 1, None);
        }
        let own = OrderState {
            able: true,
            ..OrderState::default()
        };
        match plan::next(order, (self.me(), &own), answers) {
            Next::Wait(seconds) => Outcome::wait(name, seconds, None),
            Next::Make => self.found(name),
        }
    }

    /// Creates an authority, which replaces the previous one if there was one.
    fn found(&self, name: &str) -> Outcome {
        let (generation, membership) = self.with_state(|state| {
            let before = state.bundles.get(name);
            let generation = before.map_or(0, |before| before.generation.saturating_add(1));
            (generation, state.membership.clone())
        });
        let kind = (generation, name == AUTHORITY);
        match authority::found(&self.setup.cluster, kind, now()) {
            Ok(made) => {
                let made = Bundle {
                    removals: Some(membership.removals()),
                    holders: Some(membership.admins),
                    ..made
                };
                Outcome::made(name, made)
            }
            Err(error) => Outcome::wait(name, AGAIN, Some(error.to_string())),
        }
    }

    /// Gets a certificate from an admin node, or an existing one from another member.
    pub(super) async fn obtain_signed(&self, name: &str, host: &str) -> Outcome {
        let me = self.me();
        let (known, authority, membership) = self.with_state(|state| {
            let authority = state.bundles.get(state.authority_of(host)).cloned();
            let known = state.bundles.get(name).cloned();
            (known, authority, state.membership.clone())
        });
        let asked = CertificateRequest::Certificate(name.to_owned());
        let fits = |bundle: &Bundle| {
            let authority = authority.as_ref();
            is_usable(bundle) && authority.is_none_or(|a| authority::has_signed(a, bundle))
        };
        let found = |reply: &Reply| reply.bundle.as_ref().is_some_and(fits);
        let admins = plan::order(name, membership.admins.iter().copied(), 0);
        let mut answers = replies(self.asking(&plan::asked(&admins, me), &asked), found).await;
        let has_admin = admins.contains(&me) || !answers.is_empty();
        let is_good = known.as_ref().is_some_and(|known| {
            let is_lost = membership.has_lost(known);
            !is_lost && fits(known)
        });
        if !answers.iter().any(|(_, reply)| found(reply)) && !is_good {
            let others = self.members().filter(|node| !admins.contains(node));
            let others = plan::asked(&plan::order(name, others, 0), me);
            answers = replies(self.asking(&others, &asked), found).await;
        }
        let mut bundles = answers.into_iter().filter_map(|(_, reply)| reply.bundle);
        if let Some(mut bundle) = bundles.rfind(fits) {
            let removals = bundle.removals.unwrap_or_default();
            bundle.removals = Some(removals.min(membership.removals()));
            return Outcome::got(name, Some(bundle));
        }
        let ready = known.and_then(|known| known.ready(&dunlin_api::tls::provider()).ok());
        if ready.is_some_and(|ready| ready.until > now() + LASTS) {
            return Outcome::wait(name, RELAXED, None);
        }
        let attempts = self.with_state(|state| {
            let trouble = state.troubles.entry(name.to_owned()).or_default();
            trouble.unanswered = trouble.unanswered.saturating_add(1);
            trouble.unanswered
        });
        // The only admin node is about to create the authority.
        if admins == [me] || (has_admin && attempts <= QUIET) {
            return Outcome::wait(name, 1, None);
        }
        Outcome::wait(name, AGAIN, Some(self.without_admins(&admins)))
    }

    fn without_admins(&self, admins: &[NodeId]) -> String {
        match admins {
            [] => "the cluster has no node with the role 'admin', which could sign it".to_owned(),
            [_, ..] => format!(
                "only nodes with the role 'admin' can sign it, and none answers: {}",
                self.names(admins)
            ),
        }
    }

    /// The display names of up to three nodes.
    fn names(&self, nodes: &[NodeId]) -> String {
        let table = self.setup.routes.borrow().clone();
        let name = |node: &NodeId| match table.nodes.get(node) {
            Some(route) => route.name.clone(),
            None => node.short(),
        };
        let names: Vec<String> = nodes.iter().take(3).map(name).collect();
        names.join(", ")
    }

    /// Whether a node has the key of an authority that devices trust.
    pub(crate) fn has_key_of_authority(&self, node: NodeId) -> bool {
        self.with_state(|state| {
            let all = state.bundles.iter().filter(|(name, _)| is_authority(name));
            let mut holders = all.map(|(_, authority)| authority.holders.as_ref());
            holders.any(|holders| holders.is_none_or(|holders| holders.contains(&node)))
        })
    }
}

/// Chooses the authority to keep, from this node's own and those in the replies.
fn settled(
    (known, is_admin): (Option<Bundle>, bool),
    answers: &[(NodeId, Reply)],
    membership: &Membership,
) -> Option<Bundle> {
    let mut best = known;
    for (_, reply) in answers {
        if let Some(bundle) = reply.bundle.clone().filter(is_sound) {
            best = Some(membership.better_authority(best, bundle));
        }
    }
    let mut best = best?;
    // A node that is no admin's may still have the key. Drop it once another node signs for this one.
    let signs = |reply: &Reply| {
        let theirs = reply.bundle.as_ref();
        reply.signs && theirs.is_some_and(|b| b.key.is_empty() && b.chain == best.chain)
    };
    if !is_admin && answers.iter().any(|(_, reply)| signs(reply)) {
        best.key.clear();
    }
    Some(best)
}

/// Whether a bundle from another node is a well-formed authority, with or without its key.
fn is_sound(authority: &Bundle) -> bool {
    if authority.chain.len().max(authority.key.len()) > MAX_PEM {
        return false;
    }
    match authority.key.is_empty() {
        true => CertificateDer::from_pem_slice(authority.chain.as_bytes()).is_ok(),
        false => is_usable(authority),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(bundle: &Bundle, has_key: bool, signs: bool) -> (NodeId, Reply) {
        let mut bundle = bundle.clone();
        if !has_key {
            bundle.key.clear();
        }
        let reply = Reply {
            bundle: Some(bundle),
            signs,
            ..Reply::default()
        };
        (NodeId::from_bytes([1; 32]), reply)
    }

    #[test]
    fn a_node_that_is_no_admins_gives_up_the_key_once_others_sign_for_it() {
        let membership = Membership {
            admins: [NodeId::from_bytes([1; 32])].into(),
            ..Membership::default()
        };
        let authority = authority::found("nest", (0, false), now()).unwrap();
        let has_key = |is_admin, answers: &[(NodeId, Reply)]| {
            let known = Some(authority.clone());
            let settled = settled((known, is_admin), answers, &membership);
            settled.is_some_and(|authority| !authority.key.is_empty())
        };
        let signing = answer(&authority, false, true);
        // A node that takes this one for an admin's hands out the key.
        let giving = answer(&authority, true, true);
        let promoted = answer(&authority, false, false);
        assert!(has_key(false, &[]) && has_key(false, &[promoted]));
        assert!(has_key(false, std::slice::from_ref(&giving)));
        assert!(!has_key(false, &[giving, signing.clone()]));
        assert!(has_key(true, &[signing]));
    }
}
