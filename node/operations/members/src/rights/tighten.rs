//! `dunlin tighten`: ends the rights that every node and every operator has until then.

use std::collections::BTreeSet;

use dunlin_api::{NodeState, RightsChange, op};
use dunlin_base::access::AccessView;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, views};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Extent, Setting, TrustCommand};
use dunlin_state::model::{BACKUP_TARGETS, DEFAULT_POOL};
use dunlin_trust::Role;

use super::pools::AT_ONCE;
use super::some;
use crate::Members;
use crate::access::roles::holders;

pub async fn plan(context: &Members, _call: Call<op::PlanTightening>) -> Answer<RightsChange> {
    describe(context).await
}

async fn describe(context: &Members) -> Answer<RightsChange> {
    context.require_admin().await?;
    let view = context.access();
    if view.trust.settings.is_tight() {
        return Ok(RightsChange::default());
    }
    let notes = context
        .engine
        .ask(move |engine| consequences(engine, &view))
        .await?;
    Ok(RightsChange {
        changed: true,
        notes,
        unconfirmed: Vec::new(),
    })
}

/// The members are recorded first, so an interruption locks none out.
pub async fn perform(context: &Members, call: Call<op::Tighten>) -> Answer<RightsChange> {
    let _alone = context.grants.lock().await;
    let change = describe(context).await?;
    if change.changed {
        let listed = context
            .engine
            .ask(views::nodes)
            .await?
            .into_iter()
            .filter(|node| node.state != NodeState::Left)
            .map(|node| node.id);
        let members = Vec::from_iter(BTreeSet::from_iter(
            listed.chain(context.access().trust.nodes()),
        ));
        for part in members.chunks(AT_ONCE) {
            let records = part.iter().map(|node| {
                Command::Trust(TrustCommand::Set(Setting::Pool(
                    *node,
                    DEFAULT_POOL.to_owned(),
                )))
            });
            context
                .engine
                .propose(&call.caller, records.collect())
                .await?;
        }
        let since = wall_millis();
        crate::access::write(
            context,
            &call.caller,
            vec![TrustCommand::Set(Setting::Tight {
                since,
                narrowed: since,
            })],
            "tightened the cluster",
        )
        .await?;
    }
    Ok(change)
}

fn consequences(engine: &Engine, view: &AccessView) -> Vec<String> {
    let (desired, nodes, trust) = (engine.desired(), views::nodes(engine), &view.trust);
    let with_role = |fits: fn(&Role) -> bool| {
        some(
            nodes
                .iter()
                .filter(|node| fits(trust.role_of(node.id)))
                .map(|node| &node.name),
        )
    };
    let admins = with_role(|role| *role == Role::Admin).unwrap_or_default();
    let tickets = |by_admin: bool| {
        some(
            trust
                .open_invites(wall_millis() / 1_000)
                .filter(|(_, ticket)| ticket.by_admin == by_admin)
                .map(|(id, _)| id.short()),
        )
    };
    let operators = some(
        holders(view)
            .filter(|(_, _, permit)| permit.has_hosts && permit.role != Role::Admin)
            .map(|(_, who, _)| who),
    );
    let on_hosts = desired.services.iter().filter(|(key, known)| {
        Extent::of(&known.spec) == Extent::Host
            && !trust.settings.rights(key.namespace()).host_access
    });
    let targets = desired
        .items
        .secrets
        .keys()
        .filter(|key| key.namespace() == BACKUP_TARGETS);
    let panel = Some(&view.site.host).filter(|host| !host.is_empty());
    [
        Some(format!("All nodes enter the pool '{DEFAULT_POOL}', which runs every namespace until you name other pools. Nothing stops.")),
        Some(format!("Only admins' nodes ({admins}) make tickets, admit hosts and order certificates. A ticket admits one host, unless it has --uses.")),
        Some("While no admin's node answers, no host joins, no certificate is renewed, and the backups of plain nodes wait. Replicas still start and move.".to_owned()),
        tickets(false).map(|ids| format!("These tickets end, since other nodes made them: {ids}.")),
        tickets(true).map(|ids| format!("These tickets stay valid, and the hosts that used them still have them: {ids}. `dunlin ticket rm` ends one.")),
        Some("Variables are sealed from the next change of their service. All nodes can read the present values.".to_owned()),
        some(targets.map(|key| key.name())).map(|names| format!("Plain nodes reach the backup targets ({names}) only through an admin's or operator's node. `dunlin doctor` names those that they can still harm.")),
        panel.map(|host| format!("Only admins' nodes serve the panel and its webhooks: {host} must lead to them, and to no other node.")),
        operators.map(|who| format!("These operators lose the container engines, and the hosts except in namespaces with --host-access: {who}.")),
        some(on_hosts.map(|(key, _)| key)).map(|services| format!("Only admins change these services with access to hosts, and their secrets and configs: {services}.")),
        with_role(|role| matches!(role, Role::Operator(_))).map(|names| format!("Hosts with an operator's role sign changes themselves, so guard them like an admin's: {names}.")),
    ].into_iter().flatten().collect()
}
