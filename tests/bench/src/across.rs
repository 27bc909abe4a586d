//! Measures Redis and a download between containers on two hosts, beside Swarm's overlay, WireGuard and Nebula.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use super::results::{Comparison, OWN};
use super::scripts::{found, lacks, stdout};
use super::swarm::Swarm;
use super::tunnels::Tunnel;
use super::{Bench, machine};
use dunlin_tests::lab::{Lab, LabError, Workloads, eventually};

pub(super) const DIRECT: &str = "dunlin direct";

const IMAGE: &str = "dunlin-bench:latest";
const LAB_NETWORK: &str = "10.98.0.0/24";
const PROGRAMS: [&str; 4] = ["busybox", "curl", "redis-server", "redis-benchmark"];

const SERVE: &str = "busybox truncate -s 500M /big; busybox httpd -h /; \
    exec redis-server --protected-mode no --save \"\"";
const WAIT: &str = "exec busybox sleep 9999";

/// Each load with its arguments for `redis-benchmark`.
const LOADS: [(&str, &str); 3] = [
    ("1 client", "-c 1 -n 10000"),
    ("50 clients", "-c 50 -n 60000"),
    ("a connection per request", "-c 10 -n 3000 -k 0"),
];

pub(super) async fn run(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = Workloads::Containers.impossible().or(lacks(&PROGRAMS)) {
        taken.skipped.push(reason);
        return Ok(());
    }
    for (name, program) in [("Docker", "dockerd"), ("Redis", "redis-server")] {
        let version = machine::version(&found(program), &["--version"]);
        taken.versions.insert(name.to_owned(), version);
    }
    let lab = Lab::start(&bench.binary, 2, Workloads::Containers).await?;
    let _swarm = Swarm::form(&lab)?;
    import_image(&lab)?;
    let mut clients = vec![
        (OWN, start_with_dunlin(&lab, "vip", "vip")?),
        (
            "dunlin, own addresses",
            start_with_dunlin(&lab, "dnsrr", "dnsrr")?,
        ),
    ];
    // Projects of their own, since containers remember the smaller MTU of the direct path.
    let mut in_kernel = vec![
        ("swarm overlay", start_on_overlay(&lab)?),
        (DIRECT, start_with_dunlin(&lab, "direct-vip", "vip")?),
        (
            "dunlin direct, own addresses",
            start_with_dunlin(&lab, "direct-dnsrr", "dnsrr")?,
        ),
    ];
    let _tunnels = open_tunnels(&lab, &mut clients, taken)?;
    for (_, client) in clients.iter().chain(&in_kernel) {
        eventually("Redis answers from the other host", 60, async || {
            Ok(redis(&lab, client, "-c 1 -n 100").is_ok())
        })
        .await?;
    }
    for _ in 0..bench.times(5, 1) {
        sample(&lab, &mut clients, taken)?;
        declare_private(&lab, true).await?;
        sample(&lab, &mut in_kernel, taken)?;
        declare_private(&lab, false).await?;
    }
    Ok(())
}

/// Opens each tunnel whose programs this machine has, and adds a client for it. All use the hosts' networks.
fn open_tunnels(
    lab: &Lab,
    clients: &mut Vec<(&str, String)>,
    taken: &mut Comparison,
) -> Result<Vec<Tunnel>, LabError> {
    type Open = fn(&Lab) -> Result<Tunnel, LabError>;
    let kinds: [(&str, &str, Open); 2] = [
        ("wireguard-go", "wg", Tunnel::wireguard),
        ("nebula", "nebula-cert", Tunnel::nebula),
    ];
    start_with_docker(lab, 1, &["--network=host"], SERVE)?;
    let mut tunnels = Vec::new();
    for (program, tool, open) in kinds {
        if let Some(reason) = lacks(&[program, tool]) {
            taken.skipped.push(reason);
            continue;
        }
        let version = machine::version(&found(program), &["--version"]);
        taken.versions.insert(program.to_owned(), version);
        let tunnel = open(lab)?;
        let server = format!("--add-host=server:{}", tunnel.server);
        let client = start_with_docker(lab, 0, &["--network=host", &server], WAIT)?;
        clients.push((program, client));
        tunnels.push(tunnel);
    }
    Ok(tunnels)
}

/// Takes one sample of each load from each client, and reverses their order for the next round.
fn sample(
    lab: &Lab,
    clients: &mut [(&str, String)],
    taken: &mut Comparison,
) -> Result<(), LabError> {
    for (load, arguments) in LOADS {
        for (who, client) in &*clients {
            taken.add("redis", "1/s", who, load, redis(lab, client, arguments)?);
        }
    }
    for (who, client) in &*clients {
        taken.add("download", "MiB/s", who, "500 MiB", download(lab, client)?);
    }
    clients.reverse();
    Ok(())
}

