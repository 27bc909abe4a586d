//! Swarm's templates in variables and host names.

use super::{NodeId, Slot, SlotId};
use crate::{ServiceKey, ServiceSpec};
use std::collections::BTreeMap;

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
        expand(text, |name| self.value(name))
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
            // Not of Swarm: an instance needs it for the full names of its site's services.
            ".Service.Namespace" => service.namespace().to_owned(),
            // Go's way to write the braces themselves.
            r#""{{""# => "{{".to_owned(),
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

/// Replaces the templates for which `value` knows the inner expression.
fn expand(text: &str, mut value: impl FnMut(&str) -> Option<String>) -> String {
    let mut filled = String::new();
    let mut rest = text;
    while let Some(start) = rest.find("{{") {
        let (before, template) = rest.split_at(start);
        filled.push_str(before);
        let end = template.find("}}").map(|at| at + 2);
        let value = end.and_then(|end| value(template[2..end - 2].trim()));
        // An unknown template may contain a known one further on.
        let taken = if value.is_some() { end.unwrap_or(2) } else { 2 };
        filled.push_str(value.as_deref().unwrap_or("{{"));
        rest = &template[taken..];
    }
    filled + rest
}

fn expressions(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    expand(text, |name| {
        all.extend((!name.contains("{{")).then(|| name.to_owned()));
        None
    });
    all
}

/// The key in `.Node.Labels.KEY` or `index .Node.Labels "KEY"`.
fn label_in(expression: &str) -> Option<&str> {
    let indexed = || {
        expression
            .strip_prefix("index .Node.Labels \"")?
            .strip_suffix('"')
    };
    expression
        .strip_prefix(".Node.Labels.")
        .or_else(indexed)
        .filter(|key| !key.is_empty() && !key.contains([' ', '|']))
}

impl ServiceSpec {
    fn expressions_in_variables(&self) -> impl Iterator<Item = String> {
        let values = self
            .containers()
            .filter(|spec| !spec.is_of_kubernetes())
            .flat_map(|spec| spec.environment.values());
        values
            .filter(|value| value.contains("{{"))
            .flat_map(|value| expressions(value))
    }

    /// The labels that its variables take from the node.
    pub fn needed_labels(&self) -> impl Iterator<Item = String> {
        self.expressions_in_variables()
            .filter_map(|expression| label_in(&expression).map(str::to_owned))
    }

    pub fn fill_in_labels(&mut self, labels: &BTreeMap<String, String>) {
        for value in self.environment.values_mut() {
            // The task's templates are expanded afterwards, and a label is only text.
            *value = expand(value, |name| {
                Some(labels.get(label_in(name)?)?.replace("{{", r#"{{"{{"}}"#))
            });
        }
        for companion in self.pod.iter_mut().flat_map(|pod| &mut pod.companions) {
            companion.spec.fill_in_labels(labels);
        }
    }

    /// The expressions that look like Dunlin's, but have no value. Any other is left to the program.
    pub fn unknown_templates(&self, service: &ServiceKey) -> Vec<String> {
        let slot = &SlotId {
            service: service.clone(),
            slot: Slot::Replica(0),
        };
        let task = Task {
            slot,
            epoch: 0,
            node: NodeId::from_bytes([0; 32]),
            node_name: "",
        };
        let is_ours = |name: &str| {
            [".node.", ".task.", ".service."]
                .iter()
                .any(|start| name.to_ascii_lowercase().starts_with(start))
                || name == ".Site"
        };
        let all = self
            .expressions_in_variables()
            .filter(|name| label_in(name).is_none())
            .chain(self.hostname.iter().flat_map(|name| expressions(name)));
        all.filter(|name| is_ours(name) && task.value(name).is_none())
            .collect()
    }
}
