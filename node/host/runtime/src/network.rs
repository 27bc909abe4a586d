//! Programs the kernel's network for containers: routing rules, packet filters, traffic control and devices.
//!
//! Nothing here talks to a container engine. The `docker` module reads the containers, and passes them in.
//!
//! `nft` reserves new words in new releases, and has no quotes for names. So each name that it gets begins with
//! `dunlin-` or `dunlin_`. Only sets have a long hexadecimal id instead: a new name would cost them their elements.

pub(crate) mod direct;
pub(crate) mod docker_user;
pub(crate) mod flushes;
pub(crate) mod guard;
mod interlock;
pub(crate) mod iptables;
#[cfg(test)]
mod keywords;
pub(crate) mod marks;
pub(crate) mod rules;
pub(crate) mod tap;
pub(crate) mod tools;
pub(crate) mod translation;
pub(crate) mod window;

/// The first of 256 ports of the host whose packets bypass limits of bandwidth. They lie above the usual ephemeral
/// ports.
pub(crate) const CHECK_PORTS: u16 = 0xef00;

/// Whether this host's network devices get IPv6 addresses.
pub(crate) fn has_ipv6() -> bool {
    let disabled = std::fs::read_to_string("/proc/sys/net/ipv6/conf/default/disable_ipv6");
    disabled.is_ok_and(|text| text.trim() == "0")
}
