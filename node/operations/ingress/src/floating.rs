//! Takes, keeps and releases floating addresses, as [`Holder::step`] decides.

mod lease;
mod neighbours;
mod watch;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use dunlin_base::Context;
use dunlin_base::clock::Clock;
use dunlin_base::host::subnets::{self, Subnet};
use dunlin_core::hosts::floating::{Hearing, Holder, Peers, Step};
use dunlin_core::io::ReportPart;
use dunlin_state::model::{FloatingReport, hardware_address};
use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};

use self::watch::Watch;

const TICK: Duration = Duration::from_millis(100);
const RENEW: Duration = Duration::from_secs(1);
/// For how long a new holder announces the address with each renewal, since a broadcast may be lost.
const ANNOUNCE: Duration = Duration::from_secs(5);
/// Interval at which a holder looks for another device with its address, and at which a failed node tries again.
const RECHECK: Duration = Duration::from_secs(10);
/// A device that answers for this long is not a member whose lease runs out.
const CONFLICT: Duration = Duration::from_secs(6);
/// Probes, 100 ms apart: when clients wait for the address, and when a user adds it.
const QUICK: u32 = 3;
const THOROUGH: u32 = 10;

/// Whether a node could hold an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    Free,
    OtherSubnet,
    /// By the device with this hardware address.
    Used(String),
    Unable(String),
}

/// Why this daemon can hold no address.
pub fn obstacle(publish_ip: IpAddr) -> Option<String> {
    let needed = CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW;
    if !capabilities(None).is_ok_and(|own| own.effective.contains(needed)) {
        return Some("its daemon needs root, or CAP_NET_ADMIN and CAP_NET_RAW".to_owned());
    }
    (!publish_ip.is_unspecified())
        .then(|| format!("it publishes ports only at {publish_ip}: start it without --advertise"))
}

pub async fn check(address: IpAddr, publish_ip: IpAddr) -> io::Result<Check> {
    let subnets = subnets::list().await?;
    if let Some(own) = subnets.iter().find(|subnet| subnet.own == address) {
        return Ok(Check::Used(hardware_address(own.hardware)));
    }
    let Some(subnet) = subnet_of(&subnets, address) else {
        return Ok(Check::OtherSubnet);
    };
    if let Some(obstacle) = obstacle(publish_ip) {
        return Ok(Check::Unable(obstacle));
    }
    let device = spawn_blocking(move || neighbours::probe(&subnet, address, THOROUGH)).await??;
    Ok(device.map_or(Check::Free, |device| Check::Used(hardware_address(device))))
}

/// An address that the host's own configuration has must never get a lease, which would end it.
fn subnet_of(subnets: &[Subnet], address: IpAddr) -> Option<Subnet> {
    let is_own = subnets.iter().any(|subnet| subnet.own == address);
    subnets
        .iter()
        .find(|subnet| !is_own && subnet.has_host(address))
        .copied()
}

/// Never returns. The addresses outlast a quick restart of the daemon, and expire without one.
pub async fn run(context: &Context) {
    let mut states: BTreeMap<IpAddr, State> = BTreeMap::new();
    let (mut subnets, mut list_at, mut reported) = (Vec::new(), Instant::now(), Vec::new());
    loop {
        if reported.is_empty() && states.is_empty() {
            context
                .authority
                .directory
                .until(|view| view.trust.settings.addresses().next().is_some())
                .await;
        }
        tokio::time::sleep(TICK).await;
        if list_at <= Instant::now()
            && let Ok(listed) = subnets::list().await
        {
            (subnets, list_at) = (listed, Instant::now() + RENEW);
        }
        let wanted = context.engine.ask(|engine| {
            let all = engine.desired().trust.settings.addresses();
            all.filter_map(|(address, floating)| {
                Some((address, Peers::of(engine, address, floating)?))
            })
            .collect::<Vec<_>>()
        });
        let Ok(wanted) = wanted.await else {
            continue;
        };
        let (mut before, mut reports) = (std::mem::take(&mut states), Vec::new());
        for (address, peers) in wanted {
            let Some(subnet) = subnet_of(&subnets, address) else {
                continue;
            };
            let mut state = match before.remove(&address) {
                Some(state) if state.subnet == subnet => state,
                _ => State::adopt(address, subnet).await,
            };
            reports.extend(state.follow(context, peers, &subnets).await);
            states.insert(address, state);
        }
        for state in before.values_mut() {
            state.release(context).await;
        }
        if reports != reported
            && context
                .engine
                .report(ReportPart::Floating(reports.clone()))
                .is_ok()
        {
            reported = reports;
        }
    }
}

struct State {
    address: IpAddr,
    subnet: Subnet,
    /// When the lease was last renewed; `None` while this node does not hold the address.
    renewed: Option<Instant>,
    announce_until: Instant,
    probe: Option<JoinHandle<io::Result<Option<[u8; 6]>>>>,
    probe_at: Instant,
    /// The device that has answered all probes since that time.
    rival: Option<([u8; 6], Instant)>,
    failed: Option<Instant>,
    peers_alive: usize,
    holder: Holder,
    hearing: Hearing,
    watch: Watch,
    clock: Clock,
}

