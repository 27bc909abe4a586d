//! Decides which node sends an alert, so that people get it once even if a node dies.
//!
//! Every node derives the same faults ([`crate::verdict`]), and from them the alerts ([`incidents`]). The live nodes
//! are ranked for each receiver. The first one sends the message, and records in its register first that it is sending
//! and then that the message was delivered. The next one takes over after [`TURN_MS`] without such a notice, or when
//! the sender is gone or has failed. So a message is duplicated only if its sender dies before other nodes learn of the
//! delivery, and the duplicate has the same id. The sides of a partitioned cluster each send their own messages.
//!
//! When a condition is resolved, the node that then ranks first notifies the receivers that got the alert.
//!
//! Without receivers, this state machine is idle. Only the nodes that rank highest for a receiver scan all services,
//! and only after a change.

mod incidents;
mod notices;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::Desired;
use dunlin_state::model::{
    ItemKey, MAX_NOTICES, MAX_PROBLEMS, NodeId, Notice, NoticeStage, Problem, Receiver, alert_text,
    share,
};

use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::hashing::{mix, node_hash, text_hash};
pub use crate::io::alerts::{Alert, Message};
use crate::io::{Effect, Event, Outbox};
use crate::verdict;
use incidents::Incidents;
use notices::{Next, before, id, last, lost_node, topic};

/// Milliseconds from a change until this node evaluates the conditions, so that related changes are batched.
const GATHER_MS: u64 = 500;

/// Milliseconds that a node allows each higher-ranked node to start sending: several times the propagation delay.
const TURN_MS: u64 = 2_000;

/// Number of nodes that stand by to send. Other nodes do not evaluate conditions.
const SENDERS: usize = 4;

/// Minimum milliseconds between two messages from a node to a receiver. Alerts in between are batched.
const BETWEEN_MS: u64 = 5_000;

/// Milliseconds after which a message counts as failed if the shell has not reported a result. The shell's own timeout
/// is shorter.
const PATIENCE_MS: u64 = 60_000;

/// Milliseconds until a node retries a failed delivery. Doubles with each failure, up to the maximum.
const RETRY_MS: u64 = 30_000;
const LONGEST_RETRY_MS: u64 = 960_000;

/// Milliseconds after startup in which other nodes' registers may be missing, so that conditions wrongly look resolved.
const SETTLING_MS: u64 = 10_000;

/// Milliseconds for which a notice outlives its condition: longer than the registers of gone nodes are kept.
const KEEP_MS: u64 = 25 * 3_600_000;

/// Maximum alerts in one message; the rest follow in the next one.
const MAX_IN_MESSAGE: usize = 50;

impl Alert {
    /// The node that this alert reports as lost.
    pub fn lost_node(&self) -> Option<NodeId> {
        lost_node(&self.name).filter(|_| !self.solved)
    }
}

#[derive(Debug)]
struct Underway {
    receiver: ItemKey,
    alerts: Vec<String>,
    until: u64,
}

/// A receiver and the name of an alert.
type Topic = (ItemKey, String);

/// All nodes' notices for one receiver, by alert.
type Known = BTreeMap<String, Vec<(NodeId, Notice)>>;

#[derive(Debug)]
pub(crate) struct Alerts {
    me: NodeId,
    incidents: Incidents,
    notices: BTreeMap<Topic, Notice>,
    /// When this node first saw that each topic needs a message.
    pending: BTreeMap<Topic, u64>,
    /// The time of the next retry, and the number of failures.
    retries: BTreeMap<Topic, (u64, u32)>,
    underway: BTreeMap<u64, Underway>,
    /// The earliest time for each receiver's next message.
    next: BTreeMap<ItemKey, u64>,
    /// For each receiver, the nodes that rank before this one, and when that list last changed.
    ahead: BTreeMap<ItemKey, (Vec<NodeId>, u64)>,
    look_at: Option<u64>,
    settled_at: u64,
    next_id: u64,
    /// Whether the warning about too many open alerts has been issued.
    is_full: bool,
    has_receivers: bool,
}

