//! Overlay networks.
//!
//! In Dunlin a network exists while a service names it. Swarm's exist before their members, so each has a record: a
//! config in its stack's namespace, to which that namespace's rights apply.

use std::collections::BTreeMap;

use dunlin_api::ItemRequest;
use dunlin_state::desired::Command;
use dunlin_state::model::{ItemKey, ItemKind, Network, NetworkOptions, ServiceKey};
use serde_json::{Value, json};

use crate::cluster::{Cluster, DEFAULT, STACK, find, prefixed};
use crate::filters::Filters;
use crate::json::{Json, complete, id_of, time};
use crate::{Outcome, conflict, invalid, schema};

pub(crate) const RECORD: &str = dunlin_state::model::DockerRecord::NETWORK;
const MTU: &str = "com.docker.network.driver.mtu";

/// Networks by their full names in Dunlin.
pub type Overlays = BTreeMap<String, Overlay>;

#[derive(Clone, Default)]
pub struct Overlay {
    pub id: String,
    pub name: String,
    /// `*/NAME` or `NAMESPACE/NAME`; without a slash for `host` and `ingress`.
    pub full: String,
    pub record: Option<ItemKey>,
    pub options: NetworkOptions,
    pub(crate) created: u64,
    pub(crate) spec: Value,
    pub(crate) users: Vec<ServiceKey>,
}

impl Overlay {
    pub(crate) fn implied(full: &str) -> Self {
        let (name, spec) = match full.split_once('/') {
            Some(("*", name)) => (name.to_owned(), json!({"Attachable": true})),
            Some((DEFAULT, name)) => (format!("{DEFAULT}_{name}"), json!({"Attachable": true})),
            Some((stack, name)) => (
                prefixed(stack, name),
                json!({"Attachable": true, "Labels": {STACK: stack}}),
            ),
            None if full == "host" => (full.to_owned(), json!({"Driver": "host"})),
            None => (full.to_owned(), json!({"Ingress": true})),
        };
        Self {
            id: format!("0{}", &id_of(full)[1..]),
            name,
            full: full.to_owned(),
            spec,
            ..Self::default()
        }
    }

    /// Whether this is the id of a network without a record. Other ids have no zero.
    pub fn is_implied(id: &str) -> bool {
        id.len() == 25 && id.starts_with('0') && !id.bytes().all(|digit| digit.is_ascii_hexdigit())
    }

    /// Shows a network without a record as a part of its member's stack, if it is one.
    fn assign(&mut self, project: &str, namespace: &str) {
        match self.full.split_once('/') {
            Some((owner, name)) if owner == namespace && owner != DEFAULT => {
                self.name = prefixed(project, name)
            }
            Some(("*", name)) if name.starts_with(&format!("{project}_")) => {}
            _ => return,
        }
        self.spec.set(&["Labels", STACK], project);
    }

    pub fn is_attachable(&self) -> bool {
        self.spec["Attachable"] == true
    }

    pub fn show(&self) -> Value {
        let mut shown = self.spec.clone();
        complete(
            &mut shown,
            json!({
                "Name": self.name, "Id": self.id, "Created": time(self.created), "Scope": "swarm", "Driver": "overlay",
                "EnableIPv4": true, "EnableIPv6": false, "IPAM": {"Driver": "default", "Options": null, "Config": []},
                "Internal": self.options.internal, "Attachable": false, "Ingress": false, "ConfigFrom": {"Network": ""},
                "ConfigOnly": false, "Containers": {}, "Options": {}, "Labels": {},
            }),
        );
        shown
    }

    pub fn remove(&self) -> Outcome<Command> {
        match (self.users.first(), &self.record) {
            (Some(user), _) => Err(invalid(format!(
                "network {} is in use by service {user}",
                self.name
            ))),
            (None, Some(item)) => Ok(Command::RemoveItem {
                kind: ItemKind::Config,
                item: item.clone(),
            }),
            (None, None) => Err(invalid(format!(
                "{} is a pre-defined network and cannot be removed",
                self.name
            ))),
        }
    }
}

