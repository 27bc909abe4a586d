//! Changes a member's role without a new join.

use std::path::Path as FilePath;
use std::time::{Duration, Instant};

use dunlin_api::{Check, CheckStatus, ErrorBody, ErrorCode, Node, NodeState, RoleResponse, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::nodes::{self, own_role};
use dunlin_base::questions::{PeerError, Question};
use dunlin_base::{Answer, Call, Failure, views};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, RoleRecord, Setting, TrustCommand};
use dunlin_trust::{
    Chain, ClusterId, Credential, OPERATOR_SECONDS, PublicKey, Role, SKEW_SECONDS, Seconds,
    SecretKey, issue_admin, issue_role,
};

use crate::Members;
use crate::cluster::read_root;
use crate::node::check;

/// Time for a member to take its new role. Changes reach all members within a second.
const PATIENCE: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(50);
const PEER_DEADLINE: Duration = Duration::from_secs(2);

/// The member that a role change is about, and the facts that the change depends on.
struct Member {
    node: Node,
    record: Option<RoleRecord>,
    /// The time up to which an admin's order has invalidated the member's role certificates.
    ended: Option<Seconds>,
    /// The other reachable admins.
    others: Vec<String>,
    /// This node's admin credential, with which it grants roles.
    admin: Option<Credential>,
    has_lost_root: bool,
}

impl Member {
    fn look(engine: &Engine, name: &str) -> Result<Self, Failure> {
        let id = nodes::resolve(engine, name)?;
        let key = PublicKey(*id.as_bytes());
        let trust = &engine.desired().trust;
        let (mut found, mut others) = (None, Vec::new());
        for node in views::nodes(engine) {
            if node.id == id {
                found = Some(node);
            } else if node.state == NodeState::Alive && node.role == Role::Admin.to_string() {
                others.push(node.name);
            }
        }
        let is_admin = |c: &&Credential| c.verified().role() == Some(&Role::Admin);
        Ok(Self {
            node: found.unwrap_or_else(|| views::this_node(engine)),
            record: trust.roles.get(&key).cloned(),
            ended: trust.orders.lowered(&key),
            others,
            admin: engine.credentials().iter().find(is_admin).cloned(),
            has_lost_root: trust.orders.has_lost_root(),
        })
    }

    fn role(&self) -> Role {
        let record = self.record.as_ref();
        record.map_or(Role::Node, |record| record.role.clone())
    }

    /// Whether naming the member's role again gives it a new certificate.
    fn is_ending(&self, admin: &Credential, now: Seconds) -> bool {
        let held = self
            .record
            .as_ref()
            .and_then(|record| record.chain.as_ref());
        held.is_some_and(|held| held.ends() < admin.chain().ends().min(now + OPERATOR_SECONDS / 2))
    }

    /// Whether the member may get a role by default, without the command naming it: too few others have the role, and
    /// no user has set this member's role.
    fn is_free(&self, others: u32, most: u32) -> bool {
        others < most && self.role() == Role::Node && self.ended.is_none()
    }

    /// Refuses a change that would leave the cluster without an admin, or that a restart would undo.
    fn check(&self, role: &Role, force: bool) -> Result<(), Failure> {
        if self.role() != Role::Admin || *role == Role::Admin {
            return Ok(());
        }
        let name = &self.node.name;
        let refuse = |message: String, hint: String| {
            let body = ErrorBody::new(ErrorCode::Refused, message).with_hint(hint);
            Err(Failure(body))
        };
        if self.record.as_ref().is_some_and(|record| record.has_root) {
            return refuse(
                format!("the root key is on {name}, which makes that host an admin at every start"),
                format!("move it to a safe place first: `dunlin root export FILE` on {name}"),
            );
        }
        if self.others.is_empty() && !force {
            return refuse(
                format!(
                    "no other host that answers may administer: without {name} the cluster could not be changed any more"
                ),
                "let another one first (`dunlin node update NODE --role admin`), or add --force"
                    .to_owned(),
            );
        }
        if self.node.this && *role != Role::Node {
            return refuse(
                format!(
                    "{name} would revoke the certificate that it needs to give itself the role '{role}'"
                ),
                format!("do it on {}, or use --role node", self.others.join(" or ")),
            );
        }
        Ok(())
    }

