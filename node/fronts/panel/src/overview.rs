//! The overview screen: overall health, problems, and resource usage of nodes and services.

use std::collections::BTreeMap;

use dunlin_api::{
    ClusterStatus, Level, Node, NodeState, Replica, ReplicaList, ServiceSummary, StatsRecord,
    Volume,
};
use dunlin_model::{ProjectKey, QueueStatus, ServiceKey};
use maud::{Html, html};

use crate::frame::{Frame, Screen};
use crate::parts::{autoscale, command, empty, node_link, path, pips, project_path, status};
use crate::state::{State, of_level, of_node, of_replica};
use crate::used::{Load, Used};
use crate::{attention, words};

/// With more nodes than this, each gets only one line.
const WIDE_NODES: usize = 8;

/// With more services than this, the table omits sparklines: hundreds are too many to compare.
const MOST_CURVES: usize = 100;

/// Data for the overview screen.
#[derive(Debug, Default)]
pub struct Overview {
    pub nodes: Vec<Node>,
    pub services: Vec<ServiceSummary>,
    pub status: ClusterStatus,
    pub replicas: ReplicaList,
    pub volumes: Vec<Volume>,
    pub queues: Vec<QueueStatus>,
    /// Resource usage in the last minutes, from the nodes that answered in time.
    pub used: Vec<StatsRecord>,
    /// Number of services with a newer image for their tag, if known.
    pub newer: Option<usize>,
    /// Shows only services with this substring in their name.
    pub filter: String,
}

/// A service with its verdict.
struct Glance<'a> {
    service: &'a ServiceSummary,
    replicas: Vec<&'a Replica>,
    level: Level,
}

