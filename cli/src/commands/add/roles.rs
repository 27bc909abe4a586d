//! Decides which of the added hosts become admins.
//!
//! Hosts join with the role `node` and get their final role once they are members. Hosts that were already members are
//! thus treated the same, and the cluster counts its admins itself, even when several people add hosts at the same
//! time.

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{RoleRequest, RoleResponse};

use super::ssh::Ssh;
use super::{Member, Outcome, ticket};
use crate::commands::role::EQUALS;
use crate::context::Context;
use crate::failure::Failure;

/// How the added hosts get their role.
pub(super) enum Giving {
    AfterJoining,
    /// The user has asked for the role `node`, with which they join.
    ByTicket,
    /// They keep the role `node` and only run workloads. The text says why.
    Nothing(String),
}

/// Finds out whether hosts can be added here with that role, without changing anything.
pub(super) async fn ask(client: &Client, wanted: Option<&str>) -> Result<Giving, Failure> {
    let this = client.node().await?.node;
    // Creating a ticket shows whether the user may add hosts.
    ticket(client).await?;
    let same = RoleRequest {
        role: this.role,
        ..RoleRequest::default()
    };
    match (client.set_role(&this.id.to_string(), &same).await, wanted) {
        (Ok(_unchanged), _) => Ok(Giving::AfterJoining),
        (Err(_), Some("node")) => Ok(Giving::ByTicket),
        (Err(error), Some(_)) => Err(error.into()),
        (Err(error), None) => Ok(Giving::Nothing(format!(
            "the hosts will run workloads only: {}",
            in_words(&error)
        ))),
    }
}

fn in_words(error: &ClientError) -> String {
    match error.hint() {
        Some(hint) => format!("{error} ({hint})"),
        None => error.to_string(),
    }
}

/// Sets the role of each joined host, in command-line order.
pub(super) async fn give(
    outcomes: &mut [Outcome],
    args: &super::AddArgs,
    (member, ssh): (&Member, &Ssh),
    context: &mut Context,
) -> Result<(), Failure> {
    let request = RoleRequest {
        role: args.role.clone().unwrap_or_else(|| "admin".to_owned()),
        up_to: args.role.is_none().then_some(EQUALS),
        force: false,
    };
    let place = |outcome: &Outcome| args.hosts.iter().position(|host| *host == outcome.host);
    outcomes.sort_by_key(place);
    for outcome in outcomes {
        let Some(name) = outcome.node.clone() else {
            continue;
        };
        let given = match member {
            Member::Asked(client) => {
                let given = client.set_role(&outcome.id, &request).await;
                given.map_err(|error| in_words(&error))
            }
            Member::Reached(first) => ssh.set_role(first, &outcome.id, &request).await,
        };
        match given {
            Ok(given) => {
                if let Some(text) = report(&name, &given, args.role.is_none())
                    && !context.json
                {
                    context.out.line(text)?;
                }
                if let Some(later) = &given.later {
                    context.out.note(later)?;
                }
                outcome.role = Some(given.role);
            }
            Err(reason) => {
                context
                    .out
                    .note(format!("{name} runs workloads only: {reason}"))?;
                // If the user asked for a role, failing to grant it is an error.
                outcome.error = args.role.is_some().then_some(reason);
            }
        }
    }
    Ok(())
}

fn report(name: &str, given: &RoleResponse, is_counted: bool) -> Option<String> {
    match given.role.as_str() {
        "admin" if is_counted && given.admins <= EQUALS => Some(format!(
            "{name} may administer ({} of {EQUALS})",
            given.admins
        )),
        "admin" => Some(format!("{name} may administer")),
        "node" => None,
        role => Some(format!("{name} has the role '{role}'")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_that_may_administer_are_counted_up_to_three() {
        let given = |role: &str, admins| RoleResponse {
            role: role.to_owned(),
            admins,
            ..RoleResponse::default()
        };
        let cases = [
            ("admin", 2, true, Some("web2 may administer (2 of 3)")),
            ("admin", 5, false, Some("web2 may administer")),
            ("node", 3, true, None),
            ("viewer", 3, false, Some("web2 has the role 'viewer'")),
        ];
        for (role, admins, is_counted, expected) in cases {
            let said = report("web2", &given(role, admins), is_counted);
            assert_eq!(said.as_deref(), expected);
        }
    }
}
