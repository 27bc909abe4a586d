//! Looks up the value of a constraint's key on a node.

use std::collections::BTreeMap;

use crate::{Constraint, Facts, NodeId};

impl Constraint {
    /// The value of a key on a node; `None` when it has none. Docker compares the names of facts without regard to case,
    /// but label keys exactly.
    pub fn value_on(
        key: &str,
        id: NodeId,
        name: &str,
        labels: &BTreeMap<String, String>,
        facts: &Facts,
    ) -> Option<String> {
        if let Some(label) = strip_prefix_ignoring_case(key, Self::LABEL_PREFIX) {
            return labels.get(label).cloned();
        }
        if let Some(device) = strip_prefix_ignoring_case(key, Self::DEVICE_PREFIX) {
            // A missing device has the value 0 instead of no value.
            let count = facts.devices.get(device).copied().unwrap_or(0);
            return Some(count.to_string());
        }

        match key.to_ascii_lowercase().as_str() {
            "node.id" => Some(id.to_string()),
            "node.hostname" => Some(name.to_owned()),
            "node.platform.os" => Some(facts.os.clone()),
            "node.platform.arch" => Some(facts.arch.clone()),
            "node.distribution" => Some(facts.distribution.clone()),
            "node.kernel" => Some(facts.kernel.clone()),
            "node.engine" => facts.engine.clone(),
            "node.cpus" => Some(facts.cpus.to_string()),
            "node.memory" => Some(facts.memory.to_string()),
            "node.disk" => Some(facts.disk.to_string()),
            _ => None,
        }
    }
}

fn strip_prefix_ignoring_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let head = text.get(..prefix.len())?;
    head.eq_ignore_ascii_case(prefix)
        .then(|| &text[prefix.len()..])
}
