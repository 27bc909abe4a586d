//! The daemon's trust management. It keeps the gate, the engine and the disk in sync with this node's credentials,
//! records the nodes that it has admitted, and follows removals and keyring changes. On an admin node it rotates the
//! keyring after a member is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::net::{Trust, TrustEvent};
use dunlin_members::cluster::Belonging;
use dunlin_state::desired::Setting;
use dunlin_state::desired::{Command, Desired, PERSON, Rules, TrustCommand, TrustRecords};
use dunlin_state::model::previous_release::UPGRADE_FIRST;
use dunlin_state::model::{LEAF_LABEL, NodeId};
use dunlin_state::route::ZONE_LABEL;
use dunlin_trust::{
    Invite, Keyring, KeyringOrder, KeyringSecret, Knowledge, PublicKey, Redeemed, Seconds,
    issue_admission, open_box, seal_box,
};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::roles::{Recorded, role_record};

/// Time for the admin that ordered a removal to rotate the keyring, before this admin does it.
const ROTATION_PATIENCE: Duration = Duration::from_secs(5);

/// Interval at which a node asks for a keyring that was not encrypted for it.
const ASK_EVERY: Duration = Duration::from_secs(3);
/// The same for a leaf. Its site keeps the previous keyring for 30 s.
const ASK_AS_LEAF: Duration = Duration::from_secs(20);

/// How long a node that removed itself keeps running, so that the removal reaches the others.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// Reported when the cluster file cannot be written, so that the next start would find outdated credentials.
const UNSAVED: &str = "the certificates of this node cannot be saved";

#[derive(Debug)]
pub(super) enum TrustAction {
    Rules(Box<Rules>),
    Propose(Command),
    /// Close all connections with a node.
    Expel(NodeId),
    /// A connection with this node was refused, by either side.
    Refused(NodeId, String),
    /// This node was admitted: contact the known members.
    Joined,
    /// A newer keyring exists but was not encrypted for this node: ask for it at a member's gate.
    AskForKeyring,
    Removed,
    Report {
        warning: bool,
        text: String,
    },
}

pub(super) struct TrustManager {
    pub(super) belonging: Belonging,
    pub(super) data_dir: PathBuf,
    trust: Trust,
    saved: watch::Sender<Belonging>,
    records: Arc<TrustRecords>,
    revoked: BTreeSet<PublicKey>,
    proposed: Option<(KeyringOrder, Instant)>,
    pub(super) recorded: Recorded,
    /// The time since which the newest keyring has been due for rotation.
    stale: Option<Instant>,
    /// When this node last asked for a keyring.
    asked: Option<Instant>,
    /// When this removed node stops. Until then it gossips its removal.
    ends: Option<Instant>,
    last_refusal: Option<String>,
    /// Cancelled when this node is removed from the cluster.
    removal: CancellationToken,
    /// Receives the reason if this node's ticket is definitively refused.
    barred: watch::Sender<Option<String>>,
}

impl TrustManager {
    pub(super) fn new(
        (belonging, data_dir): (Belonging, PathBuf),
        trust: Trust,
        removal: CancellationToken,
        barred: watch::Sender<Option<String>>,
    ) -> (Self, watch::Receiver<Belonging>) {
        let (saved, writer) = watch::channel(belonging.clone());
        let trust_manager = Self {
            belonging,
            data_dir,
            trust,
            saved,
            records: Arc::default(),
            revoked: BTreeSet::new(),
            proposed: None,
            recorded: None,
            stale: None,
            asked: None,
            ends: None,
            last_refusal: None,
            removal,
            barred,
        };
        (trust_manager, writer)
    }

    /// Member addresses from the ticket.
    pub(super) fn invited(&self) -> Vec<SocketAddr> {
        let ticket = self.belonging.ticket.as_ref();
        ticket.map_or_else(Vec::new, |ticket| ticket.addresses.clone())
    }

