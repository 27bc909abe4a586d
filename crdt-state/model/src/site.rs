//! Sites, and the instances that a project has at them.
//!
//! A service with [`Per`] is a template, which runs nowhere. Each site derives a service of its own from it, in the
//! namespace `NAMESPACE--at-SITE`. Names, networks, volumes and backups belong to a namespace, so sites share none of them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::route::{ZONE_DETECTED_LABEL, ZONE_LABEL};
use crate::{Constraint, ConstraintOp, Mode, NodeReport, ServiceKey, ServiceSpec, check_label};

/// Separates the namespace of a template from the site.
pub const INSTANCE_MARK: &str = "--at-";

/// The longest namespace of a template. The mark and the hash of a site's name have to fit into a DNS label with it.
pub const MAX_TEMPLATE_NAMESPACE: usize = 40;

/// The label with which a node reports that it takes only its site's share of the state.
pub const LEAF_LABEL: &str = "dunlin.leaf";

/// The DNS names at which a node looks for its cluster. As a label, they fit into a ticket, and users can
/// change them later.
pub const HUBS_LABEL: &str = "dunlin.hubs";

/// Reads up to eight words of the form `NAME[:PORT]`; `None` for each that is malformed.
pub fn hub_names(text: &str) -> impl Iterator<Item = Option<(&str, Option<u16>)>> {
    text.split([' ', ','])
        .filter(|word| !word.is_empty())
        .take(8)
        .map(|word| {
            let (name, port) = match word.split_once(':') {
                Some((name, port)) => (name, Some(port.parse().ok().filter(|port| *port != 0)?)),
                None => (word, None),
            };
            let is_name = (1..=253).contains(&name.len())
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
            is_name.then_some((name, port))
        })
}

/// What gets an instance of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Per {
    /// Each value that users have given the node label `zone`.
    Site,
    /// Each node name. A replacement device takes over the instance together with the name.
    Node,
}

impl Per {
    /// The constraints that keep the replicas of an instance in its place.
    pub fn constraints(self, place: &str) -> Vec<Constraint> {
        let label = |name| format!("{}{name}", Constraint::LABEL_PREFIX);
        match self {
            Self::Site => vec![
                Constraint::new(label(ZONE_LABEL), ConstraintOp::Equal, place),
                Constraint::new(label(ZONE_DETECTED_LABEL), ConstraintOp::NotEqual, "true"),
            ],
            Self::Node => vec![Constraint::new("node.hostname", ConstraintOp::Equal, place)],
        }
    }
}

/// The site of a node with these labels. A detected zone is none, since its name may change.
pub fn site_of(labels: &BTreeMap<String, String>) -> Option<String> {
    let zone = labels
        .get(ZONE_LABEL)
        .filter(|zone| !zone.is_empty() && !labels.contains_key(ZONE_DETECTED_LABEL));
    // Constraints ignore case.
    zone.map(|zone| zone.to_ascii_lowercase())
}

/// The namespace of the instance at a site or node. A hash stands for what a DNS label cannot hold.
pub fn instance_namespace(template: &str, place: &str) -> String {
    let whole = format!("{template}{INSTANCE_MARK}{place}");
    match check_label("namespace", &whole) {
        Ok(()) => whole,
        Err(_) => {
            let near = whole.replace(
                |c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit(),
                "-",
            );
            format!(
                "{near:.54}-{:.8}",
                blake3::hash(whole.as_bytes()).to_hex().as_str()
            )
        }
    }
}

/// The namespace whose rights, logins and rules apply: the template's for an instance, else this one.
pub fn template_namespace(namespace: &str) -> &str {
    namespace
        .split_once(INSTANCE_MARK)
        .map_or(namespace, |(template, _)| template)
}

/// Whether the list has this namespace, or the one of which it is an instance.
pub fn names_namespace(names: &BTreeSet<String>, namespace: &str) -> bool {
    names.contains(namespace) || names.contains(template_namespace(namespace))
}

impl ServiceKey {
    pub fn is_instance(&self) -> bool {
        self.namespace().contains(INSTANCE_MARK)
    }

    /// The site or node of an instance, as its namespace spells it.
    pub fn site(&self) -> Option<&str> {
        Some(self.namespace().split_once(INSTANCE_MARK)?.1)
    }

    /// The template of an instance. Any other service is its own.
    #[must_use]
    pub fn template(&self) -> Self {
        let template = self
            .namespace()
            .split_once(INSTANCE_MARK)
            .and_then(|(namespace, _)| Self::new(namespace, self.name()).ok());
        template.unwrap_or_else(|| self.clone())
    }
}

impl NodeReport {
    pub fn is_leaf(&self) -> bool {
        self.labels.contains_key(LEAF_LABEL)
    }
}

impl ServiceSpec {
    /// The constraint that names the only node or site for the replicas.
    pub fn tie(&self) -> Option<&Constraint> {
        self.placement.constraints.iter().find(|one| {
            one.op() == ConstraintOp::Equal
                && (one.is_about_names()
                    || one.key().strip_prefix(Constraint::LABEL_PREFIX) == Some(ZONE_LABEL))
        })
    }

    /// A leaf does not see the claims of other sites, so it cannot compete with them for a slot.
    pub fn suits_leaves(&self) -> bool {
        self.mode == Mode::Global || self.policy.per.is_some() || self.tie().is_some()
    }
}

/// An admin's record of the newest bundle for a site. Its signature covers the file through these hashes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delivery {
    /// When the bundle was made, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The BLAKE3 hashes of the file's parts.
    pub parts: Vec<String>,
    /// The revisions that the site may start without waiting for its turn.
    pub revisions: BTreeSet<String>,
    /// The services that the site may have. The next bundle says what has become of them.
    pub services: BTreeSet<ServiceKey>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_site_gets_a_namespace_of_its_own() {
        let long = "x".repeat(200);
        let sites = [
            "berlin",
            "a b",
            "a-b",
            "a_b",
            "köln",
            "kéln",
            "-",
            "b--at-c",
            &long,
            &long[1..],
        ];
        for template in ["shop", &long[..MAX_TEMPLATE_NAMESPACE]] {
            let all = BTreeSet::from(sites.map(|site| instance_namespace(template, site)));
            assert_eq!(all.len(), sites.len());
            for namespace in all {
                assert_eq!(
                    ServiceKey::new(&namespace, "db")
                        .unwrap()
                        .template()
                        .namespace(),
                    template
                );
            }
        }
        assert_eq!(instance_namespace("shop", "berlin"), "shop--at-berlin");
    }

    #[test]
    fn an_instance_can_name_only_its_own_template() {
        assert_eq!(
            ServiceKey::place_of("shop--at-a", "shop/key"),
            ("shop", "key")
        );
        assert_eq!(
            ServiceKey::place_of("shop--at-a", "blog/key").0,
            "shop--at-a"
        );
        assert_eq!(
            ServiceKey::place_of("shop", "shop/key"),
            ("shop", "shop/key")
        );
    }
}
