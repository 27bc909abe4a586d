//! The nodes screen: state, resource usage and replica placement.

mod sites;

use std::collections::BTreeMap;

use dunlin_api::{LanStatus, Node, NodeState, Replica};
use dunlin_model::{Availability, NodeId, ServiceKey, SlotId};
use maud::{Html, html};

use crate::frame::{Frame, Person, Screen};
use crate::parts::{
    command, confirmed, empty, gauge, node_link, node_path, pips, service_link, status,
};
use crate::state::{State, of_node, of_replica};
use crate::words::{self, percent};

/// Maximum columns and rows of the placement map. A larger map is unreadable.
const MAP_NODES: usize = 8;
const MAP_SERVICES: usize = 60;

/// Maximum rows in a node's replica table.
const MOST_REPLICAS: usize = 200;

/// Data for the nodes screen.
#[derive(Debug, Default)]
pub struct Nodes {
    pub nodes: Vec<Node>,
    pub replicas: Vec<Replica>,
    pub vacant: Vec<SlotId>,
    pub lan: LanStatus,
    pub may_admit: bool,
    /// The name of the node that is shown in detail.
    pub chosen: Option<String>,
    /// Words of names, and conditions such as `state=down`.
    pub filter: String,
}

impl Nodes {
    pub fn page(&self, frame: &Frame) -> Html {
        let members = self
            .nodes
            .iter()
            .filter(|node| node.state != NodeState::Left);
        let up = members
            .clone()
            .filter(|node| node.state == NodeState::Alive)
            .count();
        let title = match (up, members.count()) {
            (1, 1) => "The node is up".to_owned(),
            (up, all) if up == all => format!("All {all} nodes are up"),
            (up, all) => format!("{up} of {all} nodes are up"),
        };
        let chosen = self
            .chosen
            .as_ref()
            .and_then(|name| self.nodes.iter().find(|node| node.name == *name));
        let chosen =
            chosen.or_else(|| self.nodes.iter().find(|node| node.state == NodeState::Down));
        let content = html! {
            h1 { (title) }
            p.lead { (self.lead()) }
            (self.sites())
            (self.table(frame))
            (self.waiting(frame))
            div.cols.half {
                @if let Some(chosen) = chosen { (self.one(chosen, frame)) } @else { (self.map()) }
                div {
                    @if chosen.is_some() { (self.map()) }
                    (self.maintenance())
                    section aria-labelledby="more" {
                        div.bar { h2 #more { "Add a node" } }
                        p { "Any host with ssh can join. Type this on a node or on your computer:" }
                        p { (command("dunlin add root@HOST")) }
                    }
                }
            }
        };
        frame.page(Some(Screen::Nodes), &title, true, content)
    }

    fn lead(&self) -> String {
        let mut versions: Vec<&str> = self
            .nodes
            .iter()
            .map(|node| node.version.as_str())
            .collect();
        versions.retain(|version| !version.is_empty());
        versions.sort_unstable();
        versions.dedup();
        let run = match versions[..] {
            [one] => format!("All run Dunlin {one}."),
            _ => format!("They run Dunlin {}.", words::list(&versions, 4)),
        };
        match self.vacant.len() {
            0 => run,
            n => format!("No node can run {} now. {run}", words::count(n, "replica")),
        }
    }

    fn table(&self, frame: &Frame) -> Html {
        html! {
            section aria-labelledby="all" {
                div.bar {
                    h2 #all { "Nodes" }
                    p { "A bar shows what is in use, its tick what services reserve." } " "
                    (command("dunlin nodes"))
                }
                table.list.nodes {
                    thead {
                        tr {
                            th scope="col" { "Node" } th scope="col" { "State" } th scope="col" { "Replicas" }
                            th scope="col" { "CPU" } th scope="col" { "Memory" } th scope="col" { "Disk" }
                            th scope="col" { span.hide { "Action" } }
                        }
                    }
                    tbody { @for node in self.shown().take(sites::MAX_ROWS) { (self.row(node, frame)) } }
                }
                p.note.soft { "“Drain” does the same as " (command("dunlin drain NODE")) ": it hands the node’s replicas to others and gives it no new ones." }
            }
        }
    }

    pub(crate) fn waiting(&self, frame: &Frame) -> Html {
        html! {
            @if !self.lan.waiting.is_empty() {
                section aria-labelledby="waiting" {
                    div.bar { h2 #waiting { "Waiting hosts" } " " (command("dunlin admit CODE")) }
                    table.list {
                        thead { tr {
                            th scope="col" { "Host" }
                            th scope="col" { "Code" }
                            th scope="col" { "State" }
                            th scope="col" { span.hide { "Action" } }
                        } }
                        tbody {
                            @for host in &self.lan.waiting {
                                @let (name, code) = (words::plain(&host.name), host.code());
                                tr {
                                    th scope="row" { (name) small { (host.address) } }
                                    td { code { (code) } }
                                    td { (status(State::Wait, self.lan.state_of(host).replace('`', ""))) }
                                    td.act {
                                        @if self.may_admit && !self.lan.admitted.contains(&code) {
                                            form method="post" action="/nodes" {
                                                (frame.token())
                                                input type="hidden" name="node" value=(host.invite);
                                                (confirmed("Admit", "admit", &format!("Does {name} show the code {code}? It will run replicas and get their secrets.")))
                                            }
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn row(&self, node: &Node, frame: &Frame) -> Html {
        let (state, text) = of_node(node, frame.at);
        let states: Vec<State> = self
            .on(node.id)
            .map(|replica| of_replica(replica).0)
            .collect();
        let (facts, used, reserved) = (&node.facts, node.in_use, node.reserved);
        let cpus = u64::from(facts.cpus).max(1) * 1_000;
        let cells = [
            (
                "CPU",
                used.map(|used| used.cpu_millis),
                reserved.cpu_millis,
                cpus,
                words::count(facts.cpus, "core"),
            ),
            (
                "Memory",
                used.map(|used| used.memory),
                reserved.memory,
                facts.memory,
                words::bytes(facts.memory),
            ),
            (
                "Disk",
                used.map(|used| used.disk),
                reserved.disk,
                facts.disk,
                words::bytes(facts.disk),
            ),
        ];
        html! {
            tr {
                th scope="row" { (node_link(&node.name)) @if let Some(address) = node.address { small { (address.ip()) } } }
                td { (status(state, text)) }
                td.reps data-l="Replicas" { span { (pips(&states, states.len().to_string())) } }
                @for (name, used, reserved, whole, size) in cells {
                    td data-l=(name) {
                        span {
                            @match used {
                                Some(used) => {
                                    (percent(used, whole)) " % " span.soft.wide { "of " (size) }
                                    (gauge(percent(used, whole), (reserved > 0).then(|| percent(reserved, whole))))
                                },
                                None => { "– " span.soft.wide { "of " (size) } },
                            }
                        }
                    }
                }
                td.act { (action(node, &frame.person, frame)) }
            }
        }
    }

    fn on(&self, node: NodeId) -> impl Iterator<Item = &Replica> {
        self.replicas
            .iter()
            .filter(move |replica| replica.node == node && !replica.superseded)
    }

    /// The detail view of one node.
    fn one(&self, node: &Node, frame: &Frame) -> Html {
        let name = words::plain(&node.name);
        let is_lost = node.state == NodeState::Down;
        let ran: Vec<&Replica> = self
            .replicas
            .iter()
            .filter(|replica| replica.node == node.id)
            .collect();
        let facts = &node.facts;
        html! {
            div {
                section aria-labelledby="one" {
                    div.bar {
                        h2 #one { @if is_lost { "What " (name) " ran" } @else { "What " (name) " runs" } } " "
                        (command(format!("dunlin ps --node {}", words::shell_word(&node.name))))
                    }
                    @if ran.is_empty() {
                        div.empty { p { "Nothing." } }
                    } @else {
                        table.list {
                            thead { tr { th scope="col" { "Replica" } th scope="col" { "Now" } } }
                            tbody { @for replica in ran.iter().take(MOST_REPLICAS) { (self.now(replica)) } }
                        }
                    }
                }
                section aria-labelledby="about" {
                    div.bar { h2 #about { "About " (name) } }
                    dl.facts {
                        dt { "System" } dd { (words::plain(&facts.distribution)) ", " (words::plain(&facts.kernel)) ", " (facts.arch) }
                        @if let Some(engine) = &facts.engine { dt { "Engine" } dd { (words::plain(engine)) } }
                        dt { "Dunlin" } dd { (words::plain(&node.version)) }
                        dt { "Id" } dd { (node.id) }
                        @for (label, value) in &node.labels { dt { (words::plain(label)) } dd { (words::plain(value)) } }
                    }
                }
                @if is_lost { (gone(node, frame, self.may_admit)) }
            }
        }
    }

    /// A table row with a replica's state or, if it is superseded, the state of its replacement.
    fn now(&self, replica: &Replica) -> Html {
        let is_same = |other: &&Replica| {
            (&other.service, other.slot) == (&replica.service, replica.slot) && !other.superseded
        };
        let (state, text) = match self
            .replicas
            .iter()
            .find(is_same)
            .filter(|_| replica.superseded)
        {
            Some(other) => (
                of_replica(other).0,
                format!("on {}", words::plain(&other.node_name)),
            ),
            None => of_replica(replica),
        };
        html! {
            tr { th scope="row" { (service_link(&replica.service)) "." (replica.slot) } td { (status(state, text)) } }
        }
    }

    fn map(&self) -> Html {
        let mut services: BTreeMap<&ServiceKey, BTreeMap<NodeId, Vec<State>>> = BTreeMap::new();
        for replica in self.replicas.iter().filter(|replica| !replica.superseded) {
            let places = services.entry(&replica.service).or_default();
            places
                .entry(replica.node)
                .or_default()
                .push(of_replica(replica).0);
        }
        let is_small = self.nodes.len() <= MAP_NODES && services.len() <= MAP_SERVICES;
        html! {
            section aria-labelledby="map" {
                div.bar { h2 #map { "What runs where" } }
                @if services.is_empty() {
                    (empty("Nothing runs yet.", "dunlin deploy compose.yaml"))
                } @else if !is_small {
                    p { "Choose a node above to see what it runs." }
                } @else {
                    table.grid {
                        thead { tr { th scope="col" { "Service" } @for node in &self.nodes { th scope="col" { (words::plain(&node.name)) } } } }
                        tbody {
                            @for (service, places) in &services {
                                tr {
                                    th scope="row" { (service_link(service)) }
                                    @for node in &self.nodes { td { @if let Some(states) = places.get(&node.id) { (cell(states)) } } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn maintenance(&self) -> Html {
        let planned: Vec<&Node> = self
            .nodes
            .iter()
            .filter(|node| node.maintenance.until.is_some())
            .collect();
        html! {
            section aria-labelledby="windows" {
                div.bar { h2 #windows { "Maintenance" } }
                @if planned.is_empty() {
                    (empty("No maintenance is scheduled. Dunlin drains a node for its window and gives it work again afterwards.", "dunlin maintenance add --cron '0 2 * * sun' --for 2h NODE"))
                } @else {
                    dl.facts {
                        @for node in planned { dt { (words::plain(&node.name)) } dd { "until " @if let Some(until) = node.maintenance.until { (words::date(until)) } } }
                    }
                }
            }
        }
    }
}

fn cell(states: &[State]) -> Html {
    let worst = states.iter().min().copied().unwrap_or(State::Ok);
    html! {
        span.pips aria-hidden="true" { @for state in states.iter().take(12) { i class=(state.class()) {} } }
        span.hide { (states.len()) " " @if worst <= State::Wait { "with trouble" } @else { "well" } }
    }
}

fn action(node: &Node, person: &Person, frame: &Frame) -> Html {
    let name = words::plain(&node.name);
    let form = |value: &str, text: &str| {
        html! {
            form method="post" action="/nodes" {
                (frame.token())
                input type="hidden" name="node" value=(node.id);
                @if value == "drain" { (confirmed(text, value, &format!("Move all replicas and their data off {name}?"))) }
                @else { button name="do" value=(value) aria-label={ (text) " " (name) } { (text) } }
            }
        }
    };
    match (node.state, node.availability) {
        (NodeState::Down, _) => html! { a.button href=(node_path(&node.name)) { "What it ran" } },
        (NodeState::Left, _) => html! {},
        _ if !person.may_change_nodes() => html! {},
        (_, Availability::Active) => form("drain", "Drain"),
        (_, Availability::Cordoned | Availability::Drained) => form("activate", "Activate"),
    }
}

fn gone(node: &Node, frame: &Frame, is_admin: bool) -> Html {
    let name = words::plain(&node.name);
    html! {
        section aria-labelledby="gone" {
            div.bar { h2 #gone { "If " (name) " does not come back" } }
            p { a href="/volumes" { "Recover its volumes" } " first. Then remove the node: the cluster refuses its key from then on." }
            @if is_admin {
                form.gap method="post" action="/nodes" {
                    (frame.token())
                    input type="hidden" name="node" value=(node.id);
                    (confirmed("Remove", "remove", &format!("Remove {name} for good? It cannot return, and neither can data or backups that only it has.")))
                }
            } @else { p.gap { (status(State::Deny, "Only an admin may remove a node.")) } }
            p.gap { (command(format!("dunlin node rm {}", words::shell_word(&node.name)))) }
        }
    }
}