    pub(super) fn turn_away(&self, node: NodeId, now: Seconds) {
        let key = PublicKey(*node.as_bytes());
        self.trust
            .update(|gatekeeper| gatekeeper.turn_away(key, UPGRADE_FIRST, now));
    }

    /// Whether the node has a ticket and is not admitted yet.
    pub(super) fn is_invited(&self) -> bool {
        self.belonging.membership.is_none()
    }

    pub(super) fn at_the_gate(&mut self, event: TrustEvent, now: Seconds) -> Vec<TrustAction> {
        match event {
            TrustEvent::Admitted { node, redeemed } => {
                let Redeemed {
                    invite,
                    role,
                    chain,
                } = redeemed;
                let key = PublicKey(*node.as_bytes());
                let used = TrustCommand::Use {
                    invite: invite.to_string(),
                    node: key.to_string(),
                    role: role.to_string(),
                };
                let granted = chain.map(|chain| role_record(key, &chain, false));
                let records = self
                    .first_pool(node, &invite)
                    .into_iter()
                    .chain([used])
                    .chain(granted);
                let records = records.map(|record| TrustAction::Propose(Command::Trust(record)));
                let mut actions = vec![report(false, format!("let {} in as {role}", node.short()))];
                actions.extend(self.first_zone(node, &invite).map(TrustAction::Propose));
                actions.extend(records);
                actions
            }
            TrustEvent::Redeemed {
                person,
                invite,
                role,
            } => vec![
                report(
                    false,
                    format!("gave {} a certificate as {role}", person.short()),
                ),
                TrustAction::Propose(Command::Trust(TrustCommand::Use {
                    invite: invite.to_string(),
                    node: person.to_string(),
                    role: format!("{PERSON}{role}"),
                })),
            ],
            TrustEvent::Welcomed(welcome) => {
                self.belonging.welcome(&welcome);
                let role = self.belonging.credential();
                let role = role.map_or("node".to_owned(), |c| c.verified().power.to_string());
                let mut actions = self.changed();
                actions.push(report(
                    false,
                    format!("joined cluster {} as {role}", self.belonging.name()),
                ));
                actions.push(TrustAction::Joined);
                actions
            }
            TrustEvent::NewKeyring(keyring) => self.take_keyring(*keyring, now),
            TrustEvent::Removed => self.removed(),
            TrustEvent::Refused { by, at, reason } => self.refused(by, at, reason),
            TrustEvent::OutOfDate { node, reason } => vec![TrustAction::Refused(node, reason)],
        }
    }

    fn refused(&mut self, by: NodeId, at: Option<SocketAddr>, reason: String) -> Vec<TrustAction> {
        // The seconds since a certificate's end differ each time.
        let words = reason.replace(|letter: char| letter.is_ascii_digit(), "");
        let again = self.last_refusal.as_ref() == Some(&words);
        if self.is_invited() && is_final(&reason, at, &self.invited()) {
            self.barred.send_replace(Some(reason));
            return Vec::new();
        }
        let text = format!("{} does not let this node in: {reason}", by.short());
        self.last_refusal = Some(words);
        let event = (!again).then(|| report(true, text));
        event
            .into_iter()
            .chain([TrustAction::Refused(by, reason)])
            .collect()
    }

    /// Labels in the document override a node's own, so a leaf cannot choose another site and get its secrets.
    fn first_zone(&self, node: NodeId, invite: &PublicKey) -> Option<Command> {
        let labels = &self.records.invites.get(invite)?.labels;
        let zone = (ZONE_LABEL.to_owned(), labels.get(ZONE_LABEL)?.clone());
        let is_new = self.records.nodes().all(|member| member != node);
        (is_new && labels.contains_key(LEAF_LABEL)).then(|| Command::SetLabels {
            node,
            labels: [zone].into(),
        })
    }

