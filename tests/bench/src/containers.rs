//! Benchmarks deploys and host loss with containers. Both systems are measured on the same engines, in the same way.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use super::engines::{self, Changes};
use super::results::{Comparison, OWN};
use super::swarm::Swarm;
use super::{Bench, machine, single};
use dunlin_tests::lab::{IMAGE, Lab, LabError, Workloads, eventually, within};

const HOSTS: usize = 3;
const SIZES: [u32; 3] = [1, 6, 30];
const FEW: u32 = 6;

const PATIENCE: Duration = Duration::from_secs(120);

/// Dunlin and Swarm on the same engines.
struct Pair {
    swarm: Swarm,
    lab: Lab,
    file: PathBuf,
    binary: PathBuf,
}

#[derive(Debug, Clone, Copy)]
enum Who {
    Own,
    /// Dunlin in the default namespace, whose containers get the same network as those of `Peer`.
    Plain,
    /// Swarm with `docker service create`.
    Peer,
    /// Swarm with the Compose file that Dunlin gets.
    Stack,
}

impl Who {
    /// The one that goes first changes with each round.
    fn in_turn<const N: usize>(mut all: [Self; N], round: usize) -> [Self; N] {
        all.rotate_left(round % N);
        all
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Own => OWN,
            Self::Plain => "dunlin -n default",
            Self::Peer => "swarm",
            Self::Stack => "swarm stack",
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Loss {
    Power,
    Cable,
    Frozen,
}

impl Loss {
    const fn name(self) -> &'static str {
        match self {
            Self::Power => "killed",
            Self::Cable => "cable pulled",
            Self::Frozen => "frozen",
        }
    }
}

pub(super) async fn deploy(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    single::processes(bench, taken, &SIZES).await?;
    let Some(pair) = Pair::start(bench, taken).await? else {
        return Ok(());
    };
    for round in 0..bench.times(6, 1) {
        for size in SIZES {
            for who in Who::in_turn([Who::Own, Who::Stack, Who::Plain, Who::Peer], round) {
                let start = Instant::now();
                pair.deploy(who, size)?;
                pair.wait_for(size as usize, &[]).await?;
                taken.add(
                    "from the command to the last container",
                    "s",
                    who.name(),
                    size,
                    start.elapsed().as_secs_f64(),
                );
                pair.remove(who).await?;
            }
        }
    }
    Ok(())
}

/// From the loss of a host to the last container elsewhere.
pub(super) async fn loss(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    let Some(mut pair) = Pair::start(bench, taken).await? else {
        return Ok(());
    };
    // Swarm takes 20 s for each loss, and as long again to recover.
    let all = [Loss::Cable, Loss::Power, Loss::Frozen];
    let losses = &all[..bench.times(3, 1)];
    for round in 0..bench.times(3, 1) {
        for kind in losses {
            // A fifth of Dunlin's time depends on when the next probe is due, so it gets more samples.
            let turns = [Who::Own, Who::Peer, Who::Own, Who::Own];
            for who in Who::in_turn(turns, round) {
                let taken_s = pair.lose(who, *kind).await?;
                taken.add(
                    "from the loss to six containers elsewhere",
                    "s",
                    who.name(),
                    kind.name(),
                    taken_s,
                );
            }
        }
    }
    Ok(())
}

impl Pair {
    async fn start(bench: &Bench, taken: &mut Comparison) -> Result<Option<Self>, LabError> {
        if let Some(reason) = Workloads::Containers.impossible() {
            taken
                .skipped
                .push(format!("Docker Swarm, and containers at all: {reason}"));
            return Ok(None);
        }
        let lab = Lab::start(&bench.binary, HOSTS, Workloads::Containers).await?;
        let swarm = Swarm::form(&lab)?;
        let version = machine::version("dockerd".as_ref(), &["--version"]);
        taken.versions.insert("Docker".to_owned(), version);
        let file = lab.folder().join("compose.yaml");
        Ok(Some(Self {
            swarm,
            lab,
            file,
            binary: bench.binary.clone(),
        }))
    }

    fn deploy(&self, who: Who, replicas: u32) -> Result<(), LabError> {
        let text = format!(
            "version: '3.8'\nservices:\n  t:\n    image: {IMAGE}\n    command: [sleep, '10000']\n    \
             stop_grace_period: 1s\n    deploy: {{replicas: {replicas}}}\n"
        );
        fs::write(&self.file, text).map_err(|e| LabError::new("write a Compose file", e))?;
        let file = self.file.display().to_string();
        match who {
            Who::Own => self.dunlin(&["deploy", "--detach", "--file", &file]),
            Who::Plain => self.dunlin(&["-n", "default", "deploy", "--detach", "--file", &file]),
            Who::Stack => self.swarm.deploy_stack("s", &file),
            Who::Peer => self.swarm.deploy("t", replicas),
        }
    }

