//! Published ports that nodes cannot open.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{PortFault, Protocol};

/// With more nodes than this, the message shows only their number.
const MAX_NAMES: usize = 8;

/// A published port that some nodes cannot open. Its `Display` says which port, where and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PortProblem {
    /// The published port.
    pub port: u16,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// Why it is closed.
    pub fault: PortFault,
    /// The names of the nodes on which it is closed.
    pub nodes: Vec<String>,
    /// Whether the port is closed on every node.
    pub everywhere: bool,
}

impl PortProblem {
    /// The problem and its remedy.
    pub fn line(&self) -> String {
        format!("{self}: {}", self.fix())
    }

    pub fn fix(&self) -> &'static str {
        match self.fault {
            PortFault::InUse => {
                "stop that program (`ss -ltnup` names it), or publish another port; the port is \
                 opened as soon as it is free"
            }
            PortFault::Forbidden => {
                "run the daemon as root, set sysctl net.ipv4.ip_unprivileged_port_start, or publish \
                 a port from 1024 on"
            }
            PortFault::NoSuchAddress => {
                "publish it without an address, or on one that a node has (`ip address`)"
            }
            PortFault::Conflict => "publish one of them on another port",
            PortFault::Other => "see `dunlin events` for the reason",
        }
    }
}

impl fmt::Display for PortProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let udp = match self.protocol {
            Protocol::Tcp => "",
            Protocol::Udp => "/udp",
        };
        let what = match self.fault {
            PortFault::InUse => "is taken by another program",
            PortFault::Forbidden => "needs a privilege that the daemon does not have",
            PortFault::NoSuchAddress => "is published on an address that does not exist",
            PortFault::Conflict => "is published by another service too, which comes first,",
            PortFault::Other => "cannot be opened",
        };
        write!(f, "port {}{udp} {what} on ", self.port)?;
        match self.nodes.len() {
            count if count > MAX_NAMES => write!(f, "{count} nodes"),
            _ => f.write_str(&self.nodes.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_names_the_port_and_the_nodes() {
        let mut problem = PortProblem {
            port: 8099,
            protocol: Protocol::Tcp,
            fault: PortFault::InUse,
            nodes: vec!["a".to_owned(), "c".to_owned()],
            everywhere: false,
        };
        let text = "port 8099 is taken by another program on a, c";
        assert_eq!(problem.to_string(), text);
        problem.protocol = Protocol::Udp;
        problem.nodes = (0..20).map(|n| format!("n{n}")).collect();
        let text = "port 8099/udp is taken by another program on 20 nodes";
        assert_eq!(problem.to_string(), text);
    }
}