fn options(spec: &Value) -> Outcome<NetworkOptions> {
    fn parsed<T: std::str::FromStr>(value: &Value, path: &str) -> Outcome<Option<T>> {
        let parse = |text: &str| {
            text.parse()
                .map_err(|_other| invalid(format!("{path}: '{text}' is not valid")))
        };
        value.as_str().map(parse).transpose()
    }
    // Traffic between nodes is always encrypted.
    if let Some(name) = spec["Options"]
        .pairs()
        .keys()
        .find(|name| !["encrypted", MTU].contains(&name.as_str()))
    {
        return Err(invalid(format!(
            "Options.{name} is not supported by Dunlin; leave it out"
        )));
    }
    let ranges = &spec["IPAM"]["Config"];
    if ranges.items().len() > 1
        || ranges[0]["Subnet"].text().contains(':')
        || spec["EnableIPv4"] == false
    {
        return Err(invalid(
            "IPAM.Config, EnableIPv4: an overlay network has one IPv4 subnet",
        ));
    }
    Ok(NetworkOptions {
        internal: spec["Internal"] == true,
        subnet: parsed(&ranges[0]["Subnet"], "IPAM.Config[0].Subnet")?,
        ip_range: parsed(&ranges[0]["IPRange"], "IPAM.Config[0].IPRange")?,
        gateway: parsed(&ranges[0]["Gateway"], "IPAM.Config[0].Gateway")?,
        mtu: parsed(&spec["Options"][MTU], MTU)?,
        ..NetworkOptions::default()
    })
}

pub fn find_overlay<'a>(all: &'a Overlays, text: &str) -> Outcome<&'a Overlay> {
    find("network", text, all.values(), |overlay| {
        [&overlay.id, &overlay.name]
    })
}

impl Cluster {
    /// The networks of a Compose project are its own, whichever front names them.
    fn full_name(&self, record: &ItemKey, spec: &Value) -> Option<String> {
        let (name, stack) = (spec["Name"].text(), spec["Labels"][STACK].text());
        let shared = Network::new(name, true).ok()?;
        let is_own = ServiceKey::namespace_of(stack) == record.namespace()
            && self.is_compose(stack)
            && !self
                .desired
                .services
                .values()
                .any(|known| known.spec.networks.contains(&shared));
        is_own.then(|| {
            format!(
                "{}/{}",
                record.namespace(),
                dunlin_compose::stack::unprefixed(stack, name)
            )
        })
    }

    fn all_overlays(&self) -> Overlays {
        let records = self
            .desired
            .items
            .configs
            .iter()
            .filter(|(key, _)| key.name().starts_with(RECORD));
        let records = records.filter_map(|(key, item)| {
            let spec = schema::NETWORK
                .read(&serde_json::from_slice(&item.stored).ok()?, "")
                .ok()?;
            let network = Network::new(spec["Name"].text(), true).ok()?;
            Some(Overlay {
                id: id_of(format!("{key} {}", item.updated)),
                name: network.name().to_owned(),
                full: self
                    .full_name(key, &spec)
                    .unwrap_or_else(|| network.to_string()),
                record: Some(key.clone()),
                options: options(&spec).ok()?,
                created: item.updated,
                spec,
                users: Vec::new(),
            })
        });
        let mut records: Vec<Overlay> = records
            .chain(["host", "ingress"].map(Overlay::implied))
            .collect();
        // Of two namespaces with a record for one name, the earlier one keeps it.
        records.sort_by_key(|overlay| std::cmp::Reverse(overlay.created));
        let mut all: Overlays = records
            .into_iter()
            .map(|overlay| (overlay.full.clone(), overlay))
            .collect();
        for (key, service) in &self.desired.services {
            if service.spec.is_of_swarm() && service.spec.networks.is_empty() {
                continue;
            }
            for (full, options) in service.spec.attachments(key) {
                let overlay = all.entry(full).or_insert_with_key(|full| Overlay {
                    options: options.shared(),
                    ..Overlay::implied(full)
                });
                overlay.users.push(key.clone());
                let project = service
                    .spec
                    .policy
                    .project
                    .as_ref()
                    .filter(|name| ServiceKey::namespace_of(name) == key.namespace());
                if let Some(project) = project.filter(|_| overlay.record.is_none()) {
                    overlay.assign(project, key.namespace());
                }
            }
        }
        crate::migration::rename_twins(&mut all);
        all
    }

