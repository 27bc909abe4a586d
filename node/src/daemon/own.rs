//! A node's identity, its cluster and its listening sockets.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use dunlin_base::clock::wall_millis;
use dunlin_base::host::{self, addresses, listen};
use dunlin_base::identity::{Identity, IdentityError, io_error};
use dunlin_base::twins::Twins;
use dunlin_gossip::membership::{MemberId, Profile};
use dunlin_lb::proxy::node_link::PORT_OFFSET;
use dunlin_members::cluster::Belonging;
use dunlin_members::cluster::{ClusterError, earlier_tickets};
use dunlin_members::{HostOptions, clones, rejoin, upgrade};
use dunlin_runtime::BoundIp;
use dunlin_trust::{InviteKey, SecretKey, Ticket};

use super::UpError;
use crate::config::UpConfig;

pub(super) struct Own {
    pub(super) member: MemberId,
    pub(super) name: String,
    /// Whether the name is still that of the host, and may get a suffix.
    pub(super) may_rename: bool,
    pub(super) belonging: Belonging,
    pub(super) seed: [u8; 32],
    /// Whether the node's address is detected and may change.
    pub(super) follows: bool,
    /// Behind NAT, it differs from the address in `member`, which other nodes use.
    pub(super) bound: BoundIp,
    pub(super) publish_ip: IpAddr,
    /// Receives connections from peers to this node's replicas.
    pub(super) data_plane: UdpSocket,
    pub(super) identity: Identity,
}

/// Loads this node's identity and cluster, and binds its membership socket. `found` is this host's address, if it has
/// one yet.
pub(super) fn settle(
    config: &UpConfig,
    invitation: Option<&Ticket>,
    found: Option<IpAddr>,
) -> Result<(Own, UdpSocket), UpError> {
    let name = name(config)?;
    let founds_first = invitation.is_none() && rejoin::is_new(&config.data_dir);
    let wants_leaf = config.labels.get_key_value(dunlin_state::model::LEAF_LABEL);
    if wants_leaf.is_some() && founds_first {
        return Err(ClusterError::NotLeaf.into());
    }
    let mut invitation = invitation.cloned();
    if let Some((ticket, (key, value))) = invitation.as_mut().zip(wants_leaf) {
        ticket.labels.insert(key.clone(), value.clone());
    }
    let identity = Identity::open(&config.data_dir, wall_millis() / 1_000)?;
    if let Some(bar) = Twins::of(&config.data_dir, identity.node()).and_then(|twins| twins.bar()) {
        return Err(UpError::Cloned(bar));
    }
    if founds_first {
        rejoin::mark_first(&config.data_dir);
    }
    let seed = identity.key.to_bytes();
    let key = SecretKey::from_seed(seed);
    let now = wall_millis() / 1_000;
    let belonging = Belonging::settle(&config.data_dir, invitation.as_ref(), &key, now)?;
    if wants_leaf.is_some() && !belonging.is_leaf() {
        return Err(ClusterError::NotLeaf.into());
    }
    let name = match may_rename(config) {
        true => clones::name(&config.data_dir, &name, belonging.membership.is_none())?,
        false => name,
    };
    let (membership, address) = bind_membership(config, found)?;
    let member = MemberId {
        node: identity.node(),
        boot: identity.boot,
        address,
    };
    let bound = BoundIp::of(&membership).map_err(|source| UpError::Bind { address, source })?;
    // Only an address that the user has set confines published ports.
    let publish_ip = config.advertise.map_or(BoundIp::ALL, |_| bound).ip();
    let data_plane = bind_data_plane(&membership)?;
    Ok((
        Own {
            member,
            may_rename: may_rename(config)
                && config.upgrades != upgrade::Mode::OnTrial
                && clones::is_renamable(&config.data_dir, &name),
            name,
            belonging,
            seed,
            follows: bound == BoundIp::ALL && is_found(config),
            bound,
            publish_ip,
            data_plane,
            identity,
        },
        membership,
    ))
}

fn may_rename(config: &UpConfig) -> bool {
    config.name.is_none() && !of_this_host_only(config)
}

