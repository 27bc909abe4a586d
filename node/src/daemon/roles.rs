//! This node's role. The node adopts the role that an admin has recorded for it, drops an invalidated one and, if it is
//! an admin, certifies the other admins.

use std::cmp::Reverse;
use std::time::Duration;

use dunlin_members::cluster::read_root;
use dunlin_state::desired::{Command, TrustCommand, TrustRecords};
use dunlin_trust::{ADMIN_SECONDS, Chain, PublicKey, Role, Seconds, issue_admin, issue_role};
use tokio::time::Instant;

use super::trust::{TrustAction, TrustManager, report};

/// Time for a proposed record to appear before it is proposed again.
const RECORD_PATIENCE: Duration = Duration::from_secs(5);

/// The role record that this node proposed last.
pub(super) type Recorded = Option<(TrustCommand, Instant)>;

/// Sort key for a node's role certificates: the newer wins, and on a tie the shorter chain.
fn order(chain: &Chain) -> (Seconds, Reverse<usize>) {
    (chain.begins(), Reverse(chain.length()))
}

impl TrustManager {
    /// Adopts the recorded role, or drops this node's current one.
    pub(super) fn follow_role(&mut self, records: &TrustRecords, now: Seconds) -> Vec<TrustAction> {
        let Some(member) = &self.belonging.membership else {
            return Vec::new();
        };
        let me = self.belonging.key().public();
        let is_mine = |chain: &&Chain| {
            let verified = chain.verify_at(&member.root, now);
            verified.is_ok_and(|verified| verified.subject == me)
        };
        let held = member.role.as_ref();
        let good = held.filter(|chain| records.orders.against(chain).is_empty());
        let offered = records
            .roles
            .get(&me)
            .and_then(|record| record.chain.as_ref());
        let offered = offered.filter(|chain| Some(*chain) != held);
        let offered = offered.filter(is_mine);
        let best = good
            .into_iter()
            .chain(offered)
            .max_by_key(|chain| order(chain));
        if best == held {
            return Vec::new();
        }
        let role = |chain: Option<&Chain>| {
            chain
                .and_then(Chain::role)
                .unwrap_or(&Role::Node)
                .to_string()
        };
        let (before, after) = (role(held), role(best));
        let best = best.cloned();
        self.belonging.set_role(best);
        let mut actions = self.changed();
        if before != after {
            let text = format!("the role of this node is '{after}' now; it was '{before}'");
            actions.push(report(false, text));
        }
        actions
    }

    /// On an admin node, keeps the record of this node's role and root key up to date. The node may have become an
    /// admin before such records existed.
    pub(super) fn keep_records(
        &mut self,
        records: &TrustRecords,
        now: Seconds,
    ) -> Option<TrustAction> {
        let admin = self.belonging.admin()?;
        let me = self.belonging.key().public();
        let root = read_root(&self.data_dir).ok().flatten();
        let root = root.filter(|_| !records.orders.has_lost_root());
        let record = records.roles.get(&me);
        let is_known = record.is_some_and(|record| {
            record.chain.as_ref() == Some(admin.chain()) && record.has_root == root.is_some()
        });
        if !is_known {
            return self.record(me, admin.chain(), root.is_some());
        }
        // Shorten other admins' chains: a shorter chain is less likely to break when a node is removed.
        let before = root.as_ref().map_or(admin.chain().length(), |_root| 0);
        // The root key may be here only for a moment, so it renews all admins, also absent ones.
        let is_ending = |chain: &Chain| root.is_some() && chain.ends() < now + ADMIN_SECONDS / 2;
        let is_far = |chain: &Chain| chain.length() > before + 1 || is_ending(chain);
        let mut others = records.roles.iter().filter(|(key, _)| **key != me);
        let (key, far, has_root) = others.find_map(|(key, record)| {
            let chain = record.chain.as_ref().filter(|chain| is_far(chain))?;
            (record.role == Role::Admin).then_some((*key, chain, record.has_root))
        })?;
        let begin = now.max(far.begins().saturating_add(1));
        let chain = match &root {
            Some(root) => issue_admin(root, key, begin),
            None => issue_role(self.belonging.cluster, &admin, key, Role::Admin, begin),
        };
        self.record(key, &chain, has_root)
    }

    fn record(&mut self, key: PublicKey, chain: &Chain, has_root: bool) -> Option<TrustAction> {
        let command = role_record(key, chain, has_root);
        let last = self.recorded.as_ref();
        if last.is_some_and(|(last, at)| *last == command && at.elapsed() < RECORD_PATIENCE) {
            return None;
        }
        self.recorded = Some((command.clone(), Instant::now()));
        Some(TrustAction::Propose(Command::Trust(command)))
    }
}

pub(super) fn role_record(key: PublicKey, chain: &Chain, has_root: bool) -> TrustCommand {
    TrustCommand::Role {
        key: key.to_string(),
        role: chain.role().unwrap_or(&Role::Node).to_string(),
        chain: data_encoding::BASE64.encode(&chain.encode()),
        has_root,
    }
}
