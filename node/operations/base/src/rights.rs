//! Permission errors: why this node may not make a change, where it can be made instead, and how this node can get the
//! right.

use dunlin_core::engine::Engine;
use dunlin_gossip::membership::MemberState;
use dunlin_state::model::NodeId;
use dunlin_trust::{Credential, Role};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotAllowed {
    pub message: String,
    pub hint: String,
}

/// An admin host.
struct Admin {
    name: String,
    /// The address for an ssh command.
    address: Option<String>,
    answers: bool,
}

impl NotAllowed {
    /// Builds the error for a refused write to `key` of the desired state.
    pub fn new(engine: &Engine, key: &str) -> Self {
        let me = name(engine, engine.me().node);
        let mut roles = engine
            .credentials()
            .iter()
            .filter_map(|c: &Credential| c.verified().role());
        let is_confined = roles.any(Role::is_confined);
        let is_of_site = !["node", "rebalancing", "quota", "trust"]
            .iter()
            .any(|kind| key.starts_with(kind));
        Self {
            message: format!("{me} may not {}", deed(key, is_confined)),
            hint: match engine.is_leaf() {
                true if is_confined || !is_of_site => "do it on a hub".to_owned(),
                true => format!(
                    "do it on a hub, or let this leaf manage its site: {}",
                    role_command(engine, "operator:PROJECT--at-SITE")
                ),
                false => hint(&me, &admins(engine)),
            },
        }
    }
}

/// The command that, run on this host, gives this node a role.
pub fn role_command(engine: &Engine, role: &str) -> String {
    let me = name(engine, engine.me().node);
    let mut own = engine.credentials().iter().map(|c| c.verified().role());
    if own.any(|role| role == Some(&Role::Admin)) {
        return format!("`dunlin node update {me} --role {role}`");
    }
    let mut admins = admins(engine).into_iter();
    let first = admins.find(|admin| admin.answers);
    first.map_or_else(
        || format!("`dunlin node update {me} --role {role}` on an admin's host"),
        |admin| admin.command(&me, role),
    )
}

fn admins(engine: &Engine) -> Vec<Admin> {
    let admins = engine.desired().trust.admins();
    let admins = admins.map(|key| admin(engine, NodeId::from_bytes(key.0)));
    admins.collect()
}

impl Admin {
    /// The ssh command that gives `node` a role through this admin host.
    fn command(&self, node: &str, role: &str) -> String {
        let at = self.address.as_deref().unwrap_or(&self.name);
        format!("`ssh root@{at} dunlin node update {node} --role {role}`")
    }
}

fn admin(engine: &Engine, node: NodeId) -> Admin {
    let mut members = engine.members().into_iter();
    let address = engine
        .register(node)
        .and_then(|register| register.report.address);
    Admin {
        name: name(engine, node),
        address: address.map(|address| address.ip().to_string()),
        answers: members.any(|m| m.id.node == node && m.state == MemberState::Alive),
    }
}

fn name(engine: &Engine, node: NodeId) -> String {
    let name = engine
        .register(node)
        .map(|register| register.report.name.clone());
    name.filter(|name| !name.is_empty())
        .unwrap_or_else(|| node.short())
}

fn hint(me: &str, admins: &[Admin]) -> String {
    let names = |answer: bool| {
        let chosen = admins.iter().filter(|admin| admin.answers == answer);
        chosen
            .map(|admin| admin.name.as_str())
            .collect::<Vec<_>>()
            .join(" or ")
    };
    let Some(first) = admins.iter().find(|admin| admin.answers) else {
        let away = match names(false) {
            away if away.is_empty() => "an authorised host".to_owned(),
            away => away,
        };
        return format!(
            "no authorised host answers: start {away}, or make {me} an admin's host with the root key (`dunlin root import FILE`, then restart its daemon)"
        );
    };
    let command = first.command(me, "admin");
    format!("do it on {}, or allow {me}: {command}", names(true))
}

/// Describes the action that writing `key` amounts to.
fn deed(key: &str, is_confined: bool) -> String {
    let mut parts = key.split('/');
    let (kind, second, third) = (parts.next(), parts.next(), parts.next());
    let deed = match (kind, second) {
        (Some("secret"), _) => "change secrets",
        (Some("config"), _) => "change configs",
        (Some("node" | "noderev" | "rebalancing"), _) => return "change nodes".to_owned(),
        (Some("volume"), _) => return "change these volumes".to_owned(),
        (Some("quota"), _) => return "set quotas".to_owned(),
        (Some("trust"), Some("invite")) => {
            let role = third.unwrap_or("node");
            return format!("make tickets for the role '{role}'");
        }
        (Some("trust"), Some("grant" | "ended")) => return "change users and tokens".to_owned(),
        (Some("trust"), Some("setting")) => {
            return "admit, upgrade or configure hosts, or set queues, plugins and permitted images".to_owned();
        }
        (Some("trust"), Some("revoked")) => return "remove members".to_owned(),
        (Some("trust"), _) => return "change what members may do".to_owned(),
        _ => "change services",
    };
    match second.filter(|_| is_confined) {
        Some(namespace) => format!("{deed} in namespace '{namespace}'"),
        None => deed.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admin(name: &str, answers: bool) -> Admin {
        let address = Some("10.0.0.1".to_owned());
        let name = name.to_owned();
        Admin {
            name,
            address,
            answers,
        }
    }

    #[test]
    fn a_refusal_names_a_command_that_works_from_here() {
        let said = hint("n2", &[admin("n3", false), admin("n1", true)]);
        assert_eq!(
            said,
            "do it on n1, or allow n2: `ssh root@10.0.0.1 dunlin node update n2 --role admin`"
        );
        let said = hint("n2", &[admin("n1", false)]);
        assert!(
            said.contains("start n1") && said.contains("root import"),
            "{said}"
        );
    }

    #[test]
    fn keys_are_reported_as_deeds() {
        let cases = [
            ("svc/default/web/scale", false, "change services"),
            (
                "svc/shop/web/scale",
                true,
                "change services in namespace 'shop'",
            ),
            ("secret/default/pw", false, "change secrets"),
            ("node/ab/labels", false, "change nodes"),
            (
                "trust/invite/admin/ab",
                false,
                "make tickets for the role 'admin'",
            ),
            ("trust/revoked/ab", false, "remove members"),
            ("trust/role/ab", false, "change what members may do"),
        ];
        for (key, is_confined, expected) in cases {
            assert_eq!(deed(key, is_confined), expected);
        }
    }
}
