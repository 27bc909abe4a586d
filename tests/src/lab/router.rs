//! A NAT router that blocks inbound connections, like a home router.

use std::io::Write as _;
use std::process::{Command, Stdio};

use super::net::{LabError, Network, ip};

/// The router's rules: outbound traffic is masqueraded from a port of the router's choice, and only replies come in.
const RULES: &str = "
table ip nat {
  chain out {
    type nat hook postrouting priority 100
    oifname \"wan\" masquerade random
  }
}
table ip filter {
  chain through {
    type filter hook forward priority 0
    iifname \"wan\" ct state established,related accept
    iifname \"wan\" drop
  }
}
";

/// Removed when dropped; the host behind it has no network then.
#[derive(Debug)]
pub(super) struct Router {
    space: String,
}

impl Router {
    /// Whether this machine can run a router.
    pub(super) fn is_possible() -> bool {
        let version = Command::new("nft").arg("--version").output();
        version.is_ok_and(|output| output.status.success())
    }

    /// Inserts a router between a running host and the others.
    pub(super) fn before(network: &Network, host: usize) -> Result<Self, LabError> {
        let space = format!("{}r", network.namespace(host));
        ip(&["netns", "add", &space])?;
        let router = Self { space };
        let space = router.space.as_str();
        let (inner, outer) = (network.namespace(host), network.outer(host));
        // The host's cable now ends at the router, and a second cable leads to the bridge.
        ip(&["link", "set", &outer, "netns", space, "name", "lan"])?;
        ip(&[
            "link", "add", &outer, "type", "veth", "peer", "name", "wan", "netns", space,
        ])?;
        network.join(&[host])?;
        ip(&["link", "set", &outer, "up"])?;
        for device in ["lo", "lan", "wan"] {
            ip(&["-n", space, "link", "set", device, "up"])?;
        }
        ip(&["-n", space, "addr", "add", "10.97.7.1/24", "dev", "lan"])?;
        router.readdress(240)?;
        router.load()?;
        ip(&[
            "-n", &inner, "addr", "flush", "dev", "eth0", "scope", "global",
        ])?;
        ip(&["-n", &inner, "addr", "add", "10.97.7.2/24", "dev", "eth0"])?;
        ip(&["-n", &inner, "route", "add", "default", "via", "10.97.7.1"])?;
        Ok(router)
    }

    /// Changes the router's external address, and so that of the host behind it.
    pub(super) fn readdress(&self, number: u8) -> Result<(), LabError> {
        let address = format!("10.98.0.{number}/24");
        ip(&["-n", &self.space, "addr", "flush", "dev", "wan"])?;
        ip(&["-n", &self.space, "addr", "add", &address, "dev", "wan"])
    }

    /// Removes the router and connects the host as before.
    pub(super) fn remove(self, network: &Network, host: usize) -> Result<(), LabError> {
        // Deleting the namespace would remove these devices only a moment later.
        for device in ["lan", "wan"] {
            ip(&["-n", &self.space, "link", "del", device])?;
        }
        drop(self);
        network.wire(host)
    }

    fn load(&self) -> Result<(), LabError> {
        let trouble = |e: std::io::Error| LabError::new("set up a router", e);
        let mut nft = Command::new("ip")
            .args(["netns", "exec", &self.space, "sh", "-c"])
            .arg("echo 1 > /proc/sys/net/ipv4/ip_forward && exec nft -f -")
            .stdin(Stdio::piped())
            .spawn()
            .map_err(trouble)?;
        if let Some(mut input) = nft.stdin.take() {
            input.write_all(RULES.as_bytes()).map_err(trouble)?;
        }
        match nft.wait().map_err(trouble)?.success() {
            true => Ok(()),
            false => Err(LabError::broken("the router does not take its rules")),
        }
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        let removed = Command::new("ip")
            .args(["netns", "del", &self.space])
            .status();
        if !removed.is_ok_and(|status| status.success()) {
            eprintln!("note: {} is still there", self.space);
        }
    }
}
