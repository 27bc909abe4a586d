//! A tunnel of wireguard-go between the first two hosts of a lab.

use std::process::{Child, Command, Stdio};

use dunlin_tests::lab::{Lab, LabError};

use super::scripts::{found, stdout};

pub(super) struct Tunnel(Vec<Child>);

impl Tunnel {
    pub(super) fn address(host: usize) -> String {
        format!("192.0.2.{}", host + 1)
    }

    pub(super) fn open(lab: &Lab) -> Result<Self, LabError> {
        let on = |host| {
            let mut command = Command::new("nsenter");
            command
                .arg(format!("--net=/run/netns/{}", lab.network.namespace(host)))
                .current_dir(lab.folder());
            command
        };
        stdout(on(0).args(["sh", "-ec", "umask 077; wg genkey >key0; wg genkey >key1"]))?;
        let mut tunnel = Self(Vec::new());
        for (host, other) in [(0, 1), (1, 0)] {
            // The control sockets of all namespaces are in one folder.
            let device = format!("wg{}-{host}", std::process::id());
            let child = on(host)
                .arg(found("wireguard-go"))
                .args(["--foreground", &device])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn();
            tunnel
                .0
                .push(child.map_err(|e| LabError::new("start wireguard-go", e))?);
            let (own, far) = (Self::address(host), lab.network.address(other));
            let script = format!(
                "until wg show {device}; do sleep 0.1; done
                 wg set {device} listen-port 51820 private-key key{host} \
                   peer $(wg pubkey <key{other}) allowed-ips 0.0.0.0/0 endpoint {far}:51820
                 ip address add {own}/30 dev {device}; ip link set {device} up"
            );
            stdout(on(host).args(["timeout", "30", "sh", "-ec", &script]))?;
        }
        Ok(tunnel)
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ended = child.kill().and_then(|()| child.wait());
        }
    }
}
