//! Commands about cluster membership: keys, tickets and roles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_trust::{KeyringOrder, PublicKey, Role};

use super::Draft;
use crate::desired::Setting;
use crate::desired::access::Grant;
use crate::desired::document::cut;
use crate::desired::keys::{Key, TrustKey};
use crate::desired::register::Stamp;
use crate::desired::rejection::Rejection;
use crate::desired::trust::TrustCommand;

const MAX_REASON_BYTES: usize = 300;

/// Bytes of keys and boxes in one register of a keyring. The rest of its 64 KiB is for the last entry and the signature.
const PART_BYTES: usize = 48 << 10;

/// Bytes of boxes in a keyring, which must fit one change. Further members are listed with an empty box, and get the
/// keyring from a peer, like those that were away.
const BOX_BYTES: usize = 320 << 10;

/// One register of a keyring.
#[derive(Default, serde::Serialize)]
struct Part<'a> {
    boxes: BTreeMap<&'a str, &'a str>,
    without: Vec<&'a str>,
}

fn parts<'a>(
    boxes: &'a BTreeMap<String, String>,
    without: &'a BTreeSet<String>,
) -> BTreeMap<usize, Part<'a>> {
    const PUNCTUATION: usize = 6;
    let (mut parts, mut bytes) = (BTreeMap::<usize, Part<'_>>::new(), 0);
    for (member, sealed) in boxes {
        let sealed = if bytes < BOX_BYTES { sealed } else { "" };
        parts
            .entry(bytes / PART_BYTES)
            .or_default()
            .boxes
            .insert(member, sealed);
        bytes += member.len() + sealed.len() + PUNCTUATION;
    }
    for removed in without {
        parts
            .entry(bytes / PART_BYTES)
            .or_default()
            .without
            .push(removed);
        bytes += removed.len() + PUNCTUATION;
    }
    parts
}

impl Draft {
    pub(super) fn trust(&mut self, command: &TrustCommand) -> Result<(), Rejection> {
        let records = &self.desired.trust;
        let (key, value) = match command {
            TrustCommand::Invite {
                invite,
                role,
                not_after,
                uses,
                labels,
            } => {
                let role: Role = role.parse().map_err(|_bad| bad_trust(role))?;
                let key = TrustKey::Invite(role.to_string(), parse_key(invite)?);
                (key, invite_record(*not_after, *uses, labels))
            }
            TrustCommand::RevokeInvite { invite } => return self.revoke_invite(parse_key(invite)?),
            TrustCommand::Set(setting) => return self.set(setting),
            TrustCommand::Use { invite, node, role } => {
                let (invite, node) = (parse_key(invite)?, parse_key(node)?);
                if records.uses.get(&invite).is_some_and(|u| u.contains(&node)) {
                    return Ok(());
                }
                (
                    TrustKey::Use(invite, node),
                    serde_json::json!({"role": role}),
                )
            }
            TrustCommand::Revoke { key, reason, root } => {
                let key = parse_key(key)?;
                if records.revoked.contains_key(&key) {
                    return Ok(());
                }
                let reason = cut(reason, MAX_REASON_BYTES);
                // The counter is filled in later, once it is known.
                let value = serde_json::json!({"counter": 0, "reason": reason, "root": root});
                (TrustKey::Revoked(key), value)
            }
            TrustCommand::Lower { key, until } => {
                let key = TrustKey::Lowered(parse_key(key)?, Stamp::default());
                // The remaining fields are filled in later, once they are known.
                (key, serde_json::json!({"counter": 0, "until": until}))
            }
            TrustCommand::Role {
                key,
                role,
                chain,
                has_root,
            } => {
                let role: Role = role.parse().map_err(|_bad| bad_trust(role))?;
                let role = role.to_string();
                let value = serde_json::json!({"role": role, "chain": chain, "root": has_root});
                (TrustKey::Role(parse_key(key)?), value)
            }
            TrustCommand::Grant { id, grant } => return self.grant(parse_key(id)?, grant),
            TrustCommand::End { id } => return self.end_grant(parse_key(id)?),
            TrustCommand::Keyring {
                epoch,
                admission,
                boxes,
                without,
            } => return self.keyring(*epoch, admission, boxes, without),
        };
        self.writes.insert(Key::Trust(key), value);
        Ok(())
    }

