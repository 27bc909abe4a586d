//! Switches this node to another cluster.

use std::time::{Duration, Instant};

use dunlin_api::{ChangeResponse, ErrorBody, ErrorCode, JoinStatus, NodeState, op};
use dunlin_base::rights::role_command;
use dunlin_base::{Answer, Call, Failure, nodes, views};
use dunlin_core::engine::Engine;
use dunlin_core::hosts::lan::Consent;
use dunlin_state::model::ProjectFiles;
use dunlin_trust::{BadTicket, InviteKey, PublicKey, Role, Ticket};

use crate::{Members, lan, rejoin};

/// Maximum names listed in a refusal.
const NAMED: usize = 5;

/// Time for a new ticket to reach all members. A ticket that is still unknown after that has been deleted.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
const ASK_EVERY: Duration = Duration::from_millis(50);

pub async fn status(context: &Members, _call: Call<op::JoinStatus>) -> Answer<JoinStatus> {
    let credentials = context.engine.ask(|e| e.credentials().len()).await?;
    Ok(JoinStatus {
        cluster: context.info.cluster.to_string(),
        member: credentials > 0,
        failed: rejoin::failure(&context.info.data_dir),
    })
}

/// Joins the ticket's cluster, unless that would lose data.
pub async fn ask(context: &Members, call: Call<op::Join>) -> Answer<ChangeResponse> {
    let request = call.body;
    if Consent::is_meant(&request.ticket) {
        return lan::set_consent(context, &request.ticket).await;
    }
    let ticket: Ticket = request
        .ticket
        .parse()
        .map_err(|bad: BadTicket| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
    if ticket.cluster == context.info.cluster {
        check_not_removed(context)?;
        let invite = InviteKey::of(&ticket.secret).id();
        let began = Instant::now();
        let is_known = move |engine: &Engine| engine.desired().trust.invites.contains_key(&invite);
        while !context.engine.ask(is_known).await? && began.elapsed() < KNOWN_WITHIN {
            tokio::time::sleep(ASK_EVERY).await;
        }
        let other = context.engine.ask(move |e| other_role(e, &invite)).await?;
        return match other {
            Some(refusal) => Err(Failure(refusal)),
            None => Ok(ChangeResponse { changed: false }),
        };
    }
    if let Some(obstacle) = context.engine.ask(obstacle).await? {
        return Err(Failure(obstacle));
    }
    rejoin::plan(&context.info.data_dir, &ticket)
        .map_err(|error| Failure::new(ErrorCode::NotDurable, error.to_string()))?;
    context.left.cancel();
    Ok(ChangeResponse { changed: true })
}

/// The cluster has banned the key of a removed node, so no admission can bring that node back.
pub(crate) fn check_not_removed(context: &Members) -> Answer<()> {
    if !context.removed.is_cancelled() {
        return Ok(());
    }
    let body = ErrorBody::new(ErrorCode::Refused, "this node was removed from its cluster");
    let hint = "stop its daemon, move its data directory away, and join as a new node";
    Err(Failure(body.with_hint(hint)))
}

/// Refuses a ticket for a different role than this member has: joining again does not change a member's role.
fn other_role(engine: &Engine, invite: &PublicKey) -> Option<ErrorBody> {
    let wanted = engine.desired().trust.invites.get(invite)?.role.clone();
    let own = nodes::own_role(engine);
    // A node ticket does not specify any additional role.
    if wanted == own || wanted == Role::Node.to_string() {
        return None;
    }
    let name = views::this_node(engine).name;
    let message = format!(
        "{name} is a member already, as '{own}', and a ticket does not change what a member may do"
    );
    let hint = format!("make it '{wanted}': {}", role_command(engine, &wanted));
    Some(ErrorBody::new(ErrorCode::Refused, message).with_hint(hint))
}

/// Refuses a join that would lose services or leave other nodes behind.
pub(crate) fn obstacle(engine: &Engine) -> Option<ErrorBody> {
    let refuse = |message, hint: &str| {
        let body = ErrorBody::new(ErrorCode::Refused, message);
        Some(body.with_hint(hint))
    };
    let me = engine.me().node;
    let others = views::nodes(engine).into_iter();
    let others = others.filter(|node| node.id != me && node.state != NodeState::Left);
    let others: Vec<String> = others.map(|node| node.name).collect();
    if !others.is_empty() {
        let message = format!("this node is in a cluster with {}", list(&others));
        let hint = "`dunlin leave` takes it out of that; start its daemon again, and join then";
        return refuse(message, hint);
    }
    let desired = engine.desired();
    let names: Vec<String> = desired.services.keys().map(ToString::to_string).collect();
    if !names.is_empty() {
        let message = format!(
            "this node has services, which a join would end: {}",
            list(&names)
        );
        let hint = "remove them with `dunlin rm` or `dunlin down`, join, and deploy them again; their volumes \
                    stay on this host";
        return refuse(message, hint);
    }
    let (secrets, configs) = (&desired.items.secrets, &desired.items.configs);
    // A project's files belong to its services, so they are not listed separately.
    let secrets = secrets
        .keys()
        .filter(|key| ProjectFiles::project(key).is_none());
    let names = secrets.chain(configs.keys());
    let names: Vec<String> = names.map(ToString::to_string).collect();
    if !names.is_empty() {
        let message = format!(
            "this node has secrets or configs, which a join would delete: {}",
            list(&names)
        );
        return refuse(
            message,
            "remove them with `dunlin secret rm` or `dunlin config rm`",
        );
    }
    if !engine.report().claims.is_empty() {
        let message = "replicas of removed services are still ending here".to_owned();
        return refuse(message, "try again when `dunlin ps` is empty");
    }
    None
}

fn list(names: &[String]) -> String {
    let named = names.iter().take(NAMED).map(String::as_str);
    let named = named.collect::<Vec<_>>().join(", ");
    match names.len().checked_sub(NAMED) {
        None | Some(0) => named,
        Some(more) => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::list;

    #[test]
    fn long_lists_are_cut() {
        let names: Vec<String> = ('a'..='g').map(String::from).collect();
        assert_eq!(list(&names[..2]), "a, b");
        assert_eq!(list(&names[..5]), "a, b, c, d, e");
        assert_eq!(list(&names), "a, b, c, d, e and 2 more");
    }
}
