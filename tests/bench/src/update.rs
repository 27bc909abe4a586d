//! Measures how long a service is away while its only container is replaced, beside Docker Compose.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use super::results::{Comparison, OWN};
use super::scripts::lacks;
use super::{Bench, machine};
use dunlin_tests::lab::{IMAGE, Lab, LabError, Workloads};

const PEER: &str = "docker-compose";

/// Time between two requests, and the longest wait for an answer. A request that waits longer is sent again, so that
/// TCP's retransmissions do not count.
const PAUSE: Duration = Duration::from_millis(5);
const ANSWER: Duration = Duration::from_millis(30);
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) async fn run(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = Workloads::Containers.impossible().or(lacks(&[PEER])) {
        taken.skipped.push(reason);
        return Ok(());
    }
    for (name, program) in [("Docker", "dockerd"), (PEER, PEER)] {
        let version = machine::version(program.as_ref(), &["--version"]);
        taken.versions.insert(name.to_owned(), version);
    }
    let lab = Lab::start(&bench.binary, 1, Workloads::Containers).await?;
    for version in 0..=bench.times(10, 1) {
        for (who, port) in [(OWN, 8081), (PEER, 8082)] {
            let address = format!("{}:{port}", lab.network.address(0)).parse();
            let address = address.map_err(|e| LabError::new("read the host's address", e))?;
            let deploy = command(&lab, who, port, version)?;
            let (away, done) = replace(deploy, address, version)?;
            if version > 0 {
                taken.add("one container is replaced", "s", who, "no answer for", away);
                taken.add(
                    "one container is replaced",
                    "s",
                    who,
                    "new one answers after",
                    done,
                );
            }
        }
    }
    Ok(())
}

/// The command that deploys a service that answers with its version.
fn command(lab: &Lab, who: &str, port: u16, version: usize) -> Result<Command, LabError> {
    let serve = format!(
        "trap exit TERM; busybox mkdir /www; echo version-{version}. >/www/index.html; busybox httpd -f -h /www & wait"
    );
    let text = format!(
        "services:\n  web:\n    image: {IMAGE}\n    command: [bash, -c, '{serve}']\n    \
         ports: ['{port}:80']\n    deploy: {{update_config: {{order: stop-first}}}}\n"
    );
    let file = lab.folder().join(format!("{who}.yaml"));
    fs::write(&file, text).map_err(|e| LabError::new("write a Compose file", e))?;
    let host = &lab.hosts[0];
    let mut command;
    if who == OWN {
        command = host.command();
        command.args(["deploy", "--file"]).arg(file);
    } else {
        command = Command::new(PEER);
        command.env("DOCKER_HOST", host.engine_address().unwrap_or_default());
        command.arg("--file").arg(file).args(["up", "--detach"]);
    }
    // Debian 12 has docker-compose 1.29, which refuses a file with a `name`.
    command.env("COMPOSE_PROJECT_NAME", format!("p{port}"));
    Ok(command)
}

/// Returns the seconds from the old version's last answer to the new one's first, and from the command to that.
fn replace(
    mut deploy: Command,
    address: SocketAddr,
    version: usize,
) -> Result<(f64, f64), LabError> {
    let begun = Instant::now();
    let deploying = std::thread::spawn(move || deploy.output());
    let (mut last, new) = (begun, format!("version-{version}."));
    let answered = loop {
        match ask(address) {
            Ok(answer) if answer.contains(&new) => break Some(Instant::now()),
            Ok(answer) if answer.contains("version-") => last = Instant::now(),
            Ok(_) | Err(_) => {}
        }
        if begun.elapsed() > PATIENCE {
            break None;
        }
        std::thread::sleep(PAUSE);
    };
    let output = deploying.join().ok().and_then(Result::ok);
    match (answered, output) {
        (Some(at), Some(output)) if output.status.success() => {
            Ok(((at - last).as_secs_f64(), (at - begun).as_secs_f64()))
        }
        (_, output) => {
            let said = output.map(|output| output.stderr).unwrap_or_default();
            Err(LabError::new(
                "update a service",
                String::from_utf8_lossy(&said),
            ))
        }
    }
}

fn ask(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER)?;
    stream.set_read_timeout(Some(ANSWER))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