    /// Removes the service and waits until no engine has any container left, dead ones included.
    async fn remove(&self, who: Who) -> Result<(), LabError> {
        match who {
            Who::Own | Who::Plain => self.dunlin(&["rm", "t"])?,
            Who::Peer => self.swarm.remove("t")?,
            Who::Stack => self.swarm.remove_stack("s").await?,
        }
        within("the engines have no container left", PATIENCE, async || {
            let all = self.lab.hosts.iter().filter_map(|h| h.engine_address());
            let left = all.map(|engine| engines::existing(&engine));
            Ok(left.sum::<Result<usize, _>>()? == 0)
        })
        .await?;
        // One system's cleanup should not slow down the other: the kernel tears down networks and mounts for a while
        // after the containers are gone.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    }

    fn dunlin(&self, words: &[&str]) -> Result<(), LabError> {
        let host = self.lab.hosts[0].api_address();
        let output = Command::new(&self.binary)
            .args(["--host", &host])
            .args(words)
            .output()
            .map_err(|e| LabError::new("run dunlin", e))?;
        if output.status.success() {
            return Ok(());
        }
        let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
        Err(LabError::new(
            &format!("dunlin {}", words.join(" ")),
            complaint,
        ))
    }

    /// Waits until the engines run `count` containers, ignoring the hosts in `without`.
    async fn wait_for(&self, count: usize, without: &[usize]) -> Result<(), LabError> {
        let hosts = self.lab.hosts.iter().enumerate();
        let hosts = hosts.filter(|(at, _)| !without.contains(at));
        let mut changes = Changes::of(hosts.filter_map(|(_, host)| host.engine_address()))?;
        let start = Instant::now();
        while self.counts(without)?.iter().sum::<usize>() != count {
            if start.elapsed() > PATIENCE {
                let what = format!("not within {PATIENCE:?}: the engines run {count} containers");
                return Err(LabError::broken(what));
            }
            changes.next().await?;
        }
        Ok(())
    }

    fn counts(&self, without: &[usize]) -> Result<Vec<usize>, LabError> {
        let mut counts = Vec::with_capacity(self.lab.hosts.len());
        for (at, host) in self.lab.hosts.iter().enumerate() {
            counts.push(match host.engine_address() {
                Some(engine) if !without.contains(&at) => engines::running(&engine)?,
                _ => 0,
            });
        }
        Ok(counts)
    }

    /// Fails a host and restores it. Returns the time during which too few containers ran.
    async fn lose(&mut self, who: Who, kind: Loss) -> Result<f64, LabError> {
        self.deploy(who, FEW)?;
        self.wait_for(FEW as usize, &[]).await?;
        // Both systems know of their containers after this, and are idle.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let before = self.counts(&[])?;
        let victim = (1..before.len()).rev().find(|host| before[*host] > 0);
        let victim = victim.ok_or_else(|| LabError::broken("one host runs all containers"))?;
        // The host works on while the lab looks for its processes, so the time starts when they are signalled.
        let start = match kind {
            Loss::Cable => {
                let start = Instant::now();
                self.lab.network.cable(victim, false)?;
                start
            }
            Loss::Power | Loss::Frozen => self.lab.hosts[victim].signal_all("STOP")?,
        };
        if matches!(kind, Loss::Power) {
            self.lab.hosts[victim].power_off();
        }
        self.wait_for(FEW as usize, &[victim]).await?;
        let lost_for = start.elapsed().as_secs_f64();
        match kind {
            Loss::Power => self.lab.hosts[victim].start(None)?,
            Loss::Cable => self.lab.network.cable(victim, true)?,
            Loss::Frozen => {
                self.lab.hosts[victim].signal_all("CONT")?;
            }
        }
        self.whole().await?;
        self.wait_for(FEW as usize, &[]).await?;
        self.remove(who).await?;
        Ok(lost_for)
    }

    /// Waits until all engines and nodes see each other.
    async fn whole(&self) -> Result<(), LabError> {
        for host in &self.lab.hosts {
            eventually("an engine answers again", 60, async || {
                Ok(host
                    .engine_address()
                    .is_some_and(|e| engines::running(&e).is_ok()))
            })
            .await?;
            eventually("all nodes are back", 60, async || {
                Ok(host.alive().await? == HOSTS)
            })
            .await?;
        }
        self.swarm.whole().await
    }
}
