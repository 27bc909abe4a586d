//! The events screen: events, alerts and alert receivers.

use dunlin_api::Verb;
use dunlin_api::{AlertList, AlertReceiver, EventRecord, OpenAlert};
use maud::{Html, html};

use crate::frame::{Frame, Screen};
use crate::parts::{command, empty, prose, status};
use crate::state::State;
use crate::words::{self, ago};

/// Maximum number of events on a page.
const MOST: usize = 200;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// A substring to search for.
    pub find: String,
    /// Whether to show only warnings.
    pub warnings: bool,
}

/// Data for the events screen.
#[derive(Debug, Default)]
pub struct Events {
    /// Oldest first.
    pub events: Vec<EventRecord>,
    pub alerts: AlertList,
    pub filter: EventFilter,
}

impl Events {
    pub fn page(&self, frame: &Frame) -> Html {
        let open = &self.alerts.open;
        let title = match open.len() {
            0 => "No alert is open".to_owned(),
            1 => "1 alert is open".to_owned(),
            n => format!("{n} alerts are open"),
        };
        let content = html! {
            h1 { (title) }
            @if !open.is_empty() { (alerts(open, frame.at)) }
            div.cols { (self.events(frame.at)) (self.receivers(frame)) }
        };
        frame.page(Some(Screen::Events), &title, true, content)
    }

    fn shown(&self) -> Vec<&EventRecord> {
        let find = self.filter.find.trim().to_lowercase();
        let matches = |event: &&EventRecord| {
            let service = event
                .service
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default();
            (!self.filter.warnings || event.warning)
                && [&event.text, &service, &event.seen_by]
                    .iter()
                    .any(|text| text.to_lowercase().contains(&find))
        };
        self.events
            .iter()
            .rev()
            .filter(matches)
            .take(MOST)
            .collect()
    }

    fn events(&self, now: u64) -> Html {
        let shown = self.shown();
        let days = shown.chunk_by(|one, other| words::is_same_day(one.at, other.at));
        html! {
            section aria-labelledby="events" {
                div.bar { h2 #events { "Events" } " " (command("dunlin events --follow")) }
                form.row.filter {
                    input type="search" name="q" value=(self.filter.find) aria-label="Find events" placeholder="Find a service, node or person";
                    select name="kind" aria-label="Kind" {
                        option value="" { "All events" }
                        option value="warnings" selected[self.filter.warnings] { "Warnings" }
                    }
                    button { "Show" }
                }
                @if shown.is_empty() { (empty("No event matches.", "")) } @else {
                    table.events {
                        thead { tr { th scope="col" { "Time" } th scope="col" { "Event" } th scope="col" class="wide" { "Seen by" } } }
                        @for events in days {
                            tbody {
                                @if let Some(first) = events.first() {
                                    tr { th scope="rowgroup" colspan="3" { @if words::is_same_day(first.at, now) { "Today" } @else { (words::day(first.at)) } } }
                                }
                                @for event in events { (row(event)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn receivers(&self, frame: &Frame) -> Html {
        html! {
            section aria-labelledby="told" {
                div.bar { h2 #told { a href="/settings/receivers" { "Receivers" } } }
                @if self.alerts.receivers.is_empty() {
                    (empty("No receiver is notified when something is wrong.", "dunlin alert add NAME URL"))
                } @else {
                    ul.acts { @for receiver in &self.alerts.receivers { li { (self::receiver(receiver, frame)) } } }
                    p.gap { (command("dunlin alert add NAME URL")) }
                }
            }
        }
    }
}

fn alerts(open: &[OpenAlert], now: u64) -> Html {
    html! {
        section aria-labelledby="alerts" {
            h2 #alerts class="hide" { "Alerts" }
            ul.todo {
                @for alert in open {
                    li {
                        h3.s.fail { span { (prose(&alert.text)) } }
                        p { "Since " (words::date(alert.since)) ", " (ago(now, alert.since)) ". " (words::plain(&alert.receiver)) " is notified." }
                        div.do { a.button href="#told" { "See receivers" } " " (command(format!("dunlin alert silence {} --for 2h", words::shell_word(&alert.receiver)))) }
                    }
                }
            }
        }
    }
}

fn row(event: &EventRecord) -> Html {
    let (state, kind) = match (event.missing, event.warning) {
        (true, _) => (State::Lost, "missing:"),
        (_, true) => (State::Wait, "look at this:"),
        (false, false) => (State::Off, ""),
    };
    html! {
        tr {
            td.fit { (words::clock(event.at)) }
            td { span class={ "s " (state.class()) } { span.hide { (kind) } span { @if event.missing { "The events of " (words::plain(&event.seen_by)) " are missing: " } (words::plain(&event.text)) } } }
            td.fit.soft.wide { (words::plain(&event.seen_by)) }
        }
    }
}

fn receiver(receiver: &AlertReceiver, frame: &Frame) -> Html {
    let name = words::plain(&receiver.name);
    let silent = receiver.silent_until.filter(|until| *until > frame.at);
    let may = |verb| frame.person.may(verb, receiver.secret.namespace());
    let (other, text) = match silent {
        Some(_) => ("unsilence", "End the silence"),
        None => ("silence", "Silence for 2 h"),
    };
    html! {
        form.row method="post" action="/events" {
            (frame.token())
            input type="hidden" name="receiver" value=(receiver.secret);
            span {
                (name) small { (words::plain(&receiver.address)) @if let Some(only) = &receiver.namespace { ", only " (only) } }
                @if receiver.failing { (status(State::Fail, "does not get its messages")) }
                @if let Some(until) = silent { small { "silent until " (words::date(until)) } }
            }
            @if may(Verb::Secrets) { " " button name="do" value="test" aria-label={ "Test " (name) } { "Test" } }
            @if may(Verb::Scale) {
                " " button name="do" value=(other) aria-label={ (text) ": " (name) } { (text) }
            }
        }
        (command(format!("dunlin alert test {}", words::shell_word(&receiver.name))))
    }
}
