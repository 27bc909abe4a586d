//! Tells a node of the backups that it has forgotten, and learns of those that this node has forgotten.

use dunlin_state::Now;
use dunlin_state::model::NodeRegister;

use super::Controller;

impl Controller {
    pub(super) fn remind(&mut self, now: Now) {
        let cluster = &self.view.cluster;
        let due = cluster.atlas().forgotten_backups(cluster.me());
        let own = cluster.register(cluster.me());
        if own.is_some_and(|own| own.report.forgotten_backups != due) {
            self.publish_own(now);
        }
    }

    pub(super) fn heed_reminders(&mut self, register: &NodeRegister, now: Now) {
        let view = &self.view;
        for forgotten in &register.report.forgotten_backups {
            let volume = &forgotten.volume;
            let may_know = view
                .desired
                .trust
                .may_run(register.node, volume.namespace());
            if forgotten.node == view.me() && may_know {
                let mark = forgotten.mark.clone();
                let volumes = self.replicas.volumes_mut();
                volumes.mark_saved(volume, mark, view, now.wall);
            }
        }
    }
}
