//! Makes containers query this node's DNS server directly, instead of the engine's.
//!
//! On user-defined networks, an engine puts its own address into a container's `/etc/resolv.conf` and forwards queries.
//! While the engine hangs or restarts, those queries get no answer, and every program that resolves its database by
//! name blocks. So the engine's line is replaced with the server that it forwards to. The engine rewrites the file at
//! each container start. A program that reads the file before the replacement still gets answers: from the engine, or,
//! if the container has `egress` on Podman, by a rule of its packet filter.
//!
//! The program already runs then, and may read the file at any moment. The file cannot be swapped, because the
//! container's mount follows the inode. So it is edited in steps, each of which leaves a file that works.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::unix::fs::FileExt as _;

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
        let written = tokio::task::spawn_blocking(move || rewrite(&path, server, &gateways));
        if let Ok(Err(error)) = written.await {
            let container = found.id.as_deref().unwrap_or_default();
            debug!(container, %error, "its DNS queries go through its container engine");
        }
    }
}

fn rewrite(path: &str, server: IpAddr, gateways: &[String]) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).open(path)?;
    if file.metadata()?.len() > MAX_BYTES {
        return Ok(());
    }
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    edits(&text, server, gateways)
        .iter()
        .try_for_each(|edit| file.write_all_at(edit.text.as_bytes(), edit.at as u64))
}

/// Text that overwrites or extends the file. No other byte moves.
#[derive(Debug)]
struct Edit {
    at: usize,
    text: String,
}

/// The steps that put `server` in place of the engine: none if the file does not name the engine. They append all
/// servers in their order, and only then turn the earlier lines into empty comments.
fn edits(text: &str, server: IpAddr, gateways: &[String]) -> Vec<Edit> {
    let is_engine = |address: &str| address == OF_DOCKER || gateways.iter().any(|g| g == address);
    if !text.lines().filter_map(server_in).any(is_engine) {
        return Vec::new();
    }
    let server = server.to_string();
    let mut appended = String::from(if text.ends_with('\n') { "" } else { "\n" });
    for address in text.lines().filter_map(server_in) {
        let address = if is_engine(address) { &server } else { address };
        appended.extend(["nameserver ", address, "\n"]);
    }
    let mut edits = vec![Edit {
        at: text.len(),
        text: appended,
    }];
    let mut at = 0;
    for line in text.split('\n') {
        if server_in(line).is_some() {
            // A longer write is not atomic for readers, which might see a part of the address.
            let comment = "#".to_owned();
            edits.push(Edit { at, text: comment });
            edits.push(Edit {
                at: at + 1,
                text: " ".repeat(line.len() - 1),
            });
        }
        at += line.len() + 1;
    }
    edits
}

fn server_in(line: &str) -> Option<&str> {
    line.trim().strip_prefix("nameserver ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "10.93.0.1";
    const GATEWAY: &str = "10.94.0.1";

    /// The file after each step.
    fn states(text: &str) -> Vec<String> {
        let mut file = text.to_owned();
        let edits = edits(text, SERVER.parse().unwrap(), &[GATEWAY.to_owned()]);
        let apply = |edit: Edit| {
            let end = file.len().min(edit.at + edit.text.len());
            file.replace_range(edit.at..end, &edit.text);
            file.clone()
        };
        edits.into_iter().map(apply).collect()
    }

    fn servers(text: &str) -> Vec<&str> {
        text.lines().filter_map(server_in).collect()
    }

    fn settings(text: &str) -> Vec<&str> {
        let is_setting = |line: &&str| !line.starts_with('#') && server_in(line).is_none();
        text.lines().filter(is_setting).collect()
    }

    #[test]
    fn the_server_takes_the_place_of_the_engine_and_each_step_leaves_a_file_that_works() {
        for engine in [OF_DOCKER, GATEWAY] {
            for end in ["", "\n"] {
                let text = format!(
                    "# By the engine.\nnameserver {engine}\nsearch shop.dunlin.internal\noptions ndots:2{end}"
                );
                let all = states(&text);
                for state in &all {
                    assert_eq!(servers(state).last(), Some(&SERVER), "{state}");
                    assert_eq!(settings(state), settings(&text));
                }
                let last = all.last().unwrap();
                assert_eq!(servers(last), [SERVER]);
                assert!(!last.contains(engine) && states(last).is_empty(), "{last}");
            }
        }
    }

    #[test]
    fn other_servers_keep_their_places() {
        let all = states("nameserver 10.94.0.1\nnameserver fd00::1\n");
        assert_eq!(servers(all.last().unwrap()), [SERVER, "fd00::1"]);
        for other in ["", "nameserver 192.0.2.1\n", "# nameserver 127.0.0.11\n"] {
            assert!(states(other).is_empty(), "{other}");
        }
    }
}
