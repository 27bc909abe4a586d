//! Encrypted tunnels in user space between the first two hosts of a lab.

use std::fs;
use std::process::{Child, Command, Stdio};

use dunlin_tests::lab::{Lab, LabError};

use super::scripts::{found, stdout};

pub(super) struct Tunnel {
    /// The second host's address in the tunnel.
    pub(super) server: &'static str,
    ends: Vec<Child>,
}

fn on(lab: &Lab, host: usize) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net=/run/netns/{}", lab.network.namespace(host)))
        .current_dir(lab.folder());
    command
}

impl Tunnel {
    pub(super) fn wireguard(lab: &Lab) -> Result<Self, LabError> {
        const ADDRESSES: [&str; 2] = ["192.0.2.1", "192.0.2.2"];
        stdout(on(lab, 0).args(["sh", "-ec", "umask 077; wg genkey >key0; wg genkey >key1"]))?;
        let mut tunnel = Self::to(ADDRESSES[1]);
        for (host, other) in [(0, 1), (1, 0)] {
            // The control sockets of all namespaces are in one folder.
            let device = format!("wg{}-{host}", std::process::id());
            tunnel.start(on(lab, host), "wireguard-go", &["--foreground", &device])?;
            let (own, far) = (ADDRESSES[host], lab.network.address(other));
            let script = format!(
                "until wg show {device}; do sleep 0.1; done
                 wg set {device} listen-port 51820 private-key key{host} \
                   peer $(wg pubkey <key{other}) allowed-ips 0.0.0.0/0 endpoint {far}:51820
                 ip address add {own}/30 dev {device}; ip link set {device} up"
            );
            stdout(on(lab, host).args(["timeout", "30", "sh", "-ec", &script]))?;
        }
        Ok(tunnel)
    }

    /// With the largest MTU that fits into Ethernet, and socket buffers as large as Dunlin's.
    pub(super) fn nebula(lab: &Lab) -> Result<Self, LabError> {
        const ADDRESSES: [&str; 2] = ["192.0.2.5", "192.0.2.6"];
        stdout(on(lab, 0).args(["nebula-cert", "ca", "-name", "lab"]))?;
        let mut tunnel = Self::to(ADDRESSES[1]);
        for (host, other) in [(0, 1), (1, 0)] {
            let (name, own) = (format!("nebula{host}"), format!("{}/30", ADDRESSES[host]));
            stdout(on(lab, host).args(["nebula-cert", "sign", "-name", &name, "-ip", &own]))?;
            let (peer, far) = (ADDRESSES[other], lab.network.address(other));
            let all = "[{port: any, proto: any, host: any}]";
            let settings = format!(
                "pki: {{ca: ca.crt, cert: {name}.crt, key: {name}.key}}\n\
                 static_host_map: {{'{peer}': ['{far}:4242']}}\n\
                 listen: {{host: 0.0.0.0, port: 4242, read_buffer: 4194304, write_buffer: 4194304}}\n\
                 tun: {{dev: {name}, mtu: 1440}}\n\
                 firewall: {{inbound: {all}, outbound: {all}}}\n"
            );
            let file = format!("{name}.yaml");
            fs::write(lab.folder().join(&file), settings)
                .map_err(|e| LabError::new("write Nebula's settings", e))?;
            tunnel.start(on(lab, host), "nebula", &["-config", &file])?;
        }
        Ok(tunnel)
    }

    fn to(server: &'static str) -> Self {
        let ends = Vec::new();
        Self { server, ends }
    }

    fn start(&mut self, mut on: Command, program: &str, words: &[&str]) -> Result<(), LabError> {
        on.arg(found(program)).args(words);
        let end = on.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let end = end.map_err(|e| LabError::new("start a tunnel", e))?;
        self.ends.push(end);
        Ok(())
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        for child in &mut self.ends {
            let _ended = child.kill().and_then(|()| child.wait());
        }
    }
}
