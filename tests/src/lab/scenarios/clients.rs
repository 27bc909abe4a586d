//! A UDP program in a container sees its clients' addresses and ports, whichever node they send to. Requests that it
//! sends to others from its serving port go out unchanged.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use dunlin_state::model::{Constraint, ConstraintOp, Placement, PortSpec, Protocol, ServiceSpec};

use super::containers::sleeper;
use super::{deploy, exactly, remove};
use crate::lab::net::{LabError, inside, inside_file};
use crate::lab::{Figures, Lab, eventually};

const NAME: &str = "seen";
const PORT: u16 = 5_400;

/// The address of a lab program that is not a client and that the server queries.
const THIRD: &str = "10.98.0.254:5401";

/// Client ports on each host, one per destination node. Two routes from one port to one program would collide on the
/// same source address, and one of them would get another port.
const CLIENTS: [u16; 3] = [4_500, 4_501, 4_502];

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(2);

pub(super) async fn run(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    let port = PortSpec {
        target: PORT,
        published: Some(PORT),
        protocol: Protocol::Udp,
        ..PortSpec::default()
    };
    // Pins the service, so that it stays in place while its host has no daemon.
    let nodes = lab.hosts[0].client().nodes().await;
    let nodes = nodes.map_err(|e| LabError::new("list nodes", e))?;
    let last = nodes.last().ok_or_else(|| LabError::broken("no node"))?;
    let only = Constraint::new("node.id", ConstraintOp::Equal, last.id.to_string());
    let spec = ServiceSpec {
        ports: vec![port],
        placement: Placement {
            constraints: vec![only],
            ..Placement::default()
        },
        ..sleeper()
    };
    deploy(lab, 0, NAME, spec, 1).await?;
    exactly(lab, NAME, 1, 30).await?;
    let program = Program::start(lab)?;
    let took = all_are_seen(lab, &program).await?;
    figures.add("docker-clients: an answer by UDP", took);
    program.ask_another()?;
    // The next daemon finds the previous daemon's firewall rules.
    lab.hosts[program.host].stop_daemon()?;
    start_again(lab, program.host).await?;
    all_are_seen(lab, &program).await?;
    lab.hosts[program.host].stop_daemon()?;
    eventually("the rules go with their daemon", 20, async || {
        rules(&lab.network.namespace(program.host)).map(|rules| !rules.contains("dunlin"))
    })
    .await?;
    start_again(lab, program.host).await?;
    remove(lab, NAME).await
}

async fn start_again(lab: &mut Lab, host: usize) -> Result<(), LabError> {
    lab.hosts[host].start(None)?;
    eventually("the daemon is back", 20, async || {
        Ok(lab.hosts[host].knows_all(lab.hosts.len()).await)
    })
    .await?;
    exactly(lab, NAME, 1, 30).await
}

/// A program in the network namespace of the service's container. It replies with the source address that it sees.
struct Program {
    host: usize,
    socket: UdpSocket,
    /// Datagrams that did not come from clients.
    others: Receiver<Vec<u8>>,
}

impl Program {
    fn start(lab: &Lab) -> Result<Self, LabError> {
        let spaces = lab.hosts.iter().map(|host| host.container_space(NAME));
        let spaces = spaces.collect::<Result<Vec<_>, _>>()?;
        let mut spaces = spaces.into_iter().enumerate();
        let found = spaces.find_map(|(host, space)| Some((host, space?)));
        let (host, space) = found.ok_or_else(|| LabError::broken("no engine has the container"))?;
        let (socket, copy) = inside_file(space, || {
            let socket = UdpSocket::bind(("0.0.0.0", PORT))?;
            let copy = socket.try_clone()?;
            Ok((socket, copy))
        })?;
        let (sender, others) = channel();
        // The thread ends with the lab's process and has nothing to clean up.
        std::thread::spawn(move || serve(&copy, |other| sender.send(other).is_ok()));
        Ok(Self {
            host,
            socket,
            others,
        })
    }

    /// Queries a third program from the serving port, and waits for the reply.
    fn ask_another(&self) -> Result<(), LabError> {
        let trouble = |e: io::Error| LabError::new("ask from a served port", e);
        let third = UdpSocket::bind(THIRD).map_err(trouble)?;
        third.set_read_timeout(Some(PATIENCE)).map_err(trouble)?;
        self.socket.send_to(b"who?", THIRD).map_err(trouble)?;
        let (_, from) = third.recv_from(&mut [0; 16]).map_err(trouble)?;
        third.send_to(b"answer", from).map_err(trouble)?;
        let answer = self.others.recv_timeout(PATIENCE);
        answer
            .map(drop)
            .map_err(|e| LabError::new("get an answer at a served port", e))
    }
}

fn serve(socket: &UdpSocket, other: impl Fn(Vec<u8>) -> bool) {
    let mut buffer = [0; 64];
    while let Ok((length, from)) = socket.recv_from(&mut buffer) {
        let text = buffer.get(..length).unwrap_or_default();
        let goes_on = match text {
            b"client" => socket.send_to(from.to_string().as_bytes(), from).is_ok(),
            _ => other(text.to_vec()),
        };
        if !goes_on {
            return;
        }
    }
}

/// A client on each host sends to each node. Returns how long the slowest answer took.
async fn all_are_seen(lab: &Lab, program: &Program) -> Result<Duration, LabError> {
    let mut slowest = Duration::ZERO;
    for client in 0..lab.hosts.len() {
        for (server, port) in (0..lab.hosts.len()).zip(CLIENTS) {
            let own: SocketAddr = address(lab, client, port)?;
            let server = address(lab, server, PORT)?;
            let space = lab.network.namespace(client);
            let seen = move |seen: SocketAddr| {
                // On the program's own host the client occupies the port, so only the IP address must match.
                seen == own || (client == program.host && seen.ip() == own.ip())
            };
            let what = format!("the program sees {own} by {server}");
            eventually(&what, 10, async || {
                let begun = Instant::now();
                let answer = inside(&space, move || Ok(ask(own, server)))?;
                slowest = slowest.max(begun.elapsed());
                Ok(answer.is_ok_and(seen))
            })
            .await?;
        }
    }
    Ok(slowest)
}

fn address(lab: &Lab, host: usize, port: u16) -> Result<SocketAddr, LabError> {
    let text = format!("{}:{port}", lab.network.address(host));
    text.parse()
        .map_err(|e| LabError::new("read an address", e))
}

/// Returns the source address that the program sees.
fn ask(own: SocketAddr, server: SocketAddr) -> io::Result<SocketAddr> {
    let socket = UdpSocket::bind(own)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.connect(server)?;
    socket.send(b"client")?;
    let mut answer = [0; 64];
    let length = socket.recv(&mut answer)?;
    let text = String::from_utf8_lossy(answer.get(..length).unwrap_or_default()).into_owned();
    text.parse().map_err(io::Error::other)
}

/// A host's firewall rules for replies from containers.
fn rules(namespace: &str) -> Result<String, LabError> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}"));
    let output = command.args(["iptables", "-t", "mangle", "-S"]).output();
    let output = output.map_err(|e| LabError::new("list rules", e))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
