//! Answers the visits of empty hosts, and reports them to the cluster.

use std::time::Duration;

use dunlin_api::WaitingHost;
use dunlin_base::Caller;
use dunlin_base::authority::Authority;
use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::host::subnets;
use dunlin_core::hosts::lan::{Consent, Stage, WaitingList};
use dunlin_core::io::ReportPart;
use dunlin_gossip::net::Visit;
use dunlin_state::model::check_label;
use dunlin_trust::{InviteKey, PublicKey, Role, Signature};
use tokio::time::MissedTickBehavior;

use super::{
    Introduction, MAX_LISTED, NO_CLUSTER, Reply, admission, can_admit, is_admitted, is_among_all,
    search, use_of,
};
use crate::Members;

/// Strangers can change the list, so it goes to the other nodes at most this often.
const REPORT_EVERY: Duration = Duration::from_millis(500);
const SUBNETS_MS: u64 = 2_000;
/// Seconds that a host has to join which `--all --for` has admitted.
const JOIN_SECONDS: u64 = 60;

pub(super) async fn run(context: &Members) {
    let (mut visits, clock) = (context.streams.control.lan.listen(), Clock::start());
    let (mut list, mut reported, mut has_news) = (WaitingList::default(), Vec::new(), false);
    let (mut subnets, mut list_at) = (Vec::new(), 0);
    let mut tick = tokio::time::interval(REPORT_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let visit = tokio::select! {
            Some(visit) = visits.recv() => Some(visit),
            _ = tick.tick(), if has_news || !reported.is_empty() => None,
            else => return,
        };
        let now = clock.now().mono;
        has_news = visit.is_some();
        let Some(visit) = visit else {
            let hosts = list.hosts(now);
            admit_all(context, hosts.clone()).await;
            if hosts != reported
                && context
                    .engine
                    .report(ReportPart::Waiting(hosts.clone()))
                    .is_ok()
            {
                reported = hosts;
            }
            continue;
        };
        if list_at <= now {
            (subnets, list_at) = (subnets::list().await.unwrap_or_default(), now + SUBNETS_MS);
        }
        if subnets.iter().any(|subnet| subnet.has_host(visit.address))
            && let Some(reply) = answer(context, &visit, &mut list, now).await
        {
            let _gone = visit.reply.send(reply);
        }
    }
}

async fn answer(
    context: &Members,
    visit: &Visit,
    list: &mut WaitingList,
    now: u64,
) -> Option<Vec<u8>> {
    let said: Introduction = serde_json::from_slice(&visit.message).ok()?;
    check_label("node", &said.name).ok()?;
    let (invite, proof) = (
        PublicKey(said.invite),
        Signature(said.proof.try_into().ok()?),
    );
    let [visitor, me] = [visit.from, context.node].map(|node| PublicKey(*node.as_bytes()));
    if !InviteKey::is_proven(&invite, NO_CLUSTER, &visitor, &me, &proof) {
        return None;
    }
    let consent = said.consent.parse().ok()?;
    let host = WaitingHost {
        name: said.name,
        invite: invite.to_string(),
        address: visit.address,
        consents: consent != Consent::None,
        undecided: said.undecided,
    };
    let admits = can_admit(&context.access().trust, &host, context.node);
    match consent {
        Consent::Only(other) if other != context.info.cluster => list.remove(&host.invite),
        _ => list.note(host, now),
    }
    let stage = match use_of(context).await.ok()? {
        Some(_) => Stage::InUse,
        None if search::consent(context) == Consent::None => Stage::Empty,
        None => Stage::Joining,
    };
    let own = context.authority.proof(wall_millis() / 1_000)?;
    serde_json::to_vec(&Reply {
        name: context.name.clone(),
        root: own.root.0,
        chain: own.chain.encode(),
        stage,
        admits,
    })
    .ok()
}

/// Admits the listed hosts while an admin's `--all --for` lasts.
async fn admit_all(context: &Members, mut hosts: Vec<WaitingHost>) {
    let (trust, now) = (context.access().trust, wall_millis());
    hosts.retain(|host| !is_admitted(&trust, host));
    if hosts.is_empty()
        || trust.settings.admit_until() <= now
        || trust.open_invites(now / 1_000).count() > MAX_LISTED
    {
        return;
    }
    let chosen = context.engine.ask(move |engine| {
        hosts.retain(|host| is_among_all(engine, host));
        hosts
    });
    for host in chosen.await.unwrap_or_default() {
        match context
            .engine
            .propose(
                &Caller::member(),
                vec![admission(&host, &Role::Node, JOIN_SECONDS)],
            )
            .await
        {
            Ok(_) => context.record(
                false,
                format!(
                    "admitted {} at {}, code {}",
                    host.name,
                    host.address,
                    host.code()
                ),
            ),
            Err(error) => tracing::warn!(%error, host = host.name, "cannot admit a waiting host"),
        }
    }
}
