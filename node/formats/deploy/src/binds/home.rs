//! Finds the node that has the files of a service.
//!
//! A deploy never moves a service away from its files. The Compose file's constraint takes precedence, then the
//! constraint of an earlier deploy, then the location of the replicas. A new service gets the node that the caller is
//! connected to, which usually has the Compose file.
//!
//! The node is pinned by its id, even if the file gives its name, because a name can change and another host can take
//! it. Only a constraint that is deployed already stays as it is, because a changed specification would restart
//! the replicas.

use dunlin_api::{KnownService, Node, Snapshot};
use dunlin_state::model::{
    Availability, Constraint, ConstraintOp, NodeId, RuntimeKind, ServiceKey, ServiceSpec, Slot,
    SlotId,
};

use crate::Refusal;

/// The node that has a service's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Home {
    /// The constraint that pins the service, unless the specification already has it.
    pub(super) constraint: Option<Constraint>,
    /// The file's constraint, which `constraint` replaces.
    pub(super) written: Option<Constraint>,
    /// Whether no node has the name that the file gives.
    pub(super) renamed: bool,
    /// The matching node, if there is exactly one.
    pub(super) node: Option<NodeId>,
    /// The names of the matching nodes.
    pub(super) names: String,
    /// The node that has the files, if the file names another one now.
    pub(super) moved_from: Option<String>,
    /// Whether it is the node that the CLI is connected to.
    pub(super) here: bool,
    /// Whether this deploy chose the node, rather than an earlier one.
    pub(super) new: bool,
}

impl Home {
    /// Adds the constraint that pins the service to this node.
    pub(super) fn keep(&self, spec: &mut ServiceSpec) {
        spec.policy.keeps_node = naming(spec).is_some();
        let constraints = &mut spec.placement.constraints;
        constraints.retain(|constraint| Some(constraint) != self.written.as_ref());
        if let Some(constraint) = &self.constraint
            && !constraints.contains(constraint)
        {
            constraints.push(constraint.clone());
        }
    }
}

pub(super) struct Cluster<'s>(pub(super) &'s Snapshot);

