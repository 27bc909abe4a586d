//! Tracks the secrets and configs that this node's replicas need, and reacts when they arrive or change.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Desired, Item, Rules, items_of};
use dunlin_state::model::{ItemKey, ItemKind, NodeId, RegistryLogin, ServiceKey};

use super::Reconciler;
use crate::cluster::ClusterView;
use crate::io::Outbox;
use crate::secrets::identities::{IdentityStates, subject};
use crate::secrets::{Answer, Message, OwnProof, SecretKeys, View};

#[derive(Debug)]
pub(super) struct Keys {
    pub(super) secrets: SecretKeys,
    pub(super) identities: IdentityStates,
    /// Whether the inputs that determine the needed keys have changed since the last review.
    pub(super) is_dirty: bool,
}

impl Keys {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            secrets: SecretKeys::new(me),
            identities: IdentityStates::new(),
            is_dirty: true,
        }
    }
}

impl Reconciler {
    /// Updates the trust rules and this node's own credentials.
    pub(crate) fn set_authority(&mut self, rules: &Rules) {
        let proofs = rules.credentials().iter().map(|credential| OwnProof {
            power: credential.verified().power.clone(),
            chain: credential.chain().encode().into(),
        });
        self.shared
            .keys
            .secrets
            .set_authority(rules.root(), proofs.collect());
        self.shared.keys.is_dirty = true;
    }

    pub(crate) fn secret_message(
        &mut self,
        from: NodeId,
        message: Message,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let nothing = BTreeSet::new();
        let shown = shown(view, &nothing);
        self.shared
            .keys
            .secrets
            .message(from, message, shown, now, out);
    }

    /// Handles an answer from the key store. Returns whether that may have changed anything.
    pub(crate) fn secret_answer(
        &mut self,
        answer: Answer,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        let opened = self.shared.keys.secrets.answer(answer, now.mono, out);
        if let Some(secret) = &opened {
            self.files_changed(ItemKind::Secret, secret, view, now, out);
        }
        // A leaf reports whether it has the key of backups.
        self.shared.changes.report |= view.is_leaf();
        opened.is_some() || view.is_leaf()
    }

    /// Handles new desired state: passes changed configs to the replicas that use them. Secrets follow once their new
    /// version is opened.
    pub(crate) fn desired_changed(
        &mut self,
        old: &Desired,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        self.shared.votes.note_strict(view);
        self.shared.volumes.forget_files(view);
        self.shared.keys.is_dirty = true;
        self.shared.changes.report |= view.is_leaf()
            && old.trust.settings.is_tight() != view.desired.trust.settings.is_tight();
        if Arc::ptr_eq(&old.items, &view.desired.items) {
            return;
        }
        for replica in self.commitments.claims.values_mut() {
            replica.follow_kept_configs(view);
        }
        for kind in ItemKind::ALL {
            let (old, new) = (old.items.of(kind), view.desired.items.of(kind));
            let changed = |key: &&ItemKey| {
                let content = |item: Option<&Arc<Item>>| {
                    item.map(|item| (item.content, item.signer.is_some()))
                };
                content(old.get(*key)) != content(new.get(*key))
            };
            let all: BTreeSet<&ItemKey> = old.keys().chain(new.keys()).collect();
            for key in all.into_iter().filter(changed) {
                self.files_changed(kind, key, view, now, out);
            }
        }
    }

    pub(crate) fn keys_due(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        if self
            .shared
            .keys
            .secrets
            .poll_timeout()
            .is_some_and(|at| at <= now.mono)
        {
            let used = self.used_secrets(view);
            self.shared
                .keys
                .secrets
                .handle_timeout(shown(view, &used), now.mono, out);
        }
    }

    pub(crate) fn review_keys(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        if std::mem::take(&mut self.shared.keys.is_dirty) {
            let used = self.used_secrets(view);
            self.shared
                .keys
                .secrets
                .review(shown(view, &used), now.mono, out);
        }
    }

    fn used_secrets(&self, view: &ClusterView) -> BTreeSet<ItemKey> {
        // Most clusters have no secrets, and this runs after every change of a claim.
        if view.desired.items.secrets.is_empty() {
            return BTreeSet::new();
        }
        let replicas = self.commitments.claims.iter();
        let keys = replicas.flat_map(|(slot, replica)| {
            let named = move |spec| items_of(spec, slot.service.namespace(), ItemKind::Secret);
            replica.specs().flat_map(named)
        });
        keys.collect()
    }

    /// A secret has just become readable, or a config has arrived or changed.
    fn files_changed(
        &mut self,
        kind: ItemKind,
        key: &ItemKey,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        if kind == ItemKind::Secret {
            self.forgive_registry(key, view, now);
        }
        for slot in self.slots_with(|replica| replica.uses(kind, key)) {
            if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                replica.on_files(&mut around);
            }
        }
    }

    /// Starts the replicas that waited for a certificate, and passes renewed ones to those that run.
    pub(crate) fn identities_changed(
        &mut self,
        states: IdentityStates,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let old = std::mem::replace(&mut self.shared.keys.identities, states);
        let version = |states: &IdentityStates, key: &ServiceKey| {
            states.get(key).and_then(|state| state.version)
        };
        for slot in self.slots_with(|replica| replica.specs().any(|spec| spec.identity.is_some())) {
            let key = subject(&slot.service, &view.desired);
            if version(&old, key) != version(&self.shared.keys.identities, key)
                && let Some((replica, mut around)) = self.find(&slot, view, now, out)
            {
                replica.on_files(&mut around);
            }
        }
    }

    pub(crate) fn identities(&self) -> &IdentityStates {
        &self.shared.keys.identities
    }

    /// Retries refused revisions, since a registry that denied an image may serve it with the new login.
    fn forgive_registry(&mut self, login: &ItemKey, view: &ClusterView, now: Now) {
        let uses = |key: &ServiceKey| {
            view.desired.services.get(key).is_some_and(|service| {
                service.spec.containers().any(|spec| {
                    RegistryLogin::keys_for(&spec.image, key.namespace()).any(|own| own == *login)
                })
            })
        };
        for service in self.shared.refusals.forgive(uses) {
            self.shared.changes.report = true;
            self.shared.revisits.set(&service, Some(now.mono));
        }
    }

    /// Whether this node can open the current version of a secret.
    pub(crate) fn opens(&self, secret: &ItemKey, view: &ClusterView) -> bool {
        let item = view.desired.items.secrets.get(secret);
        item.is_some_and(|item| self.shared.keys.secrets.opens(secret, item))
    }
}

fn shown<'a>(view: &'a ClusterView, used: &'a BTreeSet<ItemKey>) -> View<'a> {
    View {
        cluster: &view.cluster,
        desired: &view.desired,
        used,
    }
}
