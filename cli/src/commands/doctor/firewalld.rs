//! Chooses the zones of firewalld that get a rule.

mod migration;

use std::net::Ipv4Addr;

use dunlin_state::model::DIRECT_PORT;

use super::bridges::kind_of;
use super::firewall::{Need, range};
use super::managers::Step;

/// Docker and Podman themselves put their networks into a zone that accepts everything, as this one does.
const OF_ENGINES: &str = "trusted";

#[derive(Debug, Default)]
struct Zone {
    name: String,
    is_default: bool,
    devices: Vec<String>,
    has_sources: bool,
    rich_rules: Vec<String>,
}

impl Zone {
    /// A rule for containers in any other zone would also let the host's neighbours in.
    fn has_only_bridges(&self) -> bool {
        !self.is_default
            && !self.has_sources
            && self.devices.iter().all(|device| kind_of(device).is_some())
    }
}

#[derive(Debug, Default)]
pub(super) struct Zones(Vec<Zone>);

impl Zones {
    /// Reads the output of `firewall-cmd` for `--list-all-zones` and `--get-default-zone`.
    pub(super) fn read(text: &str, default: &str) -> Self {
        let mut zones: Vec<Zone> = Vec::new();
        for line in text.lines() {
            let mut words = line.split_whitespace().map(str::to_owned);
            let Some(first) = words.next() else { continue };
            match (first.as_str(), zones.last_mut()) {
                _ if !line.starts_with(char::is_whitespace) => zones.push(Zone {
                    is_default: first == default.trim(),
                    name: first,
                    ..Zone::default()
                }),
                ("interfaces:", Some(zone)) => zone.devices = words.collect(),
                ("sources:", Some(zone)) => zone.has_sources = words.next().is_some(),
                ("rule", Some(zone)) => zone.rich_rules.push(line.trim().replace('"', "")),
                _ => {}
            }
        }
        Self(zones)
    }

    fn of(&self, device: &str) -> Option<&Zone> {
        self.0
            .iter()
            .find(|zone| zone.devices.iter().any(|own| own == device))
    }

    /// `outside` is the device that leads to other hosts.
    pub(super) fn open(&self, need: &Need, outside: &str) -> Vec<Step> {
        let name = |device| self.of(device).map(|zone| zone.name.as_str());
        match need {
            Need::Services(first, bridge) => {
                match self.of(&bridge.name).filter(|zone| zone.has_only_bridges()) {
                    Some(zone) => change(
                        Some(&zone.name),
                        &format!("--add-rich-rule={}", to_services(*first)),
                    ),
                    None => change(
                        Some(OF_ENGINES),
                        &format!("--change-interface={}", bridge.name),
                    ),
                }
            }
            Need::Direct(subnet, _, device) => {
                let rule = format!(
                    "rule family=ipv4 source address={subnet} port port={DIRECT_PORT} protocol=udp accept"
                );
                change(name(device), &format!("--add-rich-rule={rule}"))
            }
            Need::Port { protocol, port, .. } => {
                change(name(outside), &format!("--add-port={port}/{protocol}"))
            }
            Need::Forward(_) => Vec::new(),
        }
    }
}

fn to_services(first: Ipv4Addr) -> String {
    format!(
        "rule family=ipv4 destination address={} accept",
        range(first)
    )
}

/// firewalld keeps its runtime and permanent rules apart, so both are changed. Without a zone, it takes the default one.
fn change(zone: Option<&str>, option: &str) -> Vec<Step> {
    let zone = zone.map(|zone| format!("--zone={zone}"));
    let step = |permanent: Option<&str>| {
        let words = ["firewall-cmd"].into_iter().chain(permanent);
        let words = words.chain(zone.as_deref()).chain([option]);
        Step::Run {
            words: words.map(str::to_owned).collect(),
            is_kept: permanent.is_some(),
        }
    };
    // Only the runtime rules are checked. So they come last, and a run that was interrupted is repeated whole.
    vec![step(Some("--permanent")), step(None)]
}

#[cfg(test)]
mod tests {
    use super::super::firewall::tests::{FIRST, port, services};
    use super::*;

    const RULE: &str = "\trule family=\"ipv4\" destination address=\"10.93.0.0/16\" accept\n";

    fn zones() -> Zones {
        let text = format!(
            "home (active)\n  interfaces: eth0 br-2\n  sources: \n  rich rules: \n{RULE}\n\
            own (active)\n  interfaces: br-1\n  sources: \n  rich rules: \n{RULE}\npublic (default)\n  interfaces: br-3\n"
        );
        Zones::read(&text, "public\n")
    }

    #[test]
    fn a_rule_for_containers_goes_only_to_a_zone_without_neighbours() {
        let first = |bridge| zones().open(&services(bridge), "eth0")[1].to_string();
        assert!(first("br-1").starts_with("firewall-cmd --zone=own '--add-rich-rule="));
        for bridge in ["br-2", "br-3", "br-4"] {
            assert_eq!(
                first(bridge),
                format!("firewall-cmd --zone=trusted --change-interface={bridge}")
            );
        }
        let closing = zones().close(FIRST);
        assert!(
            closing.len() == 2
                && closing[0]
                    .to_string()
                    .contains("--permanent --zone=home '--remove")
        );
    }

    #[test]
    fn only_options_of_one_kind_share_a_call() {
        let [for_good, mut now] = zones().open(&port("udp", 53), "eth0").try_into().unwrap();
        assert!(!now.absorb(&for_good));
        assert!(!now.absorb(&change(Some("home"), "--add-rich-rule=rule")[1]));
        assert!(now.absorb(&zones().open(&port("tcp", 80), "eth0")[1]));
        assert_eq!(
            now.to_string(),
            "firewall-cmd --zone=home --add-port=53/udp --add-port=80/tcp"
        );
    }
}
