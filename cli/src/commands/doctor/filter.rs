//! Predicts the verdict for an incoming packet from the output of `iptables -S`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_state::model::Cidr;

/// The deepest nesting of chains; anything deeper is taken as a loop.
pub(super) const MAX_DEPTH: usize = 16;

/// The first packet of a connection to this host.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) device: &'a str,
    pub(super) from: Ipv4Addr,
    pub(super) to: Ipv4Addr,
    /// `tcp` or `udp`.
    pub(super) protocol: &'a str,
    pub(super) port: u16,
}

#[derive(Debug, Default)]
pub(super) struct Filter {
    refusing: Vec<String>,
    chains: BTreeMap<String, Vec<Vec<String>>>,
}

pub(super) enum Fate {
    Accepted,
    Dropped,
    /// Evaluation continues in the calling chain.
    Returned,
}

impl Filter {
    /// Reads the output of `iptables -S`.
    pub(super) fn read(text: &str) -> Self {
        let mut filter = Self::default();
        for line in text.lines() {
            let mut words = words(line);
            match words.first().map(String::as_str) {
                Some("-P") if words.get(2).is_some_and(|policy| policy != "ACCEPT") => {
                    filter.refusing.push(words.swap_remove(1));
                }
                Some("-A") if words.len() > 2 => {
                    let rule = words.split_off(2);
                    let chain = words.swap_remove(1);
                    filter.chains.entry(chain).or_default().push(rule);
                }
                _ => {}
            }
        }
        filter
    }

    pub(super) fn lets_in(&self, packet: Packet<'_>) -> bool {
        match self.pass("INPUT", packet, 0) {
            Fate::Accepted => true,
            Fate::Dropped => false,
            Fate::Returned => !self.refusing.iter().any(|chain| chain == "INPUT"),
        }
    }

    fn pass(&self, chain: &str, packet: Packet<'_>, depth: usize) -> Fate {
        if depth > MAX_DEPTH {
            return Fate::Returned;
        }
        for rule in self.chains.get(chain).into_iter().flatten() {
            let Some((target, goes)) = target(rule, packet) else {
                continue;
            };
            let fate = match target {
                "ACCEPT" => Fate::Accepted,
                "DROP" | "REJECT" => Fate::Dropped,
                "RETURN" => return Fate::Returned,
                other if self.chains.contains_key(other) => self.pass(other, packet, depth + 1),
                // The target only counts, marks or logs.
                _ => continue,
            };
            match fate {
                Fate::Returned if !goes => {}
                fate => return fate,
            }
        }
        Fate::Returned
    }
}

/// The rule's target, and whether it is a goto, which does not return. `None` if the rule does not match the packet or
/// depends on something unpredictable.
fn target<'a>(rule: &'a [String], packet: Packet<'_>) -> Option<(&'a str, bool)> {
    let mut words = rule.iter().map(String::as_str);
    let mut wanted = true;
    let mut found = None;
    while let Some(word) = words.next() {
        let matches = match word {
            "!" => {
                wanted = false;
                continue;
            }
            "-j" | "--jump" => {
                found = Some((words.next()?, false));
                break;
            }
            "-g" | "--goto" => {
                found = Some((words.next()?, true));
                break;
            }
            "-m" => {
                words.next()?;
                continue;
            }
            "--comment" | "--limit" | "--limit-burst" => {
                words.next()?;
                continue;
            }
            "-i" => is_device(words.next()?, packet.device),
            "-s" => is_within(words.next()?, packet.from),
            "-d" => is_within(words.next()?, packet.to),
            "-p" => matches!(words.next()?, name if name == packet.protocol || name == "all"),
            "--dport" | "--dports" => words
                .next()?
                .split(',')
                .any(|ports| has(ports, packet.port)),
            "--ctstate" | "--state" => words.next()?.split(',').any(|state| state == "NEW"),
            "--dst-type" => words.next()? == "LOCAL",
            "--src-type" => words.next()? == "UNICAST",
            _ => return None,
        };
        if matches != wanted {
            return None;
        }
        wanted = true;
    }
    found
}

