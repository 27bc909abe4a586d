//! Secrets and configs.

use data_encoding::BASE64;
use dunlin_api::ItemRequest;
use dunlin_state::desired::{Command, Item, NewItem, mounted_items};
use dunlin_state::desired::{VariableKeys, is_own_namespace};
use dunlin_state::model::{
    ALERT_RULE_PREFIX, DockerRecord, ImageRef, ItemKey, ItemKind, Keys, LogTarget, ProjectFiles,
    Receiver, ServiceKey, is_file_name,
};
use serde_json::{Value, json};

use crate::cluster::{Cluster, check_version, find, prefixed};
use crate::filters::Filters;
use crate::json::{Json, id_of, time};
use crate::{Outcome, conflict, invalid, networks, schema};

const NAME: &str = DockerRecord::ITEM_NAME;
const PROJECT: &str = "com.docker.compose.project";

pub struct ListedItem<'a> {
    pub kind: ItemKind,
    pub key: &'a ItemKey,
    pub item: &'a Item,
    pub id: String,
    pub name: String,
    is_hidden: bool,
}

/// Whether Dunlin keeps a setting of its own under this name.
fn is_reserved(kind: ItemKind, key: &ItemKey) -> bool {
    let begins = |prefixes: &[&str]| prefixes.iter().any(|prefix| key.name().starts_with(prefix));
    is_own_namespace(key.namespace())
        || match kind {
            ItemKind::Secret => {
                ProjectFiles::project(key).is_some()
                    || VariableKeys::is_key(key)
                    || begins(&["login.", LogTarget::PREFIX, Receiver::PREFIX])
            }
            ItemKind::Config => {
                ImageRef::is_pushed_key(key) || begins(&[ALERT_RULE_PREFIX, networks::RECORD])
            }
        }
}

/// The Compose project that Docker's clients take for the item's stack. The secrets of manifests may open data that
/// outlives them, so `docker stack rm` must not find those.
fn project<'a>(key: &ItemKey, item: &'a Item) -> Option<&'a str> {
    let name = item
        .labels
        .get(PROJECT)
        .filter(|_| !item.labels.contains_key(Keys::LABEL))?;
    (ServiceKey::namespace_of(name) == key.namespace()).then_some(name)
}

impl<'a> ListedItem<'a> {
    pub(crate) fn new(kind: ItemKind, key: &'a ItemKey, item: &'a Item) -> Self {
        let name =
            item.labels.get(NAME).cloned().unwrap_or_else(|| {
                prefixed(project(key, item).unwrap_or(key.namespace()), key.name())
            });
        Self {
            kind,
            key,
            item,
            id: id_of(format!("{kind} {key} {}", item.content)),
            name,
            is_hidden: false,
        }
    }

    pub fn show(&self) -> Value {
        let mut labels = self.item.labels.clone();
        labels.remove(NAME);
        labels.extend(
            project(self.key, self.item)
                .map(|name| (DockerRecord::STACK.to_owned(), name.to_owned())),
        );
        let mut spec = json!({"Name": self.name, "Labels": labels});
        if self.kind == ItemKind::Config && !self.is_hidden {
            spec["Data"] = BASE64.encode(&self.item.stored).into();
        }
        let at = self.item.updated;
        json!({"ID": self.id, "Version": {"Index": at}, "CreatedAt": time(at), "UpdatedAt": time(at), "Spec": spec})
    }

    /// The request that changes the labels. Its value is empty unless the client has repeated it.
    pub fn update(&self, version: &str, sent: &Value) -> Outcome<ItemRequest> {
        let sent = schema::ITEM.read(sent, "")?;
        check_version(version, self.item.updated)?;
        crate::cluster::check_stack(&self.show()["Spec"], &sent)?;
        match sent["Name"] == self.name {
            true => Ok(self.keeping_owner(request(&sent, true))),
            false => Err(invalid("Name: only updates to Labels are allowed")),
        }
    }

    /// An item of a Compose project stays one.
    fn keeping_owner(&self, mut request: ItemRequest) -> ItemRequest {
        if let Some((labels, name)) = request.labels.as_mut().zip(project(self.key, self.item)) {
            labels.remove(DockerRecord::STACK);
            labels.insert(PROJECT.to_owned(), name.to_owned());
            labels
                .retain(|label, value| label != NAME || *value != prefixed(name, self.key.name()));
        }
        request
    }

