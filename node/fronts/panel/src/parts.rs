//! Page components shared by several screens.

use dunlin_api::routes::{escape, fill};
use dunlin_api::{AutoscaleStatus, ErrorBody, HttpProxyRoute};
use dunlin_model::{ProjectKey, ServiceKey, VolumeId};
use maud::{Html, html};

use crate::hints::linked;
use crate::state::State;
use crate::words;

/// Above this count, a number is easier to read than a row of status icons.
const MAX_PIPS: usize = 12;

/// A status icon with its text.
pub(crate) fn status(state: State, text: impl AsRef<str>) -> Html {
    let text = words::plain(text.as_ref());
    html! { span class={ "s " (state.class()) } { @if text.contains('`') { span { (linked(&text)) } } @else { (text) } } }
}

/// The equivalent CLI command. One click selects it.
pub(crate) fn command(text: impl AsRef<str>) -> Html {
    html! { code.cmd { (text.as_ref()) } }
}

/// A form's button for the action `value`, which asks first. It needs no script.
pub(crate) fn confirmed(label: &str, value: &str, question: &str) -> Html {
    html! {
        details.ask.removes[value == "remove"] {
            summary.button { (label) }
            p { (question) }
            button.main name="do" value=(value) { "Yes, " (label.to_lowercase()) }
        }
    }
}

/// An icon for each state, followed by `text`.
pub(crate) fn pips(states: &[State], text: impl AsRef<str>) -> Html {
    html! {
        @if !states.is_empty() && states.len() <= MAX_PIPS {
            span.pips aria-hidden="true" { @for state in states { i class=(state.class()) {} } }
        }
        span { (text.as_ref()) }
    }
}

/// The path of a service's screen. The names are DNS labels, so they need no escaping.
pub(crate) fn path(service: &ServiceKey) -> String {
    format!("/services/{}/{}", service.namespace(), service.name())
}

pub(crate) fn service_link(service: &ServiceKey) -> Html {
    html! { a href=(path(service)) { (service) } }
}

pub(crate) fn node_link(name: &str) -> Html {
    html! { a href=(node_path(name)) { (words::plain(name)) } }
}

pub(crate) fn node_path(name: &str) -> String {
    format!("/nodes?node={}#one", escape(name))
}

/// A usage bar from 0 to 100, with a tick at the amount that services reserve.
pub(crate) fn gauge(used: u64, reserved: Option<u64>) -> Html {
    html! {
        svg.gauge.high[used >= 85] viewBox="0 0 100 5" preserveAspectRatio="none" aria-hidden="true" {
            rect width=(used) height="5" {}
            @if let Some(at) = reserved { path d={ "M" (at) " 0V5" } {} }
        }
    }
}

/// Renders an error with its hint.
pub(crate) fn failure(error: &ErrorBody) -> Html {
    html! {
        div.empty role="alert" {
            // The message repeats the faults in the form of a terminal.
            p.s.fail { strong { @if error.faults.is_empty() { (prose(&error.message)) } @else { "The files have " (words::count(error.faults.len(), "error")) "." } } }
            @for fault in &error.faults {
                p {
                    b { (words::plain(&fault.file)) @if fault.line > 0 { ", line " (fault.line) } ": " }
                    (prose(&fault.message))
                    @if let Some(hint) = &fault.hint { " " (prose(hint)) }
                    @if let Some(excerpt) = &fault.excerpt { samp.last { (words::plain(excerpt)) } }
                }
            }
            @if let Some(hint) = error.hint.as_ref().filter(|_| error.choices.is_empty()) { p { (prose(hint)) } }
        }
    }
}

/// A sentence of the daemon, with links or code for its `commands`.
pub(crate) fn prose(text: &str) -> Html {
    linked(&words::sentence(text))
}

/// A section with its heading, and the command that shows the same.
pub(crate) fn section(id: &str, title: &str, hint: &str, content: Html) -> Html {
    html! {
        section id=(id) aria-label=(title) {
            div.bar { h2 { (title) } @if !hint.is_empty() { " " (command(hint)) } }
            (content)
        }
    }
}

pub(crate) fn is_blank(html: &Html) -> bool {
    html.clone().into_string().is_empty()
}

/// A table whose first column names the rows, or `nothing` without rows. A column without a name holds buttons.
pub(crate) fn table<const N: usize>(
    columns: [&str; N],
    rows: impl IntoIterator<Item = [Html; N]>,
    nothing: &str,
) -> Html {
    let rows = Vec::from_iter(rows);
    html! {
        @if rows.is_empty() {
            (empty(nothing, ""))
        } @else {
            table.list {
                thead { tr { @for name in columns { th scope="col" { @if name.is_empty() { span.hide { "Action" } } @else { (name) } } } } }
                tbody {
                    @for row in rows {
                        tr {
                            @for (at, cell) in row.into_iter().enumerate() {
                                @if at == 0 {
                                    th scope="row" { (cell) }
                                } @else if columns[at].is_empty() {
                                    td.act { (cell) }
                                } @else {
                                    td data-l=(columns[at]) { @if !is_blank(&cell) { div { (cell) } } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

pub(crate) fn text(text: impl ToString) -> Html {
    html! { (words::plain(&text.to_string())) }
}

pub fn project_path(project: &ProjectKey) -> String {
    fill("/projects/{}/{}", project)
}

pub(crate) fn editor_path(project: &ProjectKey) -> String {
    format!(
        "/deploy?namespace={}&project={}",
        escape(&project.namespace),
        escape(&project.name)
    )
}

pub fn volume_path(volume: &VolumeId) -> String {
    fill("/volumes/{}/{}", volume)
}

pub(crate) fn route_link(route: &HttpProxyRoute) -> Html {
    let is_public = route
        .certificate
        .as_ref()
        .is_some_and(|certificate| certificate.by != "internal");
    let scheme = if is_public || route.https_only {
        "https"
    } else {
        "http"
    };
    let name = format!("{}{}", route.host, route.path);
    html! {
        @if route.host.is_empty() { "any host" (name) }
        @else if route.host.contains('*') { (name) }
        @else { a href={ (scheme) "://" (name) } rel="noreferrer" { (name) } }
    }
}

/// A placeholder for an empty list, with the command that adds an entry.
pub(crate) fn empty(text: &str, hint: &str) -> Html {
    html! { div.empty { p { (text) } @if !hint.is_empty() { (command(hint)) } } }
}

pub(crate) fn autoscale(status: &AutoscaleStatus) -> String {
    let reason = status.reason.as_deref().map(words::plain);
    let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
    format!("{} to {} replicas{reason}", status.min, status.max)
}
