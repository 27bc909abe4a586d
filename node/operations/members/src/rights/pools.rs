//! Moves nodes between pools. No such change stops a replica or strands data.

use std::collections::BTreeMap;

use dunlin_api::{NodeState, Pool, PoolList, RightsChange, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Unanswered;
use dunlin_base::{Answer, Call, Caller, nodes, views};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Desired, Setting, TrustCommand, preview};
use dunlin_state::model::{ANY_POOL, DEFAULT_POOL, Mode, NodeId, VolumeKind, check_label};
use dunlin_trust::PublicKey;

use super::{invalid, refused, some};
use crate::Members;

/// The records that fit one change.
pub(super) const AT_ONCE: usize = 200;

pub(crate) fn check_name(pool: &str, is_tight: bool) -> Answer<()> {
    check_label("pool", pool).map_err(invalid)?;
    match is_tight || pool == DEFAULT_POOL {
        true => Ok(()),
        false => Err(refused(
            "pools protect nothing while every node can admit hosts; run `dunlin tighten` first",
        )),
    }
}

pub async fn list(context: &Members, _call: Call<op::Pools>) -> Answer<PoolList> {
    let list = |engine: &Engine| {
        let (settings, mut pools) = (
            &engine.desired().trust.settings,
            BTreeMap::<String, Pool>::new(),
        );
        for node in views::nodes(engine)
            .into_iter()
            .filter(|node| node.state != NodeState::Left)
        {
            if let Some(pool) = settings
                .pool(node.id)
                .or((!settings.is_tight()).then_some(DEFAULT_POOL))
            {
                pools
                    .entry(pool.to_owned())
                    .or_default()
                    .nodes
                    .push(node.name);
            }
        }
        for namespace in engine.desired().namespaces() {
            let named = &settings.rights(namespace).pools;
            for pool in if named.contains(ANY_POOL) {
                pools.keys().cloned().collect()
            } else {
                named.clone()
            } {
                pools
                    .entry(pool)
                    .or_default()
                    .namespaces
                    .push(namespace.to_owned());
            }
        }
        PoolList { pools }
    };
    Ok(context.engine.ask(list).await?)
}

pub async fn add(context: &Members, call: Call<op::FillPool>) -> Answer<RightsChange> {
    let (pool, names, trust) = (call.target, call.body.nodes, context.access().trust);
    context.require_admin().await?;
    check_name(&pool, trust.settings.is_tight())?;
    if names.len() > AT_ONCE {
        return Err(invalid(format!("name at most {AT_ONCE} nodes at a time")));
    }
    let (deed, mut settings) = (
        format!(
            "moved {:.300} to the pool {pool}",
            some(&names).unwrap_or_default()
        ),
        Vec::new(),
    );
    for name in names {
        let asked = name.clone();
        let node = context
            .engine
            .ask(move |engine| nodes::resolve(engine, &asked))
            .await??;
        let has_used = |ticket| {
            trust
                .uses
                .get(ticket)
                .is_some_and(|users| users.contains(&PublicKey(*node.as_bytes())))
        };
        if let Some((id, ticket)) = trust
            .open_invites(wall_millis() / 1_000)
            .find(|(id, ticket)| has_used(id) && ticket.pool() != pool)
        {
            return Err(refused(format!(
                "{name} has a ticket that still admits hosts to the pool {}; end it with `dunlin ticket rm {}`",
                ticket.pool(),
                id.short()
            )));
        }
        settings.push(Setting::Pool(node, pool.clone()));
    }
    apply(context, &call.caller, settings, &deed).await
}

