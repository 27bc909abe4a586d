//! The commands that open a port permanently, for each tool that manages this host's packet filter.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};

use dunlin_state::model::DIRECT_PORT;

use super::bridges::INTERNAL;
use super::firewall::{Need, output, range};
use super::firewalld::Zones;

/// The comment on each added rule, so that users recognise it.
const MARK: &str = "dunlin-doctor";

/// The file that Debian's `nftables.service` loads.
const NFT_FILE: &str = "/etc/nftables.conf";

/// One action that opens the firewall.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Run {
        words: Vec<String>,
        /// Whether the rule is still there after a reboot.
        is_kept: bool,
    },
    /// Adds a line to [`NFT_FILE`].
    Append(String),
}

impl Step {
    fn new(text: &str, is_kept: bool) -> Self {
        Self::Run {
            words: text.split(' ').map(str::to_owned).collect(),
            is_kept,
        }
    }

    /// Merges another step into this one if a single call can do both: each `firewall-cmd` call takes a second or more.
    pub(super) fn absorb(&mut self, other: &Self) -> bool {
        if self == other {
            return true;
        }
        let (Self::Run { words, .. }, Self::Run { words: more, .. }) = (self, other) else {
            return false;
        };
        // A call takes options of only one kind.
        let first_port = |words: &[String]| {
            words
                .iter()
                .position(|word| word.starts_with("--add-port="))
        };
        match (first_port(words), first_port(more)) {
            (Some(ours), Some(theirs)) if words[..ours] == more[..theirs] => {
                words.extend_from_slice(&more[theirs..]);
                true
            }
            _ => false,
        }
    }

    pub(super) fn is_kept(&self) -> bool {
        match self {
            Self::Run { is_kept, .. } => *is_kept,
            Self::Append(_) => true,
        }
    }

    pub(super) fn take(&self) -> io::Result<()> {
        match self {
            Self::Run { words, .. } => {
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                output(&words).map(drop)
            }
            Self::Append(line)
                if fs::read_to_string(NFT_FILE)?
                    .lines()
                    .any(|known| known == line) =>
            {
                Ok(())
            }
            Self::Append(line) => {
                let mut file = OpenOptions::new().append(true).open(NFT_FILE)?;
                writeln!(file, "{line}")
            }
        }
    }
}

impl fmt::Display for Step {
    /// The command line, ready for a shell.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run { words, .. } => {
                for (index, word) in words.iter().enumerate() {
                    let space = if index == 0 { "" } else { " " };
                    match word.contains([' ', '*', '"']) {
                        true => write!(f, "{space}'{word}'")?,
                        false => write!(f, "{space}{word}")?,
                    }
                }
                Ok(())
            }
            Self::Append(line) => write!(f, "echo '{line}' >> {NFT_FILE}"),
        }
    }
}

/// The firewall managers that are active on this host.
#[derive(Debug, Default)]
pub(super) struct Tools {
    pub(super) has_ufw: bool,
    pub(super) zones: Zones,
    /// The content of [`NFT_FILE`], if it exists.
    pub(super) nft_file: String,
    /// The device that leads to other hosts.
    pub(super) device: Option<String>,
}

impl Tools {
    pub(super) fn find() -> Self {
        let device = way_out(&fs::read_to_string("/proc/net/route").unwrap_or_default());
        let zones = output(&["firewall-cmd", "--list-all-zones"]).and_then(|all| {
            Ok(Zones::read(
                &all,
                &output(&["firewall-cmd", "--get-default-zone"])?,
            ))
        });
        Self {
            has_ufw: output(&["ufw", "status"])
                .is_ok_and(|status| status.contains("Status: active")),
            zones: zones.unwrap_or_default(),
            nft_file: fs::read_to_string(NFT_FILE).unwrap_or_default(),
            device,
        }
    }

    pub(super) fn device(&self) -> &str {
        self.device.as_deref().unwrap_or("eth0")
    }