    pub fn relabel(&self, request: ItemRequest) -> Command {
        let (stored, boxes) = (self.item.stored.clone(), self.item.boxes.clone());
        let new = NewItem {
            stored,
            boxes,
            labels: request.labels,
            existing: Some(true),
        };
        Command::PutItem {
            kind: self.kind,
            item: self.key.clone(),
            new,
        }
    }
}

fn request(sent: &Value, existing: bool) -> ItemRequest {
    let mut labels = sent["Labels"].pairs();
    labels.insert(NAME.to_owned(), sent["Name"].text().to_owned());
    ItemRequest {
        value: sent["Data"].text().to_owned(),
        labels: Some(labels),
        existing: Some(existing),
    }
}

impl Cluster {
    fn all_items(&self, kind: ItemKind) -> impl Iterator<Item = ListedItem<'_>> {
        let all = self
            .desired
            .items
            .of(kind)
            .iter()
            .filter(move |(key, _)| !is_reserved(kind, key));
        all.map(move |(key, item)| ListedItem {
            is_hidden: item.is_mounted_file() && !self.writes,
            ..ListedItem::new(kind, key, item)
        })
    }

    pub fn items(&self, kind: ItemKind) -> impl Iterator<Item = ListedItem<'_>> {
        self.all_items(kind)
            .filter(|listed| self.sees(listed.key.namespace()))
    }

    pub fn item(&self, kind: ItemKind, text: &str) -> Outcome<ListedItem<'_>> {
        find(kind.as_str(), text, self.items(kind), |listed| {
            [&listed.id, &listed.name]
        })
    }

    pub fn list_items(&self, kind: ItemKind, filters: &Filters) -> Outcome<Value> {
        filters.allow(&["id", "name", "names", "label"])?;
        let named = self.items(kind).filter(|one| {
            filters.begins("id", &one.id)
                && filters.begins("name", &one.name)
                && filters.is("names", &one.name)
        });
        Ok(named
            .map(|one| one.show())
            .filter(|one| filters.labels("label", &one["Spec"]["Labels"]))
            .collect())
    }

    pub fn create_item(&self, kind: ItemKind, sent: &Value) -> Outcome<(ItemKey, ItemRequest)> {
        let sent = schema::ITEM.read(sent, "")?;
        let (name, (namespace, short)) = (sent["Name"].text(), self.place(&sent));
        if !is_file_name(name) {
            return Err(invalid(
                "Name: use 1 to 64 letters, digits, '_', '.' and '-', and begin with a letter or digit",
            ));
        }
        if sent["Data"].is_null() {
            return Err(invalid(format!("Data: a {kind} must not be empty")));
        }
        if self.all_items(kind).any(|other| other.name == name) {
            return Err(conflict(format!("{kind} {name} already exists")));
        }
        // A Compose file with an explicit `name` has stored it without the project's prefix.
        let stack = sent["Labels"][DockerRecord::STACK].as_str();
        if let Some(known) = self.all_items(kind).find(|one| {
            one.key.name() == name
                && !one.item.labels.contains_key(NAME)
                && stack.is_some()
                && project(one.key, one.item) == stack
        }) {
            return Ok((known.key.clone(), known.keeping_owner(request(&sent, true))));
        }
        let hashed = id_of(name);
        let mut keys = [short, name, &hashed]
            .into_iter()
            .filter_map(|name| ItemKey::new(&namespace, name).ok());
        let key = keys
            .find(|key| !is_reserved(kind, key) && !self.desired.items.of(kind).contains_key(key));
        Ok((
            key.ok_or_else(|| {
                invalid(format!("Labels: the namespace {namespace} is Dunlin's own"))
            })?,
            request(&sent, false),
        ))
    }

    pub fn remove_item(&self, kind: ItemKind, text: &str) -> Outcome<Command> {
        let ListedItem { key, name, .. } = self.item(kind, text)?;
        match self.services().find(|one| {
            mounted_items(&one.service.spec, one.key.namespace(), kind).any(|used| used == *key)
        }) {
            Some(user) => Err(invalid(format!(
                "{kind} '{name}' is in use by the following service: {}",
                user.name
            ))),
            None => Ok(Command::RemoveItem {
                kind,
                item: key.clone(),
            }),
        }
    }
}
