//! The audit log: each change with its author and signing key.

use dunlin_trust::PublicKey;

use super::document::Document;
use super::keys::Key;
use super::register::Register;
use super::rules::{Voids, author};

/// One signed change that is still kept: the newest of each register, and earlier versions up to
/// [`super::MAX_REVISIONS`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditRecord {
    /// Milliseconds since the Unix epoch, by the clock of the node that accepted the change.
    pub time: u64,
    /// Key of the register that was written.
    pub key: String,
    pub removed: bool,
    /// The user or program, as identified by the node that accepted the change.
    pub author: String,
    pub signer: Option<PublicKey>,
    pub role: Option<String>,
    /// Whether the change has no effect because its signer had been removed.
    pub void: bool,
}

/// Orders stay valid even if their signer is removed later.
fn is_order(key: &str) -> bool {
    let orders = [
        "trust/revoked/",
        "trust/lowered/",
        "trust/kept/",
        "trust/ended/",
    ];
    orders.iter().any(|order| key.starts_with(order))
}

impl Document {
    /// All recorded changes with their authors, newest first.
    pub fn audit(&self) -> Vec<AuditRecord> {
        let voids = Voids::read(&self.engine);
        let mut records = Vec::new();
        for text in self.engine.keys() {
            // These keys have one record per version; all others have a single record.
            let key = match Key::parse(&text) {
                Some(
                    Key::Service(..)
                    | Key::Node(..)
                    | Key::Item(..)
                    | Key::Quota(_)
                    | Key::Rebalancing,
                ) => continue,
                Some(key) => key.current().to_string(),
                None => text.clone(),
            };
            for value in self.engine.values(&text) {
                let Ok(register) = Register::decode(&value) else {
                    continue;
                };
                let signed = author(&value);
                records.push(AuditRecord {
                    time: register.time,
                    key: key.clone(),
                    removed: register.is_tombstone(),
                    void: voids.covers(&value) && !is_order(&key),
                    author: register.author,
                    role: signed.as_ref().map(|(_, role)| role.clone()),
                    signer: signed.map(|(key, _)| key),
                });
            }
        }
        records.sort_by(|a, b| (b.time, &a.key).cmp(&(a.time, &b.key)));
        records
    }
}