    pub fn overlays(&self) -> Overlays {
        let mut all = self.all_overlays();
        all.retain(|full, overlay| {
            let owner = overlay.record.as_ref().map(ItemKey::namespace);
            !full.contains('/')
                || owner.is_some_and(|owner| owner == DEFAULT || self.sees(owner))
                || overlay.users.iter().any(|user| self.sees(user.namespace()))
        });
        let claims = self
            .members
            .values()
            .flat_map(|member| &member.register.report.claims);
        for segment in claims
            .flat_map(|claim| &claim.addresses)
            .map(|address| &address.segment)
        {
            if let Some(overlay) = all
                .get_mut(segment.network())
                .filter(|one| one.spec["IPAM"]["Config"].is_null())
            {
                overlay
                    .spec
                    .set(&["IPAM", "Config"], json!([{"Subnet": segment.subnet}]));
            }
        }
        all
    }

    pub fn list_overlays(&self, filters: &Filters) -> Outcome<Vec<Value>> {
        filters.allow(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
        let wanted = |one: &&Overlay| {
            one.full != "host"
                && filters.is("driver", "overlay")
                && filters.is("scope", "swarm")
                && filters.is("type", "custom")
                && filters.begins("id", &one.id)
                && filters.finds(&one.name)
                && filters.labels("label", &one.spec["Labels"])
                && filters
                    .flag("dangling")
                    .is_none_or(|wanted| wanted == one.remove().is_ok())
        };
        Ok(self
            .overlays()
            .values()
            .filter(wanted)
            .map(Overlay::show)
            .collect())
    }

    pub fn create_overlay(&self, sent: &Value) -> Outcome<(ItemKey, ItemRequest)> {
        let spec = schema::NETWORK.read(sent, "")?;
        let (name, subnet) = (spec["Name"].text(), options(&spec)?.subnet);
        Network::new(name, true).map_err(|error| invalid(format!("Name: {error}")))?;
        let (namespace, stack) = (self.place(&spec).0, spec["Labels"][STACK].as_str());
        // A rollback or another front may have brought the stack's services without this record.
        let is_awaited = |one: &Overlay| {
            stack.is_some()
                && one.record.is_none()
                && one.full.split_once('/').is_some_and(|(_, own)| own == name)
                && one.users.iter().any(|user| user.namespace() == namespace)
                && one.users.iter().all(|user| self.sees(user.namespace()))
        };
        for other in self.all_overlays().values().filter(|one| !is_awaited(one)) {
            if other.name == name {
                return Err(conflict(format!("network with name {name} already exists")));
            }
            if let Some((own, theirs)) = subnet
                .zip(other.options.subnet)
                .filter(|(own, theirs)| own.overlaps(theirs))
            {
                return Err(invalid(format!(
                    "IPAM.Config[0].Subnet: {own} overlaps {theirs} of another network"
                )));
            }
        }
        let key = |name: &str| ItemKey::new(&namespace, &format!("{RECORD}{name}"));
        let key = key(name)
            .or_else(|_too_long| key(&id_of(name)))
            .map_err(|error| invalid(error.to_string()))?;
        let value = data_encoding::BASE64.encode(spec.to_string().as_bytes());
        Ok((
            key,
            ItemRequest {
                value,
                labels: stack.map(|stack| [(STACK.to_owned(), stack.to_owned())].into()),
                existing: Some(false),
            },
        ))
    }
}