pub(super) fn host_options(config: &UpConfig, me: &Own) -> HostOptions {
    HostOptions {
        lan: config.mdns && !of_this_host_only(config),
        consent: config.consent,
        invite: me
            .belonging
            .ticket
            .as_ref()
            .map(|ticket| InviteKey::of(&ticket.secret).id()),
        may_rename: me.may_rename,
        publish_ip: me.publish_ip,
        upgrades: config.upgrades.clone(),
    }
}

/// Whether all peers must be on this host, so that discovery on the network would only find unrelated nodes.
pub(super) fn of_this_host_only(config: &UpConfig) -> bool {
    let at_loopback = config.advertise.is_some_and(|ip| ip.is_loopback());
    at_loopback || matches!(config.profile, Profile::Local)
}

/// Whether this host's address is detected, and tracked as it changes.
pub(super) fn is_found(config: &UpConfig) -> bool {
    config.advertise.is_none() && !of_this_host_only(config)
}

/// Makes the data directory absolute. Supervisors get paths inside it, and a later run may start in another working
/// directory.
pub(super) fn absolute(data_dir: PathBuf) -> Result<PathBuf, IdentityError> {
    std::path::absolute(&data_dir).map_err(io_error("resolve", &data_dir))
}

/// Parses the ticket, given either directly or as the path of a file.
pub(super) fn invitation(join: Option<&str>) -> Result<Option<Ticket>, UpError> {
    let Some(text) = join.map(str::trim).filter(|t| !t.is_empty()) else {
        return Ok(None);
    };
    let path = Path::new(text);
    let ticket: Ticket = if !text.starts_with("dunlin") || text.contains('/') {
        if !path.exists() {
            return Err(UpError::NoTicketFile(path.to_owned()));
        }
        let content = fs::read_to_string(path).map_err(|source| UpError::TicketFile {
            path: path.to_owned(),
            source,
        })?;
        content.parse()?
    } else {
        text.parse()?
    };
    match ticket.addresses.is_empty() {
        true => Err(UpError::TicketOfUser),
        false => Ok(Some(ticket)),
    }
}

pub(super) fn has_outdated_ticket(config: &UpConfig) -> bool {
    let given = invitation(config.join.as_deref()).ok().flatten();
    given.is_some_and(|ticket| {
        earlier_tickets::is_outdated(&config.data_dir, &ticket, config.join_is_standing)
    })
}

fn name(config: &UpConfig) -> Result<String, UpError> {
    let name = config.name.clone().unwrap_or_else(host::name);
    dunlin_state::model::check_label("node", &name)?;
    Ok(name)
}

/// This host's address, if detection is on and the host has one yet.
pub(super) async fn found(config: &UpConfig, invitation: Option<&Ticket>) -> Option<IpAddr> {
    if !is_found(config) {
        return None;
    }
    let members = invitation.iter().flat_map(|ticket| &ticket.addresses);
    let members: Vec<IpAddr> = members.map(SocketAddr::ip).collect();
    let found = addresses::find(None, &members).await;
    found.map(|found| found.ip)
}

/// Binds only the advertised address, so that several daemons can share a host. If the address is detected, binds all
/// addresses instead, unless another daemon has the port on one of them.
fn bind_membership(
    config: &UpConfig,
    found: Option<IpAddr>,
) -> Result<(UdpSocket, SocketAddr), UpError> {
    let fixed = config.advertise.or(found);
    let ip = fixed.unwrap_or_else(host::default_address);
    let address = SocketAddr::new(ip, config.port);
    let bound = match is_found(config) {
        true => listen::everywhere(config.port).or_else(|_taken| listen::at(address)),
        false => listen::at(address),
    };
    let socket = bound.map_err(|source| UpError::Bind { address, source })?;
    Ok((socket, address))
}

/// Binds the membership address, with the port raised by `PORT_OFFSET`.
fn bind_data_plane(membership: &UdpSocket) -> Result<UdpSocket, UpError> {
    let unknown = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
    let mut address = membership
        .local_addr()
        .map_err(|source| UpError::BindNodeLink {
            address: unknown,
            source,
        })?;
    address.set_port(address.port().saturating_add(PORT_OFFSET));
    let bound = match address.ip().is_unspecified() {
        true => listen::everywhere(address.port()),
        false => UdpSocket::bind(address),
    };
    bound.map_err(|source| UpError::BindNodeLink { address, source })
}
