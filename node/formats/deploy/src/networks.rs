//! Gives a single service the settings of the networks that it joins.
//!
//! Each specification carries the settings of its networks, and `dunlin run` has no file that declares them. Without
//! them its container would get another subnet, and so another bridge.

use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::model::{NetworkOptions, RuntimeKind};

pub(crate) fn join(project: &mut Project, snapshot: &Snapshot) {
    for service in &mut project.services {
        let key = &service.key;
        for full in service.spec.attachments(key).into_keys() {
            let others = snapshot.services.iter().filter(|one| one.service != *key);
            let mut declared = others
                .filter_map(|one| one.spec.attachments(&one.service).remove(&full))
                .map(|options| options.shared());
            if let Some(options) = declared.find(|one| *one != NetworkOptions::default()) {
                let name = full.strip_prefix(&format!("{}/", key.namespace()));
                let container = service.spec.container.get_or_insert_default();
                (container.network_options).insert(name.unwrap_or(&full).to_owned(), options);
                for constraint in container.constraints() {
                    service.spec.require(constraint);
                }
                service.spec.runtime = RuntimeKind::Docker;
            }
        }
    }
}
