//! The rights of namespaces.

pub mod pools;
pub mod tighten;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{ErrorCode, NamespaceRights, RightsChange, Verb, op};
use dunlin_base::{Answer, Call, Failure, enforcement};
use dunlin_core::hosts::loose_rules;
use dunlin_state::desired::{Desired, Setting, is_own_namespace};
use dunlin_state::model::{ANY_POOL, Network, Policy, ServiceKey, check_label, template_namespace};

use crate::Members;
use crate::access::roles::holders;

pub(crate) fn invalid(why: impl ToString) -> Failure {
    Failure::new(ErrorCode::Invalid, why.to_string())
}

fn refused(why: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::Refused, why.into())
}

/// The first few names.
fn some(names: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    const SHOWN: usize = 8;
    let names = BTreeSet::from_iter(names.into_iter().map(|name| name.to_string()));
    let first = Vec::from_iter(names.iter().take(SHOWN).cloned()).join(", ");
    match names.len() {
        0 => None,
        1..=SHOWN => Some(first),
        many => Some(format!("{first} and {} more", many - SHOWN)),
    }
}

pub(crate) async fn desired(context: &Members) -> Answer<Arc<Desired>> {
    Ok(context
        .engine
        .ask(|engine| Arc::clone(engine.desired()))
        .await?)
}

pub async fn set(context: &Members, call: Call<op::SetRights>) -> Answer<RightsChange> {
    let (name, rights) = (call.target, call.body);
    context.require_admin().await?;
    check(&name, &rights, context.access().trust.settings.is_tight())?;
    let setting = Setting::Namespace(name.clone(), Box::new(rights.clone()));
    let mut change = pools::apply(
        context,
        &call.caller,
        vec![setting],
        &format!("set the rights of namespace {name}"),
    )
    .await?;
    let (desired, view) = (desired(context).await?, context.access());
    change.notes.extend(desired.beyond_rights(&name).take(20));
    if view.trust.settings.is_tight()
        && !view
            .trust
            .nodes()
            .any(|node| desired.trust.may_run(node, &name))
    {
        change
            .notes
            .push("no node is in its pools yet: see `dunlin pool ls`".to_owned());
    }
    if rights.host_access {
        let gaining = holders(&view).filter(|(_, _, permit)| {
            !permit.has_hosts
                && permit.verbs.contains(&Verb::Host)
                && permit.role.may_write_in(&name)
        });
        let who = some(gaining.map(|(_, who, _)| who)).unwrap_or_else(|| "nobody".to_owned());
        change.notes.push(format!("roles with the verb host get root on its nodes, and on an admin's node an admin's rights; at present: {who}"));
    }
    if rights.rules.is_some() {
        change.unconfirmed = unconfirmed(context, name).await?;
    }
    Ok(change)
}

/// Waits until the nodes with replicas of a namespace enforce its rules, and names those that do not.
async fn unconfirmed(context: &Members, namespace: String) -> Answer<Vec<String>> {
    const PATIENCE: Duration = Duration::from_secs(10);
    let began = tokio::time::Instant::now();
    loop {
        let name = namespace.clone();
        let is_meant = move |key: &ServiceKey| template_namespace(key.namespace()) == name;
        let nodes = context.engine.ask(move |engine| {
            let forgotten = loose_rules::forgotten(engine, &is_meant);
            (enforcement::of_members(engine, is_meant), forgotten)
        });
        let (nodes, mut names) = nodes.await?;
        let lacking = context.lacking_rules(nodes).await;
        if lacking.is_empty() || began.elapsed() > PATIENCE {
            names.extend(lacking.into_iter().map(|(node, _)| node.name));
            return Ok(Vec::from_iter(names));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn check(name: &str, rights: &NamespaceRights, is_tight: bool) -> Answer<()> {
    check_label("namespace", name).map_err(invalid)?;
    if let Some((template, _)) = name.split_once(dunlin_state::model::INSTANCE_MARK) {
        return Err(invalid(format!(
            "all sites have the rights of the namespace {template}; set them there"
        )));
    }
    if is_own_namespace(name) {
        return Err(invalid(format!("the namespace {name} is Dunlin's own")));
    }
    if rights.pools.is_empty() {
        return Err(invalid("a namespace needs a pool"));
    }
    for pool in rights
        .pools
        .iter()
        .chain(&rights.ingress)
        .filter(|pool| *pool != ANY_POOL)
    {
        pools::check_name(pool, is_tight)?;
    }
    for label in rights
        .domains
        .iter()
        .flatten()
        .flat_map(|domain| domain.split('.'))
    {
        check_label("part of a domain", label).map_err(invalid)?;
    }
    for network in rights.networks.iter().flatten() {
        Network::new(network, true).map_err(invalid)?;
    }
    if rights
        .ports
        .iter()
        .flatten()
        .any(|[first, last]| first > last)
    {
        return Err(invalid("a range of ports must begin with its lowest"));
    }
    match (0..=Policy::MAX_PRIORITY).contains(&rights.max_priority) {
        true => Ok(()),
        false => Err(invalid(format!(
            "the highest priority is from 0 to {}",
            Policy::MAX_PRIORITY
        ))),
    }
}