impl Alerts {
    /// `notices` were saved before the restart.
    pub(crate) fn new(me: NodeId, notices: Vec<Notice>, now: Now) -> Self {
        let known = notices.into_iter().filter_map(|notice| {
            // The outcome of a delivery that was in progress is unknown.
            let notice = match notice.stage {
                NoticeStage::Sent => Some(notice),
                NoticeStage::Sending | NoticeStage::Failed => before(&notice),
            };
            notice.filter(|notice| notice.at.saturating_add(KEEP_MS) > now.wall)
        });
        Self {
            me,
            incidents: Incidents::default(),
            notices: known.take(MAX_NOTICES).map(|n| (topic(&n), n)).collect(),
            pending: BTreeMap::new(),
            retries: BTreeMap::new(),
            underway: BTreeMap::new(),
            next: BTreeMap::new(),
            ahead: BTreeMap::new(),
            look_at: None,
            settled_at: now.mono.saturating_add(SETTLING_MS),
            next_id: 0,
            is_full: false,
            has_receivers: false,
        }
    }

    /// The notices to publish in this node's register and to save to disk.
    pub(crate) fn notices(&self) -> Vec<Notice> {
        self.notices.values().cloned().collect()
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.look_at
    }

    /// Whether there are receivers to notify or notices to expire.
    pub(crate) fn is_active(&self) -> bool {
        self.has_receivers || !self.notices.is_empty()
    }

    pub(crate) fn desired_changed(&mut self, desired: &Desired, now: u64) {
        self.has_receivers = receivers(desired).next().is_some();
        self.changed(now);
    }

    /// Schedules an evaluation after a change that may affect alerts.
    pub(crate) fn changed(&mut self, now: u64) {
        if self.is_active() {
            self.look_by(now.saturating_add(GATHER_MS));
        }
    }

    fn look_by(&mut self, at: u64) {
        self.look_at = Some(self.look_at.map_or(at, |known| known.min(at)));
    }

    /// Evaluates the conditions and sends the messages that this node is responsible for. Returns whether the notices
    /// changed.
    pub(crate) fn handle_timeout(
        &mut self,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        if self.look_at.take_if(|at| *at <= now.mono).is_none() {
            return false;
        }
        if !view.allows_auctions(now) || now.mono < self.settled_at {
            self.look_by(self.settled_at.max(now.mono + GATHER_MS));
            return false;
        }
        let before = self.notices.clone();
        self.give_up_old(now);
        let mine: Vec<(ItemKey, Vec<NodeId>)> = self.my_receivers(view, now);
        if mine.is_empty() {
            self.incidents = Incidents::default();
            self.pending.clear();
        } else {
            let receivers: Vec<&ItemKey> = mine.iter().map(|(receiver, _)| receiver).collect();
            self.incidents
                .observe(verdict::faults(view, None, now), &receivers, now.mono);
            let wanted: BTreeSet<Topic> = mine
                .iter()
                .flat_map(|(receiver, ahead)| self.notify(receiver, ahead, view, now, out))
                .collect();
            self.pending.retain(|topic, _| wanted.contains(topic));
            self.retries.retain(|topic, _| wanted.contains(topic));
            if let Some(at) = self.incidents.poll_timeout(now.mono) {
                self.look_by(at);
            }
        }
        self.forget(view, now);
        before != self.notices
    }

    /// Handles the shell's report that it delivered a message or gave up.
    pub(crate) fn answered(&mut self, id: u64, delivered: bool, now: Now) -> bool {
        let Some(underway) = self.underway.remove(&id) else {
            return false;
        };
        self.settle(underway, delivered, now);
        self.look_by(now.mono.saturating_add(GATHER_MS));
        true
    }

    fn settle(&mut self, underway: Underway, delivered: bool, now: Now) {
        for alert in underway.alerts {
            let topic = (underway.receiver.clone(), alert);
            if let Some(notice) = self.notices.get_mut(&topic) {
                notice.stage = match delivered {
                    true => NoticeStage::Sent,
                    false => NoticeStage::Failed,
                };
            }
            if !delivered {
                let (_, tries) = self.retries.get(&topic).copied().unwrap_or_default();
                let wait = RETRY_MS << tries.min(5);
                let at = now.mono.saturating_add(wait.min(LONGEST_RETRY_MS));
                self.retries.insert(topic, (at, tries.saturating_add(1)));
            }
        }
    }

