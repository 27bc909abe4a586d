//! Saves the records of a cluster that belong to no project, and brings them into a new one.
//!
//! Every setting is saved, and returns unless [`fate`] says otherwise. The patterns here have no wildcards, so a new kind
//! of record does not compile until it is saved or excluded.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dunlin_state::desired::{
    Command, Desired, Grant, GrantKind, Leftovers, NodeIntent, Setting, TrustCommand, TrustRecords,
};
use dunlin_state::model::{BACKUP_TARGETS, DEFAULT_POOL, ItemKey, NodeId, Window};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Records {
    /// As JSON, so that a kind of a later release does not make the others unreadable.
    settings: Vec<serde_json::Value>,
    grants: BTreeMap<String, Grant>,
    /// By name.
    nodes: BTreeMap<String, Host>,
    /// The secrets that removed nodes and people know, by their marks. A recovery seals them anew, which changes those.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    exposed: BTreeMap<String, ItemKey>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Host {
    labels: BTreeMap<String, String>,
    windows: Vec<Window>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pool: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Restoration {
    pub commands: Vec<Command>,
    /// They are added like new ones, since the lost cluster may still hold them.
    pub addresses: Vec<IpAddr>,
    /// What the commands bring back, in words.
    pub restored: BTreeSet<String>,
    /// What does not come back, with advice.
    pub left_out: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Returns(String),
    ReturnsAfterSecrets,
    Address(IpAddr),
    LeftOut(String),
    /// It is over, or the exported state has it.
    Needless,
}

fn fate(setting: &Setting) -> Fate {
    match setting {
        Setting::Right(name, ..) => Fate::Returns(format!("the rights of namespace {name}")),
        Setting::Role(name, Some(_)) => Fate::Returns(format!("the role {name}")),
        Setting::Backups(Some(_), _) => Fate::Returns("the schedule of backups".to_owned()),
        Setting::RegistryHelper(registry, _) => {
            Fate::Returns(format!("the credential helper of {registry}"))
        }
        Setting::Catalogue(_) => Fate::Returns("the catalogue".to_owned()),
        Setting::Address(address, Some(_)) => Fate::Address(*address),
        Setting::Issuer(_, Some(_)) => Fate::LeftOut(
            "the identities of services get new authorities; give outside programs the new trust bundle".to_owned(),
        ),
        // The new hosts may be in a network that has the same subnet and is not private.
        Setting::PrivateNetwork(subnet, true) => Fate::LeftOut(format!(
            "{subnet} was a private network; run `dunlin private-network add {subnet}` if it still is one"
        )),
        Setting::Tight { .. } => Fate::Returns("the tightening".to_owned()),
        Setting::Leftovers(_, Some(_)) => Fate::ReturnsAfterSecrets,
        // `Namespace` is derived from `Right`. The recovery of a plugin's service says that it is disabled. Pools
        // return by the names of hosts.
        Setting::Namespace(..)
        | Setting::Pool(..)
        | Setting::Binding(..)
        | Setting::Leftovers(_, None)
        | Setting::Plugin(..)
        | Setting::Queue(..)
        | Setting::PluginOptions(..)
        | Setting::Images(_)
        | Setting::AdmitUntil(_)
        | Setting::Electorate(_)
        | Setting::Upgrade(_)
        | Setting::Delivery(..)
        | Setting::Issuer(_, None)
        | Setting::Role(_, None)
        | Setting::PrivateNetwork(_, false)
        | Setting::Backups(None, _)
        | Setting::Address(_, None) => Fate::Needless,
    }
}

impl Records {
    pub fn of(desired: &Desired, name_of: impl Fn(NodeId) -> String, now: u64) -> Self {
        // The exported state has services, items, quotas and rebalancing, and `HeldSites` what counts of instances.
        // Virtual addresses are given anew.
        let Desired {
            services: _,
            items,
            quotas: _,
            rebalancing: _,
            vips: _,
            instances: _,
            fleet: _,
            nodes,
            trust,
        } = desired;
        // Members, their tickets and their keys end with the cluster's root key.
        let TrustRecords {
            revoked: _,
            invites: _,
            uses: _,
            hosts: _,
            joined: _,
            joined_at: _,
            keyrings: _,
            roles: _,
            orders: _,
            grants,
            settings,
        } = &**trust;
        let members = BTreeSet::from_iter(nodes.keys().copied().chain(trust.nodes()));
        let hosts = members
            .into_iter()
            .filter(|node| !trust.revoked.keys().any(|key| key.0 == *node.as_bytes()))
            .map(|node| {
                let NodeIntent {
                    labels,
                    windows,
                    availability: _,
                    maintenance: _,
                    next_maintenance: _,
                } = nodes.get(&node).cloned().unwrap_or_default();
                let pool = settings
                    .pool(node)
                    .filter(|pool| *pool != DEFAULT_POOL)
                    .map(str::to_owned);
                (
                    name_of(node),
                    Host {
                        labels,
                        windows,
                        pool,
                    },
                )
            });
        // Accounts of a provider log in again by themselves.
        let grants = grants
            .lasting(now)
            .filter(|(_, grant)| grant.account.is_none());
        let known = BTreeSet::from_iter(settings.leftovers().flat_map(|(_, left)| &left.secrets));
        let marks = items
            .secrets
            .iter()
            .map(|(key, item)| (Leftovers::mark(key, item), key.clone()));
        Self {
            // A target is added anew, and its mark shows whether it still has the same repository.
            exposed: marks
                .filter(|(mark, key)| known.contains(mark) && key.namespace() != BACKUP_TARGETS)
                .collect(),
            settings: settings
                .all()
                .map(|setting| serde_json::json!(setting))
                .collect(),
            grants: grants.map(|(id, grant)| (id.to_string(), grant)).collect(),
            nodes: hosts.filter(|(_, host)| *host != Host::default()).collect(),
        }
    }

    /// Restores the saved records that the cluster lacks. Skips records that it already has or has deleted.
    pub fn restore(
        &self,
        desired: &Desired,
        nodes: &BTreeMap<String, NodeId>,
        now: u64,
    ) -> Restoration {
        let mut plan = Restoration::default();
        self.restore_pools(desired, nodes, &mut plan);
        for value in &self.settings {
            let Ok(mut setting) = Setting::deserialize(value) else {
                plan.left_out.insert(format!(
                    "a later release has saved the setting {:.80}",
                    value.to_string()
                ));
                continue;
            };
            match &mut setting {
                Setting::Backups(_, since) => *since = now,
                Setting::Tight { since, narrowed } => (*since, *narrowed) = (now, now),
                _ => {}
            }
            match fate(&setting) {
                _ if desired.trust.settings.has(&setting) => {}
                Fate::Returns(name) => plan.add(name, Command::Trust(TrustCommand::Set(setting))),
                Fate::Address(address) => plan.addresses.push(address),
                Fate::LeftOut(text) => drop(plan.left_out.insert(text)),
                Fate::ReturnsAfterSecrets | Fate::Needless => {}
            }
        }
        self.restore_grants(desired, now, &mut plan);
        for (
            name,
            Host {
                labels,
                windows,
                pool,
            },
        ) in self.nodes.clone()
        {
            let Some(&node) = nodes.get(&name) else {
                if !labels.is_empty() || !windows.is_empty() {
                    plan.left_out.insert(format!("the labels {labels:?} and maintenance windows of {name} return if you recover again once a host has that name"));
                }
                plan.left_out.extend(pool.map(|pool| format!("the namespaces of the pool '{pool}' run only on its hosts: join those with `dunlin ticket --pool {pool}`, or run `dunlin pool add {pool} NODE`")));
                continue;
            };
            let known = desired.nodes.get(&node).cloned().unwrap_or_default();
            if known.labels.is_empty() && !labels.is_empty() {
                plan.add(
                    format!("the labels of {name}"),
                    Command::SetLabels { node, labels },
                );
            }
            if known.windows.is_empty() && !windows.is_empty() {
                plan.add(
                    format!("the maintenance windows of {name}"),
                    Command::SetWindows { node, windows },
                );
            }
        }
        plan
    }

    /// Restores the open risks of removed nodes and people, once the secrets are back.
    pub fn restore_leftovers(&self, desired: &Desired) -> Vec<Command> {
        let saved = self
            .settings
            .iter()
            .filter_map(|value| Setting::deserialize(value).ok());
        let lacking = saved.filter(|setting| !desired.trust.settings.has(setting));
        let restored = lacking.filter_map(|setting| {
            let Setting::Leftovers(id, Some(mut left)) = setting else {
                return None;
            };
            let exposed = left
                .secrets
                .iter()
                .filter_map(|mark| self.exposed.get(mark));
            let marks = Vec::from_iter(
                exposed
                    .filter_map(|key| Some(Leftovers::mark(key, desired.items.secrets.get(key)?))),
            );
            left.secrets.extend(marks);
            Some(Command::Trust(TrustCommand::Set(Setting::Leftovers(
                id,
                Some(left),
            ))))
        });
        restored.collect()
    }

    fn is_tight(&self) -> bool {
        self.settings
            .iter()
            .any(|value| value.get("tight").is_some())
    }

    /// In a tightened cluster, the record of its pool makes a node a member. So these come first.
    fn restore_pools(
        &self,
        desired: &Desired,
        nodes: &BTreeMap<String, NodeId>,
        plan: &mut Restoration,
    ) {
        if !self.is_tight() || desired.trust.settings.is_tight() {
            return;
        }
        let mut pools = BTreeMap::from_iter(desired.trust.nodes().map(|node| (node, DEFAULT_POOL)));
        for (name, node) in nodes {
            let saved = self.nodes.get(name).and_then(|host| host.pool.as_deref());
            pools.insert(*node, saved.unwrap_or(DEFAULT_POOL));
        }
        for (node, pool) in pools {
            let setting = Setting::Pool(node, pool.to_owned());
            plan.add(
                format!("the pool '{pool}'"),
                Command::Trust(TrustCommand::Set(setting)),
            );
        }
    }

    /// Keeps what the cluster has closed since this state: removed users, tokens and logins, changed roles, the tightening
    /// and the pools. Returns the users and tokens that stay away.
    pub fn keep_closed(&mut self, newest: &Self) -> BTreeSet<String> {
        let ended = self.grants.iter().filter(|(id, grant)| {
            !newest.grants.contains_key(*id)
                && matches!(grant.kind, GrantKind::User | GrantKind::Token)
        });
        let names = ended
            .map(|(_, grant)| format!("the {} {}", grant.kind.as_str(), grant.name))
            .collect();
        let kept = newest
            .grants
            .iter()
            .filter(|(id, _)| self.grants.contains_key(*id));
        self.grants = kept
            .map(|(id, grant)| (id.clone(), grant.clone()))
            .collect();
        let is_of_pools = |value: &serde_json::Value| {
            value.get("tight").is_some() || value["right"][1] == "pools"
        };
        self.settings.retain(|value| !is_of_pools(value));
        self.settings.extend(
            newest
                .settings
                .iter()
                .filter(|value| is_of_pools(value))
                .cloned(),
        );
        for (name, host) in newest.nodes.iter().filter(|(_, host)| host.pool.is_some()) {
            self.nodes
                .entry(name.clone())
                .or_default()
                .pool
                .clone_from(&host.pool);
        }
        names
    }

    fn restore_grants(&self, desired: &Desired, now: u64, plan: &mut Restoration) {
        let known = &desired.trust.grants;
        let taken = BTreeMap::from_iter(
            known
                .lasting(now)
                .map(|(id, grant)| ((grant.kind.as_str(), grant.name), id.to_string())),
        );
        let is_taken = |id: &String| {
            self.grants
                .get(id)
                .and_then(|grant| taken.get(&(grant.kind.as_str(), grant.name.clone())))
                .is_some_and(|other| other != id)
        };
        for (id, grant) in &self.grants {
            if id.parse().map_or(true, |id| known.knows(&id))
                || grant.expires_at.is_some_and(|end| end <= now)
            {
                continue;
            }
            let (kind, name) = (grant.kind.as_str(), &grant.name);
            let restored = match grant.kind {
                GrantKind::User | GrantKind::Token if is_taken(id) => {
                    Err(format!("this cluster keeps its own {kind} {name}"))
                }
                GrantKind::User | GrantKind::Token => Ok(format!(
                    "the {kind} {name} ({})",
                    grant.role.as_deref().unwrap_or_default()
                )),
                GrantKind::Device | GrantKind::Browser
                    if grant.user.as_ref().is_some_and(is_taken) =>
                {
                    continue;
                }
                GrantKind::Device | GrantKind::Browser => {
                    Ok("the logins of browsers and contexts".to_owned())
                }
                GrantKind::Certificate | GrantKind::Ticket(_) | GrantKind::Role => continue,
            };
            match restored {
                Ok(text) => plan.add(
                    text,
                    Command::Trust(TrustCommand::Grant {
                        id: id.clone(),
                        grant: Box::new(grant.clone()),
                    }),
                ),
                Err(text) => drop(plan.left_out.insert(text)),
            }
        }
        if !self.grants.is_empty() {
            plan.left_out.insert("tickets and certificates of the lost cluster have ended; its tokens and contexts work at the panel's name, but not at tcp://".to_owned());
        }
    }
}

impl Restoration {
    fn add(&mut self, name: String, command: Command) {
        self.restored.insert(name);
        self.commands.push(command);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    #[test]
    fn every_kind_of_setting_returns_or_is_named_or_is_excluded_here() {
        let node = NodeId::from_bytes([1; 32]);
        let returning = [
            json!({"catalogue": "https://example.org/templates"}),
            json!({"right": ["shop", "host_access", true]}),
            json!({"role": ["oncall", ["logs"]]}),
            json!({"backups": [{}, 0]}),
            json!({"registry_helper": ["registry.test", "gcr"]}),
            json!({"address": ["192.0.2.50", {"beside": node}]}),
            json!({"tight": {"since": 1, "narrowed": 0}}),
            json!({"right": ["shop", "pools", ["vans"]]}),
        ];
        let named = [
            json!({"pool": [node, "vans"]}),
            json!({"private_network": ["10.0.0.0/24", true]}),
            json!({"issuer": [node, {"certificate": "", "since": 0}]}),
        ];
        let excluded = [
            "binding",
            "leftovers",
            "admit_until",
            "delivery",
            "electorate",
            "upgrade",
            "namespace",
            "plugin",
            "queue",
            "plugin_options",
            "images",
        ];
        let all = [&returning[..], &named].concat();
        let error = Setting::deserialize(json!("?")).unwrap_err().to_string();
        let kinds = Vec::from_iter(error.split('`').skip(3).step_by(2));
        assert!(kinds.len() > excluded.len(), "{error}");
        for kind in kinds {
            assert!(
                excluded.contains(&kind) || all.iter().any(|one| one.get(kind).is_some()),
                "{kind}"
            );
        }

        let mut lost = Desired::default();
        Arc::make_mut(&mut lost.trust).settings = all
            .iter()
            .map(|one| Setting::deserialize(one).unwrap())
            .collect();
        let mut saved = Records::of(&lost, |node| node.to_string(), 0);
        assert_eq!(
            saved.restore(&lost, &[(node.to_string(), node)].into(), 0),
            Restoration::default()
        );
        saved.settings.push(json!({"of_a_later_release": 1}));
        let plan = saved.restore(&Desired::default(), &BTreeMap::new(), 0);
        assert_eq!(
            (
                plan.commands.len() + plan.addresses.len(),
                plan.left_out.len()
            ),
            (returning.len(), named.len() + 1)
        );
    }

    #[test]
    fn an_older_state_revives_no_user_and_keeps_the_later_pools() {
        let user = |name: &str, role: &str| {
            let role = Some(role.to_owned());
            (
                name.to_owned(),
                Grant {
                    role,
                    ..Grant::new(GrantKind::User, name)
                },
            )
        };
        let mut older = Records {
            grants: [user("ann", "admin"), user("ben", "admin")].into(),
            ..Records::default()
        };
        let newest = Records {
            grants: [user("ben", "viewer"), user("eve", "admin")].into(),
            settings: vec![
                json!({"tight": {"since": 1, "narrowed": 1}}),
                json!({"catalogue": ""}),
            ],
            ..Records::default()
        };
        assert_eq!(
            older.keep_closed(&newest),
            ["the user ann".to_owned()].into()
        );
        assert_eq!(older.grants, [user("ben", "viewer")].into());
        assert_eq!(older.settings, newest.settings[..1]);
    }
}
