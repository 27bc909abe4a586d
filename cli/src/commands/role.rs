//! Changes a member's role: `dunlin node update --role`, `promote` and `demote`.

use dunlin_api::{Exit, RoleRequest, RoleResponse};

use crate::context::Context;
use crate::failure::Failure;

/// How many hosts `dunlin add` and `admit` make admins: if one is lost, two remain.
pub(super) const EQUALS: u32 = 3;

/// Parses a role, also under its Swarm name.
pub(super) fn parse(text: &str) -> Result<String, String> {
    let text = match text {
        "manager" => "admin",
        "worker" => "node",
        text => text,
    };
    let role: Result<dunlin_trust::Role, _> = text.parse();
    role.map(|role| role.to_string())
        .map_err(|bad| bad.to_string())
}

/// Sets a member's role and reports what the role allows.
pub(super) async fn set(
    node: &str,
    request: &RoleRequest,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let answer = context.client.set_role(node, request).await?;
    if context.json {
        context.out.json(&answer)?;
    } else {
        context.out.line(report(node, &answer))?;
        if let Some(later) = &answer.later {
            context.out.note(later)?;
        }
    }
    // An unreachable node gets the role when it is back; a reachable node should have it by now.
    Ok(match answer.is_stuck {
        false => Exit::Ok,
        true => Exit::TimedOut,
    })
}

fn report(node: &str, answer: &RoleResponse) -> String {
    let may = match answer.role.as_str() {
        "admin" => match answer.admins {
            1 => "may administer, as the only host".to_owned(),
            admins => format!("may administer, as one of {admins} hosts"),
        },
        "node" => "runs workloads, and may change nothing".to_owned(),
        role => format!("has the role '{role}'"),
    };
    match answer.changed {
        true => format!("{node} {may}"),
        false => format!("{node} {may}: as before"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_of_swarm_are_understood() {
        for (said, meant) in [
            ("manager", "admin"),
            ("worker", "node"),
            ("operator:shop", "operator:shop"),
        ] {
            assert_eq!(parse(said).unwrap(), meant);
        }
        assert!(parse("boss").unwrap_err().contains("admin"));
    }
}
