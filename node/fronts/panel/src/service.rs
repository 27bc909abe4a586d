//! The screen of one service: its replicas, why some are missing, its logs, its history and its actions.

use dunlin_api::Verb;
use dunlin_api::{
    Explanation, HistoryEntry, HttpProxyRoute, Level, LogRecord, Replica, RevisionEntry,
    ServiceDetail, ServiceVerdict, StatsRecord, Verdict,
};
use dunlin_model::{ContainerOptions, ImageRef, Mode, Phase, Phrase, ProjectKey, Slot};
use maud::{Html, html};

use crate::attention::details;
use crate::frame::{Frame, Screen};
use crate::hints::linked;
use crate::logs::{LogFilter, log_line};
use crate::parts::{self, command, node_link, prose, status};
use crate::state::{State, of_level, of_replica};
use crate::used::Used;
use crate::{spec, words};

/// Maximum rows in the replica table.
const MOST_REPLICAS: usize = 100;

/// Maximum history entries shown.
const MOST_CHANGES: usize = 15;

/// A service's history.
#[derive(Debug, Default)]
pub struct Past {
    /// Newest first.
    pub changes: Vec<HistoryEntry>,
    /// Newest first.
    pub revisions: Vec<RevisionEntry>,
}

/// Data for the service screen.
#[derive(Debug)]
pub struct Service {
    pub detail: ServiceDetail,
    pub explanation: Option<Explanation>,
    pub past: Past,
    /// The service's HTTP proxy routes.
    pub routes: Vec<HttpProxyRoute>,
    /// Oldest first.
    pub logs: Vec<LogRecord>,
    pub filter: LogFilter,
    pub used: Vec<StatsRecord>,
}

impl Service {
    pub fn page(&self, frame: &Frame) -> Html {
        let key = &self.detail.service;
        let (state, words) = self.state();
        let may_write = frame.person.may_deploy_in(key.namespace());
        let content = html! {
            p.soft {
                @if let Some(project) = self.project() { a href=(parts::project_path(&project)) { (project) } }
                @else { a href={ "/?q=" (key.namespace()) "/" } { (key.namespace()) } }
            }
            h1 { (key.name()) }
            p.lead { (status(state, &words)) }
            (self.explain())
            div.cols.service {
                div {
                    (self.replicas(frame.at))
                    @if self.detail.spec.policy.per.is_some() { (self.sites()) } @else { (self.logs()) }
                    (self.history(frame, may_write))
                }
                div {
                    (self.facts(frame.at))
                    (self.actions(frame))
                }
            }
        };
        frame.page(
            Some(Screen::Overview),
            &format!("{key}: {words}"),
            true,
            content,
        )
    }

    fn sites(&self) -> Html {
        let instances = std::collections::BTreeSet::from_iter(
            self.detail.replicas.iter().map(|replica| &replica.service),
        );
        let links = html! {
            p.note {
                "Each site has its own logs: "
                @for key in instances { a href=(parts::path(key)) { (key.site().unwrap_or_default()) } " " }
            }
        };
        parts::section("logs", "Logs", "", links)
    }

    fn project(&self) -> Option<ProjectKey> {
        ProjectKey::of(
            &self.detail.service,
            self.detail.spec.policy.project.as_deref(),
        )
    }

    fn verdict(&self) -> Option<&ServiceVerdict> {
        self.explanation.as_ref()?.verdict.as_ref()
    }

    fn state(&self) -> (State, String) {
        let (level, summary) = self.verdict().map_or((Level::Unknown, ""), |verdict| {
            (verdict.level, &verdict.summary)
        });
        let text = match level {
            Level::Down => "it is down",
            Level::Degraded => "it is degraded",
            Level::Warning => "it needs attention",
            Level::Unknown => "its state is unknown",
            Level::Changing | Level::Ok | Level::Stopped => summary,
        };
        (of_level(level), words::sentence(text))
    }

    /// The replicas that are not superseded.
    fn living(&self) -> impl Iterator<Item = &Replica> {
        self.detail
            .replicas
            .iter()
            .filter(|replica| !replica.superseded)
    }