    /// A member that joins again keeps its pool.
    fn first_pool(&self, node: NodeId, invite: &PublicKey) -> Option<TrustCommand> {
        let (settings, ticket) = (&self.records.settings, self.records.invites.get(invite)?);
        (settings.is_tight() && settings.pool(node).is_none())
            .then(|| TrustCommand::Set(Setting::Pool(node, ticket.pool().to_owned())))
    }

    /// Called when desired state has changed.
    pub(super) fn desired(&mut self, desired: &Desired, now: Seconds) -> Vec<TrustAction> {
        let records = &desired.trust;
        self.records = Arc::clone(records);
        self.trust
            .update(|gate| gate.set_knowledge(knowledge(records)));
        let mut actions = Vec::new();
        for key in records.revoked.keys() {
            if self.revoked.insert(*key) && *key != self.belonging.key().public() {
                actions.push(TrustAction::Expel(NodeId::from_bytes(key.0)));
            }
        }
        if records.revoked.contains_key(&self.belonging.key().public()) {
            self.ends.get_or_insert_with(|| Instant::now() + LAST_WORDS);
            return actions;
        }
        actions.extend(self.follow_role(records, now));
        if let Some(keyring) = self.our_box(records) {
            actions.extend(self.take_keyring(keyring, now));
        }
        actions.extend(self.consider_rotation(records, now));
        actions
    }

    /// `advised` is the epoch of the newest keyring, as the uplink of a leaf gives it.
    pub(super) fn tick(
        &mut self,
        desired: &Desired,
        advised: Option<u64>,
        now: Seconds,
    ) -> Vec<TrustAction> {
        if self.ends.is_some_and(|at| at <= Instant::now()) {
            self.ends = None;
            return self.removed();
        }
        let has_role =
            !desired.trust.orders.has_lost_root() && self.belonging.renew_role(&self.data_dir, now);
        let mut actions = match self.belonging.renew(now) || has_role {
            true => self.changed(),
            false => Vec::new(),
        };
        let lags = self
            .belonging
            .membership
            .as_ref()
            .is_some_and(|member| Some(member.keyring.epoch) < advised);
        let pause = if lags { ASK_AS_LEAF } else { ASK_EVERY };
        if (lags || self.is_behind(&desired.trust))
            && self.asked.is_none_or(|at| at.elapsed() >= pause)
        {
            self.asked = Some(Instant::now());
            actions.push(TrustAction::AskForKeyring);
        }
        actions.extend(self.consider_rotation(&desired.trust, now));
        // A node that has joined again has a role on record but no certificate for it.
        actions.extend(self.follow_role(&desired.trust, now));
        actions.extend(self.keep_records(&desired.trust, now));
        actions
    }

    /// Whether the newest keyring is still newer than ours after the attempt to decrypt it.
    fn is_behind(&self, records: &TrustRecords) -> bool {
        let member = self.belonging.membership.as_ref();
        let ours = member.map(|member| member.keyring.order());
        let newest = records.newest_keyring();
        ours.is_some_and(|ours| newest.is_some_and(|(newest, _)| *newest > ours))
    }

    fn our_box(&self, records: &TrustRecords) -> Option<Keyring> {
        let member = self.belonging.membership.as_ref()?;
        let (order, record) = records.newest_keyring()?;
        if *order <= member.keyring.order() {
            return None;
        }
        let key = self.belonging.key();
        let opened = open_box(key, record.boxes.get(&key.public())?).ok()?;
        let keyring = Keyring::decode(&opened).ok()?;
        (keyring.order() == *order).then_some(keyring)
    }

    fn take_keyring(&mut self, keyring: Keyring, now: Seconds) -> Vec<TrustAction> {
        match self.belonging.rotate(keyring, now) {
            true => self.changed(),
            false => Vec::new(),
        }
    }