    fn give_up_old(&mut self, now: Now) {
        let late = self.underway.iter().filter(|(_, u)| u.until <= now.mono);
        let late: Vec<u64> = late.map(|(id, _)| *id).collect();
        for id in late {
            if let Some(underway) = self.underway.remove(&id) {
                self.settle(underway, false, now);
            }
        }
        if let Some(until) = self.underway.values().map(|u| u.until).min() {
            self.look_by(until);
        }
    }

    /// The receivers for which this node is among the top ranks, each with the nodes that rank before it.
    fn my_receivers(&mut self, view: &ClusterView, now: Now) -> Vec<(ItemKey, Vec<NodeId>)> {
        let mut mine = Vec::new();
        for receiver in receivers(&view.desired) {
            let item = view.desired.items.secrets.get(receiver);
            let until = item.and_then(|item| item.labels.get(Receiver::SILENT_UNTIL));
            let until = until.and_then(|until| until.parse::<u64>().ok());
            if let Some(left) = until.and_then(|until| until.checked_sub(now.wall))
                && left > 0
            {
                self.look_by(now.mono.saturating_add(left));
                continue;
            }
            let seed = text_hash(&receiver.to_string());
            let weight = |node: NodeId| (mix(seed, node_hash(node)), node);
            let own = weight(self.me);
            let nodes = view.cluster.peers();
            // A suspect node may have sent the message already.
            let nodes = nodes.filter(|(_, node)| node.health.holds_claims());
            let ahead = nodes.map(|(id, _)| id).filter(|id| weight(*id) > own);
            let ahead: Vec<NodeId> = ahead.take(SENDERS).collect();
            if ahead.len() < SENDERS {
                mine.push((receiver.clone(), ahead));
            }
        }
        mine
    }

