//! Makes containers query this node's DNS server directly, instead of the engine's.
//!
//! On user-defined networks, an engine puts its own address into a container's `/etc/resolv.conf` and forwards queries.
//! While the engine hangs or restarts, those queries get no answer, and every program that resolves its database by
//! name blocks. So the engine's line is replaced with the server that it forwards to. The engine rewrites the file at
//! each container start. A program that reads the file before the replacement still gets answers: from the engine, or,
//! if the container has `egress` on Podman, by a rule of its packet filter.

use std::fs;
use std::net::IpAddr;

use bollard::models::ContainerInspectResponse;
use tracing::debug;

use super::{Engine, Inner};

/// Docker's built-in DNS server. Podman's listens on the gateways, and hides from this node which container asks.
const OF_DOCKER: &str = "127.0.0.11";

/// Size limit in bytes. A longer file was not written by an engine.
const MAX_BYTES: u64 = 64 * 1024;

impl Inner {
    /// Points a started container directly at this node's DNS server, if its engine would only forward to that server.
    pub(super) async fn ask_directly(&self, engine: &Engine, found: &ContainerInspectResponse) {
        let Some(server) = self.resolver.as_ref().map(|resolver| resolver.address) else {
            return;
        };
        let host = found.host_config.as_ref();
        let asked = host.and_then(|host| host.dns.as_deref());
        let is_ours = asked.is_some_and(|asked| asked == [server.to_string()])
            && !super::translation::manages_its_network(found);
        let path = found.resolv_conf_path.clone();
        let path = path.filter(|path| is_ours && !engine.remote && !path.is_empty());
        let Some(path) = path else {
            return;
        };
        let ends = found
            .network_settings
            .iter()
            .flat_map(|settings| settings.networks.iter().flatten());
        let gateways: Vec<_> = ends.filter_map(|(_, end)| end.gateway.clone()).collect();
        let written = tokio::task::spawn_blocking(move || {
            if fs::metadata(&path)?.len() > MAX_BYTES {
                return Ok(());
            }
            match lead(&fs::read_to_string(&path)?, server, &gateways) {
                // Overwrite in place, because the container's mount follows the inode, not the name.
                Some(text) => fs::write(&path, text),
                None => Ok(()),
            }
        });
        if let Ok(Err(error)) = written.await {
            let container = found.id.as_deref().unwrap_or_default();
            debug!(container, %error, "its DNS queries go through its container engine");
        }
    }
}

/// Returns the file with `server` in place of the engine, or `None` if it does not name the engine.
fn lead(text: &str, server: IpAddr, gateways: &[String]) -> Option<String> {
    let is_engine = |line: &str| {
        line.trim()
            .strip_prefix("nameserver ")
            .is_some_and(|address| {
                address == OF_DOCKER || gateways.iter().any(|gateway| gateway == address)
            })
    };
    let lines = text.lines().map(|line| match is_engine(line) {
        true => format!("nameserver {server}\n"),
        false => format!("{line}\n"),
    });
    text.lines().any(is_engine).then(|| lines.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_takes_the_place_of_the_engine_and_nothing_else_changes() {
        let server = [10, 93, 0, 1].into();
        let text = "# By the engine.\nnameserver 127.0.0.11\nsearch shop.dunlin.internal\noptions ndots:2\n";
        let expected = text.replace("127.0.0.11", "10.93.0.1");
        let gateways = ["10.94.0.1".to_owned()];
        for text in [text, &text.replace("127.0.0.11", &gateways[0])] {
            assert_eq!(lead(text, server, &gateways).as_ref(), Some(&expected));
        }
        for other in ["", "nameserver 192.0.2.1\n", "# nameserver 127.0.0.11\n"] {
            assert_eq!(lead(other, server, &gateways), None, "{other}");
        }
    }
}