    /// The commands that give the member this role. An invalidated certificate stays invalid, so the new one starts
    /// after the order's cutoff.
    fn commands(
        &self,
        role: &Role,
        admin: &Credential,
        (cluster, root): (ClusterId, Option<&SecretKey>),
        now: Seconds,
    ) -> Result<Vec<Command>, Failure> {
        let key = PublicKey(*self.node.id.as_bytes());
        let record = self.record.as_ref();
        let held = record.and_then(|record| record.chain.as_ref());
        let mut last = held.map(Chain::begins).max(self.ended);
        let mut commands = Vec::new();
        if record.is_some_and(|record| record.role != *role) && *role != Role::Admin {
            // If the certificate is not on record, allow for its issuer's clock having been ahead.
            let begun = held.map_or(now.saturating_add(SKEW_SECONDS), |_known| now);
            let until = last.map_or(begun, |last| last.max(begun));
            last = Some(until);
            let key = key.to_string();
            commands.push(Command::Trust(TrustCommand::Lower { key, until }));
        }
        let begin = last.map_or(now, |last| now.max(last.saturating_add(1)));
        let chain = match (role, root) {
            (Role::Node, _) => None,
            (Role::Admin, Some(root)) => Some(issue_admin(root, key, begin)),
            (Role::Admin, None) if !admin.may_make_admins() => {
                let text = "this node's certificate chain is too long to make another admin: do it on another admin host";
                return Err(Failure::new(ErrorCode::Refused, text));
            }
            _ => Some(issue_role(cluster, admin, key, role.clone(), begin)),
        };
        commands.push(Command::Trust(TrustCommand::Role {
            key: key.to_string(),
            role: role.to_string(),
            chain: chain.map_or_else(String::new, |c| data_encoding::BASE64.encode(&c.encode())),
            has_root: record.is_some_and(|record| record.has_root),
        }));
        Ok(commands)
    }
}

pub async fn set(context: &Members, call: Call<op::Role>) -> Answer<RoleResponse> {
    let (caller, name, request) = (call.caller, call.target, call.body);
    let role: Role = request
        .role
        .parse()
        .map_err(|bad| Failure::new(ErrorCode::Invalid, format!("--role: {bad}")))?;
    // Serialize role changes, so that each sees the admins that the previous one made.
    let turn = context.roles.lock().await;
    let asked = name.clone();
    let member = context
        .engine
        .ask(move |e| Member::look(e, &asked))
        .await??;
    let is_alive = member.node.state == NodeState::Alive;
    let others = u32::try_from(member.others.len()).unwrap_or(u32::MAX);
    let answer = |changed, role: &Role, later: Option<String>| RoleResponse {
        changed,
        role: role.to_string(),
        admins: others.saturating_add(u32::from(*role == Role::Admin)),
        is_stuck: is_alive && later.is_some(),
        later,
    };
    let Some(admin) = &member.admin else {
        let key = "trust/role".to_owned();
        return Err(context.engine.not_allowed(key).await.into());
    };
    if member.role() == role && !member.is_ending(admin, wall_millis() / 1_000)
        || request
            .up_to
            .is_some_and(|most| !member.is_free(others, most))
    {
        return Ok(answer(false, &member.role(), None));
    }
    member.check(&role, request.force)?;
    let root = match member.has_lost_root {
        true => None,
        false => key_in(&context.info.data_dir),
    };
    let place = (context.info.cluster, root.as_ref());
    let mut commands = member.commands(&role, admin, place, wall_millis() / 1_000)?;
    if commands.len() > 1 {
        // The node must not read the variables of later deploys.
        let since = context.access().trust.settings.tight_since();
        let narrowing = since.map(|since| {
            TrustCommand::Set(Setting::Tight {
                since,
                narrowed: wall_millis(),
            })
        });
        match narrowing.map(Command::Trust) {
            // An order voids all else that its subject writes in the same change.
            Some(first) if member.node.this => {
                context.engine.propose(&caller, vec![first]).await?;
            }
            narrowing => commands.extend(narrowing),
        }
    }
    context.engine.propose(&caller, commands).await?;
    drop(turn);
    let later = match is_alive {
        true => wait(context, &member.node, &role).await,
        false => Some(format!(
            "{} does not answer: it gets the role when it returns",
            member.node.name
        )),
    };
    Ok(answer(true, &role, later))
}

