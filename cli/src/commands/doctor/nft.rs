//! Predicts the verdict for an incoming packet from the output of `nft -j list ruleset`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_state::model::Cidr;
use serde_json::Value;

use super::filter::{Fate, MAX_DEPTH, Packet};

/// All chains by family, table and name: `inet filter input`.
#[derive(Debug, Default)]
pub(super) struct Ruleset {
    /// Chains that every packet to this host passes, and whether their policy is to drop it.
    inputs: Vec<(String, bool)>,
    /// Likewise for packets through this host.
    forwards: Vec<(String, bool)>,
    /// The device by which those leave.
    pub(super) way_out: String,
    chains: BTreeMap<String, Vec<Vec<Value>>>,
    /// Named sets and maps.
    sets: BTreeMap<String, Value>,
}

/// A packet field that a rule compares.
#[derive(Debug, Clone, Copy)]
enum Part<'a> {
    Word(&'a str),
    Port(u16),
    Ip(Ipv4Addr),
}

impl Ruleset {
    /// Parses the output of `nft -j list ruleset`. Skips the tables of `iptables`, which are read through `iptables`
    /// itself.
    pub(super) fn read(text: &str, is_of_iptables: impl Fn(&str) -> bool) -> Option<Self> {
        let all: Value = serde_json::from_str(text).ok()?;
        let mut ruleset = Self::default();
        for item in all.get("nftables")?.as_array()? {
            let Some((kind, object)) = only(item) else {
                continue;
            };
            let field = |name: &str| object.get(name).and_then(Value::as_str).unwrap_or_default();
            let table = format!("{} {}", field("family"), field("table"));
            if is_of_iptables(&table) {
                continue;
            }
            match kind {
                "chain"
                    if matches!(field("hook"), "input" | "forward")
                        && is_of_ipv4(field("family")) =>
                {
                    let name = format!("{table} {}", field("name"));
                    let hooked = if field("hook") == "input" {
                        &mut ruleset.inputs
                    } else {
                        &mut ruleset.forwards
                    };
                    hooked.push((name, field("policy") == "drop"));
                }
                "rule" => {
                    let chain = format!("{table} {}", field("chain"));
                    let rule = object.get("expr").and_then(Value::as_array);
                    let rules = ruleset.chains.entry(chain).or_default();
                    rules.extend(rule.cloned());
                }
                "set" | "map" => {
                    let elements = object.get("elem").cloned().unwrap_or_default();
                    let name = format!("{table} @{}", field("name"));
                    ruleset.sets.insert(name, elements);
                }
                _ => {}
            }
        }
        Some(ruleset)
    }

    /// The input chains that drop the packet; it must pass all of them.
    pub(super) fn refusing(&self, packet: Packet<'_>) -> Vec<&str> {
        self.refusing_of(&self.inputs, packet)
    }

    /// Docker opens firewalld for its bridges itself.
    pub(super) fn refusing_to_forward(&self, packet: Packet<'_>) -> Vec<&str> {
        let mut chains = self.refusing_of(&self.forwards, packet);
        chains.retain(|chain| !chain.contains(" firewalld "));
        chains
    }

    fn refusing_of<'a>(&self, hooked: &'a [(String, bool)], packet: Packet<'_>) -> Vec<&'a str> {
        let refuses = |(chain, drops): &&(String, bool)| match self.pass(chain, packet, 0) {
            Fate::Accepted => false,
            Fate::Dropped => true,
            Fate::Returned => *drops,
        };
        let refusing = hooked.iter().filter(refuses);
        refusing.map(|(chain, _)| chain.as_str()).collect()
    }

    fn pass(&self, chain: &str, packet: Packet<'_>, depth: usize) -> Fate {
        let rules = self.chains.get(chain).into_iter().flatten();
        let table = chain.rsplit_once(' ').map_or("", |(table, _)| table);
        for rule in rules {
            if depth > MAX_DEPTH {
                break;
            }
            if let Some(fate) = self.follow(rule, table, packet, depth) {
                return fate;
            }
        }
        Fate::Returned
    }

