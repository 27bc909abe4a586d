//! One node's view of the cluster, as one caller may see it, and Swarm's names for what is in it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_api::{ErrorBody, ErrorCode, NodeState};
use dunlin_compose::stack;
use dunlin_state::desired::{Desired, Service, ServiceVersion};
use dunlin_state::model::names_namespace;
use dunlin_state::model::route::RouteTable;
use dunlin_state::model::{Dialect, DockerRecord};
use dunlin_state::model::{NodeId, NodeRegister, ServiceKey};
use serde_json::Value;

use crate::json::{Json, id_of};
use crate::{Outcome, invalid};

pub(crate) const STACK: &str = DockerRecord::STACK;
pub(crate) const DEFAULT: &str = ServiceKey::DEFAULT_NAMESPACE;

#[derive(Clone)]
pub struct Cluster {
    pub id: String,
    pub me: NodeId,
    /// Milliseconds since the Unix epoch.
    pub now: u64,
    pub desired: Arc<Desired>,
    pub routes: Arc<RouteTable>,
    pub members: BTreeMap<NodeId, Member>,
    pub versions: BTreeMap<ServiceKey, ServiceVersion>,
    /// Only for the services that [`Self::unplaced`] has named, since each takes a look at every node.
    pub outlooks: BTreeMap<ServiceKey, Outlook>,
    /// The namespaces of a caller who may not see all.
    pub confined: Option<BTreeSet<String>>,
    /// Whether the caller may see the values of variables.
    pub writes: bool,
}

#[derive(Clone)]
pub struct Member {
    pub register: Arc<NodeRegister>,
    pub state: NodeState,
}

impl Member {
    pub fn is_up(&self) -> bool {
        matches!(self.state, NodeState::Alive | NodeState::Suspect)
    }
}

#[derive(Clone, Default)]
pub struct Outlook {
    pub wanted: u32,
    /// Why replicas are missing.
    pub cause: Option<String>,
    /// The nodes that could run another replica.
    pub fitting: Vec<NodeId>,
}

/// A service with Swarm's names.
#[derive(Clone)]
pub struct Listed {
    pub key: ServiceKey,
    pub service: Service,
    pub id: String,
    pub name: String,
}

impl Listed {
    pub(crate) fn new(key: &ServiceKey, service: Service) -> Self {
        let mut listed = Self {
            key: key.clone(),
            service,
            id: String::new(),
            name: String::new(),
        };
        (listed.id, listed.name) = match listed.service.spec.policy.docker.as_deref() {
            Some(record) if !record.id.is_empty() => (record.id.clone(), record.name.clone()),
            _ => {
                let stack = listed
                    .stack()
                    .filter(|stack| ServiceKey::namespace_of(stack) == key.namespace());
                (
                    id_of(key.as_str()),
                    prefixed(stack.unwrap_or(key.namespace()), key.name()),
                )
            }
        };
        listed
    }

    pub(crate) fn stack(&self) -> Option<&str> {
        let project = self
            .service
            .spec
            .policy
            .project
            .as_deref()
            .filter(|name| !name.is_empty());
        project.or(Some(self.key.namespace())
            .filter(|name| *name != DEFAULT && !self.service.spec.is_of_swarm()))
    }
}

impl Cluster {
    pub(crate) fn sees(&self, namespace: &str) -> bool {
        self.confined
            .as_ref()
            .is_none_or(|own| names_namespace(own, namespace))
    }

    pub fn services(&self) -> impl Iterator<Item = Listed> {
        self.all_services()
            .filter(|listed| self.sees(listed.key.namespace()) && !listed.service.is_template())
    }

    pub(crate) fn all_services(&self) -> impl Iterator<Item = Listed> {
        let own = self
            .desired
            .services
            .iter()
            .filter(|(_, service)| service.jobs.run.is_none());
        own.map(|(key, service)| Listed::new(key, service.clone()))
    }

    pub fn service(&self, text: &str) -> Outcome<Listed> {
        find("service", text, self.services(), |listed| {
            [&listed.id, &listed.name]
        })
    }

    pub(crate) fn version(&self, key: &ServiceKey) -> ServiceVersion {
        self.versions.get(key).copied().unwrap_or_default()
    }

    pub fn node_name(&self, node: NodeId) -> String {
        self.members.get(&node).map_or_else(
            || node.short(),
            |member| member.register.report.name.clone(),
        )
    }

    /// Whether the stack of this name is a project that a Compose file has created.
    pub(crate) fn is_compose(&self, stack: &str) -> bool {
        let namespace = ServiceKey::namespace_of(stack);
        let own = self.desired.services.iter().filter(|(key, known)| {
            key.namespace() == namespace && known.spec.policy.project.as_deref() == Some(stack)
        });
        !stack.is_empty()
            && Dialect::of(own.map(|(_, known)| &*known.spec)) == Some(Dialect::Compose)
    }

    /// The namespace of a new object, and its name without its stack's.
    pub(crate) fn place<'a>(&self, spec: &'a Value) -> (String, &'a str) {
        let (name, stack) = (spec["Name"].text(), spec["Labels"][STACK].text());
        if stack.is_empty() {
            let only = self
                .confined
                .iter()
                .filter(|own| own.len() == 1)
                .flatten()
                .next();
            return (only.map_or(DEFAULT, String::as_str).to_owned(), name);
        }
        (
            ServiceKey::namespace_of(stack),
            stack::unprefixed(stack, name),
        )
    }
}

pub(crate) fn prefixed(namespace: &str, name: &str) -> String {
    match namespace {
        DEFAULT => name.to_owned(),
        _ => stack::prefixed(namespace, name),
    }
}

/// Finds an object by its id, its name, or the beginning of its id.
pub(crate) fn find<T>(
    kind: &str,
    text: &str,
    all: impl IntoIterator<Item = T>,
    names: fn(&T) -> [&str; 2],
) -> Outcome<T> {
    let mut found: [Vec<T>; 3] = Default::default();
    for one in all.into_iter().filter(|_| !text.is_empty()) {
        let [id, name] = names(&one);
        if let Some(rank) = [id == text, name == text, id.starts_with(text)]
            .iter()
            .position(|is| *is)
        {
            found[rank].push(one);
        }
    }
    match found.into_iter().find(|found| !found.is_empty()) {
        Some(mut found) if found.len() == 1 => Ok(found.remove(0)),
        Some(found) => Err(invalid(format!(
            "{kind} {text} is ambiguous ({} matches found)",
            found.len()
        ))),
        None => Err(ErrorBody::new(
            ErrorCode::NoSuchItem,
            format!("{kind} {text} not found"),
        )),
    }
}

/// An object stays in its namespace, so it must not pass for a part of another stack.
pub(crate) fn check_stack(before: &Value, sent: &Value) -> Outcome<()> {
    match ["", before["Labels"][STACK].text()].contains(&sent["Labels"][STACK].text()) {
        true => Ok(()),
        false => Err(invalid(format!(
            "Labels.{STACK}: an object cannot move to another stack; remove it and create it anew"
        ))),
    }
}

/// Clients recognise the text, read the object again and retry.
pub(crate) fn check_version(sent: &str, present: u64) -> Outcome<()> {
    match sent.parse::<u64>() {
        Ok(sent) if sent == present => Ok(()),
        Ok(_) => Err(ErrorBody::new(
            ErrorCode::Internal,
            "update out of sequence",
        )),
        Err(_) => Err(invalid(format!("invalid version '{sent}'"))),
    }
}