/// Reads the root key. An unreadable key was already reported at startup.
fn key_in(data_dir: &FilePath) -> Option<SecretKey> {
    read_root(data_dir).ok().flatten()
}

/// Waits until the member has the role. Returns the reason if it does not get it.
async fn wait(context: &Members, node: &Node, role: &Role) -> Option<String> {
    let (began, wanted) = (Instant::now(), role.to_string());
    loop {
        let has = match node.this {
            true => context
                .engine
                .ask(own_role)
                .await
                .map_err(|error| PeerError::Unreachable(error.to_string())),
            false => ask(context, node).await,
        };
        let name = &node.name;
        match has {
            Ok(has) if has == wanted => return None,
            Ok(_) | Err(_) if began.elapsed() > PATIENCE => {
                return Some(format!("{name} has not received the change yet"));
            }
            Ok(_) | Err(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}

async fn ask(context: &Members, node: &Node) -> Result<String, PeerError> {
    let asked = context
        .streams
        .ask(node.id, node.address, Question::Role, &(), PEER_DEADLINE);
    asked.await
}

/// Checks the number of admins. With only one admin host, losing that host locks the owner out of the cluster.
pub(crate) fn admins(nodes: &[Node]) -> Check {
    let members = || {
        nodes.iter().filter(|node| {
            node.state != NodeState::Left
                && !node.labels.contains_key(dunlin_state::model::LEAF_LABEL)
        })
    };
    let is_admin = |node: &&Node| node.role == Role::Admin.to_string();
    let admins: Vec<&str> = members()
        .filter(is_admin)
        .map(|node| node.name.as_str())
        .collect();
    let other = members().find(|node| !is_admin(node) && node.state == NodeState::Alive);
    let fix = other.map(|other| format!("`dunlin node update {} --role admin`", other.name));
    check(
        "admins",
        CheckStatus::Warn,
        admins.len() > 1 || members().count() < 2,
        &format!("{} may administer", admins.join(", ")),
        &match admins.first() {
            Some(only) => {
                format!("only {only} may administer: without it this cluster cannot be changed")
            }
            None => "no host may administer: this cluster cannot be changed".to_owned(),
        },
        &fix.unwrap_or_else(|| "`dunlin add [USER@]HOST`".to_owned()),
    )
}

/// Checks that no host has the root key in plain text: a thief of that disk would own the cluster.
pub(crate) fn root_key(nodes: &[Node]) -> Check {
    let holders = nodes.iter().filter(|node| node.has_root_key);
    // A new host may have the name of one that has left.
    let holders = Vec::from_iter(holders.map(|node| match node.state {
        NodeState::Left => format!("the former {}", node.name),
        _ => node.name.clone(),
    }));
    let names = holders.join(", ");
    check(
        "root key",
        CheckStatus::Warn,
        holders.is_empty() || nodes.len() < 2,
        "is not on a host of a multi-node cluster",
        &format!("is stored in plain text on {names}: anyone with that disk controls the cluster"),
        &format!("on {names}: `dunlin root export FILE`, and keep FILE apart from the cluster"),
    )
}
