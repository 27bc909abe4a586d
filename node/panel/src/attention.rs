//! The list of problems that need attention, worst first. Each has a reason, a suggested action and the equivalent CLI
//! command.

use dunlin_api::{Finding, Node, NodeState, Replica, Volume};
use dunlin_model::PanelSite;
use maud::{Markup, Render as _, html};

use crate::frame::Frame;
use crate::lost_data::{LostData, is_stranded};
use crate::overview::Overview;
use crate::parts::{command, node_link, node_path, path};
use crate::state::{State, of_level};
use crate::words::{self, sentence};

/// Maximum number of items shown.
const MOST: usize = 8;

pub(crate) struct Item {
    state: State,
    title: Markup,
    reason: Markup,
    button: Markup,
    command: String,
}

/// Collects all problems, worst first.
pub(crate) fn find(of: &Overview, frame: &Frame) -> Vec<Item> {
    // A suspect node will soon either answer again or be marked down.
    let is_settled = |volume: &&Volume| {
        let mut silent = of.nodes.iter().filter(|n| n.state == NodeState::Suspect);
        let data = volume.copies.iter().find(|copy| copy.counts);
        !data.is_some_and(|copy| silent.any(|node| node.id == copy.node))
    };
    let away: Vec<_> = of
        .volumes
        .iter()
        .filter(is_settled)
        .filter(|volume| is_stranded(volume))
        .collect();
    let volumes = away
        .iter()
        .filter_map(|volume| stranded(volume, &of.volumes, frame));
    // The item of the data stands for its node, and for the services that wait for it.
    let has_data = |node: &&Node| {
        away.iter()
            .flat_map(|volume| &volume.copies)
            .any(|copy| copy.counts && copy.node == node.id)
    };
    let nodes = of
        .nodes
        .iter()
        .filter(|node| !has_data(node))
        .filter_map(|node| lost(node, of, frame.at));
    let has_item = |incident: &&Finding| match (incident.rule(), incident.services.first()) {
        ("service-unready", Some(key)) => away.iter().any(|volume| volume.used_by.contains(key)),
        (rule, _) => rule == "node-lost",
    };
    let incidents = of
        .status
        .incidents
        .iter()
        .filter(|incident| !has_item(incident));
    let mut items: Vec<Item> = incidents
        .map(incident)
        .chain(nodes)
        .chain(volumes)
        .collect();
    items.sort_by_key(|item| item.state);
    items
}

pub(crate) fn section(items: &[Item]) -> Markup {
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

fn incident(finding: &Finding) -> Item {
    let service = finding.services.first().or(finding.affects.first());
    let service = service.filter(|key| !PanelSite::is(key));
    let link = service.map_or_else(|| "/nodes".to_owned(), path);
    Item {
        state: of_level(finding.level),
        title: html! { a href=(link) { (sentence(&finding.title).trim_end_matches('.')) } },
        reason: html! { @if !finding.reason.is_empty() { (sentence(&finding.reason)) " " } (details(finding)) },
        button: html! { a.button href=(link) { @if service.is_some() { "See the service" } @else { "See nodes" } } },
        command: service.map_or_else(
            || "dunlin status".to_owned(),
            |key| format!("dunlin explain {key}"),
        ),
    }
}

/// The affected services, the program's last lines and the next step.
pub(crate) fn details(finding: &Finding) -> Markup {
    html! {
        @if !finding.affects.is_empty() { "This affects " (words::list(&finding.affects, 5)) ". " }
        @if !finding.last_lines.is_empty() {
            samp.last { @for line in &finding.last_lines { (words::plain(line)) "\n" } }
        }
        @if let Some(next) = &finding.next {
            "Next: "
            @for (at, part) in words::plain(next).split('`').enumerate() {
                @if at % 2 == 1 { code { (part) } } @else { (part) }
            }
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
                reason: reason.render(),
                button: button("See what it ran"),
                command,
            })
        }
        NodeState::Suspect => Some(Item {
            state: State::Wait,
            title: title("does not answer"),
            reason: "If this continues, the others take over its replicas within seconds.".render(),
            button: button("See what it runs"),
            command,
        }),
        NodeState::Alive => {
            let (until, hours) = (node.maintenance.until?, 1_000 * 3_600);
            (until < now.saturating_sub(hours)).then(|| Item {
                state: State::Wait,
                title: title("is still in maintenance"),
                reason: "Its window is over.".render(),
                button: button("See the node"),
                command: format!("dunlin uncordon {}", words::shell_word(&node.name)),
            })
        }
        NodeState::Left => None,
    }
}

/// Reports a volume that has its data on an unreachable node.
fn stranded(volume: &Volume, all: &[Volume], frame: &Frame) -> Option<Item> {
    let counts = volume.copies.iter().find(|copy| copy.counts)?;

    let (id, users) = (&volume.volume, words::list(&volume.used_by, 3));
    let lost = words::plain(&counts.node_name);
    let title =
        html! { "The data of " a href="/volumes" { (id) } " is on " (lost) ", which is lost" };
    if let Some(standby) = volume.standbys.iter().find(|standby| standby.reachable) {
        let node = words::plain(&standby.node_name);
        return Some(Item {
            state: State::Fail,
            title,
            reason: format!(
                "{users} cannot start without it. {node} has a copy that is {} old. What was written later is on {lost} only.",
                words::span(frame.at.saturating_sub(standby.at))
            ).render(),
            button: promote(volume, frame).unwrap_or_default(),
            command: format!(
                "dunlin volume promote {id} --node {}",
                words::shell_word(&standby.node_name)
            ),
        });
    }
    let Some(lost_data) = LostData::with(volume, all) else {
        return Some(Item {
            state: State::Fail,
            title,
            reason: format!(
                "{users} cannot start without it. No other copy and no backup is known. Start the host again."
            ).render(),
            button: html! { a.button href="/volumes" { "See volumes" } },
            command: format!("dunlin volume history {id}"),
        });
    };
    lost_data.begins_with(volume).then(|| Item {
state: State::Fail,
title: html! { "The data of " a href="/volumes" { (lost_data.name()) } " is on " (lost) ", which is lost" },
reason: format!("{} cannot start without it. Start the host again, or restore the newest backup.", lost_data.users()).render(),
button: lost_data.button(frame),
command: lost_data.command(),
})
}

/// The button that promotes a reachable standby copy of a volume.
pub(crate) fn promote(volume: &Volume, frame: &Frame) -> Option<Markup> {
    let standby = volume.standbys.iter().find(|standby| standby.reachable)?;
    let may_write = frame.person.may_write_in(volume.volume.namespace());
    may_write.then(|| {
        html! {
            form method="post" action="/volumes" {
                (frame.token())
                input type="hidden" name="volume" value=(volume.volume);
                input type="hidden" name="node" value=(standby.node);
                button.main name="do" value="promote" { "Start it on " (words::plain(&standby.node_name)) }
            }
        }
    })
}