    /// The steps that allow the traffic in `iptables`.
    pub(super) fn open_iptables(&self, need: &Need) -> Vec<Step> {
        let step = match (need, self.has_ufw) {
            // The engine keeps these rules itself.
            (Need::Forward(_), _) => return Vec::new(),
            (Need::Services(first, bridge), true) => {
                let (device, to) = (bridge.kind, range(*first));
                let text = format!("ufw allow in on {device} to {to} comment {MARK}");
                Step::new(&text, true)
            }
            (Need::Port { protocol, port, .. }, true) => {
                let text = format!("ufw allow {port}/{protocol} comment {MARK}");
                Step::new(&text, true)
            }
            (Need::Direct(subnet, ..), true) => {
                let what = format!("from {subnet} to any port {DIRECT_PORT} proto udp");
                Step::new(&format!("ufw allow {what} comment {MARK}"), true)
            }
            (Need::Direct(subnet, ..), false) => {
                let what = format!("-s {subnet} -p udp --dport {DIRECT_PORT}");
                let text =
                    format!("iptables -w -I INPUT {what} -m comment --comment {MARK} -j ACCEPT");
                Step::new(&text, false)
            }
            (Need::Services(first, bridge), false) => {
                let what = format!("-i {} -d {}", bridge.kind, range(*first));
                let text =
                    format!("iptables -w -I INPUT {what} -m comment --comment {MARK} -j ACCEPT");
                Step::new(&text, false)
            }
            (Need::Port { protocol, port, .. }, false) => {
                let what = format!("-p {protocol} --dport {port}");
                let text =
                    format!("iptables -w -I INPUT {what} -m comment --comment {MARK} -j ACCEPT");
                Step::new(&text, false)
            }
        };
        vec![step]
    }

    /// The steps that allow the traffic in an nftables chain, such as `inet filter input`.
    pub(super) fn open_chain(&self, chain: &str, need: &Need) -> Vec<Step> {
        if chain.split(' ').nth(1) == Some("firewalld") {
            return self.zones.open(need, self.device());
        }
        let what = match need {
            Need::Services(first, bridge) => {
                let device = bridge.kind.replace('+', "*");
                let to = range(*first);
                format!("iifname \"{device}\" ip daddr {to}")
            }
            Need::Port { protocol, port, .. } => format!("{protocol} dport {port}"),
            Need::Direct(subnet, ..) => format!("ip saddr {subnet} udp dport {DIRECT_PORT}"),
            // No test packet can leave an internal network, so those get their rules along with the others.
            Need::Forward(bridges) => {
                let ways = [bridges[0].kind, INTERNAL].into_iter().flat_map(|kind| {
                    let device = kind.replace('+', "*");
                    [
                        format!("iifname \"{device}\""),
                        format!("oifname \"{device}\" ct state established,related"),
                    ]
                });
                return ways.flat_map(|what| self.accept(chain, &what)).collect();
            }
        };
        self.accept(chain, &what)
    }

    fn accept(&self, chain: &str, what: &str) -> Vec<Step> {
        let line = format!("insert rule {chain} {what} accept comment \"{MARK}\"");
        let table = chain.rsplit_once(' ').map_or("", |(table, _)| table);
        let is_from_file = self.nft_file.contains(&format!("table {table}"));
        // The file comes first: only the kernel's rules are checked, so an interrupted run is repeated.
        let now = Step::new(&format!("nft {line}"), false);
        is_from_file
            .then_some(Step::Append(line))
            .into_iter()
            .chain([now])
            .collect()
    }
}

/// The device of the first default route in `/proc/net/route`.
fn way_out(routes: &str) -> Option<String> {
    let mut lines = routes.lines().skip(1);
    lines.find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        (fields.get(1) == Some(&"00000000")).then(|| fields[0].to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    use super::super::firewall::tests::{port, services};

    fn shown(steps: &[Step]) -> Vec<String> {
        steps.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_fix_for_ufw_is_a_command_of_ufw() {
        let tools = Tools {
            has_ufw: true,
            ..Tools::default()
        };
        assert_eq!(
            shown(&tools.open_iptables(&services("br-1"))),
            ["ufw allow in on br-+ to 10.93.0.0/16 comment dunlin-doctor"]
        );
        assert_eq!(
            shown(&tools.open_iptables(&port("udp", 53))),
            ["ufw allow 53/udp comment dunlin-doctor"]
        );
    }

    #[test]
    fn a_rule_of_nftables_goes_into_the_file_that_has_its_table() {
        let line = "insert rule inet filter input iifname \"br-*\" ip daddr 10.93.0.0/16 accept comment \"dunlin-doctor\"";
        let mut tools = Tools::default();
        let steps = tools.open_chain("inet filter input", &services("br-1"));
        assert!(steps.len() == 1 && !steps[0].is_kept());
        tools.nft_file = "flush ruleset\ntable inet filter {\n}\n".to_owned();
        let steps = tools.open_chain("inet filter input", &services("br-1"));
        assert_eq!(steps[0], Step::Append(line.to_owned()));
    }

    #[test]
    fn the_way_out_is_the_device_of_the_default_route() {
        let routes = "Iface\tDestination\nbr0\t0000580A\nens3\t00000000\t0100000A\n";
        assert_eq!(way_out(routes).as_deref(), Some("ens3"));
        assert_eq!(way_out("Iface\n"), None);
    }
}
