//! The list of problems that need attention, worst first. Each has a reason, a suggested action and the equivalent CLI
//! command.

use dunlin_api::{ClusterStatus, Finding, Level, Node, NodeState, Replica};
use dunlin_model::PanelSite;
use maud::{Html, ToHtml as _, html};

use crate::frame::Frame;
use crate::hints::{self, linked};
use crate::lost_data::LostData;
use crate::overview::Overview;
use crate::parts::{command, is_blank, node_link, node_path, path, prose};
use crate::state::{State, of_level};
use crate::words::{self, sentence};

/// Maximum number of items shown.
const MOST: usize = 8;

pub(crate) struct Item {
    state: State,
    title: Html,
    reason: Html,
    button: Html,
    command: String,
}

/// Collects all problems, worst first.
pub(crate) fn find(of: &Overview, frame: &Frame) -> Vec<Item> {
    // A suspect node will soon either answer again or be marked down.
    let mut away = LostData::all(&of.volumes);
    away.retain(|lost| {
        !of.nodes
            .iter()
            .any(|node| node.id == lost.node && node.state == NodeState::Suspect)
    });
    let hosts = away
        .chunk_by(|one, other| one.node == other.node)
        .map(|lost| stranded(lost, of, frame));
    let others = of
        .nodes
        .iter()
        .filter(|node| away.iter().all(|lost| lost.node != node.id));
    let is_expected = |node: &Node| {
        let name = format!("node-lost/{}", node.id);
        of.status
            .expected
            .iter()
            .any(|finding| finding.name == name)
    };
    let nodes = others
        .filter(|node| !is_expected(node))
        .filter_map(|node| lost(node, of, frame.at));
    // The item of a host stands for the services that wait for its data.
    let waiting = Vec::from_iter(away.iter().flat_map(LostData::users));
    let has_item = |incident: &Finding| {
        incident.rule() == "node-lost"
            || (!incident.services.is_empty()
                && incident
                    .services
                    .iter()
                    .all(|service| waiting.contains(&service)))
    };
    let incidents = of
        .status
        .incidents
        .iter()
        .filter(|incident| !has_item(incident));
    let mut items: Vec<Item> = hosts.chain(incidents.map(incident)).chain(nodes).collect();
    items.sort_by_key(|item| item.state);
    items
}