    /// On an admin node, records the first keyring, and rotates a keyring that a removed member knows or that has a
    /// certificate close to expiry.
    fn consider_rotation(&mut self, records: &TrustRecords, now: Seconds) -> Option<TrustAction> {
        let (Some(admin), Some(member)) = (self.belonging.admin(), &self.belonging.membership)
        else {
            return None;
        };
        if self.belonging.is_leaf() {
            return None;
        }
        let newest = records.newest_keyring();
        let ours = newest.is_some_and(|(newest, _)| *newest == member.keyring.order());
        let due = records.is_compromised() || (ours && self.belonging.outlives_keyring(now));
        if newest.is_some() && !due {
            self.stale = None;
            return None;
        }
        let waited = self.stale.get_or_insert_with(Instant::now).elapsed();
        let me = self.belonging.key().public();
        let ordered_here = records.revoked.values().any(|order| order.by == Some(me));
        // Wait until the last proposed keyring appears or seems to be lost.
        let under_way = self.proposed.is_some_and(|(order, at)| {
            newest.is_none_or(|(newest, _)| *newest < order) && at.elapsed() < ROTATION_PATIENCE
        });
        if under_way || (due && !ordered_here && waited < ROTATION_PATIENCE) {
            return None;
        }
        let keyring = match newest {
            None if records.revoked.is_empty() => member.keyring.clone(),
            _ => {
                let epoch = newest
                    .map_or(0, |(order, _)| order.epoch)
                    .max(member.keyring.epoch)
                    .saturating_add(1);
                let secret = KeyringSecret(random()?);
                issue_admission(self.belonging.cluster, &admin, secret, epoch, now)
            }
        };
        let mut members = records.members();
        members.insert(me);
        self.proposed = Some((keyring.order(), Instant::now()));
        Some(TrustAction::Propose(keyring_command(
            &keyring, &members, records,
        )?))
    }

    /// Updates the gate, the engine and the disk with this node's current credentials.
    pub(super) fn changed(&mut self) -> Vec<TrustAction> {
        let (admission, admin) = (self.belonging.admission(), self.belonging.admin());
        self.trust.update(|gate| {
            if let Some(admission) = admission {
                gate.set_admission(admission);
            }
            gate.set_admin(admin);
        });
        self.saved.send_replace(self.belonging.clone());
        vec![TrustAction::Rules(Box::new(self.belonging.rules()))]
    }

    fn removed(&mut self) -> Vec<TrustAction> {
        if self.belonging.removed {
            return Vec::new();
        }
        self.belonging.removed = true;
        self.removal.cancel();
        self.saved.send_replace(self.belonging.clone());
        let text = format!(
            "this node was removed from cluster {} by an admin: its replicas end, and it does not \
             try to join any more; to start as a new node, stop this daemon, move its data \
             directory away, and join with a new ticket",
            self.belonging.name()
        );
        vec![report(true, text), TrustAction::Removed]
    }
}

/// Whether a refusal is final, so that no member would accept the same ticket. The refusal is plain text, and is
/// trusted only from an address in the ticket: the local network may have nodes of other clusters, which do not know
/// the ticket.
fn is_final(refusal: &str, at: Option<SocketAddr>, members: &[SocketAddr]) -> bool {
    const WORDS: [&str; 4] = [
        "the ticket was revoked",
        "the ticket has been used",
        "the ticket expired",
        "the ticket's proof is wrong",
    ];
    let Some(at) = at.filter(|at| members.contains(at)) else {
        return false;
    };
    // If the ticket has several addresses, one of them may belong to another cluster by now.
    let is_foreign = refusal.starts_with("the ticket is for another cluster");
    (is_foreign && members == [at]) || WORDS.iter().any(|words| refusal.starts_with(words))
}

pub(super) fn report(warning: bool, text: String) -> TrustAction {
    TrustAction::Report { warning, text }
}

fn random() -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    match getrandom::fill(&mut bytes) {
        Ok(()) => Some(bytes),
        Err(error) => {
            tracing::error!(%error, "no randomness for a new keyring");
            None
        }
    }
}