    fn revoke_invite(&mut self, id: PublicKey) -> Result<(), Rejection> {
        let invite = self.desired.trust.invites.get(&id);
        let invite = invite.ok_or_else(|| bad_trust(&id.to_string()))?;
        if invite.not_after > 0 {
            let end = serde_json::json!({ "until": invite.not_after.saturating_mul(1_000) });
            self.writes.insert(Key::Trust(TrustKey::Ended(id)), end);
            // An expired record goes with the next compaction.
            let key = Key::Trust(TrustKey::Invite(invite.role.clone(), id));
            self.writes
                .insert(key, invite_record(0, invite.uses, &invite.labels));
        }
        Ok(())
    }

    fn set(&mut self, setting: &Setting) -> Result<(), Rejection> {
        if let Setting::Queue(name, queue) = setting {
            self.check_queue(name, queue.as_ref())?;
        }
        if let Setting::Namespace(name, rights) = setting {
            let mut old = self.desired.trust.settings.rights(name).clone();
            old.rules.get_or_insert_default();
            let [old, new] = [&old, &**rights].map(crate::desired::settings::fields_of);
            let mut changed = new
                .iter()
                .filter(|(field, value)| old.get(*field) != Some(*value));
            return changed.try_for_each(|(field, value)| {
                self.set(&Setting::Right(name.clone(), field.clone(), value.clone()))
            });
        }
        let (settings, name) = (&self.desired.trust.settings, setting.name());
        if settings.get(&name) != Some(setting) {
            let version = settings
                .version(&name)
                .checked_add(1)
                .ok_or_else(|| bad_trust(&name))?;
            let value = super::json(setting);
            // A later command of this change may name the queue.
            Arc::make_mut(&mut self.desired.trust)
                .settings
                .add(name.clone(), version, &value);
            self.writes
                .insert(Key::Trust(TrustKey::Setting(name, version)), value);
        }
        Ok(())
    }

    fn grant(&mut self, id: PublicKey, grant: &Grant) -> Result<(), Rejection> {
        let value = serde_json::to_value(grant).map_err(|_bad| bad_trust(&grant.name))?;
        if !self.desired.trust.grants.knows(&id) {
            self.writes.insert(Key::Trust(TrustKey::Grant(id)), value);
        }
        Ok(())
    }

    fn end_grant(&mut self, id: PublicKey) -> Result<(), Rejection> {
        let grants = &self.desired.trust.grants;
        let record = grants
            .records
            .get(&id)
            .ok_or_else(|| bad_trust(&id.to_string()))?;
        if !grants.has_ended(&id) {
            // The end must stay on record for as long as a replayed grant would be valid.
            let value = serde_json::json!({ "until": record.grant.expires_at });
            self.writes.insert(Key::Trust(TrustKey::Ended(id)), value);
        }
        Ok(())
    }

    fn keyring(
        &mut self,
        epoch: u64,
        admission: &str,
        boxes: &BTreeMap<String, String>,
        without: &BTreeSet<String>,
    ) -> Result<(), Rejection> {
        let admission = parse_key(admission)?;
        let order = KeyringOrder { epoch, admission };
        for (number, part) in parts(boxes, without) {
            let number = u16::try_from(number).map_err(|_many| bad_trust("keyring"))?;
            self.writes.insert(
                Key::Trust(TrustKey::Keyring(order, number)),
                serde_json::json!(part),
            );
        }
        Ok(())
    }
}

fn bad_trust(text: &str) -> Rejection {
    Rejection::BadTrust(text.chars().take(100).collect())
}

fn parse_key(text: &str) -> Result<PublicKey, Rejection> {
    text.parse().map_err(|_malformed| bad_trust(text))
}

fn invite_record(
    not_after: u64,
    uses: u32,
    labels: &BTreeMap<String, String>,
) -> serde_json::Value {
    let mut value = serde_json::json!({"not_after": not_after, "uses": uses});
    if !labels.is_empty() {
        value["labels"] = serde_json::json!(labels);
    }
    value
}
