//! Page components shared by several screens.

use dunlin_api::{AutoscaleStatus, ErrorBody};
use dunlin_model::ServiceKey;
use maud::{Markup, html};

use crate::state::State;
use crate::words;

/// Above this count, a number is easier to read than a row of status icons.
const MAX_PIPS: usize = 12;

/// A status icon with its text.
pub(crate) fn status(state: State, text: impl AsRef<str>) -> Markup {
    html! { span class={ "s " (state.class()) } { (words::plain(text.as_ref())) } }
}

/// The equivalent CLI command. One click selects it.
pub(crate) fn command(text: impl AsRef<str>) -> Markup {
    html! { code.cmd { (text.as_ref()) } }
}

/// A form's button for the action `value`, which asks first. It needs no script.
pub(crate) fn confirmed(label: &str, value: &str, question: &str) -> Markup {
    html! {
        details.ask {
            summary.button { (label) }
            p { (question) }
            button.main name="do" value=(value) { "Yes, " (label.to_lowercase()) }
        }
    }
}

/// An icon for each state, followed by `text`.
pub(crate) fn pips(states: &[State], text: impl AsRef<str>) -> Markup {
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

pub(crate) fn service_link(service: &ServiceKey) -> Markup {
    html! { a href=(path(service)) { (service) } }
}

pub(crate) fn node_link(name: &str) -> Markup {
    html! { a href=(node_path(name)) { (words::plain(name)) } }
}

pub(crate) fn node_path(name: &str) -> String {
    format!("/nodes?node={}#one", dunlin_api::routes::escape(name))
}

/// A usage bar from 0 to 100, with a tick at the amount that services reserve.
pub(crate) fn gauge(used: u64, reserved: Option<u64>) -> Markup {
    html! {
        svg.gauge.high[used >= 85] viewBox="0 0 100 5" preserveAspectRatio="none" aria-hidden="true" {
            rect width=(used) height="5" {}
            @if let Some(at) = reserved { path d={ "M" (at) " 0V5" } {} }
        }
    }
}

/// Renders an error with its hint.
pub(crate) fn failure(error: &ErrorBody) -> Markup {
    html! {
        div.empty role="alert" {
            h3.s.fail { span { (words::sentence(&error.message)) } }
            @for fault in &error.faults {
                p {
                    code { (fault.file) @if fault.line > 0 { ":" (fault.line) } @if !fault.path.is_empty() { " " (fault.path) } }
                    " " (words::sentence(&fault.message))
                    @if let Some(hint) = &fault.hint { " " (words::sentence(hint)) }
                }
            }
            @if let Some(hint) = &error.hint { p { (words::sentence(hint)) } }
        }
    }
}

/// A placeholder for an empty list, with the command that adds an entry.
pub(crate) fn empty(text: &str, hint: &str) -> Markup {
    html! { div.empty { p { (text) } @if !hint.is_empty() { (command(hint)) } } }
}

pub(crate) fn autoscale(status: &AutoscaleStatus) -> String {
    let reason = status.reason.as_deref().map(words::plain);
    let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
    format!("{} to {} replicas{reason}", status.min, status.max)
}