    fn explain(&self) -> Html {
        let key = &self.detail.service;
        let findings: Vec<_> = self
            .verdict()
            .into_iter()
            .flat_map(ServiceVerdict::distinct)
            .filter(|finding| finding.level.is_wrong())
            .collect();
        let unplaced = self
            .explanation
            .as_ref()
            .filter(|_| !self.detail.vacant.is_empty());
        html! {
            @if findings.is_empty() {
                // The script patches elements by position, and would replace the followed log.
                section hidden {}
            } @else {
                section aria-labelledby="explain" {
                    div.bar { h2 #explain { "What is wrong" } " " (command(format!("dunlin explain {key}"))) }
                    @for finding in findings { p.say { (prose(finding.summary())) " " (details(finding)) } }
                    @if let Some(explanation) = unplaced { (verdicts(explanation)) }
                }
            }
        }
    }

    fn replicas(&self, now: u64) -> Html {
        let key = &self.detail.service;
        let used = Used::of(&self.used);
        let cell = |value: Option<String>| value.unwrap_or_else(|| "–".to_owned());
        html! {
            section aria-labelledby="replicas" {
                div.bar { h2 #replicas { "Replicas" } " " (command(format!("dunlin ps {key}"))) }
                @if self.detail.replicas.is_empty() && self.detail.vacant.is_empty() {
                    (parts::empty("It has none now.", &format!("dunlin scale {key}=1")))
                } @else {
                    table.list {
                        thead {
                            tr {
                                th scope="col" { "Replica" } th scope="col" { "State" } th scope="col" { "Node" }
                                th scope="col" { "Runs for" } th scope="col" { "CPU cores, 24 hours" }
                                th scope="col" class="right" { "Memory" }
                            }
                        }
                        tbody {
                            @for replica in self.detail.replicas.iter().take(MOST_REPLICAS) {
                                @let (state, text) = of_replica(replica);
                                @let load = used.replica(replica);
                                tr {
                                    th scope="row" { (name(key.name(), replica.slot)) }
                                    td title=[replica.message.as_deref().map(words::plain)] { (status(state, text)) }
                                    td data-l="Node" { span { (node_link(&replica.node_name)) } }
                                    td data-l="Runs for" { (cell(Self::age(replica, now))) }
                                    td data-l="CPU cores" { @match load { Some(load) => { (load.cpu(true)) }, None => { "–" } } }
                                    td data-l="Memory" class="right" { (cell(load.map(|load| words::bytes(load.memory())))) }
                                }
                            }
                            @for slot in self.detail.vacant.iter().take(MOST_REPLICAS) {
                                tr {
                                    th scope="row" { (name(key.name(), *slot)) }
                                    td { (status(State::Wait, "has no node")) }
                                    td data-l="Node" { "–" } td data-l="Runs for" { "–" }
                                    td data-l="CPU cores" { "–" } td data-l="Memory" class="right" { "–" }
                                }
                            }
                        }
                    }
                    @if self.detail.replicas.len() > MOST_REPLICAS {
                        p.note.soft { "These are the first " (MOST_REPLICAS) " of " (self.detail.replicas.len()) "." }
                    }
                }
            }
        }
    }

    fn age(replica: &Replica, now: u64) -> Option<String> {
        let started = replica
            .started_at
            .filter(|_| replica.phase == Phase::Running)?;
        Some(words::span(now.saturating_sub(started)))
    }

    fn logs(&self) -> Html {
        let key = &self.detail.service;
        let filter = &self.filter;
        let slots = self
            .living()
            .map(|replica| (slot_value(replica), name(key.name(), replica.slot)));
        let slots: Vec<(String, String)> = slots.take(MOST_REPLICAS).collect();
        html! {
            section aria-labelledby="logs" {
                div.bar { h2 #logs { "Logs" } " " (command(format!("dunlin logs --follow {key}"))) }
                form.row.filter action="#logs" {
                    input type="search" name="grep" value=(filter.grep) aria-label="Find in the logs" placeholder="Find in the logs";
                    select name="slot" aria-label="Replica" {
                        option value="" { "All replicas" }
                        @for (value, name) in &slots { option value=(value) selected[*value == filter.slot] { (name) } }
                    }
                    select name="since" aria-label="Time" {
                        @for (value, name) in LogFilter::TIMES { option value=(value) selected[value == filter.since] { (name) } }
                    }
                    button { "Show" }
                }
                @if self.logs.is_empty() {
                    div.empty data-keep { p { "No line matches." } }
                }
                ol.log tabindex="0" aria-label="Log lines, oldest first" data-keep data-follow={ (parts::path(key)) "/follow" } hidden[self.logs.is_empty()] {
                    @for record in &self.logs { (log_line(record)) }
                }
            }
        }
    }

    fn history(&self, frame: &Frame, may_write: bool) -> Html {
        let key = &self.detail.service;
        let changes = &self.past.changes;
        html! {
            section aria-labelledby="history" {
                div.bar { h2 #history { "History" } " " (command(format!("dunlin history {key}"))) }
                ol.past {
                    @for changes in changes.chunk_by(is_together).take(MOST_CHANGES) {
                        @let difference = changes.iter().find_map(|change| self.difference(change));
                        li {
                            @match difference {
                                Some((before, after)) => {
                                    details {
                                        summary { (headline(changes)) span { "Differences" } }
                                        div {
                                            (spec::diff(&before.spec, &after.spec, None))
                                            @if may_write {
                                                form.row method="post" {
                                                    (frame.token())
                                                    input type="hidden" name="revision" value=(before.revision);
                                                    (parts::confirmed("Roll back", "back", &format!("Return {key} to its revision before this change?"))) " "
                                                    (command(format!("dunlin rollback {key} --to {}", spec::short(&before.revision))))
                                                }
                                            }
                                        }
                                    }
                                },
                                None => { p { (headline(changes)) } },
                            }
                        }
                    }
                }
            }
        }
    }

    /// The revision before a change, and the revision that the change created.
    fn difference(&self, change: &HistoryEntry) -> Option<(&RevisionEntry, &RevisionEntry)> {
        let made = change.revision.as_ref()?;
        let mut older = self.past.revisions.iter();
        let after = older.find(|entry| entry.revision == *made && entry.at <= change.at)?;
        Some((older.next()?, after))
    }

    fn facts(&self, now: u64) -> Html {
        let (detail, wanted) = (&self.detail, &self.detail.spec);
        let changed = self.past.revisions.iter().find(|entry| entry.current);
        let age =
            changed.map(|entry| format!(", {} old", words::span(now.saturating_sub(entry.at))));
        let requests = Used::of(&self.used).requests;
        let constraints: Vec<String> = wanted
            .placement
            .constraints
            .iter()
            // Dunlin adds these itself; the user has not written them.
            .filter(|one| !matches!(one.device(), Some(ContainerOptions::FACT | ImageRef::FACT)))
            .map(ToString::to_string)
            .collect();
        html! {
            section aria-labelledby="facts" {
                h2 #facts class="hide" { "Facts" }
                dl.facts {
                    @for route in &self.routes {
                        dt { "Address" }
                        dd { (parts::route_link(route)) }
                    }
                    dt { @if wanted.image.is_empty() { "Program" } @else { "Image" } } dd { (words::plain(&spec::workload(wanted))) }
                    dt { "Revision" } dd { (spec::short(&detail.revision)) (age.unwrap_or_default()) }
                    @if requests > 0 { dt { "Requests" } dd { (requests) " in 24 hours" } }
                    @if let Some(text) = spec::reserves(wanted) { dt { "Reserves" } dd { (text) " each" } }
                    @if !constraints.is_empty() { dt { "Runs on" } dd { "nodes with " (constraints.join(", ")) } }
                    @if let Some(status) = &detail.autoscale { dt { "Follows load" } dd { (parts::autoscale(status)) } }
                    @for (name, value) in wanted.labels.iter().take(20) { dt { (words::plain(name)) } dd { (words::plain(value)) } }
                }
            }
        }
    }

    fn actions(&self, frame: &Frame) -> Html {
        let (detail, key) = (&self.detail, &self.detail.service);
        let [scales, deploys, enters] = [Verb::Scale, Verb::Deploy, Verb::Exec]
            .map(|verb| frame.person.may(verb, key.namespace()));
        let is_replicated = detail.spec.mode == Mode::Replicated && detail.spec.job.is_none();
        let has_past = self.past.revisions.len() > 1;
        let act = |label: &str, value: &str, button: &str, hint: String| {
            html! {
                li {
                    form.row method="post" {
                        (frame.token()) span { (label) } " "
                        @match value {
                            "stop" => (parts::confirmed(button, value, &format!("Stop all replicas of {key}?"))),
                            "rollback" => (parts::confirmed(button, value, &format!("Return {key} to its previous revision?"))),
                            _ => button name="do" value=(value) { (button) },
                        }
                    }
                    (command(hint))
                }
            }
        };
        html! {
            section aria-labelledby="actions" {
                div.bar { h2 #actions { "Actions" } }
                @if !scales && !enters {
                    p { (status(State::Deny, format!("Only operators of {} may change it.", key.namespace()))) }
                } @else {
                    ul.acts {
                        @if scales && is_replicated && detail.autoscale.is_none() {
                            li {
                                form.row method="post" {
                                    (frame.token())
                                    label for="n" { "Replicas" } " "
                                    input #n name="replicas" type="number" min="0" max="1000" required value=(detail.scale); " "
                                    button name="do" value="scale" { "Scale" }
                                }
                                (command(format!("dunlin scale {key}={}", detail.scale)))
                            }
                        }
                        @if deploys && detail.running && detail.spec.job.is_none() {
                            (act("One replica at a time", "restart", "Restart", format!("dunlin restart --no-pull {key}")))
                        }
                        @if deploys && has_past { (act("Previous revision", "rollback", "Roll back", format!("dunlin rollback {key}"))) }
                        @if scales && detail.running { (act("All replicas", "stop", "Stop", format!("dunlin stop {key}"))) }
                        @else if scales { (act("All replicas", "start", "Start", format!("dunlin start {key}"))) }
                        @if enters { (self.shell()) }
                        @if let Some(project) = self.project().filter(|_| deploys) {
                            li {
                                div.row {
                                    span { "The Compose file of " (project) } " "
                                    a.button href=(parts::editor_path(&project)) { "Edit" }
                                }
                                (command("dunlin deploy compose.yaml"))
                            }
                        }
                    }
                }
            }
        }
    }

    /// The form that opens a shell. The shell needs JavaScript; without it, the target page says so.
    fn shell(&self) -> Html {
        let key = &self.detail.service;
        let running: Vec<&Replica> = self
            .living()
            .filter(|replica| replica.phase == Phase::Running)
            .collect();
        html! {
            @if !running.is_empty() {
                li {
                    form.row action={ (parts::path(key)) "/shell" } {
                        label for="sh" { "Shell in" } " "
                        select #sh name="slot" {
                            @for replica in running.iter().take(MOST_REPLICAS) {
                                option value=(slot_value(replica)) { (name(key.name(), replica.slot)) }
                            }
                        } " "
                        button { "Open" }
                    }
                    (command(format!("dunlin exec -it {key} sh")))
                }
            }
        }
    }

    /// A terminal in one replica.
    pub fn shell_page(frame: &Frame, service: &dunlin_model::ServiceKey, slot: &str) -> Html {
        let slot = words::plain(slot);
        let which = match slot.is_empty() {
            true => service.to_string(),
            false => format!("{service}.{slot}"),
        };
        let content = html! {
            p.soft { a href=(parts::path(service)) { (service) } }
            h1 { "Shell in " (which) }
            div.bar.gap { p #shell-state role="status" { "This page needs its script." } " " (command(format!("dunlin exec -it {which} sh"))) }
            div #terminal data-shell={ (parts::path(service)) "/exec" } data-slot=(slot) data-token=(frame.token) {}
            script src={ "/assets/" (frame.edition) "/terminal.js" } defer {}
        };
        frame.page(
            Some(Screen::Overview),
            &format!("Shell in {which}"),
            false,
            content,
        )
    }
}

fn verdicts(explanation: &Explanation) -> Html {
    html! {
        table.list {
            thead { tr { th scope="col" { "Node" } th scope="col" { "Can run another?" } th scope="col" { "Reason" } th scope="col" { "What would help" } } }
            tbody {
                @for node in explanation.nodes.iter().take(MOST_REPLICAS) {
                    @let reasons = node.reasons.iter().map(|reason| words::sentence(&reason.text));
                    @let fixes = node.reasons.iter().filter_map(|reason| reason.fix.as_deref()).map(words::sentence);
                    tr {
                        th scope="row" { (node_link(&node.name)) }
                        td data-l="Can run another" { @if node.verdict == Verdict::Fits { "yes" } @else { "no" } }
                        td data-l="Reason" { span { (linked(&reasons.collect::<Vec<_>>().join(" "))) } }
                        td data-l="Would help" { span { (linked(&fixes.collect::<Vec<_>>().join(" "))) } }
                    }
                }
            }
        }
    }
}

/// Whether two entries belong to the same change. One deploy can change several aspects.
fn is_together(one: &HistoryEntry, other: &HistoryEntry) -> bool {
    (one.at, &one.author, one.lost) == (other.at, &other.author, other.lost)
}

fn headline(changes: &[HistoryEntry]) -> Html {
    let first = changes.first();
    let what = changes
        .iter()
        .filter_map(|change| match change.aspect.as_str() {
            "image" if Phrase::NoImage.is_in(&change.summary) => None,
            "image" => Some(words::plain(spec::short_digest(&change.summary)).into_owned()),
            _ => Some(words::plain(&change.summary).into_owned()),
        });
    let what: Vec<String> = what.collect();
    html! {
        @if let Some(change) = first {
            (words::date(change.at))
            span {
                (words::plain(&change.author)) ": " (what.join(", "))
                @if change.lost { " (another change at the same time won)" }
            }
        }
    }
}

/// A replica's name: `web.0`, or `web` for a global service.
fn name(service: &str, slot: Slot) -> String {
    match slot {
        Slot::Replica(index) => format!("{service}.{index}"),
        Slot::Node(_) => service.to_owned(),
    }
}

/// The value of the API's slot parameter for a replica.
fn slot_value(replica: &Replica) -> String {
    match replica.slot {
        Slot::Replica(index) => index.to_string(),
        Slot::Node(_) => replica.node_name.clone(),
    }
}
