//! What a removed node or person still has.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::items::Item;
use crate::model::{ItemKey, ServiceKey};

/// Written with the removal. It names versions, so replacing one ends its risk without another write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leftovers {
    pub name: String,
    pub is_person: bool,
    /// The time of the removal, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The [marks](Self::mark) of secrets.
    pub secrets: BTreeSet<String>,
    /// The short ids of the tokens and users that a person has created, or that were created on a node.
    pub tokens: BTreeSet<String>,
    /// The short ids of the open tickets with which a node has joined.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tickets: BTreeSet<String>,
    /// The services in which a person has run commands, each with the time of the last one.
    pub commands: BTreeMap<ServiceKey, u64>,
    /// When the last of a node's certificates for services ends.
    pub identities_until: u64,
}

impl Leftovers {
    /// The label of a backup target with a hash of its repository's key. New credentials or a new passphrase keep that key.
    pub const REPOSITORY_LABEL: &str = "repository";

    /// Names what a secret opens: it changes when the old value has become useless.
    pub fn mark(key: &ItemKey, item: &Item) -> String {
        match key.namespace() == crate::model::BACKUP_TARGETS {
            // A stored target may lack the label.
            true => item
                .labels
                .get(Self::REPOSITORY_LABEL)
                .cloned()
                .unwrap_or_else(|| key.to_string()),
            false => format!("{:.12}", item.content.to_string()),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.secrets.is_empty()
            && self.tokens.is_empty()
            && self.tickets.is_empty()
            && self.commands.is_empty()
            && self.identities_until == 0
    }
}
