//! Nodes, and the swarm that they form.

use std::collections::BTreeMap;

use dunlin_api::NodeState;
use dunlin_state::desired::Command;
use dunlin_state::model::{Availability, NodeId};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Member, check_version, find};
use crate::filters::Filters;
use crate::json::{Json, index_of, time};
use crate::{Outcome, invalid, schema};

const AVAILABILITIES: [(&str, Availability); 3] = [
    ("active", Availability::Active),
    ("pause", Availability::Cordoned),
    ("drain", Availability::Drained),
];

/// Architectures as the kernel names them, and as images do.
pub(crate) const ARCHITECTURES: [(&str, &str); 2] = [("x86_64", "amd64"), ("aarch64", "arm64")];

impl Cluster {
    pub fn node(&self, text: &str) -> Outcome<&Member> {
        let all = self
            .members
            .iter()
            .map(|(id, member)| (id.to_string(), member));
        Ok(find("node", text, all, |(id, member)| {
            [id, &member.register.report.name]
        })?
        .1)
    }

    fn managers(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.members
            .iter()
            .filter(|(id, _)| self.desired.is_manager(**id))
    }

    pub fn show_node(&self, member: &Member) -> Value {
        let (id, report) = (member.register.node, &member.register.report);
        let (facts, is_manager) = (&report.facts, self.desired.is_manager(id));
        let availability = self
            .desired
            .nodes
            .get(&id)
            .map(|intent| intent.availability)
            .unwrap_or_default();
        let spec = json!({
            "Labels": self.desired.labels_of(id, &report.labels),
            "Role": if is_manager { "manager" } else { "worker" },
            "Availability": AVAILABILITIES.iter().find(|(_, known)| *known == availability).map(|(word, _)| word),
        });
        let arch = ARCHITECTURES
            .iter()
            .find(|(_, arch)| *arch == facts.arch)
            .map_or(&*facts.arch, |(name, _)| name);
        let state = match member.state {
            NodeState::Alive => "ready",
            NodeState::Suspect => "unknown",
            NodeState::Down | NodeState::Left => "down",
        };
        let mut node = json!({
            "ID": id, "Version": {"Index": index_of(&spec.to_string())}, "Spec": spec,
            "CreatedAt": time(report.started_at), "UpdatedAt": time(report.started_at),
            "Description": {
                "Hostname": report.name, "Platform": {"Architecture": arch, "OS": facts.os}, "TLSInfo": {},
                "Resources": {"NanoCPUs": u64::from(facts.cpus) * 1_000_000_000, "MemoryBytes": facts.memory},
                "Engine": {"EngineVersion": facts.engine.as_deref().unwrap_or_default(), "Plugins": []},
            },
            "Status": {"State": state, "Addr": report.address.map(|address| address.ip())},
        });
        if is_manager {
            // There is no leader, but Portainer and Ansible look for one.
            let is_first = self
                .managers()
                .find(|(_, other)| other.is_up())
                .is_some_and(|(first, _)| *first == id);
            let reachability = if member.is_up() {
                "reachable"
            } else {
                "unreachable"
            };
            node["ManagerStatus"] =
                json!({"Leader": is_first, "Reachability": reachability, "Addr": report.address});
        }
        node
    }

    pub fn list_nodes(&self, filters: &Filters) -> Outcome<Value> {
        filters.allow(&["id", "name", "label", "node.label", "role", "membership"])?;
        let nodes = self.members.values().map(|member| self.show_node(member));
        let wanted = |node: &Value| {
            filters.begins("id", node["ID"].text())
                && filters.begins("name", node["Description"]["Hostname"].text())
                && filters.labels("label", &Value::Null)
                && filters.labels("node.label", &node["Spec"]["Labels"])
                && filters.is("role", node["Spec"]["Role"].text())
                && filters.is("membership", "accepted")
        };
        Ok(nodes.filter(wanted).collect())
    }

    pub fn update_node(&self, text: &str, version: &str, sent: &Value) -> Outcome<Vec<Command>> {
        let member = self.node(text)?;
        let (node, report) = (member.register.node, &member.register.report);
        let (shown, sent, name) = (
            self.show_node(member),
            schema::NODE.read(sent, "")?,
            &report.name,
        );
        check_version(version, shown["Version"]["Index"].number())?;
        if !sent["Role"].is_null() && sent["Role"] != shown["Spec"]["Role"] {
            let role = if sent["Role"] == "manager" {
                "admin"
            } else {
                "node"
            };
            return Err(invalid(format!(
                "Role: `dunlin node update {name} --role {role}` changes it"
            )));
        }
        if !sent["Name"].is_null() && sent["Name"] != *name {
            return Err(invalid("Name: a node has the name of `dunlin up --name`"));
        }
        let mut labels: BTreeMap<_, _> = sent["Labels"].pairs();
        if let Some(key) = report.labels.keys().find(|key| !labels.contains_key(*key)) {
            return Err(invalid(format!(
                "Labels: the daemon of {name} sets '{key}' itself; it can be changed here, but not removed"
            )));
        }
        labels.retain(|key, value| report.labels.get(key) != Some(value));
        let is_new =
            |word: &str| sent["Availability"] == word && shown["Spec"]["Availability"] != word;
        let availability = AVAILABILITIES.into_iter().filter(|(word, _)| is_new(word));
        let commands =
            availability.map(|(_, availability)| Command::SetAvailability { node, availability });
        Ok(commands
            .chain([Command::SetLabels { node, labels }])
            .collect())
    }

    pub fn swarm(&self) -> Value {
        let since = time(
            self.members
                .values()
                .map(|member| member.register.report.started_at)
                .min()
                .unwrap_or(0),
        );
        json!({
            "ID": self.id, "Version": {"Index": 1}, "CreatedAt": since, "UpdatedAt": since, "TLSInfo": {},
            "RootRotationInProgress": false, "JoinTokens": {"Worker": "use-dunlin-ticket", "Manager": "use-dunlin-ticket"},
            "Spec": {
                "Name": "default", "Labels": {}, "Orchestration": {}, "Raft": {}, "Dispatcher": {}, "CAConfig": {},
                "TaskDefaults": {}, "EncryptionConfig": {"AutoLockManagers": false},
            },
        })
    }

    /// The field `Swarm` of `/info`.
    pub fn membership(&self) -> Value {
        let managers = self
            .managers()
            .map(|(id, member)| json!({"NodeID": id, "Addr": member.register.report.address}));
        let managers: Vec<Value> = managers.collect();
        let address = self
            .members
            .get(&self.me)
            .and_then(|me| me.register.report.address);
        json!({
            "NodeID": self.me, "NodeAddr": address.map(|address| address.ip()), "LocalNodeState": "active",
            "ControlAvailable": self.desired.is_manager(self.me), "Error": "", "Nodes": self.members.len(),
            "Managers": managers.len(), "RemoteManagers": managers, "Cluster": self.swarm(),
        })
    }
}