    /// The rule's verdict; `None` if evaluation continues with the next rule.
    fn follow(
        &self,
        rule: &[Value],
        table: &str,
        packet: Packet<'_>,
        depth: usize,
    ) -> Option<Fate> {
        for step in rule {
            let (kind, object) = only(step)?;
            let target = || {
                let name = object.get("target").and_then(Value::as_str);
                format!("{table} {}", name.unwrap_or_default())
            };
            match kind {
                "match" if self.matches(object, table, packet)? => {}
                "accept" => return Some(Fate::Accepted),
                "drop" | "reject" => return Some(Fate::Dropped),
                "return" => return Some(Fate::Returned),
                "goto" => return Some(self.pass(&target(), packet, depth + 1)),
                "jump" => match self.pass(&target(), packet, depth + 1) {
                    Fate::Returned => return None,
                    fate => return Some(fate),
                },
                "vmap" => {
                    let part = part(object.get("key")?, packet)?;
                    let verdicts = self.elements(object.get("data")?, table)?;
                    let found = verdicts.iter().find_map(|pair| {
                        let [key, verdict] = pair.as_array()?.as_slice() else {
                            return None;
                        };
                        self.has(key, part, table).then_some(verdict)
                    });
                    let verdict = std::slice::from_ref(found?);
                    return self.follow(verdict, table, packet, depth);
                }
                // These statements give no verdict.
                "counter" | "log" | "limit" | "mangle" => {}
                // The result depends on more than the packet, so the verdict is unknown.
                _ => return None,
            }
        }
        None
    }

    fn matches(&self, test: &Value, table: &str, packet: Packet<'_>) -> Option<bool> {
        let part = match test["left"]["meta"]["key"].as_str() {
            Some("oif" | "oifname") => Part::Word(&self.way_out),
            _ => part(test.get("left")?, packet)?,
        };
        let right = test.get("right")?;
        match test.get("op")?.as_str()? {
            "==" | "in" => Some(self.has(right, part, table)),
            "!=" => Some(!self.has(right, part, table)),
            _ => None,
        }
    }

    fn elements<'a>(&'a self, set: &'a Value, table: &str) -> Option<&'a Vec<Value>> {
        let named = set.as_str().map(|name| format!("{table} {name}"));
        let all = match named {
            Some(name) => self.sets.get(&name)?,
            None => set.get("set").unwrap_or(set),
        };
        all.as_array()
    }

    /// Whether a rule's value equals or contains the packet's field.
    fn has(&self, value: &Value, part: Part<'_>, table: &str) -> bool {
        if let Some(all) = self.elements(value, table) {
            return all.iter().any(|one| self.has(one, part, table));
        }
        let inner = |name: &str| value.get(name);
        if let Some(element) = inner("elem").and_then(|element| element.get("val")) {
            return self.has(element, part, table);
        }
        if let Some([first, last]) = inner("range").and_then(Value::as_array).map(Vec::as_slice) {
            return is_between(first, last, part);
        }
        match part {
            Part::Port(port) => value.as_u64() == Some(u64::from(port)),
            Part::Ip(ip) => network(value).is_some_and(|network| network.contains(ip.into())),
            Part::Word(word) => value
                .as_str()
                .is_some_and(|text| match text.strip_suffix('*') {
                    Some(start) => word.starts_with(start),
                    None => word == text,
                }),
        }
    }
}

/// Whether IPv4 packets pass through the tables of this family.
fn is_of_ipv4(family: &str) -> bool {
    matches!(family, "ip" | "inet")
}

