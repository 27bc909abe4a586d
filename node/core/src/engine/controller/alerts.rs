//! The controller's part in sending alerts.

use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::model::{ClusterStatus, NodeRegister, Problem};

use super::Controller;
use crate::io::{Outbox, Request, Write};
use crate::verdict::{self, Scope};

impl Controller {
    pub fn status(&self, scope: Scope<'_>, now: Now) -> ClusterStatus {
        verdict::status(&self.view, scope, now)
    }

    pub(super) fn look_at_alerts(&mut self, now: Now, out: &mut Outbox) {
        if self.alerts.handle_timeout(&self.view, now, out) {
            self.notices_changed(now, out);
        }
    }

    /// Handles the shell's report that a delivery to a receiver succeeded or failed.
    pub fn notified(&mut self, id: u64, delivered: bool, now: Now) -> Outbox {
        let mut out = self.outbox();
        if self.alerts.answered(id, delivered, now) {
            self.notices_changed(now, &mut out);
        }
        self.settle(now, &mut out);
        out
    }

    /// Publishes the notices at once, so that no other node sends the same alert.
    fn notices_changed(&mut self, now: Now, out: &mut Outbox) {
        let notices = self.alerts.notices();
        out.push(Request::Save(Write::Notices(notices.clone())));
        self.view.host.notices = notices;
        self.publish_own(now);
    }

    /// Sets the problems that this node has detected locally.
    pub fn problems_found(&mut self, problems: Vec<Problem>, now: Now) -> Outbox {
        let mut out = self.outbox();
        let problems = crate::alerts::reported(problems);
        if self.view.host.problems != problems {
            self.view.host.problems = problems;
            self.publish_own(now);
            self.settle(now, &mut out);
        }
        out
    }

    /// Called before a register replaces its previous version.
    pub(super) fn note_register(&mut self, register: &Arc<NodeRegister>, now: Now) {
        if !self.alerts.is_active() {
            return;
        }
        let new = &register.report;
        let known = self.view.cluster.register(register.node);
        let is_same = known.is_some_and(|known| {
            let old = &known.report;
            (&old.claims, &old.problems, &old.notices) == (&new.claims, &new.problems, &new.notices)
                && old.disk_faults == new.disk_faults
                && (&old.floating, &old.upgrade) == (&new.floating, &new.upgrade)
                && (
                    &old.closed_ports,
                    &old.failed_starts,
                    &old.unchecked_tags,
                    &old.runtimes,
                    old.disk_ok,
                ) == (
                    &new.closed_ports,
                    &new.failed_starts,
                    &new.unchecked_tags,
                    &new.runtimes,
                    new.disk_ok,
                )
        });
        if !is_same {
            self.alerts.changed(now.mono);
        }
    }
}
