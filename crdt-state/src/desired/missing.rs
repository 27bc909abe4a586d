//! Finds the secrets, configs and labels that a service needs, and that only a user can supply.

use super::{Desired, mounted_items};
use crate::model::{ItemKey, ItemKind, ServiceKey, ServiceSpec};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// Phrased to follow "waits for".
    pub what: String,
    pub fix: String,
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "waits for {}: {}", self.what, self.fix)
    }
}

impl Desired {
    /// The first secret or config of the specification that does not exist.
    pub fn missing_item(&self, key: &ServiceKey, spec: &ServiceSpec) -> Option<Missing> {
        let (kind, item) = ItemKind::ALL.into_iter().find_map(|kind| {
            let mut items = mounted_items(spec, key.namespace(), kind);
            Some((
                kind,
                items.find(|item| !self.items.of(kind).contains_key(item))?,
            ))
        })?;
        let (common, name) = (item.namespace(), item.name());
        // An item in the common namespace would serve all sites, and a site's operator may not write there.
        let (what, namespace) = match key.is_instance() && common != key.namespace() {
            true => (
                format!("{kind} '{name}', which neither its site nor '{common}' has"),
                key.namespace(),
            ),
            false => (format!("{kind} '{item}', which does not exist"), common),
        };
        let fix = format!("make it with `dunlin -n {namespace} {kind} create {name} FILE`");
        Some(Missing { what, fix })
    }

    /// The first secret of a template's specification that neither the project nor this instance's site has.
    pub fn missing_secret(&self, instance: &ServiceKey, spec: &ServiceSpec) -> Option<ItemKey> {
        let template = instance.template();
        let mounted = mounted_items(spec, template.namespace(), ItemKind::Secret);
        let mut used =
            mounted.filter_map(|secret| self.secret_for(instance.namespace(), secret.name()));
        used.find(|secret| !self.items.secrets.contains_key(secret))
    }

    /// Like [`Self::missing_item`], and for an instance also a label that no node of its site has.
    pub fn missing_input(&self, key: &ServiceKey, spec: &ServiceSpec) -> Option<Missing> {
        self.missing_item(key, spec).or_else(|| {
            let hosts = key.is_instance().then(|| self.fleet.tied(spec))?;
            let node = &hosts.first()?.name;
            let label = spec
                .needed_labels()
                .find(|label| !hosts.iter().any(|host| host.has_label(label)))?;
            Some(Missing {
                what: format!("the label '{label}' of its node, which a variable needs"),
                fix: format!("`dunlin label {node} {label}=VALUE`"),
            })
        })
    }
}
