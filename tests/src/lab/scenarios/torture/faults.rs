//! Injects faults into hosts and repairs them.

use std::process::Command;

use rand::RngExt as _;

use super::{Lab, Torture};
use crate::lab::net::LabError;

/// Prefix of every fault's line in the history.
const FAULT: &str = "fault: ";

/// Maximum clock error in seconds. Certificates tolerate a skew of minutes.
const WRONG_BY_S: i32 = 240;

/// Which faults this machine supports.
#[derive(Debug, Clone, Copy)]
pub(super) struct Can {
    filter: bool,
    set_clocks: bool,
}

impl Can {
    /// Detects the supported faults. The hosts must already have their own hardware. Fails if a fault is unsupported
    /// and `DUNLIN_REQUIRE_FAULTS` is set to any non-empty value.
    pub(super) fn find_out(lab: &Lab) -> Result<Self, LabError> {
        let can = Self {
            filter: can_filter(&lab.network.namespace(0)),
            set_clocks: lab.hosts.iter().all(|host| host.has_clock()),
        };
        let engines = lab.hosts.iter().any(|host| host.has_engine());
        let all = std::env::var_os("DUNLIN_REQUIRE_FAULTS").is_some_and(|value| !value.is_empty());
        let description = describe(
            &[
                (can.filter, "lost packets and one-way cuts", "nftables"),
                (can.set_clocks, "wrong clocks", "libfaketime"),
                (engines, "lost container engines", ENGINE_NEEDS),
            ],
            all,
        )?;
        println!("lab: {description}");
        Ok(can)
    }
}

/// The programs that a host needs for an engine of its own.
const ENGINE_NEEDS: &str = "dockerd, docker and a static busybox";