/// Writes settings that may take namespaces from nodes. If they do, keys are replaced.
pub(super) async fn apply(
    context: &Members,
    caller: &Caller,
    settings: Vec<Setting>,
    deed: &str,
) -> Answer<RightsChange> {
    let _alone = context.grants.lock().await;
    let mut commands = Vec::from_iter(settings.into_iter().map(TrustCommand::Set));
    let asked = Vec::from_iter(commands.iter().cloned().map(Command::Trust));
    let (before, after, copies) = context
        .engine
        .ask(move |engine| {
            let after = preview(engine.desired(), &asked).map_err(Unanswered::from)?;
            check_nothing_stays(engine, &after)
                .map(|copies| (engine.desired().clone(), after, copies))
        })
        .await??;
    let mut notes =
        Vec::from_iter(some(&copies).map(|copies| {
            format!("these copies no longer count, and stay on their disks: {copies}")
        }));
    if let Some(since) = before.trust.settings.tight_since()
        && let Some(lost) = some(losses(&before, &after))
    {
        commands.push(TrustCommand::Set(Setting::Tight {
            since,
            narrowed: wall_millis(),
        }));
        notes.push(format!("nodes may keep what they have learned of {lost}: change its passwords if you distrust them"));
    }
    Ok(RightsChange {
        changed: crate::access::write(context, caller, commands, deed)
            .await?
            .changed,
        notes,
        unconfirmed: Vec::new(),
    })
}

/// The namespaces with services or secrets that some node may no longer know or serve.
fn losses<'a>(before: &'a Desired, after: &'a Desired) -> impl Iterator<Item = &'a str> {
    let (old, new) = (&before.trust, &after.trust);
    // Plain nodes with the same pools fare alike.
    let samples = BTreeMap::from_iter(old.nodes().map(|node| {
        (
            (
                old.settings.pool(node),
                new.settings.pool(node),
                old.role_of(node).to_string(),
            ),
            node,
        )
    }));
    let used = before
        .services
        .keys()
        .map(|key| key.namespace())
        .chain(before.items.secrets.keys().map(|key| key.namespace()));
    let used = std::collections::BTreeSet::from_iter(
        used.filter(|name| !dunlin_state::desired::is_own_namespace(name)),
    );
    used.into_iter().filter(move |name| {
        samples.values().any(|node| {
            old.may_know(*node, name) && !new.may_know(*node, name)
                || old.may_serve(*node, name) && !new.may_serve(*node, name)
        })
    })
}

/// Returns the spare copies of volumes that end up outside their pools.
fn check_nothing_stays(engine: &Engine, after: &Desired) -> Answer<Vec<String>> {
    let loses = |node: NodeId, namespace: &str| {
        engine.desired().trust.may_run(node, namespace) && !after.trust.may_run(node, namespace)
    };
    let name = |node: NodeId| nodes::place(engine, node, &node.short()).name;
    // The record of a bind mount outlives its service.
    let is_wanted = |volume: &dunlin_state::model::VolumeId| {
        volume.kind() != VolumeKind::PlainBind
            || after.services.iter().any(|(key, known)| {
                key.namespace() == volume.namespace() && !known.spec.volumes.is_empty()
            })
    };
    if let Some(copy) = engine
        .data()
        .iter()
        .filter(|copy| is_wanted(&copy.held.volume))
        .find(|copy| copy.counts && loses(copy.node, copy.held.volume.namespace()))
    {
        return Err(refused(format!(
            "{} has the data of volume {}, and would be outside its pools; move or remove the volume first",
            name(copy.node),
            copy.held.volume
        )));
    }
    check_replicas(engine, after, &loses)?;
    let mut copies = Vec::new();
    for register in engine.reachable() {
        let data = register
            .report
            .copies
            .iter()
            .map(|copy| &copy.volume)
            .chain(register.report.volumes.iter().map(|held| &held.volume));
        copies.extend(
            data.filter(|volume| loses(register.node, volume.namespace()))
                .map(|volume| format!("{volume} on {}", name(register.node))),
        );
    }
    Ok(copies)
}

/// The replica of a global service just ends. Others would be missing until they have moved.
fn check_replicas(
    engine: &Engine,
    after: &Desired,
    loses: &impl Fn(NodeId, &str) -> bool,
) -> Answer<()> {
    for register in engine.reachable() {
        let services = register
            .report
            .claims
            .iter()
            .filter(|claim| !claim.phase.has_ended())
            .map(|claim| &claim.slot.service);
        let staying = services.filter(|key| {
            loses(register.node, key.namespace())
                && after
                    .services
                    .get(*key)
                    .is_some_and(|known| known.spec.mode != Mode::Global)
        });
        if let Some(services) = some(staying) {
            let node = &register.report.name;
            return Err(refused(format!(
                "{node} runs {services}, and would be outside its pools; `dunlin drain {node}` first, or give the namespace both pools"
            )));
        }
    }
    Ok(())
}
