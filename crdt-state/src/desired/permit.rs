//! What a person or token may do: a role's verbs, in some namespaces or in all.

use std::collections::BTreeSet;
use std::fmt;

use dunlin_trust::{Namespaces, Role};

use super::confined::Bounds;
use super::settings::Settings;
use crate::model::Verb;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit {
    /// As admins write it: `oncall:shop`.
    pub name: String,
    /// The preset that the verbs narrow. It gives the namespaces.
    pub role: Role,
    pub verbs: BTreeSet<Verb>,
    /// Whether it reaches the hosts in any namespace, as all operators did before namespaces had rights.
    pub has_hosts: bool,
}

impl Permit {
    pub const PRESETS: [&str; 3] = ["viewer", "operator", "admin"];

    pub fn preset(role: Role) -> Self {
        let has = |verb: &Verb| match &role {
            Role::Node => false,
            Role::Viewer => matches!(verb, Verb::Read | Verb::Logs),
            Role::Operator(Namespaces::Only(_)) => !matches!(verb, Verb::Nodes | Verb::Host),
            Role::Operator(Namespaces::All) | Role::Admin => true,
        };
        Self {
            name: role.to_string(),
            verbs: Verb::ALL.into_iter().filter(has).collect(),
            has_hosts: role == Role::Admin,
            role,
        }
    }

    /// Reads `ROLE` or `ROLE:NAMESPACE,…`.
    pub fn read(text: &str, settings: &Settings) -> Option<Self> {
        if let Ok(role) = text.parse() {
            return Some(Self::preset(role));
        }
        let (name, scope) = text.split_at(text.find(':').unwrap_or(text.len()));
        let role: Role = format!("operator{scope}").parse().ok()?;
        let named = match name {
            "viewer" => vec![Verb::Logs],
            _ => settings
                .roles()
                .find(|(known, _)| *known == name)?
                .1
                .iter()
                .filter_map(|verb| verb.parse().ok())
                .collect(),
        };
        let verbs = named
            .iter()
            .flat_map(|verb| verb.includes())
            .chain(&named)
            .copied()
            .collect();
        Some(Self {
            name: role.to_string().replacen("operator", name, 1),
            role,
            verbs,
            has_hosts: false,
        })
    }

    /// For a certificate, or a grant that is not bounded: an operator keeps the hosts until the cluster is tightened.
    #[must_use]
    pub fn grandfathered(mut self, settings: &Settings) -> Self {
        self.has_hosts |= self.name == "operator" && !settings.is_tight();
        self
    }

    /// Whether it may change what belongs to the whole cluster, such as backup targets and the rules for logins.
    pub fn has_all_verbs(&self) -> bool {
        self.verbs.len() == Verb::ALL.len() && !self.role.is_confined()
    }

    /// `None` if it may deploy anything.
    pub fn bounds(&self) -> Option<Bounds> {
        let namespaces = match &self.role {
            Role::Operator(namespaces) => namespaces.clone(),
            Role::Node | Role::Viewer | Role::Admin => Namespaces::All,
        };
        (!self.has_hosts).then(|| Bounds {
            namespaces,
            host: self.verbs.contains(&Verb::Host),
        })
    }

    /// What both operators may do.
    #[must_use]
    pub fn common_with(&self, other: &Self) -> Self {
        let role = match (&self.role, &other.role) {
            (Role::Operator(Namespaces::Only(own)), Role::Operator(Namespaces::Only(more))) => {
                Role::Operator(Namespaces::Only(own & more))
            }
            (confined, _) if confined.is_confined() => confined.clone(),
            (_, role) => role.clone(),
        };
        Self {
            name: role.to_string(),
            role,
            verbs: &self.verbs & &other.verbs,
            has_hosts: self.has_hosts && other.has_hosts,
        }
    }

    /// The same verbs add up their namespaces. Otherwise the role with more verbs counts, since a sum would take the
    /// verbs of one to the namespaces of the other.
    pub(super) fn wider(self, other: Self) -> Self {
        match (&self.role, &other.role) {
            (Role::Operator(Namespaces::Only(own)), Role::Operator(Namespaces::Only(more)))
                if self.verbs == other.verbs =>
            {
                let role = Role::Operator(Namespaces::Only(own | more));
                Self {
                    name: role.to_string().replacen(
                        "operator",
                        self.name.split(':').next().unwrap_or_default(),
                        1,
                    ),
                    role,
                    ..self
                }
            }
            _ => std::cmp::max_by_key(self, other, |one| {
                (one.verbs.len(), !one.role.is_confined())
            }),
        }
    }
}

impl fmt::Display for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