impl State {
    async fn adopt(address: IpAddr, subnet: Subnet) -> Self {
        let now = Instant::now();
        let holds =
            lease::exists(&subnet, address).await && lease::renew(&subnet, address).await.is_ok();
        Self {
            address,
            subnet,
            renewed: holds.then_some(now),
            announce_until: now,
            probe: None,
            probe_at: now,
            rival: None,
            failed: None,
            peers_alive: 0,
            holder: Holder::default(),
            hearing: Hearing::default(),
            watch: Watch::default(),
            clock: Clock::start(),
        }
    }

    /// Returns `None` while this node cannot hold the address, so that the next one takes it.
    async fn follow(
        &mut self,
        context: &Context,
        mut peers: Peers,
        subnets: &[Subnet],
    ) -> Option<FloatingReport> {
        if self.failed.is_some_and(|at| at.elapsed() < RECHECK) {
            return None;
        }
        // After a stall of this process, another node may have the address.
        self.renewed.take_if(|at| at.elapsed() > lease::LIFETIME);
        let address = self.address;
        if std::mem::replace(&mut self.peers_alive, peers.alive()) < peers.alive() {
            self.announce_until = Instant::now() + ANNOUNCE;
        }
        let (holds, now) = (self.renewed.is_some(), self.clock.now().mono);
        match !holds && peers.is_held() {
            true => {
                self.watch
                    .follow(&mut self.hearing, (self.subnet, address), now)
                    .await
            }
            false => self.watch = Watch::default(),
        }
        let hears = self.hearing.judge(&mut peers, holds, now);
        let step = self.holder.step(&mut peers, holds, now);
        if let Err(error) = self.perform(context, step, subnets).await {
            context.record(
                true,
                format!(
                    "{} cannot hold the address {address}: {error}",
                    context.name
                ),
            );
            self.failed = Some(Instant::now());
            self.release(context).await;
            return None;
        }
        let conflict = self
            .rival
            .and_then(|(device, since)| (since.elapsed() > CONFLICT).then_some(device));
        Some(FloatingReport {
            address,
            holds: self.renewed.is_some(),
            yields: peers.yields,
            cut_off: peers.cut_off,
            conflict,
            hears,
        })
    }

    async fn perform(
        &mut self,
        context: &Context,
        step: Step,
        subnets: &[Subnet],
    ) -> io::Result<()> {
        if step == Step::Release {
            self.release(context).await;
            return Ok(());
        }
        let is_free = self.probe(subnets).await?;
        match step {
            Step::Hold { contested } => self.hold(context, contested).await,
            _ if is_free => self.hold(context, true).await,
            _ => Ok(()),
        }
    }

    /// Starts and collects probes. Returns whether one has just ended without an answer.
    async fn probe(&mut self, subnets: &[Subnet]) -> io::Result<bool> {
        let (subnet, address, now) = (self.subnet, self.address, Instant::now());
        if self.probe.is_none() && self.probe_at <= now {
            self.probe = Some(spawn_blocking(move || {
                neighbours::probe(&subnet, address, QUICK)
            }));
        }
        let Some(probe) = self.probe.take_if(|probe| probe.is_finished()) else {
            return Ok(false);
        };
        // A second interface of this host on the same LAN answers too.
        let device = probe
            .await??
            .filter(|device| subnets.iter().all(|own| own.hardware != *device));
        let since = self.rival.take().map(|(_, since)| since);
        if device.is_none() {
            // This repairs the caches of clients, whatever has misled them.
            self.announce_until = self.announce_until.max(now + RENEW + TICK);
        }
        self.rival = device.map(|device| (device, since.unwrap_or(now)));
        self.probe_at = now
            + match self.rival {
                Some((_, since)) if since.elapsed() < CONFLICT => TICK,
                Some(_) => RENEW,
                None => RECHECK,
            };
        Ok(device.is_none())
    }

    async fn hold(&mut self, context: &Context, contested: bool) -> io::Result<()> {
        let (subnet, address, now) = (self.subnet, self.address, Instant::now());
        if contested {
            self.announce_until = now + ANNOUNCE;
        }
        if !contested && self.renewed.is_some_and(|at| at.elapsed() < RENEW) {
            return Ok(());
        }
        lease::renew(&subnet, address).await?;
        if self.renewed.replace(now).is_none() {
            context.record(
                false,
                format!("{} holds the address {address}", context.name),
            );
        }
        if now < self.announce_until {
            // Closing a packet socket takes tens of milliseconds, which the other addresses must not wait for.
            spawn_blocking(move || {
                neighbours::announce(&subnet, address).inspect_err(
                    |error| tracing::warn!(%error, %address, "cannot announce the address"),
                )
            });
        }
        Ok(())
    }

    async fn release(&mut self, context: &Context) {
        (self.probe, self.probe_at, self.rival) = (None, Instant::now(), None);
        if self.renewed.take().is_some() {
            lease::end(&self.subnet, self.address).await;
            context.record(
                false,
                format!("{} has released the address {}", context.name, self.address),
            );
        }
    }
}
