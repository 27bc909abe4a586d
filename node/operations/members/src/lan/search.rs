//! Visits the daemons on the LAN while this node is alone and empty, and joins when both sides have agreed.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_api::{ChangeResponse, ErrorCode, LanCluster, LanSearch, WaitingHost};
use dunlin_base::authority::Authority;
use dunlin_base::clock::Clock;
use dunlin_base::host::subnets;
use dunlin_base::identity::write_durably;
use dunlin_base::{Answer, Failure};
use dunlin_core::hosts::lan::{Consent, Search, Sighting};
use dunlin_gossip::net::Lan;
use dunlin_state::model::check_label;
use dunlin_trust::{Chain, ClusterId, InviteKey, PublicKey, Ticket};
use futures::future::join_all;

use super::{Introduction, NO_CLUSTER, Reply, use_of};
use crate::{Members, rejoin};

/// Holds the argument of `dunlin join auto`, which overrides that of `up --join`. A join deletes it.
pub(crate) const CONSENT_FILE: &str = "consent";
const TICK: Duration = Duration::from_millis(250);
const TICK_IN_USE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct SearchState(Mutex<Search>);

impl SearchState {
    fn lock(&self) -> MutexGuard<'_, Search> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn consent(context: &Members) -> Consent {
    let saved = std::fs::read_to_string(context.info.data_dir.join(CONSENT_FILE));
    saved.map_or(context.host.consent, |text| {
        text.parse().unwrap_or_default()
    })
}

pub(crate) async fn set_consent(context: &Members, text: &str) -> Answer<ChangeResponse> {
    let new = text
        .parse::<Consent>()
        .map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
    if new != Consent::None {
        crate::join::check_not_removed(context)?;
    }
    if new == Consent::Only(context.info.cluster)
        || (new == Consent::Any && context.host.invite.is_some())
    {
        return Ok(ChangeResponse { changed: false });
    }
    if new != Consent::None {
        if !context.host.lan {
            return Err(Failure::new(
                ErrorCode::Refused,
                "this daemon does not look for clusters (--no-mdns, or it listens on loopback): join with a ticket",
            ));
        }
        if let Some(refusal) = use_of(context).await? {
            return Err(Failure(refusal));
        }
    }
    let changed = new != consent(context);
    let written = write_durably(
        &context.info.data_dir.join(CONSENT_FILE),
        new.to_string().as_bytes(),
    );
    written.map_err(|error| Failure::new(ErrorCode::NotDurable, error.to_string()))?;
    context.search.lock().hurry();
    Ok(ChangeResponse { changed })
}

/// The secret of this host's own ticket. It outlasts a restart, but not a change of cluster.
fn secret(context: &Members) -> [u8; 16] {
    let material = [&context.authority.key().seed()[..], &context.info.cluster.0].concat();
    let hash = blake3::derive_key("dunlin 2026 ticket of a waiting host", &material);
    std::array::from_fn(|at| hash[at])
}

pub(super) fn describe(context: &Members) -> LanSearch {
    let code = WaitingHost::code_of(&InviteKey::of(&secret(context)).id().to_string());
    let (consent, search) = (consent(context), context.search.lock());
    let clusters = search
        .clusters(consent)
        .into_iter()
        .map(|(at, seen)| LanCluster {
            id: seen.cluster.to_string(),
            member: format!("{} at {}", seen.name, at.ip()),
            admits: seen.admits,
        });
    let clusters: Vec<_> = clusters.collect();
    let found: Vec<_> = clusters
        .iter()
        .take(5)
        .map(|one| format!("{} ({})", one.id, one.member))
        .collect();
    let (name, found) = (&context.name, found.join(", "));
    let summary = match (&clusters[..], consent) {
        ([], Consent::None) => String::new(),
        ([], Consent::Any) => {
            format!("{name} waits with the code {code}, and has found no cluster on its LAN yet")
        }
        ([], Consent::Only(id)) => format!(
            "{name} waits with the code {code}, and has not found cluster {id} on its LAN yet"
        ),
        ([_], Consent::None) => format!(
            "{name} is a cluster of its own, and its LAN has cluster {found}: to join that, run `dunlin join auto` here and `dunlin admit {code}` there"
        ),
        ([one], _) if one.admits => format!("{name} is joining cluster {found}"),
        ([_], _) => format!("{name} waits for cluster {found}: run `dunlin admit {code}` there"),
        (all, _) => format!(
            "{name} has the code {code}, and joins none of the {} clusters on its LAN until `dunlin join auto CLUSTER` chooses one: {found}",
            all.len()
        ),
    };
    LanSearch {
        code,
        consent: consent.to_string(),
        clusters,
        summary,
    }
}

