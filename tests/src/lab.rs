//! Labs: real daemons, each in its own network namespace, observed from outside.
//!
//! A lab needs root and Debian's iproute2. It creates a bridge and one namespace per host, all with unique names and
//! addresses, and removes them at the end, even after a failure. Container labs also need Debian's docker.io and
//! busybox-static: each host has its own engine, and an image that is built on the spot. A lab observes only the API
//! sockets, the replicas' ports and the process table, never a daemon's internals.

mod authority;
mod cost;
mod daemon;
mod engine;
mod hardware;
mod https;
mod net;
mod registry;
mod report;
mod resolve;
mod router;
pub mod scenarios;
mod wait;

pub use cost::{cpu_seconds, resident_mb};
pub use daemon::{Host, Workloads};
pub use engine::IMAGE;
pub use net::{LabError, Network, wait_for_others};
pub use report::{Figure, Figures};
pub use wait::{eventually, within};

use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct Lab {
    /// The hosts. Requests go to the first one when the choice does not matter.
    pub hosts: Vec<Host>,
    pub network: Network,
    folder: PathBuf,
}

impl Lab {
    /// Makes the network and starts a daemon on each host; all have joined when this returns.
    pub async fn start(
        binary: &Path,
        hosts: usize,
        workloads: Workloads,
    ) -> Result<Self, LabError> {
        let network = Network::create(hosts)?;
        let folder = tempfile::Builder::new()
            .prefix("dunlin-lab-")
            .tempdir()
            .map_err(|e| LabError::new("make a folder", e))?
            .keep();
        let mut lab = Self {
            hosts: Vec::new(),
            network,
            folder,
        };
        for index in 0..hosts {
            let host = Host::new(binary, &lab.folder, index, workloads, &lab.network);
            lab.hosts.push(host);
        }
        for host in &mut lab.hosts {
            host.start_engine().await?;
        }
        lab.found().await?;
        // A daemon starts without an engine that is slow to answer, and would get no containers.
        let engines = lab.hosts.iter().filter(|host| host.has_engine()).count();
        eventually("every node has found its engine", 60, async || {
            let nodes = lab.hosts[0].client().nodes().await.unwrap_or_default();
            let found = nodes.iter().filter(|node| node.facts.engine.is_some());
            Ok(found.count() >= engines)
        })
        .await?;
        Ok(lab)
    }

    /// Starts a daemon without data on each host, and waits until all know each other.
    pub async fn found(&mut self) -> Result<(), LabError> {
        self.hosts[0].start(None)?;
        let ticket = self.ticket().await?;
        let count = self.hosts.len();
        for host in self.hosts.iter_mut().skip(1) {
            host.start(Some(&ticket))?;
        }
        for host in &self.hosts {
            // Replicas are placed only on nodes that have published their register.
            eventually("every node knows all others", 20, async || {
                Ok(host.knows_all(count).await)
            })
            .await?;
        }
        Ok(())
    }

    pub async fn ticket(&self) -> Result<String, LabError> {
        let client = self.hosts[0].client();
        // Labs deploy, drain and remove through any node, so all nodes are admins.
        let request = dunlin_api::TicketRequest {
            role: Some("admin".to_owned()),
            uses: Some(0),
            ..dunlin_api::TicketRequest::default()
        };
        eventually("the first daemon answers", 10, async || {
            Ok(client.version().await.is_ok())
        })
        .await?;
        let ticket = client
            .ticket(&request)
            .await
            .map_err(|e| LabError::new("get a ticket", e))?;
        Ok(ticket.ticket)
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Prints the end of each daemon's log, to help diagnose a failure.
    pub fn print_logs(&self) {
        for host in &self.hosts {
            eprintln!("--- the end of {}'s log", host.name());
            host.log_tail(25)
                .iter()
                .for_each(|line| eprintln!("    {line}"));
            for line in host.engine_story() {
                eprintln!("    its engine: {line}");
            }
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for host in &mut self.hosts {
            host.retire();
        }
        if std::env::var_os("DUNLIN_LAB_KEEP").is_none()
            && let Err(error) = std::fs::remove_dir_all(&self.folder)
        {
            eprintln!("cannot remove {}: {error}", self.folder.display());
        }
    }
}