/// The field of the packet that a rule compares; `None` if the packet lacks it or its value is unknown.
fn part<'a>(left: &Value, packet: Packet<'a>) -> Option<Part<'a>> {
    let (kind, object) = only(left)?;
    let field = |name: &str| object.get(name).and_then(Value::as_str).unwrap_or_default();
    match (kind, field("key"), field("protocol"), field("field")) {
        ("meta", "iifname" | "iif", ..) => Some(Part::Word(packet.device)),
        ("meta", "l4proto", ..) | ("payload", _, "ip", "protocol") => {
            Some(Part::Word(packet.protocol))
        }
        ("meta", "nfproto", ..) => Some(Part::Word("ipv4")),
        ("meta", "protocol", ..) => Some(Part::Word("ip")),
        ("ct", "state", ..) => Some(Part::Word("new")),
        ("payload", _, "ip", "saddr") => Some(Part::Ip(packet.from)),
        ("payload", _, "ip", "daddr") => Some(Part::Ip(packet.to)),
        ("payload", _, protocol, "dport") if protocol == packet.protocol || protocol == "th" => {
            Some(Part::Port(packet.port))
        }
        ("fib", ..) if field("result") == "type" => {
            let flags = object.get("flags")?.as_array()?;
            let is_target = flags.iter().any(|flag| flag == "daddr");
            Some(Part::Word(if is_target { "local" } else { "unicast" }))
        }
        _ => None,
    }
}

fn network(value: &Value) -> Option<Cidr> {
    let text = match value.get("prefix") {
        Some(prefix) => {
            let address = prefix.get("addr")?.as_str()?;
            format!("{address}/{}", prefix.get("len")?)
        }
        None => format!("{}/32", value.as_str()?),
    };
    text.parse().ok()
}

fn is_between(first: &Value, last: &Value, part: Part<'_>) -> bool {
    let ip = |value: &Value| value.as_str()?.parse::<Ipv4Addr>().ok();
    match part {
        Part::Port(port) => {
            let port = u64::from(port);
            first.as_u64().is_some_and(|first| first <= port)
                && last.as_u64().is_some_and(|last| port <= last)
        }
        Part::Ip(own) => {
            ip(first).is_some_and(|first| first <= own) && ip(last).is_some_and(|last| own <= last)
        }
        Part::Word(_) => false,
    }
}

