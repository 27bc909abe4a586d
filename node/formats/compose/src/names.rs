//! Maps service names as written in the file to their names in the cluster.
//!
//! A service name in the cluster is a DNS label. Compose allows more (`web_app`, `Web`, `cache.db`), and a service is
//! also reachable by its container name, its host name and its aliases. The label is derived from the written name, in
//! the same way wherever the name appears. The other names become additional names of the service.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::ServiceKey;

use super::read::{View, last_key};
use super::report::Report;

#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    /// Names as written in the file.
    services: BTreeSet<String>,
    /// Normalised service names by container name.
    containers: BTreeMap<String, String>,
}

impl Names {
    /// Collects the service and container names of a file, without reporting faults.
    pub(super) fn of(services: Option<&View<'_>>) -> Self {
        let mut names = Self::default();
        for (name, service) in services.map(View::pairs).unwrap_or_default() {
            names.services.insert(name.to_owned());
            let fields = service.pairs();
            let container = fields.iter().find(|(key, _)| *key == "container_name");
            let container = container.and_then(|(_, field)| field.as_text());
            if let (Some(container), Some(label)) = (container, label(name)) {
                names.containers.insert(container.to_owned(), label);
            }
        }
        names
    }

    pub(super) fn has(&self, service: &str) -> bool {
        self.services.contains(service)
    }

    /// The normalised name of the service with this container name.
    pub(super) fn of_container(&self, container: &str) -> Option<String> {
        self.containers.get(container).cloned()
    }
}

/// The cluster's name for a service: the name itself if it is a DNS label, otherwise the closest valid label.
pub fn label(name: &str) -> Option<String> {
    let lower = name.to_ascii_lowercase().replace(['_', '.', ' '], "-");
    let label = lower.trim_matches('-');
    ServiceKey::new(ServiceKey::DEFAULT_NAMESPACE, label)
        .ok()
        .map(|_| label.to_owned())
}

/// The key of a service that a file names: `name`, or `namespace/name` in another namespace.
pub(super) fn key(namespace: &str, text: &str) -> Result<ServiceKey, String> {
    let (namespace, name) = text.split_once('/').unwrap_or((namespace, text));
    let label = label(name).unwrap_or_else(|| name.to_owned());
    ServiceKey::new(namespace, &label).map_err(|error| error.to_string())
}

/// Adds an additional name to a service, if programs can resolve it through DNS. Templates are skipped, because they
/// are expanded per replica.
pub(super) fn add(
    report: &mut Report,
    field: &View<'_>,
    name: &str,
    own: &ServiceKey,
    into: &mut BTreeSet<String>,
) {
    if name.eq_ignore_ascii_case(own.name()) || name.contains("{{") {
        return;
    }
    let key = match last_key(&field.path) {
        "networks" => "aliases",
        key => key,
    };
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-');
    let mut labels = name.split('.');
    let fits = name.len() <= 253
        && labels.all(|label| (1..=63).contains(&label.len()) && label.bytes().all(inner));
    if !fits {
        let text = format!("{key} is not honoured for '{name}': it is not a valid DNS name");
        report.warn(field.at(), &field.path, text);
        return;
    }
    into.insert(name.to_owned());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_names_give_labels() {
        let table = [
            ("web", Some("web")),
            ("web_app", Some("web-app")),
            ("Web", Some("web")),
            ("cache.db", Some("cache-db")),
            ("_x_", Some("x")),
            ("-", None),
            ("ä", None),
        ];
        for (name, expected) in table {
            assert_eq!(label(name).as_deref(), expected, "{name}");
        }
        assert_eq!(key("shop", "Web_1").unwrap().to_string(), "shop/web-1");
        assert_eq!(key("shop", "other/db").unwrap().to_string(), "other/db");
    }
}