    /// Sends a receiver the alerts that are this node's turn. Returns all topics that some node has to send.
    fn notify(
        &mut self,
        receiver: &ItemKey,
        ahead: &[NodeId],
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> Vec<Topic> {
        let known = self.known(receiver, view);
        if ahead.is_empty() {
            self.adopt(&known, view, now);
        }
        // Restart all turns when a higher-ranked node disappears. Otherwise two nodes would have their turn at once.
        let order = self.ahead.entry(receiver.clone());
        let order = order.or_insert_with(|| (ahead.to_vec(), 0));
        if order.0 != ahead {
            *order = (ahead.to_vec(), now.mono);
        }
        let turns_since = order.1;
        let batching = batching_until(&known, ahead, now);
        let mut wanted = Vec::new();
        let mut open = Vec::new();
        let mut is_due = false;
        let latest = known
            .iter()
            .filter_map(|(name, notes)| Some((name.as_str(), last(Some(notes), view)?)));
        for (name, next) in self
            .incidents
            .outstanding(receiver, &latest.collect(), view, now)
        {
            let topic = (receiver.clone(), name);
            let since = *self.pending.entry(topic.clone()).or_insert(now.mono);
            let tried = known.get(topic.1.as_str());
            let has_failed = |node: &&NodeId| {
                let mut tried = tried.into_iter().flatten();
                tried
                    .any(|(who, n)| who == *node && n.stage == NoticeStage::Failed && next.is_in(n))
            };
            let waits_for = ahead.iter().filter(|node| !has_failed(node)).count() as u64;
            let again = self.retries.get(&topic).map_or(0, |(at, _)| *at);
            let since = since.max(turns_since);
            let since = if waits_for > 0 {
                batching.clamp(since, since + BETWEEN_MS)
            } else {
                since
            };
            let at = since.saturating_add(waits_for * TURN_MS).max(again);
            if at > now.mono {
                self.look_by(at);
            }
            is_due |= at <= now.mono;
            if again <= now.mono {
                open.push((topic.clone(), next));
            }
            wanted.push(topic);
        }
        let next = self.next.get(receiver).copied().unwrap_or(0);
        if is_due && next > now.mono {
            self.look_by(next);
        } else if is_due {
            self.send(receiver, &open, now, out);
        }
        wanted
    }

    /// Copies other nodes' notices of still firing alerts before those notices expire.
    fn adopt(&mut self, known: &Known, view: &ClusterView, now: Now) {
        let lasting = known
            .iter()
            .filter(|(name, _)| self.incidents.is_firing(name));
        let lasting: Vec<_> = lasting.map(|(_, notes)| notes).collect();
        for notes in lasting {
            let Some(last) = last(Some(notes), view).filter(|last| !last.solved) else {
                continue;
            };
            let is_kept = notes.iter().any(|(node, note)| {
                view.cluster.health(*node) == NodeHealth::Alive
                    && note.episode == last.episode
                    && note.at.saturating_add(KEEP_MS / 2) > now.wall
            });
            let has_room = self.notices.len() < MAX_NOTICES;
            if !is_kept && has_room && last.stage == NoticeStage::Sent {
                let at = now.wall;
                self.notices.insert(topic(&last), Notice { at, ..last });
            }
        }
    }

    /// All nodes' notices for a receiver, by alert.
    fn known(&self, receiver: &ItemKey, view: &ClusterView) -> Known {
        let others = view.cluster.registers().filter(|r| r.node != self.me);
        let others = others.flat_map(|r| r.report.notices.iter().map(move |n| (r.node, n)));
        let own = self.notices.values().map(|notice| (self.me, notice));
        let mut known = Known::new();
        for (node, notice) in others.chain(own).filter(|(_, n)| n.receiver == *receiver) {
            let notes = known.entry(notice.alert.clone()).or_default();
            notes.push((node, notice.clone()));
        }
        known
    }

    fn send(&mut self, receiver: &ItemKey, open: &[(Topic, Next)], now: Now, out: &mut Outbox) {
        let mut alerts = Vec::new();
        let mut taken = self.open_by_namespace();
        for (topic, next) in open {
            if alerts.len() == MAX_IN_MESSAGE {
                break;
            }
            let is_open = self.notices.get(topic).is_some_and(|known| !known.solved);
            if !is_open && !next.solved && !self.take_share(&topic.1, &mut taken) {
                self.complain(out);
                continue;
            }
            if self.notices.len() >= MAX_NOTICES
                && !self.notices.contains_key(topic)
                && !self.make_room()
            {
                self.complain(out);
                break;
            }
            let (_, name) = topic;
            let notice = Notice {
                receiver: receiver.clone(),
                alert: name.clone(),
                text: alert_text(&next.text),
                episode: next.episode,
                solved: next.solved,
                stage: NoticeStage::Sending,
                at: now.wall,
            };
            self.notices.insert(topic.clone(), notice);
            alerts.push(Alert {
                id: id(name, next.episode),
                name: name.clone(),
                text: next.text.clone(),
                solved: next.solved,
            });
        }
        if alerts.is_empty() {
            return;
        }
        // Messages with ids from before a restart may still be in flight.
        let id = mix(now.wall, self.next_id);
        self.next_id += 1;
        let until = now.mono.saturating_add(PATIENCE_MS);
        let underway = Underway {
            receiver: receiver.clone(),
            alerts: alerts.iter().map(|alert| alert.name.clone()).collect(),
            until,
        };
        self.underway.insert(id, underway);
        self.look_by(until);
        let next = now.mono.saturating_add(BETWEEN_MS);
        self.next.insert(receiver.clone(), next);
        if open.len() > alerts.len() {
            self.look_by(next);
        }
        let receiver = receiver.clone();
        out.effect(Effect::Notify(Box::new(Message {
            id,
            receiver,
            alerts,
        })));
    }

    fn open_by_namespace(&self) -> BTreeMap<Option<String>, usize> {
        let mut taken = BTreeMap::new();
        for notice in self.notices.values().filter(|notice| !notice.solved) {
            *taken
                .entry(self.incidents.namespace_of(&notice.alert))
                .or_default() += 1;
        }
        taken
    }

    /// Counts one more open alert, unless its namespace has used its share. Alerts about nodes have no namespace.
    fn take_share(&self, alert: &str, taken: &mut BTreeMap<Option<String>, usize>) -> bool {
        let (namespace, total) = (
            self.incidents.namespace_of(alert),
            taken.values().sum::<usize>(),
        );
        let is_limited = namespace.is_some();
        let own = taken.entry(namespace).or_default();
        let fits = !is_limited || *own < share(MAX_NOTICES, total - *own);
        *own += usize::from(fits);
        fits
    }

    /// Drops the oldest resolved notice. Returns whether there was one.
    fn make_room(&mut self) -> bool {
        let solved = self.notices.iter().filter(|(_, n)| n.solved);
        let oldest = solved
            .min_by_key(|(_, n)| n.at)
            .map(|(topic, _)| topic.clone());
        oldest.is_some_and(|topic| self.notices.remove(&topic).is_some())
    }

    fn complain(&mut self, out: &mut Outbox) {
        if !std::mem::replace(&mut self.is_full, true) {
            let text =
                "too many alerts are open, and some are not sent: see `dunlin alert ls`".to_owned();
            out.effect(Effect::Event(Event::general(true, text)));
        }
    }

    /// Drops notices that have expired, that belong to removed receivers, or that other nodes have reported as
    /// resolved.
    fn forget(&mut self, view: &ClusterView, now: Now) {
        if self.notices.is_empty() {
            return;
        }
        self.is_full &= !self.pending.is_empty();
        let others = view.cluster.registers().filter(|r| r.node != self.me);
        let others = others.flat_map(|r| &r.report.notices).filter(|n| n.solved);
        let solved: BTreeMap<Topic, u32> = others.map(|n| (topic(n), n.episode)).collect();
        let secrets = &view.desired.items.secrets;
        let incidents = &self.incidents;
        self.next
            .retain(|receiver, _| secrets.contains_key(receiver));
        self.ahead
            .retain(|receiver, _| secrets.contains_key(receiver));
        self.notices.retain(|topic, notice| {
            let is_over =
                notice.at.saturating_add(KEEP_MS) < now.wall && !incidents.is_firing(&topic.1);
            let by_others = solved
                .get(topic)
                .is_some_and(|episode| *episode >= notice.episode);
            let is_settled = by_others && !notice.solved;
            // The receiver has not heard of the loss, so no "solved" would ever end this notice.
            let is_moot = notice.stage == NoticeStage::Failed
                && !notice.solved
                && lost_node(&topic.1)
                    .is_some_and(|node| view.cluster.health(node) == NodeHealth::Alive);
            if is_moot {
                let Some(earlier) = before(notice) else {
                    return false;
                };
                *notice = earlier;
            }
            secrets.contains_key(&topic.0) && !is_over && !is_settled
        });
    }
}

/// When the higher-ranked nodes may send their next message. A takeover before that would race with it.
fn batching_until(known: &Known, ahead: &[NodeId], now: Now) -> u64 {
    let sent = known
        .values()
        .flatten()
        .filter(|(node, _)| ahead.contains(node));
    let age = sent
        .map(|(_, notice)| now.wall.saturating_sub(notice.at))
        .min();
    age.map_or(0, |age| (now.mono + BETWEEN_MS).saturating_sub(age))
}

/// The problems that fit into a node's report. Namespaces take turns, so that none hides the problems of others.
pub(crate) fn reported(mut problems: Vec<Problem>) -> Vec<Problem> {
    if problems.len() > MAX_PROBLEMS {
        problems.sort_by_key(Problem::level);
        let mut turns: BTreeMap<Option<String>, usize> = BTreeMap::new();
        let ranked = problems.into_iter().map(|problem| {
            let turn = turns.entry(problem.namespace.clone()).or_default();
            *turn += 1;
            (
                !problem.level().is_wrong(),
                *turn,
                problem.level(),
                problem.namespace.is_some(),
                problem,
            )
        });
        let ranked = ranked.collect::<BTreeSet<_>>().into_iter();
        problems = ranked
            .take(MAX_PROBLEMS)
            .map(|(.., problem)| problem)
            .collect();
    }
    problems
}

/// The receivers in desired state.
pub(crate) fn receivers(desired: &Desired) -> impl Iterator<Item = &ItemKey> {
    let secrets = desired.items.secrets.iter();
    secrets.filter_map(|(key, item)| Receiver::is(key, &item.labels).then_some(key))
}