impl Cluster<'_> {
    /// The node that already has the service's files, if any.
    pub(super) fn known(
        &self,
        spec: &ServiceSpec,
        before: Option<&KnownService>,
    ) -> Result<Option<Home>, Refusal> {
        let known = match before {
            Some(before) => match naming(&before.spec) {
                Some(said) => Some(said.clone()),
                None => self.of_replicas(&before.nodes),
            },
            None => None,
        };
        if let Some(said) = naming(spec) {
            return self.named(said, known.as_ref()).map(Some);
        }
        let (Some(before), Some(constraint)) = (before, known) else {
            return Ok(None);
        };
        let named = self.0.nodes.iter().filter(|node| holds(&constraint, node));
        let mut named = named.peekable();
        if named.peek().is_some() && !named.any(|node| meets(spec, node)) {
            let service = &before.service;
            let text = format!(
                "the constraints of {service} exclude {}, which has the files of its bind mounts; nothing was changed",
                names(self.meeting(&constraint).into_iter())
            );
            return Err(Refusal::new(text).hint(
                "move it first with `dunlin volume move`; or copy the files to the new node, and name it in the file: \
                 deploy: {placement: {constraints: [node.hostname == NODE]}}",
            ));
        }
        Ok(Some(self.at(constraint, false)))
    }

    /// The home that the file names. `known` is the constraint from an earlier deploy or from the replicas' location.
    fn named(&self, said: &Constraint, known: Option<&Constraint>) -> Result<Home, Refusal> {
        let meant = self.meeting(said);
        let before = known.map(|known| self.meeting(known)).unwrap_or_default();
        let stays: Vec<&Node> = meant
            .iter()
            .copied()
            .filter(|n| before.contains(n))
            .collect();
        let is_unchanged = known == Some(said) || said.key().eq_ignore_ascii_case(ID);
        let chosen = match (&stays[..], &meant[..]) {
            // Keep a stored constraint, and a name that no node has yet.
            _ if is_unchanged => return Ok(self.as_written(said, &meant, &before)),
            // The host has since been renamed.
            (_, []) if !before.is_empty() => before.clone(),
            (_, []) => return Ok(self.as_written(said, &meant, &before)),
            ([_, ..], _) => stays.clone(),
            ([], meant) => {
                self.check_names(said, meant)?;
                meant.to_vec()
            }
        };
        let home = self.at(naming_by_id(&chosen), false);
        Ok(Home {
            written: Some(said.clone()),
            renamed: meant.is_empty(),
            moved_from: moved(&chosen, &before),
            ..home
        })
    }

    fn meeting<'s>(&'s self, constraint: &Constraint) -> Vec<&'s Node> {
        let nodes = self.0.nodes.iter();
        nodes.filter(|node| holds(constraint, node)).collect()
    }

    fn as_written(&self, said: &Constraint, meant: &[&Node], before: &[&Node]) -> Home {
        Home {
            constraint: None,
            moved_from: moved(meant, before),
            ..self.at(said.clone(), false)
        }
    }

    /// Refuses a name that several hosts have: only one of them has the files.
    fn check_names(&self, said: &Constraint, meant: &[&Node]) -> Result<(), Refusal> {
        let same = |one: &&&Node| {
            let mut others = meant.iter().filter(|other| other.id != one.id);
            others.any(|other| other.name.eq_ignore_ascii_case(&one.name))
        };
        let Some(node) = meant.iter().find(same) else {
            return Ok(());
        };
        let ids = meant
            .iter()
            .filter(|other| other.name.eq_ignore_ascii_case(&node.name));
        let ids: Vec<String> = ids.map(|node| format!("node.id == {}", node.id)).collect();
        let text = format!(
            "several nodes are called {}, and only one has the files of its bind mounts ({said}); nothing was changed",
            node.name
        );
        Err(Refusal::new(text).hint(format!("name it by its id: {}", ids.join(" or "))))
    }

    /// Chooses a home for a service that has none: the node with the data of its named volumes; else `near` or the connected node
    /// if it can run the service; else the first node that can. `None` if no node can.
    pub(super) fn choose(
        &self,
        service: &ServiceKey,
        spec: &ServiceSpec,
        near: Option<&Node>,
    ) -> Option<Home> {
        if let Some(node) = self.with_data(service, spec) {
            return Some(self.at(naming_by_id(&[node]), true));
        }
        let fits = |node: &&Node| {
            meets(spec, node) && runs(spec, node) && node.availability == Availability::Active
        };
        let asked = near.into_iter().chain(self.this()).find(fits);
        let node = asked.or_else(|| self.0.nodes.iter().filter(fits).min_by_key(|n| &n.name))?;
        Some(self.at(naming_by_id(&[node]), true))
    }

    /// A node that has folders of this namespace.
    pub(super) fn with_folders(&self, namespace: &str) -> Option<&Node> {
        let own = self.0.volumes.iter().filter(|one| {
            one.volume.namespace() == namespace
                && one.volume.kind().is_host_volume()
                && !one.used_by.is_empty()
        });
        let copy = own.flat_map(|one| &one.copies).find(|copy| copy.counts)?;
        self.0.nodes.iter().find(|node| node.id == copy.node)
    }

    fn with_data(&self, service: &ServiceKey, spec: &ServiceSpec) -> Option<&Node> {
        let slot = SlotId {
            service: service.clone(),
            slot: Slot::Replica(0),
        };
        let mut own = spec.volumes.iter().filter_map(|mount| mount.pinning(&slot));
        own.find_map(|own| {
            let volume = self.0.volumes.iter().find(|volume| volume.volume == own)?;
            let copy = volume.copies.iter().find(|copy| copy.counts)?;
            self.0.nodes.iter().find(|node| node.id == copy.node)
        })
    }

    fn at(&self, constraint: Constraint, new: bool) -> Home {
        let nodes = self.0.nodes.iter().filter(|node| holds(&constraint, node));
        Home {
            here: self.this().is_some_and(|node| holds(&constraint, node)),
            node: match self.meeting(&constraint)[..] {
                [only] => Some(only.id),
                _ => None,
            },
            names: names(nodes),
            constraint: Some(constraint),
            written: None,
            renamed: false,
            moved_from: None,
            new,
        }
    }

    /// Whether the specification is pinned to a node that is still a member.
    pub(super) fn has_node_of(&self, spec: &ServiceSpec) -> bool {
        naming(spec).is_some_and(|said| !self.meeting(said).is_empty())
    }

    fn this(&self) -> Option<&Node> {
        self.0.nodes.iter().find(|node| node.this)
    }

    /// A constraint for the nodes that have replicas, for a service that was deployed before homes existed.
    fn of_replicas(&self, on: &[NodeId]) -> Option<Constraint> {
        let nodes = self.0.nodes.iter();
        let nodes: Vec<&Node> = nodes.filter(|node| on.contains(&node.id)).collect();
        (!nodes.is_empty()).then(|| naming_by_id(&nodes))
    }
}

