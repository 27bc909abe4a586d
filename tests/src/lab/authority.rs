//! A public certificate authority for the lab: Debian's pebble with its random faults, and the DNS server that it
//! queries. Both run outside the hosts, in place of the internet.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::https::Https;
use super::net::LabError;
use super::wait::eventually;

/// The lab's own address in its network.
const AT: &str = "10.98.0.254";

/// Percentage of requests that pebble rejects, so that they must be retried.
const REFUSED: &str = "20";

/// Upper bound in seconds for the random delay of a name validation.
const CHECK: &str = "1";

const LOOK_EVERY: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Authority {
    folder: PathBuf,
    server: Child,
    names: Child,
}

impl Drop for Authority {
    fn drop(&mut self) {
        for child in [&mut self.server, &mut self.names] {
            // It may have ended by itself.
            let _gone = child.kill();
            let _reaped = child.wait();
        }
    }
}

impl Authority {
    /// `None` where pebble is not installed.
    pub(super) async fn start(folder: &Path) -> Result<Option<Self>, LabError> {
        let folder = folder.join("authority");
        let trouble = |e: std::io::Error| LabError::new("start an authority", e);
        fs::create_dir_all(&folder).map_err(trouble)?;
        let path = |name: &str| folder.join(name).display().to_string();
        let mut names = Command::new("pebble-challtestsrv");
        names
            .args(["-defaultIPv6", "", "-dns01", &format!("{AT}:8053")])
            .args(["-management", &format!("{AT}:8055")])
            .args(["-http01", "", "-https01", "", "-tlsalpn01", ""])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let Ok(names) = names.spawn() else {
            return Ok(None);
        };
        certify(&path("key.pem"), &path("cert.pem"))?;
        let config = serde_json::json!({ "pebble": {
            "listenAddress": format!("{AT}:14000"),
            "managementListenAddress": format!("{AT}:15000"),
            "certificate": path("cert.pem"),
            "privateKey": path("key.pem"),
            "httpPort": 80,
            "tlsPort": 443,
        }});
        fs::write(path("config.json"), config.to_string()).map_err(trouble)?;
        let log = File::create(path("log")).map_err(trouble)?;
        let server = Command::new("pebble")
            .args(["-config", &path("config.json")])
            .args(["-dnsserver", &format!("{AT}:8053")])
            .env("PEBBLE_WFE_NONCEREJECT", REFUSED)
            .env("PEBBLE_VA_SLEEPTIME", CHECK)
            .stdout(log.try_clone().map_err(trouble)?)
            .stderr(log)
            .spawn()
            .map_err(trouble)?;
        let authority = Self {
            folder,
            server,
            names,
        };
        eventually("the authority answers", 20, async || {
            let ports = [14_000, 15_000, 8_055].map(address);
            Ok(ports.iter().all(|port| TcpStream::connect(port).is_ok()))
        })
        .await?;
        Ok(Some(authority))
    }

    /// The flags that point a daemon at this authority.
    pub(super) fn flags(&self) -> Vec<String> {
        let root = self.folder.join("cert.pem").display().to_string();
        let directory = format!("https://{AT}:14000/dir");
        vec![
            "--acme-directory".to_owned(),
            directory,
            "--acme-root".to_owned(),
            root,
        ]
    }

    /// A client that trusts the certificates from this authority.
    pub(super) fn client(&self) -> Result<Https, LabError> {
        let own = self.folder.join("cert.pem");
        let own = fs::read_to_string(own).map_err(|e| LabError::new("read a certificate", e))?;
        let asked = Https::trusting(&own)?
            .connect(address(15_000), AT)
            .and_then(|mut connection| connection.ask("GET", "/roots/0", &[]));
        let root = asked.map_err(|e| LabError::new("ask the authority", e))?;
        Https::trusting(&root.text())
    }

    /// Makes a host name resolve to this address.
    pub(super) fn name(&self, host: &str, to: &str) -> Result<(), LabError> {
        for (path, body) in [
            ("clear-a", serde_json::json!({ "host": host })),
            (
                "add-a",
                serde_json::json!({ "host": host, "addresses": [to] }),
            ),
        ] {
            let body = body.to_string();
            let length = body.len();
            let text = format!("POST /{path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
            let asked = || -> std::io::Result<String> {
                let mut stream = TcpStream::connect(address(8_055))?;
                stream.write_all(text.as_bytes())?;
                let mut answer = String::new();
                stream.read_to_string(&mut answer)?;
                Ok(answer)
            };
            let answer = asked().map_err(|e| LabError::new("name a host", e))?;
            if !answer.contains(" 200 ") {
                return Err(LabError::new("name a host", answer));
            }
        }
        Ok(())
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// Number of orders that the authority has accepted so far.
    pub(super) fn orders(&self) -> usize {
        self.log().matches("Added order ").count()
    }

    /// Waits until `line` appears in the log beyond byte offset `after`. It polls often and blocks the lab, because the
    /// caller's next step must follow immediately.
    pub(super) fn wait_for(&self, line: &str, after: usize) -> Result<(), LabError> {
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(30) {
            if self
                .log()
                .get(after..)
                .is_some_and(|new| new.contains(line))
            {
                return Ok(());
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Err(LabError::broken(format!(
            "the authority never said: {line}"
        )))
    }
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 98, 0, 254], port))
}

/// Creates the TLS certificate of the authority's own server.
fn certify(key: &str, certificate: &str) -> Result<(), LabError> {
    let name = format!("subjectAltName=IP:{AT}");
    let made = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-nodes", "-days", "2"])
        .args(["-pkeyopt", "ec_paramgen_curve:P-256"])
        .args(["-subj", "/CN=pebble", "-addext", &name])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .args(["-keyout", key, "-out", certificate])
        .output()
        .map_err(|e| LabError::new("run openssl", e))?;
    match made.status.success() {
        true => Ok(()),
        false => Err(LabError::new(
            "make a certificate",
            String::from_utf8_lossy(&made.stderr),
        )),
    }
}
