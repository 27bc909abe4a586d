//! Follows a packet through `DOCKER-USER` and the chains that it jumps to.

use std::collections::BTreeMap;

use super::super::iptables;
use super::rule::{Action, Packet, Rule, Test};

pub(super) const START: &str = "DOCKER-USER";

/// The kernel refuses loops, and nests chains less deeply than this.
const MAX_DEPTH: usize = 32;

/// The chains that a packet can reach.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) is_ipv6: bool,
    chains: BTreeMap<String, Vec<Rule>>,
}

/// What may become of a packet.
#[derive(Debug, Default)]
pub(super) struct Fate<'a> {
    /// The first rule that may drop it.
    pub(super) dropped_by: Option<&'a str>,
    pub(super) may_pass: bool,
}

impl Table {
    pub(super) fn read(text: &str, is_ipv6: bool) -> Self {
        let mut all: BTreeMap<String, Vec<Rule>> = BTreeMap::new();
        for line in text.lines() {
            match &iptables::words(line)[..] {
                [verb, chain, words @ ..] if verb == "-A" => {
                    let rules = all.entry(chain.clone()).or_default();
                    rules.push(Rule::read(line, words));
                }
                [verb, chain] if verb == "-N" => drop(all.entry(chain.clone()).or_default()),
                [chain, ..] if chain.starts_with(':') => {
                    all.entry(chain[1..].to_owned()).or_default();
                }
                _ => {}
            }
        }
        // What fail2ban's chains hold changes by the minute, and an empty one guards its port all the same.
        all.retain(|name, _| !name.starts_with("f2b-") && !name.starts_with("fail2ban-"));
        let mut chains = BTreeMap::new();
        let mut wanted = vec![START.to_owned()];
        while let Some(name) = wanted.pop() {
            if let Some(rules) = all.remove(&name) {
                wanted.extend(rules.iter().filter_map(next_chain).map(str::to_owned));
                chains.insert(name, rules);
            }
        }
        Self { is_ipv6, chains }
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.chains.values().flatten()
    }

    pub(super) fn tests(&self) -> impl Iterator<Item = &Test> {
        let conditions = self.rules().flat_map(|rule| &rule.conditions);
        conditions.map(|condition| &condition.test)
    }

    pub(super) fn size(&self) -> usize {
        self.rules().count()
    }

    fn leaves(&self, rule: &Rule) -> bool {
        next_chain(rule).is_some_and(|name| !self.chains.contains_key(name))
    }

    pub(super) fn is_self_contained(&self) -> bool {
        !self.rules().any(|rule| self.leaves(rule))
    }

    /// A rule that may drop packets.
    pub(super) fn strict_rule(&self) -> Option<&str> {
        let is_strict = |rule: &&Rule| rule.action == Action::Drop || self.leaves(rule);
        self.rules().find(is_strict).map(|rule| &*rule.text)
    }

    pub(super) fn fate(&self, packet: &Packet<'_>) -> Fate<'_> {
        let mut fate = Fate::default();
        let rules = self.chains.get(START).map_or(&[][..], Vec::as_slice);
        let returns = self.walk(rules, packet, &mut fate, 0);
        fate.may_pass |= returns;
        fate
    }

    /// Returns whether the packet may come back from the chain.
    fn walk<'a>(
        &'a self,
        rules: &'a [Rule],
        packet: &Packet<'_>,
        fate: &mut Fate<'a>,
        depth: usize,
    ) -> bool {
        let mut returns = false;
        for rule in rules {
            let matches = rule.matches(packet);
            if matches == Some(false) {
                continue;
            }
            let mut goes_on = false;
            match &rule.action {
                Action::Continue => goes_on = true,
                Action::Accept => fate.may_pass = true,
                Action::Return => returns = true,
                Action::Drop => drop(fate.dropped_by.get_or_insert(&rule.text)),
                Action::Jump(name) => goes_on = self.enter(rule, name, packet, fate, depth),
                Action::Goto(name) => returns |= self.enter(rule, name, packet, fate, depth),
            }
            if matches == Some(true) && !goes_on {
                return returns;
            }
        }
        true
    }

    fn enter<'a>(
        &'a self,
        rule: &'a Rule,
        chain: &str,
        packet: &Packet<'_>,
        fate: &mut Fate<'a>,
        depth: usize,
    ) -> bool {
        let Some(rules) = self.chains.get(chain).filter(|_| depth < MAX_DEPTH) else {
            fate.dropped_by.get_or_insert(&rule.text);
            return true;
        };
        self.walk(rules, packet, fate, depth + 1)
    }
}

fn next_chain(rule: &Rule) -> Option<&str> {
    match &rule.action {
        Action::Jump(name) | Action::Goto(name) => Some(name),
        Action::Continue | Action::Accept | Action::Return | Action::Drop => None,
    }
}