/// Proposes the keyring, encrypted separately for each member.
fn keyring_command(
    keyring: &Keyring,
    members: &BTreeSet<PublicKey>,
    records: &TrustRecords,
) -> Option<Command> {
    let text = keyring.encode();
    let mut boxes = BTreeMap::new();
    for member in members {
        // An invalid key never belonged to a member.
        if let Ok(sealed) = seal_box(member, random()?, &text) {
            boxes.insert(member.to_string(), data_encoding::BASE64.encode(&sealed));
        }
    }
    let order = keyring.order();
    Some(Command::Trust(TrustCommand::Keyring {
        epoch: order.epoch,
        admission: order.admission.to_string(),
        boxes,
        without: records.revoked.keys().map(ToString::to_string).collect(),
    }))
}

fn knowledge(records: &TrustRecords) -> Knowledge {
    let revoked = records.revoked.iter();
    let invites = records.invites.iter().filter_map(|(id, invite)| {
        let invite = Invite {
            role: invite.role.parse().ok()?,
            not_after: invite.not_after,
            uses: invite.uses,
        };
        Some((*id, invite))
    });
    Knowledge {
        revoked: revoked.map(|(k, r)| (*k, r.order.to_vec())).collect(),
        orders: Arc::clone(&records.orders),
        invites: invites.collect(),
        uses: records.uses.clone(),
        members: records.members(),
        is_tight: records.settings.is_tight(),
        admins: records.admins().copied().collect(),
        removed_nodes: records.removed_nodes().copied().collect(),
    }
}

/// Writes this node's credentials to disk, outside the driver's task. If it falls behind, it writes only the newest.
pub(crate) struct CertificateWriter {
    pub(super) belonging: watch::Receiver<Belonging>,
    pub(super) dir: PathBuf,
}

impl CertificateWriter {
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let dir = std::mem::take(&mut self.dir);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                changed = self.belonging.changed() => if changed.is_err() { break },
            }
            self.write(&dir).await;
        }
        if self.belonging.has_changed().unwrap_or(false) {
            self.write(&dir).await;
        }
        stop.cancelled().await;
    }

    async fn write(&mut self, dir: &Path) {
        let (belonging, dir) = (self.belonging.borrow_and_update().clone(), dir.to_owned());
        let written = tokio::task::spawn_blocking(move || belonging.remember(&dir)).await;
        match written {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "{UNSAVED}"),
            Err(error) => tracing::error!(%error, "{UNSAVED}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_gives_up_only_when_its_own_cluster_refuses_it() {
        let [member, other, outsider] = [1, 2, 9].map(|n| SocketAddr::from(([10, 0, 0, n], 7400)));
        let foreign = "the ticket is for another cluster (jkvd)";
        let used = "the ticket has been used 1 times, which is all it was made for";
        assert!(is_final(used, Some(member), &[member, other]));
        assert!(is_final(foreign, Some(member), &[member]));
        assert!(!is_final(foreign, Some(member), &[member, other]));
        for refusal in [foreign, used] {
            assert!(!is_final(refusal, Some(outsider), &[member]));
            assert!(!is_final(refusal, None, &[member]));
        }
        let transient = "this node has not been let in itself yet";
        assert!(!is_final(transient, Some(member), &[member]));
    }

    #[test]
    fn final_refusals_keep_their_released_words() {
        use dunlin_trust::{ClusterId, Refusal};

        let member = SocketAddr::from(([10, 0, 0, 1], 7400));
        for (refusal, expected) in [
            (Refusal::ForeignTicket(ClusterId([1; 16])), true),
            (Refusal::BadProof, true),
            (Refusal::ExpiredTicket(1), true),
            (Refusal::RevokedTicket, true),
            (Refusal::UsedUp(1), true),
            (Refusal::UnknownTicket, false),
        ] {
            let text = refusal.to_string();
            assert_eq!(is_final(&text, Some(member), &[member]), expected, "{text}");
        }
    }
}