pub(super) async fn run(context: &Members) {
    let (clock, mut said) = (Clock::start(), String::new());
    let is_empty = async || matches!(use_of(context).await, Ok(None));
    loop {
        tokio::time::sleep(TICK).await;
        if !is_empty().await {
            *context.search.lock() = Search::default();
            tokio::time::sleep(TICK_IN_USE).await;
            continue;
        }
        let mut found = context.streams.control.lan.found();
        if !found.is_empty() {
            let subnets = subnets::list().await.unwrap_or_default();
            found.retain(|at| subnets.iter().any(|subnet| subnet.has_host(at.ip())));
        }
        let due = context
            .search
            .lock()
            .due(&found, consent(context), clock.now().mono);
        query_if_due(context, clock.now().mono).await;
        let answers = join_all(due.iter().map(|at| visit(context, *at))).await;
        for (at, answer) in due.into_iter().zip(answers) {
            context.search.lock().answered(at, answer, clock.now().mono);
        }
        if !found.is_empty() || (said.is_empty() && consent(context) != Consent::None) {
            let summary = describe(context).summary;
            if summary != said && !summary.is_empty() {
                tracing::info!("{summary}");
            }
            said = summary;
        }
        let choice = context
            .search
            .lock()
            .choice(consent(context), clock.now().mono);
        if let Some((control, cluster)) = choice
            && is_empty().await
        {
            let addresses = vec![SocketAddr::new(
                control.ip(),
                control.port().saturating_sub(1),
            )];
            let ticket = Ticket {
                cluster,
                secret: secret(context),
                addresses,
                labels: Default::default(),
            };
            match rejoin::plan(&context.info.data_dir, &ticket) {
                Ok(()) => return context.left.cancel(),
                Err(error) => tracing::error!(%error, "cannot join cluster {cluster}"),
            }
            tokio::time::sleep(TICK_IN_USE).await;
        }
    }
}

async fn query_if_due(context: &Members, now: u64) {
    if !context.search.lock().take_query(consent(context), now) {
        return;
    }
    for subnet in subnets::list().await.unwrap_or_default() {
        if let IpAddr::V4(own) = subnet.own
            && let Err(error) = Lan::query(own).await
        {
            tracing::debug!(%error, %own, "cannot send an mDNS query");
        }
    }
}

async fn visit(context: &Members, at: SocketAddr) -> Option<Sighting> {
    let (key, invite, consent) = (
        context.authority.key(),
        InviteKey::of(&secret(context)),
        consent(context),
    );
    let undecided = context.search.lock().clusters(consent).len() > 1;
    let visit = Lan::visit(key.seed(), at, |node| {
        let proof = invite.prove(NO_CLUSTER, &key.public(), &PublicKey(*node.as_bytes()));
        let introduction = Introduction {
            name: context.name.clone(),
            invite: invite.id().0,
            proof: proof.0.to_vec(),
            consent: consent.to_string(),
            undecided,
        };
        serde_json::to_vec(&introduction).unwrap_or_default()
    });
    let (node, reply) = visit.await?;
    let Reply {
        name,
        root,
        chain,
        stage,
        admits,
    } = serde_json::from_slice(&reply).ok()?;
    check_label("node", &name).ok()?;
    let root = PublicKey(root);
    let (member, cluster) = (
        Chain::decode(&chain).ok()?.verify(&root).ok()?.subject,
        ClusterId::of(&root),
    );
    (member.0 == *node.as_bytes() && cluster != context.info.cluster).then_some(Sighting {
        cluster,
        name,
        stage,
        admits,
    })
}
