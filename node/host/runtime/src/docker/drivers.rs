//! Refuses a replica if the container engine would not see what a volume driver mounts.
//!
//! A driver answers the engine with a path. If the driver has a mount namespace of its own, the engine may find a plain
//! folder there, and the container writes to the host's disk. Other drivers hand out plain folders on purpose. So this
//! module has the driver mount the volume, as the engine would, and compares what both have at the path.

mod mounts;

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use dunlin_state::model::is_volume_name;
use dunlin_workloads::Workload;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::Request;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_util::either::Either;

use self::mounts::Mounts;
use super::super::StartError;
use super::start::cut;
use super::{Engine, Inner};

/// Docker gives a driver as long to mount a volume.
const PATIENCE: Duration = Duration::from_secs(120);
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// Where a driver listens.
#[derive(Debug, PartialEq, Eq)]
enum Address {
    Socket(PathBuf),
    Port(SocketAddr),
}

impl Inner {
    pub(super) async fn check_drivers(
        &self,
        engine: &Engine,
        workload: &Workload,
    ) -> Result<(), StartError> {
        let options = workload.spec.container.iter();
        let plugins = Vec::from_iter(
            options
                .flat_map(|all| &all.volume_drivers)
                .filter(|(_, one)| one.is_plugin()),
        );
        if plugins.is_empty() || engine.remote {
            return Ok(());
        }
        // The engine waits for a driver that has not started yet.
        let names = self.open_driven(engine, workload).await?;
        let socket = Path::new(engine.place.trim_start_matches("unix://"));
        let engine = listener(socket).await.ok().flatten();
        let engine = engine
            .filter(|pid| Mounts::of(*pid).is_ok())
            .unwrap_or(std::process::id());
        for (source, driver) in plugins {
            let (driver, source) = (&driver.driver, source.as_str());
            let (Some(name), Some(address)) = (names.get(source), find(Path::new("/"), driver))
            else {
                continue;
            };
            let id = blake3::hash(format!("{} {name}", self.owner.name(&workload.id)).as_bytes());
            let request = json!({"Name": name, "ID": id.to_hex().as_str()});
            // A task of its own also unmounts the volume if this start is cancelled.
            let found = tokio::spawn(hidden_mount(address, request, engine)).await;
            match found.map_err(io::Error::other).and_then(|found| found) {
                Ok(None) => {}
                Ok(Some(path)) => {
                    return Err(StartError::permanent(format!(
                        "the container engine does not see what the driver {driver} mounts for {source}, so files \
                         would go to this host's disk; run the driver on the host itself, outside Dunlin and with no \
                         mount namespace of its own ({})",
                        cut(&path.to_string_lossy())
                    )));
                }
                Err(error) => {
                    return Err(StartError::transient(format!(
                        "the driver {driver} cannot mount {source}: {}",
                        cut(&error.to_string())
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Finds a driver of this host where Docker looks for it. Docker itself shares the mounts of the plugins that it manages,
/// and those are in other places.
fn find(root: &Path, driver: &str) -> Option<Address> {
    if !is_volume_name(driver) {
        return None;
    }
    let file = |folder: &str, kind: &str| {
        let (folder, name) = (root.join(folder), format!("{driver}.{kind}"));
        let places = [folder.join(&name), folder.join(driver).join(&name)];
        places.into_iter().find(|place| place.exists())
    };
    if let Some(socket) = file("run/docker/plugins", "sock") {
        return Some(Address::Socket(socket));
    }
    let folders = ["etc/docker/plugins", "usr/lib/docker/plugins"];
    let described = folders
        .into_iter()
        .find_map(|folder| file(folder, "spec").or_else(|| file(folder, "json")))?;
    let text = fs::read_to_string(described).ok()?;
    let json: Value = serde_json::from_str(&text).unwrap_or_default();
    match json["Addr"]
        .as_str()
        .unwrap_or(&text)
        .trim()
        .split_once("://")?
    {
        ("unix", path) => Some(Address::Socket(path.into())),
        ("tcp" | "http", place) if json["TLSConfig"].is_null() => {
            let place = place
                .trim_end_matches('/')
                .replace("localhost", "127.0.0.1");
            let place: SocketAddr = place.parse().ok()?;
            // Only an address of this host can be bound.
            UdpSocket::bind((place.ip(), 0))
                .ok()
                .map(|_| Address::Port(place))
        }
        _ => None,
    }
}

/// The process that listens on a socket; `None` if it is outside this namespace of processes.
async fn listener(socket: &Path) -> io::Result<Option<u32>> {
    let pid = UnixStream::connect(socket).await?.peer_cred()?.pid();
    Ok(pid
        .and_then(|pid| u32::try_from(pid).ok())
        .filter(|pid| *pid > 0))
}

/// The path at which a driver mounts a volume, if the process `engine` has something else there.
async fn hidden_mount(
    address: Address,
    request: Value,
    engine: u32,
) -> io::Result<Option<PathBuf>> {
    let namespace = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
    let driver = match &address {
        Address::Socket(socket) => listener(socket).await,
        Address::Port(place) => TcpStream::connect(*place).await.map(|_| None),
    };
    // The engine has just reached the driver, so it does not use an address at which nothing answers.
    let Ok(driver) = driver else {
        return Ok(None);
    };
    if driver
        .and_then(namespace)
        .is_some_and(|own| Some(own) == namespace(engine))
    {
        return Ok(None);
    }
    let mounted = call(&address, "Mount", &request).await?;
    let path = PathBuf::from(mounted["Mountpoint"].as_str().unwrap_or_default());
    let name = request["Name"].as_str().unwrap_or_default().to_owned();
    let found = tokio::task::spawn_blocking(move || {
        // Tables of mounts have no links. The mount itself is not touched, since its storage may hang.
        let above = path.parent().and_then(|above| above.canonicalize().ok());
        let real = above
            .zip(path.file_name())
            .map(|(above, name)| above.join(name));
        let (path, seen) = (real.unwrap_or(path), Mounts::of(engine)?);
        let is_hidden = match driver.and_then(|pid| Mounts::of(pid).ok()) {
            Some(own) if own.hides(&path, &seen) => true,
            // A port names no process, and a socket may be systemd's.
            _ => Mounts::all().any(|other| other.has_mounted(&name, &path, &seen)),
        };
        io::Result::Ok(is_hidden.then_some(path))
    });
    let found = found.await;
    if let Err(error) = call(&address, "Unmount", &request).await {
        tracing::warn!(%error, "a driver keeps a volume mounted that no container uses");
    }
    found.map_err(io::Error::other)?
}

async fn call(address: &Address, method: &str, body: &Value) -> io::Result<Value> {
    let exchange = async {
        let stream = match address {
            Address::Port(place) => Either::Left(TcpStream::connect(*place).await?),
            Address::Socket(path) => Either::Right(UnixStream::connect(path).await?),
        };
        let request = Request::post(format!("/VolumeDriver.{method}"))
            .header("host", "plugin")
            .header("accept", "application/vnd.docker.plugins.v1.2+json")
            .header("connection", "close")
            .body(Full::new(Bytes::from(body.to_string())))
            .map_err(io::Error::other)?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let answer = async move {
            let body = sender
                .send_request(request)
                .await
                .map_err(io::Error::other)?
                .into_body();
            let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await;
            let body: Value = serde_json::from_slice(&body.map_err(io::Error::other)?.to_bytes())?;
            match body["Err"].as_str().unwrap_or_default() {
                "" => Ok(body),
                why => Err(io::Error::other(why.to_owned())),
            }
        };
        tokio::join!(answer, connection).0
    };
    timeout(PATIENCE, exchange).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_is_found_where_docker_looks() {
        let root = tempfile::tempdir().unwrap();
        let socket = |path: &str| Some(Address::Socket(root.path().join(path)));
        let port = || Some(Address::Port("127.0.0.1:8787".parse().unwrap()));
        let cases = [
            (
                "a",
                "run/docker/plugins/a.sock",
                "",
                socket("run/docker/plugins/a.sock"),
            ),
            (
                "b",
                "run/docker/plugins/b/b.sock",
                "",
                socket("run/docker/plugins/b/b.sock"),
            ),
            (
                "c",
                "etc/docker/plugins/c.spec",
                "unix:///run/c\n",
                socket("/run/c"),
            ),
            (
                "d",
                "etc/docker/plugins/d.spec",
                "tcp://localhost:8787",
                port(),
            ),
            (
                "e",
                "usr/lib/docker/plugins/e.json",
                r#"{"Addr": "http://127.0.0.1:8787/"}"#,
                port(),
            ),
            ("f", "etc/docker/plugins/f.spec", "nonsense", None),
            ("../g", "run/docker/g.sock", "", None),
        ];
        for (driver, file, text, address) in cases {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
            assert_eq!(find(root.path(), driver), address, "{driver}");
        }
    }
}