impl Overview {
    fn glances(&self) -> Vec<Glance<'_>> {
        let mut replicas: BTreeMap<&ServiceKey, Vec<&Replica>> = BTreeMap::new();
        for replica in &self.replicas.replicas {
            replicas.entry(&replica.service).or_default().push(replica);
        }
        let levels: BTreeMap<_, _> = self
            .status
            .services
            .iter()
            .map(|verdict| (&verdict.service, verdict.level))
            .collect();
        let glances = self.services.iter().map(|service| Glance {
            service,
            replicas: replicas.remove(&service.service).unwrap_or_default(),
            level: levels
                .get(&service.service)
                .copied()
                .unwrap_or(Level::Unknown),
        });
        glances.collect()
    }

    pub fn page(&self, frame: &Frame) -> Html {
        let glances = self.glances();
        let items = attention::find(self, frame);
        let title = title(&glances);
        let used = Used::of(&self.used);
        let content = html! {
            h1 { (title) }
            p.lead { (self.lead(&glances)) }
            (attention::notes(&self.status))
            @if !items.is_empty() { (attention::section(&items)) }
            @if !self.status.risks.is_empty() { (attention::risks(&self.status.risks)) }
            (self.nodes(&used))
            (crate::queues::section(&self.queues))
            (self.services(&glances, &used))
        };
        frame.page(Some(Screen::Overview), &title, true, content)
    }

    fn lead(&self, glances: &[Glance<'_>]) -> Html {
        let up = self
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Alive)
            .count();
        let members = self
            .nodes
            .iter()
            .filter(|node| node.state != NodeState::Left)
            .count();
        let answer = glances
            .iter()
            .filter(|glance| glance.service.ready > 0 && !is_down(glance))
            .count();
        let is_down = glances.iter().any(is_down);
        html! {
            @if is_down && answer > 0 { (words::count(answer, "other")) @if answer == 1 { " answers. " } @else { " answer. " } }
            @if members == 1 && up == 1 { "The node is up." }
            @else if up == members { "All " (words::count(members, "node")) " are up." }
            @else { (up) " of " (words::count(members, "node")) " are up." }
            @if let Some(newer) = self.newer.filter(|newer| *newer > 0) {
                " " a href="/updates" { (words::count(newer, "service")) " can have a newer image." }
            }
        }
    }

    fn nodes(&self, used: &Used<'_>) -> Html {
        let is_wide = self.nodes.len() <= WIDE_NODES;
        html! {
            section aria-labelledby="nodes" {
                div.bar { h2 #nodes { "Nodes" } @if is_wide { p { "CPU over 24 hours" } } " " (command("dunlin nodes")) }
                ul.strip.many[!is_wide] {
                    @for node in &self.nodes { li { (self.node(node, used.node(node.id).filter(|_| is_wide))) } }
                }
            }
        }
    }

    fn node(&self, node: &Node, load: Option<&Load>) -> Html {
        let (state, _) = of_node(node, 0);
        let word = match state {
            State::Ok => "up",
            State::Lost => "lost",
            State::Wait => "silent",
            State::Fail => "disk fails",
            State::Busy | State::Off | State::Deny => "paused",
        };
        let used = node.in_use.map(|used| {
            let cpu = u64::from(node.facts.cpus).max(1) * 1_000;
            [
                ("CPU", words::percent(used.cpu_millis, cpu)),
                ("Memory", words::percent(used.memory, node.facts.memory)),
                ("Disk", words::percent(used.disk, node.facts.disk)),
            ]
        });
        let ran = self
            .replicas
            .replicas
            .iter()
            .filter(|replica| replica.node == node.id);
        let missing = ran.clone().filter(|replica| !replica.superseded).count();
        html! {
            h3 { (node_link(&node.name)) " " (status(state, word)) }
            @if let Some(load) = load { (load.curve(u64::from(node.facts.cpus) * 1_000)) }
            dl {
                @match (state, used) {
                    (State::Lost, _) => {
                        div { dt { "Not replaced" } dd { (missing) " of " (ran.count()) } }
                    },
                    (_, Some(used)) => {
                        @for (name, percent) in used {
                            div { dt { (name) } dd.high[percent >= 85] { (percent) " %" } }
                        }
                    },
                    (_, None) => { div { dt { "Replicas" } dd { (node.replicas) } } },
                }
            }
        }
    }

    fn services(&self, glances: &[Glance<'_>], used: &Used<'_>) -> Html {
        let (ready, wanted) = glances.iter().fold((0, 0), |(ready, wanted), glance| {
            (ready + glance.service.ready, wanted + glance.service.wanted)
        });
        let filter = self.filter.trim().to_lowercase();
        let listed = glances
            .iter()
            .filter(|glance| glance.service.service.to_string().contains(&filter));
        let mut projects: BTreeMap<&str, Vec<&Glance<'_>>> = BTreeMap::new();
        for glance in listed {
            projects
                .entry(glance.service.service.namespace())
                .or_default()
                .push(glance);
        }
        let with_curves = glances.len() <= MOST_CURVES;
        html! {
            section aria-labelledby="services" {
                div.bar {
                    h2 #services { "Services" }
                    p { (ready) " of " (words::count(wanted, "replica")) @if wanted == 1 { " is ready." } @else { " are ready." } }
                    form role="search" { input type="search" name="q" value=(self.filter) data-filter="services" aria-label="Filter services" placeholder="Filter services"; }
                }
                @if glances.is_empty() {
                    (empty("No service is deployed yet.", "dunlin deploy compose.yaml"))
                } @else if projects.is_empty() {
                    (empty("No service has this in its name.", ""))
                } @else {
                    table.list.services {
                        thead {
                            tr {
                                th scope="col" { "Project" } th scope="col" { "Service" } th scope="col" { "State" }
                                th scope="col" { "Replicas ready" } th scope="col" class="wide" { "Nodes" }
                                th scope="col" { @if with_curves { "CPU cores, 24 hours" } @else { "CPU cores" } } th scope="col" class="wide right" { "Memory" }
                            }
                        }
                        @for (project, services) in &projects { (rows(project, services, used, with_curves)) }
                    }
                }
            }
        }
    }
}

fn is_down(glance: &Glance<'_>) -> bool {
    glance.level == Level::Down
}

/// The page's headline: whether all services are up.
fn title(glances: &[Glance<'_>]) -> String {
    let all = words::count(glances.len(), "service");
    let down = glances.iter().filter(|glance| is_down(glance)).count();
    let short = glances
        .iter()
        .filter(|glance| glance.level.is_wrong())
        .count();
    let count = |level| {
        glances
            .iter()
            .filter(|glance| glance.level == level)
            .count()
    };
    let (changing, stopped) = (count(Level::Changing), count(Level::Stopped));
    match (glances.len(), down, short) {
        (0, ..) => "Nothing is deployed yet".to_owned(),
        (_, 1, _) => format!("1 of {all} is down"),
        (_, 2.., _) => format!("{down} of {all} are down"),
        (_, 0, 1) => format!("1 of {all} needs attention"),
        (_, 0, 2..) => format!("{short} of {all} need attention"),
        (_, 0, 0) if changing == 1 => format!("1 of {all} is changing"),
        (_, 0, 0) if changing > 1 => format!("{changing} of {all} are changing"),
        (_, 0, 0) if stopped == 1 => format!("1 of {all} is stopped"),
        (_, 0, 0) if stopped > 1 => format!("{stopped} of {all} are stopped"),
        (1, 0, 0) => "The service is up".to_owned(),
        (_, 0, 0) => format!("All {all} are up"),
    }
}

fn rows(project: &str, services: &[&Glance<'_>], used: &Used<'_>, with_curves: bool) -> Html {
    html! {
        tbody {
            @for (at, glance) in services.iter().enumerate() {
                @let key = &glance.service.service;
                @let load = used.service(key);
                tr id=(key) {
                    @if at == 0 { th scope="rowgroup" rowspan=(services.len()) {
                        @match ProjectKey::of(key, glance.service.project.as_deref()) {
                            Some(known) => { a href=(project_path(&known)) { (project) } },
                            None => { (project) },
                        }
                    } }
                    th scope="row" { a href=(path(key)) { (key.name()) } }
                    td { (status(of_level(glance.level), glance.level.word())) }
                    td.reps title=[glance.service.autoscale.as_ref().map(autoscale)] { (replicas(glance)) }
                    td.wide { (places(&glance.replicas)) }
                    td { @match load { Some(load) => { (load.cpu(with_curves)) }, None => { "–" } } }
                    td.wide.right { (memory(glance, used).map_or_else(|| "–".to_owned(), words::bytes)) }
                }
            }
        }
    }
}

/// Memory used by the service's current replicas. Superseded replicas do not count.
fn memory(glance: &Glance<'_>, used: &Used<'_>) -> Option<u64> {
    let living = glance.replicas.iter().filter(|replica| !replica.superseded);
    let loads: Vec<u64> = living
        .filter_map(|replica| Some(used.replica(replica)?.memory()))
        .collect();
    (!loads.is_empty()).then(|| loads.iter().sum())
}

fn replicas(glance: &Glance<'_>) -> Html {
    let (ready, wanted) = (glance.service.ready, glance.service.wanted);
    if glance.service.job && wanted == 0 {
        return html! { span.soft { "a job" } };
    }
    if glance.service.job && ready >= wanted {
        return html! { span.soft { "succeeded" } };
    }
    let living = glance.replicas.iter().filter(|replica| !replica.superseded);
    let mut states: Vec<State> = living.map(|replica| of_replica(replica).0).collect();
    let vacant = (wanted as usize).saturating_sub(states.len());
    states.extend(std::iter::repeat_n(State::Wait, vacant.min(WIDE_NODES * 2)));
    pips(&states, format!("{ready} of {wanted}"))
}

/// `web1 × 2, web2`
fn places(replicas: &[&Replica]) -> String {
    let mut places: BTreeMap<&str, usize> = BTreeMap::new();
    for replica in replicas.iter().filter(|replica| !replica.superseded) {
        *places.entry(&replica.node_name).or_default() += 1;
    }
    let each = places.iter().map(|(name, count)| match count {
        1 => words::plain(name).into_owned(),
        count => format!("{} × {count}", words::plain(name)),
    });
    let all: Vec<String> = each.collect();
    match all.len() {
        0..=3 => all.join(", "),
        many => format!("{many} nodes"),
    }
}
