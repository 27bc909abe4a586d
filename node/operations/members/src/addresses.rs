//! Adds, lists and removes floating addresses.

use dunlin_base::Caller;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

use dunlin_api::{AddressList, AddressStatus, ChangeResponse, ErrorBody, ErrorCode, op};
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_ingress::floating::{self, Check};
use dunlin_state::desired::{Command, Setting, TrustCommand};
use dunlin_state::model::{FloatingAddress, FloatingReport, NodeId, hardware_address};
use futures::StreamExt;

use crate::Members;

const ASKING: Duration = Duration::from_secs(4);
const SETTLE: Duration = Duration::from_millis(300);
const AT_ONCE: usize = 8;

pub(crate) async fn run(context: &Members) {
    if floating::obstacle(context.host.publish_ip).is_none() {
        floating::run(context).await;
    }
}

/// For an address that a node holds already, the answer says whether this node reaches it.
pub async fn check(context: &Members, address: IpAddr) -> Check {
    if let Ok(Some((port, _))) = context
        .engine
        .ask(move |engine| witnesses(engine, address))
        .await
    {
        // A refusal has come from the holder too.
        return match timeout(ASKING / 2, TcpStream::connect((address, port))).await {
            Ok(Err(error)) if error.kind() != std::io::ErrorKind::ConnectionRefused => Check::Free,
            Err(_elapsed) => Check::Free,
            Ok(_) => Check::Used("of its holder".to_owned()),
        };
    }
    floating::check(address, context.host.publish_ip)
        .await
        .unwrap_or_else(|error| Check::Unable(error.to_string()))
}

pub async fn list(context: &Members, _call: Call<op::Addresses>) -> Answer<AddressList> {
    let list = |engine: &Engine| {
        engine
            .desired()
            .trust
            .settings
            .addresses()
            .map(|(address, _)| status(engine, address))
            .collect()
    };
    Ok(AddressList {
        addresses: context.engine.ask(list).await?,
    })
}

fn status(engine: &Engine, address: IpAddr) -> AddressStatus {
    let mut status = AddressStatus {
        address: address.to_string(),
        ..AddressStatus::default()
    };
    for node in engine.live_peers().map(|register| &register.report) {
        for report in node
            .floating
            .iter()
            .filter(|report| report.address == address)
        {
            let names = if report.holds {
                &mut status.holders
            } else {
                &mut status.standbys
            };
            names.push(node.name.clone());
            status.conflict = report
                .conflict
                .map(hardware_address)
                .or(status.conflict.take());
        }
    }
    let reports = engine.live_peers().flat_map(|node| &node.report.floating);
    status.unreached =
        FloatingReport::none_hears(reports.filter(|report| report.address == address));
    status.standbys.sort();
    status
}

/// The address, and whether the cluster has it.
fn parse(context: &Members, text: &str) -> Answer<(IpAddr, bool)> {
    let bad = |_bad| {
        Failure::new(
            ErrorCode::BadRequest,
            format!(
                "'{text:.60}' is not an address such as 192.0.2.50 or 2001:db8::50, without a prefix length"
            ),
        )
    };
    let address = text.parse::<IpAddr>().map_err(bad)?.to_canonical();
    Ok((
        address,
        context
            .access()
            .trust
            .settings
            .addresses()
            .any(|(known, _)| known == address),
    ))
}

fn command(address: IpAddr, floating: Option<FloatingAddress>) -> Command {
    Command::Trust(TrustCommand::Set(Setting::Address(address, floating)))
}

/// The cluster's port on the holder of an address, and the other nodes that could hold it.
fn witnesses(engine: &Engine, address: IpAddr) -> Option<(u16, Vec<Destination>)> {
    let with = |holds| {
        engine.live_peers().filter(move |node| {
            node.report
                .floating
                .iter()
                .any(|report| report.address == address && report.holds == holds)
        })
    };
    Some((
        with(true).next()?.report.address?.port(),
        with(false).map(|node| Destination::of(node)).collect(),
    ))
}

async fn ask(context: &Members, to: &Destination, address: IpAddr) -> Option<Check> {
    match to.node == context.node {
        true => Some(check(context, address).await),
        false => context
            .streams
            .ask(
                to.node,
                to.address,
                Question::FloatingAddress,
                &address,
                ASKING,
            )
            .await
            .ok(),
    }
}