/// Describes the faults that will be used. `some` lists the optional faults, each with whether this machine supports
/// it, its name, and its requirement.
fn describe(some: &[(bool, &str, &str)], all: bool) -> Result<String, LabError> {
    let mut text =
        "faults: killed and frozen daemons, power cuts, cut links, full disks".to_owned();
    let mut missing = Vec::new();
    for (possible, what, needs) in some {
        match possible {
            true => text.push_str(&format!(", {what}")),
            false => missing.push(format!("{what} (they need {needs})")),
        }
    }
    let missing = missing.join(", ");
    match (missing.is_empty(), all) {
        (true, _) => Ok(text),
        (false, false) => Ok(format!("{text}; left out: {missing}")),
        (false, true) => Err(LabError::broken(format!(
            "not all faults can be made here: {missing}. `scripts/install labs` installs that on Debian; \
             with an empty DUNLIN_REQUIRE_FAULTS they are left out"
        ))),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    /// The daemon was killed; its replicas keep running.
    DaemonKilled,
    /// All processes on the host were killed.
    PowerCut,
    /// Its daemon is suspended with SIGSTOP.
    Frozen,
    Unplugged,
    /// The host is on the other side of a partition, together with all other hosts that have this fault.
    Apart,
    /// It receives no packets.
    Deaf,
    /// Its packets reach no other host.
    Mute,
    /// Percentage of packets to it that are lost.
    Lossy(u8),
    DiskFull,
    /// Seconds by which its wall clock is fast; negative is slow.
    WrongClock(i32),
    /// The container engine was killed; the containers keep running but are unreachable.
    EngineKilled,
    /// The container engine was stopped gracefully. It stops its containers first, unless it is configured to keep them
    /// running.
    EngineStopped,
}

impl Trouble {
    fn inflict(self, lab: &mut Lab, host: usize) -> Result<(), LabError> {
        match self {
            Self::DaemonKilled => lab.hosts[host].kill_daemon(),
            Self::PowerCut => lab.hosts[host].power_off(),
            Self::Frozen => lab.hosts[host].signal("STOP")?,
            Self::Unplugged => lab.network.cable(host, false)?,
            Self::Apart => lab.network.split(&[host])?,
            Self::Deaf => filter(lab, host, "input iifname eth0 drop")?,
            Self::Mute => filter(lab, host, "output oifname eth0 drop")?,
            Self::Lossy(percent) => {
                let rule = format!("input iifname eth0 numgen random mod 100 < {percent} drop");
                filter(lab, host, &rule)?;
            }
            Self::DiskFull => lab.hosts[host].fill_disk(true)?,
            Self::WrongClock(seconds) => lab.hosts[host].set_clock(seconds)?,
            Self::EngineKilled => lab.hosts[host].stop_engine("KILL")?,
            Self::EngineStopped => lab.hosts[host].stop_engine("TERM")?,
        }
        Ok(())
    }

    fn mend(self, lab: &mut Lab, host: usize) -> Result<(), LabError> {
        match self {
            Self::DaemonKilled | Self::PowerCut => lab.hosts[host].start(None),
            Self::Frozen => lab.hosts[host].signal("CONT"),
            Self::Unplugged => lab.network.cable(host, true),
            Self::Apart => lab.network.join(&[host]),
            Self::Deaf | Self::Mute | Self::Lossy(_) => {
                nft(&lab.network.namespace(host), "delete table inet torture")
            }
            Self::DiskFull => lab.hosts[host].fill_disk(false),
            Self::WrongClock(_) => lab.hosts[host].set_clock(0),
            Self::EngineKilled | Self::EngineStopped => lab.hosts[host].restart_engine(),
        }
    }
}

impl Torture {
    /// Injects a random fault, or ends an existing one.
    pub(super) fn fault(&mut self, lab: &mut Lab) -> Result<(), LabError> {
        let minority = (lab.hosts.len() - 1) / 2;
        let host = self.rng.random_range(0..lab.hosts.len());
        let trouble = self.draw(lab.hosts[host].has_engine());
        let full = self.troubles.len() >= minority;
        if let Some(old) = self.troubles.remove(&host) {
            self.story.note(&format!("mended: h{host} {old:?}"));
            return old.mend(lab, host);
        }
        if full {
            return Ok(());
        }
        self.story.note(&format!("{FAULT}h{host} {trouble:?}"));
        trouble.inflict(lab, host)?;
        self.troubles.insert(host, trouble);
        self.touched.insert(lab.hosts[host].name());
        Ok(())
    }

    /// Picks a fault that this machine supports. Each draw consumes the same amount of randomness, whichever faults are
    /// supported.
    fn draw(&mut self, engine: bool) -> Trouble {
        let percent = self.rng.random_range(5..50);
        let seconds = self.rng.random_range(-WRONG_BY_S..WRONG_BY_S);
        let mut all = vec![
            Trouble::DaemonKilled,
            Trouble::PowerCut,
            Trouble::Frozen,
            Trouble::Unplugged,
            Trouble::Apart,
            Trouble::DiskFull,
        ];
        if self.can.filter {
            all.extend([Trouble::Deaf, Trouble::Mute, Trouble::Lossy(percent)]);
        }
        if self.can.set_clocks {
            all.push(Trouble::WrongClock(seconds));
        }
        if engine {
            all.extend([Trouble::EngineKilled, Trouble::EngineStopped]);
        }
        all[self.rng.random_range(0..all.len())]
    }

    pub(super) fn mend_all(&mut self, lab: &mut Lab) -> Result<(), LabError> {
        while let Some((host, trouble)) = self.troubles.pop_first() {
            self.story.note(&format!("mended: h{host} {trouble:?}"));
            trouble.mend(lab, host)?;
        }
        Ok(())
    }
}

pub(super) fn count(lines: &[String]) -> usize {
    lines.iter().filter(|l| l.contains(FAULT)).count()
}

fn can_filter(namespace: &str) -> bool {
    let rules = "add table inet torture; delete table inet torture";
    nft(namespace, rules).is_ok()
}

/// Adds one rule, named by its hook, to a host that has none.
fn filter(lab: &Lab, host: usize, rule: &str) -> Result<(), LabError> {
    let (hook, rule) = rule.split_once(' ').unwrap_or((rule, ""));
    let rules = format!(
        "add table inet torture; \
         add chain inet torture drops {{ type filter hook {hook} priority 0; }}; \
         add rule inet torture drops {rule}"
    );
    nft(&lab.network.namespace(host), &rules)
}

fn nft(namespace: &str, rules: &str) -> Result<(), LabError> {
    let space = format!("--net=/run/netns/{namespace}");
    // Debian installs `nft` in a folder that is only on root's `PATH`.
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    let output = Command::new("nsenter")
        .env("PATH", path)
        .args([&space, "nft", rules])
        .output()
        .map_err(|e| LabError::new("run nft", e))?;
    if output.status.success() {
        return Ok(());
    }
    let complaint = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(LabError::new(&format!("nft {rules}"), complaint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_that_cannot_be_made_is_named() {
        let some = [(true, "cuts", "nftables"), (false, "clocks", "libfaketime")];
        let description = describe(&some, false).map_err(|e| e.to_string());
        let description = description.unwrap_or_else(|e| panic!("{e}"));
        assert!(
            description.contains(", cuts; left out: clocks"),
            "{description}"
        );
    }

    #[test]
    fn where_all_are_asked_for_none_is_left_out() {
        assert!(describe(&[(true, "clocks", "libfaketime")], true).is_ok());
        assert!(describe(&[(false, "clocks", "libfaketime")], true).is_err());
    }
}