/// Switches both hosts to the direct path, or back to QUIC.
async fn declare_private(lab: &Lab, is_private: bool) -> Result<(), LabError> {
    let ask = |words: &[&str]| stdout(lab.hosts[0].command().arg("private-network").args(words));
    ask(&[if is_private { "add" } else { "rm" }, LAB_NETWORK])?;
    eventually("both hosts have changed their path", 60, async || {
        if is_private {
            let routes = stdout(lab.hosts[0].command().args(["routes", "direct-vip/server"]))?;
            let is_translated = routes.matches("calls by name: kernel").count() == 2;
            return Ok(is_translated && ask(&["ls"])?.matches(" direct ").count() == 2);
        }
        let has_device = |host: usize| {
            let links =
                stdout(Command::new("ip").args(["-n", &lab.network.namespace(host), "link"]))?;
            Ok::<_, LabError>(links.contains(" vx-"))
        };
        Ok(!has_device(0)? && !has_device(1)?)
    })
    .await?;
    Ok(())
}

/// Makes an image of this machine's programs and their libraries, so that no registry is needed.
fn import_image(lab: &Lab) -> Result<(), LabError> {
    let mut files = BTreeSet::new();
    for program in PROGRAMS.map(found) {
        // `ldd` fails for a static program.
        let needs = stdout(Command::new("ldd").arg(&program)).unwrap_or_default();
        let libraries = needs.split_whitespace().filter(|w| w.starts_with('/'));
        files.extend(libraries.map(str::to_owned));
        files.insert(program.display().to_string());
    }
    let archive = lab.folder().join("image.tar").display().to_string();
    stdout(Command::new("tar").args(["-chf", &archive]).args(files))?;
    for host in &lab.hosts {
        host.docker(&["import", &archive, IMAGE])?;
    }
    Ok(())
}

/// Starts the client on the first host and the server on the second. Returns the client's container.
fn start_with_dunlin(lab: &Lab, project: &str, mode: &str) -> Result<String, LabError> {
    let on = |host: usize| {
        let name = lab.hosts[host].name();
        format!(
            "image: {IMAGE}, deploy: {{endpoint_mode: {mode}, placement: {{constraints: [node.hostname=={name}]}}}}"
        )
    };
    let text = format!(
        "name: {project}\nservices:\n  \
         client: {{{}, command: [busybox, sleep, '9999'], labels: [{project}]}}\n  \
         server: {{{}, command: [busybox, sh, -c, '{SERVE}'], expose: [80, 6379]}}\n",
        on(0),
        on(1)
    );
    let file = lab.folder().join("compose.yaml");
    fs::write(&file, text).map_err(|e| LabError::new("write a Compose file", e))?;
    stdout(lab.hosts[0].command().args(["deploy", "--file"]).arg(file))?;
    lab.hosts[0].docker(&["ps", "--quiet", "--filter", &format!("label={project}")])
}

/// Like [`start_with_dunlin`]. The client reaches the server directly, without Swarm's load balancer.
fn start_on_overlay(lab: &Lab) -> Result<String, LabError> {
    lab.hosts[0].docker(&["network", "create", "-d=overlay", "--attachable", "peer"])?;
    start_with_docker(lab, 1, &["--network=peer", "--name=server"], SERVE)?;
    start_with_docker(lab, 0, &["--network=peer"], WAIT)
}

fn start_with_docker(
    lab: &Lab,
    host: usize,
    options: &[&str],
    script: &str,
) -> Result<String, LabError> {
    let command = [IMAGE, "busybox", "sh", "-c", script];
    lab.hosts[host].docker(&[&["run", "--detach"], options, &command].concat())
}

/// Requests per second.
fn redis(lab: &Lab, client: &str, arguments: &str) -> Result<f64, LabError> {
    let command = format!("redis-benchmark -h server -t get --csv {arguments}");
    let output = exec(lab, client, &command)?;
    let row = output.lines().find(|line| line.starts_with("\"GET\""));
    let rate = row.and_then(|row| row.split('"').nth(3)?.parse().ok());
    rate.ok_or_else(|| LabError::new("read the rate of redis-benchmark", output))
}

/// MiB per second.
fn download(lab: &Lab, client: &str) -> Result<f64, LabError> {
    let command = "curl -sSf -o /dev/null -w %{speed_download} http://server/big";
    let speed = exec(lab, client, command)?.trim().parse::<f64>();
    let speed = speed.map_err(|e| LabError::new("read the speed of curl", e))?;
    Ok(speed / f64::from(1 << 20))
}

fn exec(lab: &Lab, container: &str, command: &str) -> Result<String, LabError> {
    let mut words = vec!["exec", container.trim(), "busybox", "timeout", "60"];
    words.extend(command.split(' '));
    lab.hosts[0].docker(&words)
}
