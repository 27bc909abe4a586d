//! Swarm's templates in variables and host names.

use super::{NodeId, Slot, SlotId};

/// The replica that templates refer to.
#[derive(Debug, Clone, Copy)]
pub struct Task<'a> {
    pub slot: &'a SlotId,
    pub epoch: u64,
    pub node: NodeId,
    pub node_name: &'a str,
}

impl Task<'_> {
    /// Expands Swarm's task templates, such as `{{.Task.Slot}}`. All other text is left unchanged, because programs have
    /// their own templates.
    pub fn fill_in(&self, text: &str) -> String {
        let mut filled = String::new();
        let mut rest = text;
        while let Some(start) = rest.find("{{") {
            let (before, template) = rest.split_at(start);
            filled.push_str(before);
            let end = template.find("}}").map(|at| at + 2);
            let value = end.and_then(|end| self.value(&template[2..end - 2]));
            // An unknown template may contain a known one further on.
            let taken = if value.is_some() { end.unwrap_or(2) } else { 2 };
            filled.push_str(value.as_deref().unwrap_or("{{"));
            rest = &template[taken..];
        }
        filled + rest
    }

    /// The value of a template's inner expression. `None` if Swarm does not know it either.
    fn value(&self, name: &str) -> Option<String> {
        let service = &self.slot.service;
        // Swarm counts from one, and does not count the tasks of global services.
        let slot = match self.slot.slot {
            Slot::Replica(index) => u64::from(index) + 1,
            Slot::Node(_) => 0,
        };
        let task = || match self.slot.slot {
            Slot::Replica(_) => format!("{}.{slot}.{}", service.name(), self.epoch),
            Slot::Node(node) => format!("{}.{}.{}", service.name(), node, self.epoch),
        };
        Some(match name.trim() {
            ".Service.ID" => format!("{}.{}", service.namespace(), service.name()),
            ".Service.Name" => service.name().to_owned(),
            ".Node.ID" => self.node.to_string(),
            ".Node.Hostname" => self.node_name.to_owned(),
            ".Node.Platform.OS" => "linux".to_owned(),
            ".Node.Platform.Architecture" => std::env::consts::ARCH.to_owned(),
            ".Task.ID" | ".Task.Name" => task(),
            ".Task.Slot" => slot.to_string(),
            // Not of Swarm: the members of a gang count from zero.
            ".Task.Rank" => slot.saturating_sub(1).to_string(),
            // Not of Swarm: it tells apart all replicas that a service has ever had.
            ".Task.Suffix" => blake3::hash(format!("{} {}", task(), self.node).as_bytes()).to_hex()
                [..8]
                .to_owned(),
            _ => return None,
        })
    }
}