/// The name of a second node that does not reach the address while the first holds it.
async fn unreached_by(context: &Members, address: IpAddr) -> Option<String> {
    let held = timeout(ASKING, async {
        loop {
            tokio::time::sleep(SETTLE).await;
            if let Ok(Some((_, others))) = context
                .engine
                .ask(move |engine| witnesses(engine, address))
                .await
            {
                return others;
            }
        }
    });
    let other = held.await.ok()?.pop()?;
    // The other node has to hear of the holder too.
    tokio::time::sleep(SETTLE).await;
    (ask(context, &other, address).await? == Check::Free
        && ask(context, &other, address).await? == Check::Free)
        .then_some(other.name)
}

pub async fn add(context: &Members, call: Call<op::AddAddress>) -> Answer<ChangeResponse> {
    let (address, false) = parse(context, &call.target)? else {
        return Ok(ChangeResponse { changed: false });
    };
    let added = store(context, &call.caller, address).await?;
    let Some(node) = unreached_by(context, address).await else {
        return Ok(added);
    };
    context.change(&call.caller, command(address, None)).await?;
    let text =
        format!("{node} does not reach {address} at its holder, so the address is not added");
    Err(Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint("this network may deliver only the addresses that it has assigned; use the provider's load balancer, or one DNS record for each host")))
}

impl dunlin_data::backup::Addresses for Members {
    fn add<'a>(
        &'a self,
        caller: &'a Caller,
        address: IpAddr,
    ) -> futures::future::BoxFuture<'a, Answer<ChangeResponse>> {
        Box::pin(async move {
            add(
                self,
                Call::new(
                    caller.clone(),
                    address.to_string(),
                    Default::default(),
                    Default::default(),
                )?,
            )
            .await
        })
    }
}

async fn store(context: &Members, caller: &Caller, address: IpAddr) -> Answer<ChangeResponse> {
    context.require_admin().await?;
    let beside = find_site(context, address).await?;
    let _alone = context.grants.lock().await;
    if context.access().trust.settings.addresses().count() >= FloatingAddress::MAX {
        return Err(Failure::new(
            ErrorCode::Refused,
            format!(
                "a cluster has at most {} floating addresses",
                FloatingAddress::MAX
            ),
        ));
    }
    context
        .change(caller, command(address, Some(FloatingAddress { beside })))
        .await
}

/// A node that finds the address free. This one is asked first, since several sites may have the subnet.
async fn find_site(context: &Members, address: IpAddr) -> Answer<NodeId> {
    let refuse = |code, message, hint| Failure(ErrorBody::new(code, message).with_hint(hint));
    let used = |by: String| {
        refuse(
            ErrorCode::Conflict,
            format!("{address} is in use by {by}"),
            "choose a free address outside the range of the DHCP server",
        )
    };
    let members = context.engine.ask(dunlin_base::nodes::members).await?;
    if let Some((owner, _)) = members
        .iter()
        .find(|(node, _)| node.address.is_some_and(|own| own.ip() == address))
    {
        return Err(used(format!("node {}", owner.name)));
    }
    let alive = members
        .into_iter()
        .filter(|(_, state)| *state == dunlin_api::NodeState::Alive);
    let mut nodes: Vec<Destination> = alive.map(|(node, _)| node).collect();
    nodes.sort_by_key(|to| to.node != context.node);
    let ask = |to: Destination| async move {
        let answer = ask(context, &to, address).await;
        (to, answer)
    };
    let mut answers = futures::stream::iter(nodes).map(ask).buffered(AT_ONCE);
    let mut why = "no live node has it in a subnet".to_owned();
    while let Some((to, answer)) = answers.next().await {
        match answer {
            Some(Check::Free) => return Ok(to.node),
            Some(Check::Used(device)) => return Err(used(format!("the device {device}"))),
            Some(Check::Unable(reason)) => {
                why = format!("{} is in its subnet, but {reason}", to.name)
            }
            Some(Check::OtherSubnet) | None => {}
        }
    }
    Err(refuse(
        ErrorCode::Refused,
        format!("{address} cannot be held: {why}"),
        "on rented servers, use the provider's load balancer or one DNS record for each host",
    ))
}

pub async fn remove(context: &Members, call: Call<op::RemoveAddress>) -> Answer<ChangeResponse> {
    match parse(context, &call.target)? {
        (address, true) => context.change(&call.caller, command(address, None)).await,
        (address, false) => Err(Failure::new(
            ErrorCode::NoSuchItem,
            format!("{address} is not a floating address: `dunlin address ls` lists them"),
        )),
    }
}