/// A constraint that matches exactly these nodes, by id.
fn naming_by_id(nodes: &[&Node]) -> Constraint {
    let mut ids: Vec<String> = nodes.iter().map(|node| node.id.to_string()).collect();
    ids.sort();
    let op = match ids.len() {
        1 => ConstraintOp::Equal,
        _ => ConstraintOp::In,
    };
    Constraint::new(ID, op, ids.join(", "))
}

/// The names of the nodes that had the files, if none of them is among the nodes named now.
fn moved(meant: &[&Node], before: &[&Node]) -> Option<String> {
    let stays = before.iter().any(|node| meant.contains(node));
    (!before.is_empty() && !meant.is_empty() && !stays).then(|| names(before.iter().copied()))
}

fn names<'n>(nodes: impl Iterator<Item = &'n Node>) -> String {
    let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    names.join(", ")
}

const HOSTNAME: &str = "node.hostname";
const ID: &str = "node.id";

/// The specification's constraint that selects specific nodes, if any.
pub(crate) fn naming(spec: &ServiceSpec) -> Option<&Constraint> {
    let mut constraints = spec.placement.constraints.iter();
    constraints.find(|constraint| constraint.names_nodes())
}

fn meets(spec: &ServiceSpec, node: &Node) -> bool {
    let mut needs = spec.placement.needs();
    needs.all(|constraint| holds(constraint, node))
}

/// Whether the node has a runtime for the service.
fn runs(spec: &ServiceSpec, node: &Node) -> bool {
    let has = |name: &str| node.runtimes.iter().any(|runtime| runtime == name);
    match spec.runtime {
        RuntimeKind::Process => has("process"),
        RuntimeKind::Docker => has("docker"),
        RuntimeKind::Auto => has("docker") || spec.image.is_empty() || !spec.command.is_empty(),
    }
}

pub(crate) fn holds(constraint: &Constraint, node: &Node) -> bool {
    constraint.holds(fact(constraint.key(), node).as_deref())
}

/// The value of a constraint's key on a node. Mirrors `node/core/src/placement/facts.rs`.
fn fact(key: &str, node: &Node) -> Option<String> {
    let lower = key.to_ascii_lowercase();
    if lower.starts_with(Constraint::LABEL_PREFIX) {
        return node
            .labels
            .get(&key[Constraint::LABEL_PREFIX.len()..])
            .cloned();
    }
    let facts = &node.facts;
    if let Some(device) = lower.strip_prefix(Constraint::DEVICE_PREFIX) {
        return Some(facts.devices.get(device).copied().unwrap_or(0).to_string());
    }
    match lower.as_str() {
        ID => Some(node.id.to_string()),
        HOSTNAME => Some(node.name.clone()),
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
