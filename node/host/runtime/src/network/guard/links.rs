//! Finds the host's end of each of a container's interfaces. Unlike an address, a container cannot forge it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;

use dunlin_state::model::Cidr;
use rtnetlink::Handle;
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::netlink::dump;
use crate::network::tap;

/// A port of a bridge that leads to a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Port {
    pub(crate) index: u32,
    pub(crate) name: String,
    /// The index of its bridge.
    pub(crate) bridge: u32,
    /// The hardware address of the container's end.
    pub(crate) mac: String,
}

#[derive(Default)]
struct Link {
    name: String,
    mac: String,
    is_bridge: bool,
    bridge: Option<u32>,
    /// The index of a veth's other end, in that end's namespace.
    peer: Option<u32>,
}

/// The interfaces of one namespace, by index.
pub(crate) struct Links(BTreeMap<u32, Link>);

impl Links {
    async fn read(handle: &Handle) -> Result<Self, String> {
        let all = dump(|| handle.link().dump().execute()).await;
        let all = all.map_err(|error| format!("the interfaces cannot be listed: {error}"))?;
        let links = all.into_iter().map(|message| {
            let mut link = Link::default();
            for attribute in message.attributes {
                match attribute {
                    LinkAttribute::IfName(name) => link.name = name,
                    LinkAttribute::Controller(index) => link.bridge = Some(index),
                    LinkAttribute::LinkInfo(all) => {
                        link.is_bridge = all.contains(&LinkInfo::Kind(InfoKind::Bridge));
                    }
                    LinkAttribute::Link(index) => link.peer = Some(index),
                    LinkAttribute::Address(bytes) => {
                        let bytes = bytes.iter().map(|byte| format!("{byte:02x}"));
                        link.mac = Vec::from_iter(bytes).join(":");
                    }
                    _ => {}
                }
            }
            (message.header.index, link)
        });
        Ok(Self(links.collect()))
    }

    pub(crate) fn highest(&self) -> u32 {
        self.0.keys().next_back().copied().unwrap_or(0)
    }

    pub(crate) fn has(&self, port: &Port) -> bool {
        self.0.contains_key(&port.index)
    }

    /// The ports of a bridge whose names begin with one of the prefixes.
    pub(crate) fn ports_of(&self, bridge: u32, prefixes: &[&str]) -> impl Iterator<Item = u32> {
        let ports = self.0.iter().filter(move |(_, link)| {
            link.bridge == Some(bridge) && prefixes.iter().any(|one| link.name.starts_with(one))
        });
        ports.map(|(index, _)| *index)
    }

    /// The names of bridges and of their ports, with the hook of `tc` at which packets leave the bridge.
    pub(crate) fn bridged(&self) -> BTreeMap<u32, (&str, &'static str)> {
        let mut all = BTreeMap::new();
        for (index, link) in &self.0 {
            if link.is_bridge {
                all.insert(*index, (link.name.as_str(), "ingress"));
            } else if link.bridge.is_some() {
                all.insert(*index, (link.name.as_str(), "egress"));
            }
        }
        // Other programs choose names too, and these go into lines for `tc`.
        all.retain(|_, (name, _)| !name.contains(['"', '\'', '#', '\\']));
        all
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(|link| link.name.as_str())
    }
}

pub(crate) async fn of_host() -> Result<Links, String> {
    let (handle, _connection) = tap::connect().map_err(|error| error.to_string())?;
    Links::read(&handle).await
}

pub(crate) async fn of_container(
    pid: i64,
    addresses: &BTreeMap<Ipv4Addr, Cidr>,
) -> Result<Vec<Port>, String> {
    let (runtime, own) = (tokio::runtime::Handle::current(), addresses.clone());
    // A netlink socket stays in the namespace in which it was opened.
    let inside = move || {
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        // The PID is another process if the engine has a PID namespace of its own.
        for address in own.keys() {
            std::net::UdpSocket::bind((*address, 0))?;
        }
        let _entered = runtime.enter();
        tap::connect()
    };
    let (sender, opened) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || drop(sender.send(inside())));
    let opened = match thread {
        Ok(_ends_at_once) => opened.await.map_err(io::Error::other).flatten(),
        Err(error) => Err(error),
    };
    let (handle, _connection) =
        opened.map_err(|error| format!("a container's network cannot be entered: {error}"))?;
    let (inner, host) = (Links::read(&handle).await?, of_host().await?);
    let ports = inner.0.iter().filter_map(|(index, link)| {
        let outer = host.0.get(&link.peer?)?;
        (outer.peer == Some(*index)).then_some(Port {
            index: link.peer?,
            name: outer.name.clone(),
            bridge: outer.bridge?,
            mac: link.mac.clone(),
        })
    });
    let ports = Vec::from_iter(ports);
    match ports.len() >= addresses.len() {
        true => Ok(ports),
        false => Err("a container has an interface that is on no bridge of this host".to_owned()),
    }
}
