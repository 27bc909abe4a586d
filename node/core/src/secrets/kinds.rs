//! What a secret opens. Each kind declares who keeps that access after a removal.

use dunlin_state::desired::Item;
use dunlin_state::model::{
    BACKUP_TARGETS, GitRecord, ItemKey, LogTarget, PanelSite, Receiver, RegistryLogin,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretKind<'a> {
    BackupTarget,
    Receiver(&'a str),
    LogTarget(&'a str),
    /// With its registry.
    RegistryLogin(&'a str),
    /// With its service.
    Webhook(&'a str),
    Git,
    GitWebhook,
    LoginProvider,
    Application,
}

impl<'a> SecretKind<'a> {
    pub fn of(key: &'a ItemKey, item: &'a Item) -> Self {
        let labels = &item.labels;
        if key.namespace() == BACKUP_TARGETS {
            Self::BackupTarget
        } else if let Some(name) = Receiver::name(key).filter(|_| Receiver::is(key, labels)) {
            Self::Receiver(name)
        } else if let Some(name) = LogTarget::name(key).filter(|_| LogTarget::is(key, labels)) {
            Self::LogTarget(name)
        } else if let Some(registry) = labels.get(RegistryLogin::LABEL) {
            Self::RegistryLogin(registry)
        } else if let Some(service) = labels.get(PanelSite::WEBHOOK) {
            Self::Webhook(service)
        } else if let Some(record) = GitRecord::of(key) {
            match record {
                GitRecord::Webhook => Self::GitWebhook,
                GitRecord::Source | GitRecord::State => Self::Git,
            }
        } else if PanelSite::secret().is_ok_and(|secret| secret == *key) {
            Self::LoginProvider
        } else {
            Self::Application
        }
    }

    /// Whether the person who wrote it can still reach the cluster or its data with it. A removed node keeps every
    /// kind that it has had.
    pub fn stays_with_author(self) -> bool {
        match self {
            Self::BackupTarget
            | Self::Receiver(_)
            | Self::LogTarget(_)
            | Self::RegistryLogin(_)
            | Self::Webhook(_)
            | Self::GitWebhook
            | Self::LoginProvider => true,
            // A repository deploys with the rights of its owner, which end with the removal. Only its users know what
            // the secret of an application opens.
            Self::Git | Self::Application => false,
        }
    }
}
