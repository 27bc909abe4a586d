//! Declares networks between hosts private, and shows which pairs of nodes use the direct path.

use dunlin_api::{ChangeResponse, ErrorCode, PrivateNetworks, PrivateNode, PrivatePath, op};
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Setting, TrustCommand};
use dunlin_state::model::{
    Cidr, DIRECT_PORT, DirectState, MAX_PRIVATE_NETWORKS, NodeId, NodeReport, private_network,
};

use crate::Members;

pub async fn list(
    context: &Members,
    _call: Call<op::ListPrivateNetworks>,
) -> Answer<PrivateNetworks> {
    Ok(context.engine.ask(view).await?)
}

fn view(engine: &Engine) -> PrivateNetworks {
    let subnets: Vec<Cidr> = engine.desired().trust.settings.private_networks().collect();
    let members = dunlin_base::nodes::members(engine).into_iter();
    let registers = members.filter_map(|(member, _)| engine.register(member.node));
    let mut nodes: Vec<PrivateNode> = registers
        .filter(|_| !subnets.is_empty())
        .map(|register| node(engine, &register.report, &subnets))
        .collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    PrivateNetworks {
        subnets: subnets.iter().map(Cidr::to_string).collect(),
        nodes,
    }
}

fn node(engine: &Engine, report: &NodeReport, subnets: &[Cidr]) -> PrivateNode {
    let name = report.name.clone();
    let private = report.private.as_ref();
    let is_declared = |address| subnets.iter().any(|subnet| subnet.contains(address));
    let Some(private) = private.filter(|private| is_declared(private.address.into())) else {
        let obstacle = match report.facts.packets.as_ref().map(|facts| &facts.obstacle) {
            None => "it has no container engine",
            Some(Some(obstacle)) => obstacle.as_str(),
            Some(None) => "it has no address in a private network",
        };
        return PrivateNode {
            name,
            obstacle: Some(obstacle.to_owned()),
            ..PrivateNode::default()
        };
    };
    let path = |(node, state): (&NodeId, &DirectState)| {
        let why = match state {
            DirectState::Works => None,
            DirectState::Testing => Some("the first probes are under way".to_owned()),
            DirectState::SmallMtu => Some(
                "large packets are lost; give the hosts' interfaces the network's MTU, and let fragments pass".to_owned(),
            ),
            DirectState::NoAnswer => Some(format!(
                "probes do not return; let UDP to port {DIRECT_PORT} pass in both directions"
            )),
        };
        Some(PrivatePath {
            to: engine.register(*node)?.report.name.clone(),
            direct: why.is_none(),
            why,
        })
    };
    let mut paths: Vec<PrivatePath> = private.paths.iter().filter_map(path).collect();
    paths.sort_by(|a, b| a.to.cmp(&b.to));
    let is_shared = engine.observed().any(|other| {
        let address = other.report.private.as_ref().map(|other| other.address);
        other.report.name != name && address == Some(private.address)
    });
    let shared = is_shared.then(|| "another node has the same address".to_owned());
    PrivateNode {
        name,
        address: Some(private.address.to_string()),
        obstacle: private.obstacle.clone().or(shared),
        paths,
    }
}

/// The subnet, and all that are declared.
fn parse(context: &Members, text: &str) -> Answer<(Cidr, Vec<Cidr>)> {
    let subnet = private_network(text)
        .map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
    let access = context.access();
    Ok((subnet, access.trust.settings.private_networks().collect()))
}

fn command(subnet: Cidr, is_private: bool) -> Command {
    let setting = Setting::PrivateNetwork(subnet, is_private);
    Command::Trust(TrustCommand::Set(setting))
}

pub async fn add(context: &Members, call: Call<op::AddPrivateNetwork>) -> Answer<ChangeResponse> {
    let _alone = context.grants.lock().await;
    let (subnet, mut others) = parse(context, &call.body.subnet)?;
    others.retain(|other| *other != subnet);
    if let Some(other) = others.iter().find(|other| other.overlaps(&subnet)) {
        let text = format!("{subnet} overlaps the private network {other}; remove that one first");
        return Err(Failure::new(ErrorCode::Conflict, text));
    }
    if others.len() >= MAX_PRIVATE_NETWORKS {
        let text = format!("a cluster has at most {MAX_PRIVATE_NETWORKS} private networks");
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    context.change(&call.caller, command(subnet, true)).await
}

pub async fn remove(
    context: &Members,
    call: Call<op::RemovePrivateNetwork>,
) -> Answer<ChangeResponse> {
    let (subnet, all) = parse(context, &call.body.subnet)?;
    if !all.contains(&subnet) {
        let text =
            format!("{subnet} is not a private network: `dunlin private-network ls` lists them");
        return Err(Failure::new(ErrorCode::NoSuchItem, text));
    }
    context.change(&call.caller, command(subnet, false)).await
}