fn is_device(pattern: &str, device: &str) -> bool {
    match pattern.strip_suffix('+') {
        Some(start) => device.starts_with(start),
        None => pattern == device,
    }
}

fn is_within(network: &str, ip: Ipv4Addr) -> bool {
    network
        .parse::<Cidr>()
        .is_ok_and(|network| network.contains(ip.into()))
}

fn has(ports: &str, port: u16) -> bool {
    let (first, last) = ports.split_once(':').unwrap_or((ports, ports));
    let number = |text: &str| text.parse::<u16>().ok();
    number(first).is_some_and(|first| first <= port) && number(last).is_some_and(|l| port <= l)
}

/// Splits a line into words, respecting double quotes.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quoted) = (Vec::new(), String::new(), false);
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '"' => quoted = !quoted,
            '\\' if quoted => word.extend(letters.next()),
            ' ' if !quoted => words.push(std::mem::take(&mut word)),
            other => word.push(other),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUESTION: Packet<'static> = Packet {
        device: "docker0",
        from: Ipv4Addr::new(172, 17, 0, 2),
        to: Ipv4Addr::new(10, 93, 0, 1),
        protocol: "udp",
        port: 53,
    };

    #[test]
    fn a_host_without_rules_lets_everything_in_and_a_policy_keeps_it_out() {
        assert!(Filter::read("").lets_in(QUESTION));
        assert!(Filter::read("-P INPUT ACCEPT\n-P FORWARD DROP\n").lets_in(QUESTION));
        assert!(!Filter::read("-P INPUT DROP\n").lets_in(QUESTION));
    }

    #[test]
    fn the_first_rule_that_concerns_the_packet_decides() {
        let rules = "-P INPUT DROP\n-N allowed\n\
            -A INPUT -i lo -j ACCEPT\n\
            -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
            -A INPUT -m comment --comment \"a word -j DROP\" -j allowed\n\
            -A allowed -s 192.168.0.0/16 -j ACCEPT\n\
            -A allowed ! -i eth0 -p udp -m multiport --dports 52:53,99 -j ACCEPT\n";
        let filter = Filter::read(rules);
        assert!(filter.lets_in(QUESTION));
        let others = [
            Packet {
                device: "eth0",
                ..QUESTION
            },
            Packet {
                protocol: "tcp",
                ..QUESTION
            },
            Packet {
                port: 54,
                ..QUESTION
            },
        ];
        assert!(others.iter().all(|packet| !filter.lets_in(*packet)));
        let near = Packet {
            from: Ipv4Addr::new(192, 168, 1, 1),
            ..others[0]
        };
        assert!(filter.lets_in(near));
    }

    #[test]
    fn ufw_keeps_containers_out_until_a_rule_allows_them() {
        let rules = "-P INPUT DROP\n\
            -A INPUT -j ufw-before-logging-input\n-A INPUT -j ufw-before-input\n\
            -A INPUT -j ufw-after-input\n-A INPUT -j ufw-reject-input\n\
            -A ufw-before-input -i lo -j ACCEPT\n\
            -A ufw-before-input -m conntrack --ctstate INVALID -j DROP\n\
            -A ufw-before-input -j ufw-not-local\n\
            -A ufw-before-input -j ufw-user-input\n\
            -A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN\n\
            -A ufw-not-local -j DROP\n";
        assert!(!Filter::read(rules).lets_in(QUESTION));
        let allowing = format!("{rules}-A ufw-user-input -d 10.93.0.0/16 -i docker0 -j ACCEPT\n");
        assert!(Filter::read(&allowing).lets_in(QUESTION));
    }

    #[test]
    fn chains_in_a_circle_come_to_an_end() {
        let rules = "-P INPUT DROP\n-A INPUT -j a\n-A a -j b\n-A b -j a\n";
        assert!(!Filter::read(rules).lets_in(QUESTION));
    }
}