pub(crate) fn section(items: &[Item]) -> Html {
    html! {
        section aria-labelledby="todo" {
            div.bar { h2 #todo { "Needs attention" } }
            ul.todo {
                @for item in items.iter().take(MOST) {
                    li {
                        h3 class={ "s " (item.state.class()) } { span { (item.title) } }
                        p { (item.reason) }
                        div.do { (item.button) " " (command(&item.command)) }
                    }
                }
            }
            @if items.len() > MOST {
                p.note.soft { (words::count(items.len() - MOST, "more thing")) ": " (command("dunlin status --all")) }
            }
        }
    }
}

/// What needs no action.
pub(crate) fn notes(status: &ClusterStatus) -> Html {
    html! {
        @for finding in status.expected.iter().take(MOST) {
            p.note.soft { "Expected until " (words::clock(finding.expected_until.unwrap_or_default())) ": " (finding.title) "." }
        }
        @for remark in &status.remarks { p.note.soft { (linked(remark)) "." } }
    }
}

pub(crate) fn risks(risks: &[Finding]) -> Html {
    html! {
        section aria-labelledby="risks" {
            div.bar { h2 #risks { "Open risks" } }
            ul.todo {
                @for risk in risks.iter().take(MOST) {
                    li {
                        h3 class={ "s " (if risk.endangers_data() { State::Fail } else { of_level(risk.level) }.class()) } { span { (sentence(&risk.title).trim_end_matches('.')) } }
                        p { @if !risk.reason.is_empty() { (prose(&risk.reason)) " " } (details(risk)) }
                        @if let Some((label, link)) = remedy(risk) { div.do { a.button href=(link) { (label) } } }
                    }
                }
            }
            @if risks.len() > MOST {
                p.note.soft { (words::count(risks.len() - MOST, "more risk")) ": " (command("dunlin status --all")) }
            }
        }
    }
}

/// The page on which the risk can be closed or examined. `None` if only a command does that.
fn remedy(risk: &Finding) -> Option<(&'static str, &'static str)> {
    Some(match risk.rule() {
        "no-backup" => ("Set up backups", "/settings/backups"),
        "removed-node" | "leaf-has-backups" | "old-recovery-file" => {
            ("See backup targets", "/settings/backups")
        }
        "older-copy" | "failed-over" | "started-empty" | "split-data" => {
            ("See the copies", "/volumes")
        }
        "unsaved-data" | "no-failover" | "long-pause" => ("Edit the project", "/projects"),
        "rollback-unfinished" | "concurrent-change" | "own-namespace" => {
            ("See projects", "/projects")
        }
        "one-admin" | "node-renamed" | "operation-unfinished" => ("See nodes", "/nodes"),
        "removed-user" => ("See tokens", "/settings/tokens"),
        _ => return None,
    })
}

fn incident(finding: &Finding) -> Item {
    let service = finding.services.first().or(finding.affects.first());
    let service = service.filter(|key| !PanelSite::is(key));
    let (link, label) = match (service, finding.name.strip_prefix("git-failed/")) {
        (Some(service), _) => (path(service), "See the service"),
        (None, Some(project)) => (format!("/projects/{project}#git"), "See the project"),
        (None, None) => ("/nodes".to_owned(), "See nodes"),
    };
    Item {
        state: of_level(finding.level),
        title: html! { a href=(link) { (sentence(&finding.title).trim_end_matches('.')) } },
        reason: html! { @if !finding.reason.is_empty() { (prose(&finding.reason)) " " } (details(finding)) },
        button: hints::buttons(&finding.actions)
            .unwrap_or_else(|| html! { a.button href=(link) { (label) } }),
        command: match (finding.actions.first(), service) {
            (Some(action), _) => action.to_string().replace('`', ""),
            (None, Some(key)) => format!("dunlin explain {key}"),
            (None, None) => "dunlin status".to_owned(),
        },
    }
}

/// The affected services, the program's last lines and the next step.
pub(crate) fn details(finding: &Finding) -> Html {
    html! {
        @if !finding.affects.is_empty() { "This affects " (words::list(&finding.affects, 5)) ". " }
        @if !finding.last_lines.is_empty() {
            samp.last { @for line in &finding.last_lines { (words::plain(line)) "\n" } }
        }
        @for (at, (label, next)) in finding.advice().into_iter().enumerate() {
            @if at > 0 { br; }
            (sentence(&label).trim_end_matches('.')) ": "
            (hints::advice(&words::plain(next), &finding.actions))
            "."
        }
    }
}

fn lost(node: &Node, of: &Overview, now: u64) -> Option<Item> {
    let button = |text: &str| html! { a.button href=(node_path(&node.name)) { (text) } };
    let title = |text: &str| html! { (node_link(&node.name)) " " (text) };
    let command = "dunlin nodes".to_owned();
    match node.state {
        NodeState::Down => {
            let ran = of
                .replicas
                .replicas
                .iter()
                .filter(|replica| replica.node == node.id);
            let (away, left): (Vec<&Replica>, Vec<&Replica>) =
                ran.partition(|replica| replica.superseded);
            let reason = match (away.len(), left.len()) {
                (0, 0) => "No other node reaches it. It ran nothing.".to_owned(),
                (_, 0) => {
                    "No other node reaches it. The others took over all that it ran.".to_owned()
                }
                (taken, left) => format!(
                    "No other node reaches it. The others took over {taken} of its {}.",
                    words::count(taken + left, "replica")
                ),
            };
            Some(Item {
                state: State::Lost,
                title: title("is lost"),
                reason: reason.to_html(),
                button: button("See what it ran"),
                command,
            })
        }
        NodeState::Suspect => Some(Item {
            state: State::Wait,
            title: title("does not answer"),
            reason: "If this continues, the others take over its replicas within seconds."
                .to_html(),
            button: button("See what it runs"),
            command,
        }),
        NodeState::Alive => {
            let (until, hours) = (node.maintenance.until?, 1_000 * 3_600);
            (until < now.saturating_sub(hours)).then(|| Item {
                state: State::Wait,
                title: title("is still in maintenance"),
                reason: "Its window is over.".to_html(),
                button: button("See the node"),
                command: format!("dunlin uncordon {}", words::shell_word(&node.name)),
            })
        }
        NodeState::Left => None,
    }
}

/// A lost host, with a button for each project that has data on it.
fn stranded(lost: &[LostData<'_>], of: &Overview, frame: &Frame) -> Item {
    let named = Vec::from_iter(lost.iter().flat_map(LostData::users));
    let ran_there = |key| {
        of.replicas
            .replicas
            .iter()
            .any(|replica| replica.node == lost[0].node && &replica.service == key)
    };
    let down = of
        .status
        .services
        .iter()
        .filter(|verdict| verdict.level == Level::Down)
        .map(|verdict| &verdict.service);
    let others = Vec::from_iter(down.filter(|key| !named.contains(key) && ran_there(*key)));
    let buttons = html! { @for project in lost { (project.button(frame)) } };
    Item {
        state: State::Fail,
        title: html! { (node_link(lost[0].host)) " is lost" },
        reason: html! {
            @for project in lost { (project.reason()) br; }
            @if !others.is_empty() { "Also down: " (words::list(&others, 10)) ". Mounted folders of that host have no copy." }
        },
        button: if is_blank(&buttons) {
            html! { a.button href="/volumes" { "See volumes" } }
        } else {
            buttons
        },
        command: lost[0].command(),
    }
}
