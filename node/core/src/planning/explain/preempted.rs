//! Explains preemptions: which replicas were evicted for which, and which slots wait for evictions.

use dunlin_state::model::{Preempted, ServiceKey, Slot};

use super::Sources;

/// Reported preemptions that one service caused or suffered.
pub(super) struct Preemptions<'a> {
    key: &'a ServiceKey,
    /// The node's name, and the preemption that it reported.
    reported: Vec<(&'a str, &'a Preempted)>,
}

impl<'a> Preemptions<'a> {
    pub(super) fn of(key: &'a ServiceKey, sources: &Sources<'a>) -> Self {
        let nodes = sources.cluster.nodes();
        let heard = nodes.filter(|(_, known)| known.health.holds_claims());
        let registers = heard.filter_map(|(_, known)| known.register.as_ref());
        let reported = registers.flat_map(|register| {
            let report = &register.report;
            let mine = |p: &&Preempted| p.slot.service == *key || p.by.service == *key;
            let reported = report.preempted.iter().filter(mine);
            reported.map(|p| (report.name.as_str(), p))
        });
        Self {
            key,
            reported: reported.collect(),
        }
    }

    /// Why a vacant slot waits, if the cause is a preemption.
    pub(super) fn of_slot(&self, slot: Slot) -> Option<String> {
        let mine = |id: &dunlin_state::model::SlotId| id.service == *self.key && id.slot == slot;
        let made_way = self.reported.iter().filter(|(_, p)| mine(&p.slot));
        if let Some((node, p)) = made_way.max_by_key(|(_, p)| p.at) {
            return Some(format!(
                "preempted by {} on {node}; it comes back when there is room",
                p.by.service
            ));
        }
        let (node, p) = self.reported.iter().find(|(_, p)| mine(&p.by))?;
        Some(format!("{node} makes room for it: {} is preempted", p.slot))
    }

    /// Which service preempted this one, and on which node.
    pub(super) fn cause(&self) -> Option<String> {
        let mut made_way = self
            .reported
            .iter()
            .filter(|(_, p)| p.slot.service == *self.key);
        let (node, p) = made_way.next()?;
        let text = format!("preempted by {} on {node}", p.by.service);
        let others = made_way.count();
        Some(match others {
            0 => text,
            _ => format!("{text} (and {others} more)"),
        })
    }
}