/// The name and the content of an object that has one field.
fn only(value: &Value) -> Option<(&str, &Value)> {
    let (name, content) = value.as_object()?.iter().next()?;
    Some((name, content))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const TO_WEB: Packet<'static> = Packet {
        device: "ens3",
        from: Ipv4Addr::new(192, 0, 2, 77),
        to: Ipv4Addr::new(10, 0, 0, 1),
        protocol: "tcp",
        port: 8_080,
    };

    fn rule(table: &str, chain: &str, expr: Value) -> Value {
        json!({"rule": {"family": "inet", "table": table, "chain": chain, "expr": expr}})
    }

    fn input(table: &str, chain: &str, policy: &str) -> Value {
        json!({"chain": {"family": "inet", "table": table, "name": chain, "type": "filter", "hook": "input", "prio": 0, "policy": policy}})
    }

    fn read(items: &[Value]) -> Ruleset {
        let text = json!({ "nftables": items }).to_string();
        Ruleset::read(&text, |table| table == "ip filter").unwrap()
    }

    /// A typical hand-written ruleset, as nftables 1.0.6 prints it.
    fn by_hand() -> Vec<Value> {
        let port = json!({"payload": {"protocol": "tcp", "field": "dport"}});
        let source = json!({"payload": {"protocol": "ip", "field": "saddr"}});
        let device = json!({"meta": {"key": "iifname"}});
        let state = json!({"ct": {"key": "state"}});
        let accept = json!({"accept": null});
        vec![
            input("filter", "input", "drop"),
            json!({"set": {"family": "inet", "name": "trusted", "table": "filter",
                "elem": [{"prefix": {"addr": "10.0.0.0", "len": 8}}, "192.168.1.1"]}}),
            rule(
                "filter",
                "input",
                json!([{"vmap": {"key": state, "data": {"set": [["invalid", {"drop": null}], ["established", accept]]}}}]),
            ),
            rule(
                "filter",
                "input",
                json!([{"match": {"op": "==", "left": source, "right": "@trusted"}},
                    {"match": {"op": "==", "left": port, "right": {"set": [22, {"range": [8000, 8100]}]}}}, accept]),
            ),
            rule(
                "filter",
                "input",
                json!([{"match": {"op": "==", "left": device, "right": {"set": ["br-*", "docker0"]}}}, accept]),
            ),
            rule(
                "filter",
                "input",
                json!([{"vmap": {"key": port, "data": {"set": [[25, {"drop": null}], [443, accept]]}}}]),
            ),
        ]
    }

    #[test]
    fn a_chain_of_ones_own_lets_in_what_its_rules_say() {
        let rules = read(&by_hand());
        assert_eq!(rules.refusing(TO_WEB), ["inet filter input"]);
        let let_in = [
            Packet {
                from: Ipv4Addr::new(10, 9, 9, 9),
                ..TO_WEB
            },
            Packet {
                port: 443,
                ..TO_WEB
            },
            Packet {
                device: "br-12ab",
                protocol: "udp",
                port: 53,
                ..TO_WEB
            },
        ];
        for packet in let_in {
            assert!(rules.refusing(packet).is_empty(), "{packet:?}");
        }
        let other = Packet {
            protocol: "udp",
            port: 443,
            ..TO_WEB
        };
        assert_eq!(rules.refusing(other).len(), 1);
    }

    #[test]
    fn every_table_has_to_let_it_in_and_those_of_iptables_are_not_read() {
        let mut all = by_hand();
        all.push(input("other", "in", "accept"));
        all.push(json!({"chain": {"family": "ip", "table": "filter", "name": "INPUT", "type": "filter", "hook": "input", "policy": "drop"}}));
        let https = Packet {
            port: 443,
            ..TO_WEB
        };
        assert!(read(&all).refusing(https).is_empty());
        all.push(rule("other", "in", json!([{"reject": null}])));
        assert_eq!(read(&all).refusing(https), ["inet other in"]);
    }

    /// The shape that firewalld 1.3 gives to a zone.
    #[test]
    fn a_zone_of_firewalld_is_followed_through_its_chains() {
        let go = |kind: &str, chain: &str| json!([{ kind: {"target": chain} }]);
        let mut all = vec![
            input("firewalld", "filter_INPUT", "accept"),
            rule(
                "firewalld",
                "filter_INPUT",
                json!([{"match": {"op": "in", "left": {"ct": {"key": "status"}}, "right": "dnat"}}, {"accept": null}]),
            ),
            rule("firewalld", "filter_INPUT", go("jump", "zones")),
            rule(
                "firewalld",
                "filter_INPUT",
                json!([{"reject": {"type": "icmpx"}}]),
            ),
            rule("firewalld", "zones", go("goto", "public")),
            rule("firewalld", "public", go("jump", "allow")),
            rule(
                "firewalld",
                "public",
                json!([{"reject": {"type": "icmpx"}}]),
            ),
        ];
        let chain = "inet firewalld filter_INPUT";
        assert_eq!(read(&all).refusing(TO_WEB), [chain]);
        let open = json!([{"match": {"op": "==", "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": 8080}}, {"accept": null}]);
        all.push(rule("firewalld", "allow", open));
        assert!(read(&all).refusing(TO_WEB).is_empty());
    }

    #[test]
    fn what_is_not_understood_or_goes_in_a_circle_keeps_nothing_waiting() {
        assert!(Ruleset::read("no json", |_| false).is_none());
        let round = json!([{"jump": {"target": "input"}}]);
        let all = [
            input("filter", "input", "drop"),
            rule("filter", "input", json!([{"xt": null}, {"accept": null}])),
            rule("filter", "input", round),
        ];
        assert_eq!(read(&all).refusing(TO_WEB).len(), 1);
    }
}
