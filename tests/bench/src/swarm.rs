//! Docker Swarm on the engines of a lab: the first is the manager, the others are workers.

use std::process::Command;

use dunlin_tests::lab::{IMAGE, Lab, LabError, eventually};

/// A Swarm; its nodes leave it when it is dropped.
#[derive(Debug)]
pub(super) struct Swarm {
    engines: Vec<String>,
}

impl Swarm {
    pub(super) fn form(lab: &Lab) -> Result<Self, LabError> {
        let engines = lab.hosts.iter().filter_map(|host| host.engine_address());
        let swarm = Self {
            engines: engines.collect(),
        };
        let first = lab.network.address(0);
        swarm.docker(0, &["swarm", "init", "--advertise-addr", &first])?;
        let token = swarm.docker(0, &["swarm", "join-token", "-q", "worker"])?;
        for host in 1..swarm.engines.len() {
            let own = lab.network.address(host);
            let at = format!("{first}:2377");
            let words = [
                "swarm",
                "join",
                "--token",
                token.trim(),
                "--advertise-addr",
                &own,
                &at,
            ];
            swarm.docker(host, &words)?;
        }
        Ok(swarm)
    }

    /// Deploys a Compose file, whose services get a network, and returns before they run.
    pub(super) fn deploy_stack(&self, name: &str, file: &str) -> Result<(), LabError> {
        let words = [
            "stack",
            "deploy",
            "--resolve-image",
            "never",
            "-c",
            file,
            name,
        ];
        self.docker(0, &words).map(|_report| ())
    }

    /// Removes a stack, and waits until its network has gone too.
    pub(super) async fn remove_stack(&self, name: &str) -> Result<(), LabError> {
        let filter = format!("label=com.docker.stack.namespace={name}");
        eventually("Swarm has removed a stack's network", 60, async || {
            // This fails while tasks still use the network.
            let _early = self.docker(0, &["stack", "rm", name]);
            let left = self.docker(0, &["network", "ls", "--quiet", "--filter", &filter])?;
            Ok(left.is_empty())
        })
        .await
        .map(|_| ())
    }

    /// Requests replicas that have no network and no name in DNS, and returns before they run.
    pub(super) fn deploy(&self, name: &str, replicas: u32) -> Result<(), LabError> {
        let count = replicas.to_string();
        let words = [
            "service",
            "create",
            "--detach",
            "--quiet",
            "--no-resolve-image",
            "--stop-grace-period",
            "1s",
            "--name",
            name,
            "--replicas",
            &count,
            IMAGE,
            "sleep",
            "10000",
        ];
        self.docker(0, &words).map(|_id| ())
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), LabError> {
        self.docker(0, &["service", "rm", name]).map(|_name| ())
    }

    /// Waits until the manager reports all nodes as ready.
    pub(super) async fn whole(&self) -> Result<(), LabError> {
        eventually("Swarm has all nodes again", 90, async || {
            let list = self.docker(0, &["node", "ls", "--format", "{{.Status}}"])?;
            Ok(list.lines().filter(|l| *l == "Ready").count() == self.engines.len())
        })
        .await
        .map(|_| ())
    }

    fn docker(&self, host: usize, arguments: &[&str]) -> Result<String, LabError> {
        let Some(engine) = self.engines.get(host) else {
            return Err(LabError::broken("the host has no engine"));
        };
        let what = format!("docker {}", arguments.join(" "));
        let output = Command::new("docker")
            .args(["--host", engine])
            .args(arguments)
            .output()
            .map_err(|e| LabError::new(&what, e))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let complaint = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Err(LabError::new(&what, complaint))
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        for host in (0..self.engines.len()).rev() {
            if let Err(error) = self.docker(host, &["swarm", "leave", "--force"]) {
                eprintln!("note: a Swarm's node has not left: {error}");
            }
        }
    }
}
