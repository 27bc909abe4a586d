//! The list of problems that need attention, worst first. Each has a reason, a suggested action and the equivalent CLI
//! command.

use dunlin_api::{Node, NodeState, OpenAlert, Replica, Volume};
use maud::{Markup, html};

use crate::frame::Frame;
use crate::lost_data::{LostData, is_stranded};
use crate::overview::{Glance, Overview};
use crate::parts::{command, node_link, node_path, path, service_link, status};
use crate::state::State;
use crate::words::{self, sentence};

/// Maximum number of items shown. The tables below list the rest.
const MOST: usize = 8;

/// Prefixes of the node and service alerts. This module detects those problems itself.
const KNOWN_HERE: [&str; 3] = ["node-", "service-", "crash-"];

pub(crate) struct Item {
    state: State,
    title: Markup,
    reason: String,
    button: Markup,
    command: String,
}

/// Collects all problems, worst first.
pub(crate) fn find(of: &Overview, glances: &[Glance<'_>], frame: &Frame) -> Vec<Item> {
    let nodes = of.nodes.iter().filter_map(|node| lost(node, of, frame.at));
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
    // The item of the data names the services that wait for it.
    let waits = |glance: &Glance<'_>| {
        away.iter()
            .any(|volume| volume.used_by.contains(&glance.service.service))
    };
    let services = glances
        .iter()
        .filter(|glance| glance.state.is_trouble() && !waits(glance));
    let alerts = of.alerts.iter().filter(|alert| !is_known_here(alert));
    let mut items: Vec<Item> = services
        .map(service)
        .chain(nodes)
        .chain(volumes)
        .chain(alerts.map(alerted))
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
                p.note.soft { (words::count(items.len() - MOST, "more thing")) " below." }
            }
        }
    }
}

fn is_known_here(alert: &OpenAlert) -> bool {
    KNOWN_HERE.iter().any(|rule| alert.name.starts_with(rule))
}

fn service(glance: &Glance<'_>) -> Item {
    let key = &glance.service.service;
    let (ready, wanted) = (glance.service.ready, glance.service.wanted);
    let failed = glance
        .replicas
        .iter()
        .find(|replica| replica.last_exit.is_some() && !replica.ready);
    let title = html! {
        (service_link(key))
        @if ready == 0 && wanted > 0 { " is down" }
        @else if ready < wanted { " runs " (ready) " of " (words::count(wanted, "replica")) }
        @else { ": " (glance.text) }
    };
    match failed {
        Some(replica) => Item {
            state: glance.state,
            title,
            reason: last_words(replica),
            button: html! { a.button href={ (path(key)) "#logs" } { "Read its logs" } },
            command: format!("dunlin logs --tail 50 {key}"),
        },
        None => Item {
            state: glance.state,
            title,
            reason: glance.reason().map_or_else(String::new, sentence),
            button: html! { a.button href={ (path(key)) "#explain" } { "Explain" } },
            command: format!("dunlin explain {key}"),
        },
    }
}

/// Describes a replica's last exit and quotes its last log line.
pub(crate) fn last_words(replica: &Replica) -> String {
    let Some(exit) = &replica.last_exit else {
        return replica
            .message
            .as_deref()
            .map_or_else(String::new, sentence);
    };
    let how = match exit.oom {
        true => "It exceeded its memory limit".to_owned(),
        false => format!("Its program ended with code {}", exit.code),
    };
    let last = exit
        .last_words
        .iter()
        .rev()
        .map(|line| words::plain(line.trim()));
    let last = last.into_iter().find(|line| !line.is_empty());
    match last {
        Some(line) => format!("{how}: “{line}”"),
        None => format!("{how}."),
    }
}

fn lost(node: &Node, of: &Overview, now: u64) -> Option<Item> {
    let name = words::plain(&node.name);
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
                reason,
                button: button("See what it ran"),
                command,
            })
        }
        NodeState::Suspect => Some(Item {
            state: State::Wait,
            title: title("does not answer"),
            reason: "If this continues, the others take over its replicas within seconds."
                .to_owned(),
            button: button("See what it runs"),
            command,
        }),
        NodeState::Alive if !node.disk_ok => Some(Item {
            state: State::Fail,
            title: title("cannot write to its disk"),
            reason: format!("{name} keeps running its replicas, but cannot store changes."),
            button: button("See the node"),
            command: "dunlin doctor".to_owned(),
        }),
        NodeState::Alive => {
            let (until, hours) = (node.maintenance.until?, 1_000 * 3_600);
            (until < now.saturating_sub(hours)).then(|| Item {
                state: State::Wait,
                title: title("is still in maintenance"),
                reason: "Its window is over.".to_owned(),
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
            ),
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
            ),
            button: html! { a.button href="/volumes" { "See volumes" } },
            command: format!("dunlin volume history {id}"),
        });
    };
    lost_data.begins_with(volume).then(|| Item {
state: State::Fail,
title: html! { "The data of " a href="/volumes" { (lost_data.name()) } " is on " (lost) ", which is lost" },
reason: format!("{} cannot start without it. Start the host again, or restore the newest backup.", lost_data.users()),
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

fn alerted(alert: &OpenAlert) -> Item {
    Item {
        state: State::Wait,
        title: html! { (sentence(&alert.text).trim_end_matches('.')) },
        reason: String::new(),
        button: html! { a.button href="/events" { "See alerts" } },
        command: "dunlin alert ls".to_owned(),
    }
}

/// A one-line status, for pages without room for a whole item.
pub(crate) fn line(glance: &Glance<'_>) -> Markup {
    status(glance.state, &glance.text)
}
