//! Roles that admins define, and the reasons for a decision.

use dunlin_api::{
    ChangeResponse, ErrorCode, Permission, Right, RightsChange, RoleList, RoleVerbs, Verb, op,
};
use dunlin_base::access::AccessView;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_state::desired::{Extent, GrantKind, Permit, Setting, TrustCommand};
use dunlin_state::model::check_label;
use dunlin_trust::PublicKey;

use crate::Members;
use crate::rights::invalid;

const MAX_ROLES: usize = 200;

#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn list(context: &Members, _call: Call<op::Roles>) -> Answer<RoleList> {
    let settings = &context.access().trust.settings;
    let names = settings
        .roles()
        .map(|(name, _)| name)
        .chain(Permit::PRESETS);
    let roles = names
        .filter_map(|name| Permit::read(name, settings))
        .map(|permit| {
            (
                permit.name,
                RoleVerbs {
                    verbs: permit.verbs.iter().map(Verb::to_string).collect(),
                },
            )
        });
    Ok(RoleList {
        roles: roles.collect(),
    })
}

pub async fn define(context: &Members, call: Call<op::DefineRole>) -> Answer<RightsChange> {
    let (name, written) = (call.target, call.body.verbs);
    check_label("role", &name).map_err(invalid)?;
    if Permit::PRESETS.contains(&&*name) || ["node", "manager", "worker"].contains(&&*name) {
        return Err(invalid(format!(
            "'{name}' is a preset; choose another name"
        )));
    }
    let verbs = written
        .iter()
        .map(|verb| verb.parse())
        .collect::<Result<Vec<Verb>, _>>()
        .map_err(invalid)?;
    if verbs.is_empty()
        || context
            .access()
            .trust
            .settings
            .roles()
            .filter(|(other, _)| *other != name)
            .count()
            >= MAX_ROLES
    {
        return Err(invalid(format!(
            "a role needs a verb, and a cluster has at most {MAX_ROLES} roles"
        )));
    }
    let deed = format!("gave the role {name} the verbs {:.200}", written.join(", "));
    let command = TrustCommand::Set(Setting::Role(name, Some(written.into_iter().collect())));
    let changed = context
        .record(&call.caller, vec![command], &deed)
        .await?
        .changed;
    Ok(RightsChange {
        changed,
        unconfirmed: Vec::new(),
        notes: Verb::ALL
            .into_iter()
            .filter(|verb| verbs.contains(verb))
            .filter_map(consequence)
            .map(str::to_owned)
            .collect(),
    })
}

fn consequence(verb: Verb) -> Option<&'static str> {
    Some(match verb {
        Verb::Deploy => {
            "deploy includes logs, variables, scale, run and secrets; a deployed program can read and change the namespace's secrets and data"
        }
        Verb::Exec => "exec reveals a replica's secrets, variables and data",
        Verb::Secrets => "secrets also changes configs, and where logs and alerts go",
        Verb::Nodes => "nodes counts only if the role is given for all namespaces",
        Verb::Host => {
            "host gives root on the nodes of namespaces with --host-access; on an admin's node, that makes an admin"
        }
        Verb::Read | Verb::Logs | Verb::Variables | Verb::Scale | Verb::Run | Verb::Data => {
            return None;
        }
    })
}

pub async fn remove(context: &Members, call: Call<op::RemoveRole>) -> Answer<ChangeResponse> {
    let _alone = context.grants.lock().await;
    let (view, name) = (context.access(), call.target);
    if !view.trust.settings.roles().any(|(known, _)| known == name) {
        return Err(Failure::new(
            ErrorCode::NoSuchItem,
            format!("no admin has defined a role '{name:.64}': `dunlin role ls` lists them"),
        ));
    }
    // A later role of this name would give its holders access again.
    let is_it = |role: &str| role.split(':').next() == Some(&name);
    let by_rule = view
        .provider()
        .into_iter()
        .flat_map(|login| &login.roles)
        .filter(|(_, role)| is_it(role))
        .map(|(who, _)| who.as_str());
    if let Some(who) = holders(&view)
        .filter(|(_, _, permit)| is_it(&permit.name))
        .map(|(_, who, _)| who)
        .chain(by_rule)
        .next()
    {
        return Err(Failure::new(
            ErrorCode::Refused,
            format!("{who} has the role {name}; change or remove that first"),
        ));
    }
    let deed = format!("removed the role {name}");
    context
        .record(
            &call.caller,
            vec![TrustCommand::Set(Setting::Role(name, None))],
            &deed,
        )
        .await
}

/// Users, logins and tokens with their names.
pub(crate) fn holders(view: &AccessView) -> impl Iterator<Item = (&PublicKey, &str, Permit)> {
    let all =
        view.trust.grants.records.iter().filter(|(_, record)| {
            !matches!(record.grant.kind, GrantKind::Role | GrantKind::Ticket(_))
        });
    all.filter_map(|(id, record)| Some((id, record.grant.name.as_str(), view.role(id).ok()?)))
}

/// A user and a token may have one name. Then the answer is yes if it is for either.
#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn explain(context: &Members, call: Call<op::Can>) -> Answer<Permission> {
    let (view, query) = (context.access(), call.query);
    let verb = query.verb.parse().map_err(invalid)?;
    check_label("namespace", &query.namespace).map_err(invalid)?;
    let is_admin = call.caller.check(Right::Admin, None);
    let named = holders(&view).filter(|(id, name, _)| {
        *name == query.who && (is_admin.is_ok() || call.caller.key() == Some(**id))
    });
    let answers = named.map(|(id, who, permit)| {
        let caller =
            Caller::permitted(*id, permit.clone()).guarding_plugins(&view.trust.settings, true);
        let obstacle = obstacle(&view, &caller, verb, &query.namespace);
        Permission {
            allowed: obstacle.is_none(),
            reason: format!(
                "{who} has the role {permit}, {}",
                obstacle.unwrap_or_else(|| format!("which has the verb {verb} there"))
            ),
        }
    });
    match answers.max_by_key(|answer| answer.allowed) {
        Some(answer) => Ok(answer),
        None => is_admin.and(Err(Failure::new(
            ErrorCode::NoSuchItem,
            format!(
                "there is no user or token '{:.80}': see `dunlin user ls` and `token ls`",
                query.who
            ),
        ))),
    }
}

/// It asks the checks that operations make.
fn obstacle(view: &AccessView, caller: &Caller, verb: Verb, namespace: &str) -> Option<String> {
    let caller = caller.to(verb);
    match verb {
        _ if !caller.has(verb) => Some(format!("which lacks the verb {verb}")),
        Verb::Nodes => caller
            .check(Right::Everywhere, None)
            .is_err()
            .then(|| "which is limited to namespaces".to_owned()),
        _ if !caller.sees(namespace) => Some(format!("which is not for the namespace {namespace}")),
        Verb::Read | Verb::Logs => None,
        Verb::Host if view.extent(&caller, namespace) < Extent::Host => Some(format!(
            "but the namespace lacks that right: `dunlin namespace set {namespace} --host-access` grants it"
        )),
        _ => caller
            .may_write(namespace)
            .is_err()
            .then(|| format!("but {namespace} holds an enabled plugin or settings of the cluster")),
    }
}
