//! Facts about the API that each node knows only of itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{ApiHosts, NodeState, op};
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, Call, Context, nodes};
use dunlin_core::engine::Engine;
use dunlin_state::model::ServiceKey;
use futures::StreamExt as _;
use serde::de::DeserializeOwned;

use crate::Members;

const DEADLINE: Duration = Duration::from_secs(2);
const AT_ONCE: usize = 32;

/// Times by the short id of a grant.
pub type LastUses = BTreeMap<String, u64>;

pub fn own_last_uses(context: &Context) -> LastUses {
    let activity = context.authority.directory.activity();
    activity
        .last_use
        .iter()
        .map(|(id, at)| (id.short(), *at))
        .collect()
}

/// The members, those with more rights first.
fn ranked(engine: &Engine) -> Vec<(Destination, NodeState)> {
    let mut members = nodes::members(engine);
    members.sort_by_cached_key(|(to, _)| {
        let role = nodes::role_of(engine, to.node);
        (
            role != "admin",
            role != "operator",
            !role.starts_with("operator"),
        )
    });
    members
}

async fn ask<T: DeserializeOwned>(
    context: &Context,
    (to, state): (Destination, NodeState),
    (question, query): (Question, Option<&str>),
    own: impl FnOnce() -> Option<T>,
) -> (Destination, Option<T>) {
    let answer = match state {
        _ if to.node == context.node => own(),
        NodeState::Alive => context
            .streams
            .ask(to.node, to.address, question, &query, DEADLINE)
            .await
            .ok(),
        _ => None,
    };
    (to, answer)
}

/// The last uses on all nodes, and the names of the nodes that did not answer.
pub(super) async fn last_uses(context: &Members) -> Answer<(LastUses, Vec<String>)> {
    let (mut uses, mut unreached) = (LastUses::new(), Vec::new());
    let mut answers = futures::stream::iter(context.engine.ask(ranked).await?)
        .map(|member| {
            ask::<LastUses>(context, member, (Question::LastUse, None), || {
                Some(own_last_uses(context))
            })
        })
        .buffer_unordered(AT_ONCE);
    while let Some((from, answer)) = answers.next().await {
        unreached.extend(answer.is_none().then_some(from.name));
        for (id, at) in answer.into_iter().flatten() {
            let last = uses.entry(id).or_default();
            *last = at.max(*last);
        }
    }
    Ok((uses, unreached))
}

pub async fn own_commands(context: &Context, name: String) -> BTreeMap<ServiceKey, u64> {
    let folder = context.info.data_dir.clone();
    let read = move || dunlin_base::commands::of(&folder, |author| super::is_by(author, &name));
    tokio::task::spawn_blocking(read).await.unwrap_or_default()
}

/// The services in which a user has run commands on the nodes that answer, each with the time of the last.
pub(crate) async fn commands_of(
    context: &Members,
    name: &str,
) -> Answer<BTreeMap<ServiceKey, u64>> {
    let mut all = own_commands(context, name.to_owned()).await;
    let mut answers = futures::stream::iter(context.engine.ask(ranked).await?)
        .map(|member| {
            ask::<BTreeMap<ServiceKey, u64>>(
                context,
                member,
                (Question::Commands, Some(name)),
                || None,
            )
        })
        .buffer_unordered(AT_ONCE);
    while let Some((_, answer)) = answers.next().await {
        for (service, at) in answer.into_iter().flatten() {
            let last = all.entry(service).or_default();
            *last = at.max(*last);
        }
    }
    // Any member can answer anything.
    let known = context
        .engine
        .ask(|engine| Arc::clone(engine.desired()))
        .await?;
    all.retain(|service, _| known.services.contains_key(service));
    Ok(all)
}

pub async fn api_hosts(context: &Members, _call: Call<op::OtherHosts>) -> Answer<ApiHosts> {
    let members = context.engine.ask(ranked).await?.into_iter().take(AT_ONCE);
    let asked = members.map(|member| {
        ask::<SocketAddr>(context, member, (Question::ApiAddress, None), || {
            context.authority.directory.api_address.get().copied()
        })
    });
    let hosts = futures::future::join_all(asked)
        .await
        .into_iter()
        .filter_map(|(from, address)| {
            let mut address = address?;
            if address.ip().is_unspecified() {
                address.set_ip(from.address?.ip());
            }
            Some(format!("tcp://{address}"))
        });
    Ok(ApiHosts {
        hosts: hosts.collect(),
    })
}
