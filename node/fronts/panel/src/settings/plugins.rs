//! The page of plugins.

use dunlin_api::{PermittedImages, PluginSummary};
use dunlin_model::{ImageRef, Plugin};
use maud::{Html, html};

use crate::forms::{Fields, button, form, hidden};
use crate::frame::Frame;
use crate::parts::{empty, section, service_link, status, table, text};
use crate::state::State;
use crate::words;

pub(super) fn page(
    plugins: &[PluginSummary],
    images: &PermittedImages,
    is_admin: bool,
    frame: &Frame,
) -> Html {
    html! {
        p.lead { "A plugin is a service that checks deploys, watches the cluster or places replicas. It has no effect until an admin enables it." }
        @if plugins.is_empty() { div.gap { (empty("No service declares itself a plugin.", "")) } }
        @for one in plugins {
            @let name = one.service.to_string();
            (section(&name, &name, &format!("dunlin plugin inspect {name}"), html! { (facts(one)) @if is_admin { (controls(one, frame)) } }))
        }
        (section("images", "Permitted images", "dunlin image permit", permitted(images)))
    }
}

fn facts(one: &PluginSummary) -> Html {
    let state = match (&one.approved, &one.fault) {
        (None, _) => State::Off,
        (_, Some(_)) => State::Fail,
        _ if one.awaits_approval() => State::Wait,
        _ => State::Ok,
    };
    let plugin = one.plugin();
    let row = [
        service_link(&one.service),
        status(state, one.state()),
        text(plugin.kind.word()),
        text(&plugin.author),
        text(ImageRef::shown(&one.image)),
    ];
    html! {
        (table(["Service", "State", "Kind", "Author", "Image"], [row], ""))
        @if let Some(fault) = &one.fault { p.gap { (status(State::Fail, words::sentence(fault))) } }
        p.gap { (text(&plugin.description)) }
        @if let Some(approved) = &one.approved { (powers("In force:", approved)) }
        @if one.awaits_approval() { (powers("Once approved:", &one.declared)) }
    }
}

fn powers(title: &str, plugin: &Plugin) -> Html {
    html! {
        p.gap {
            strong { (title) }
            @for power in plugin.powers() { " It " (power) "." }
            " Only admins may change its project."
        }
    }
}

fn controls(one: &PluginSummary, frame: &Frame) -> Html {
    let (service, name) = (&one.service, one.service.name());
    let values = Fields(
        one.options
            .iter()
            .map(|(option, value)| (format!("option.{option}"), value.clone()))
            .collect(),
    );
    html! {
        @if one.awaits_approval() {
            @let label = if one.approved.is_some() { "Approve" } else { "Enable" };
            div.gap { (button(frame, ("enable", label), format!("{service} {}", one.fingerprint), &format!("Give {name} these rights?"))) }
        }
        @if one.approved.is_some() {
            div.gap { (button(frame, ("disable", "Disable"), service, &format!("Disable {name}? The nodes stop calling it, and its service keeps running."))) }
        }
        @if !one.options.is_empty() {
            (form(frame, ("options", "Save options"), html! {
                (hidden("subject", service))
                @for (option, value) in &one.options {
                    @let field = format!("option.{option}");
                    (hidden(&format!("before.{option}"), value))
                    @if value.contains('\n') { (values.area(&field, option, "", 2)) } @else { (values.optional(&field, option, "")) }
                }
            }))
        }
    }
}

fn permitted(images: &PermittedImages) -> Html {
    let Some(policy) = &images.policy else {
        return empty("All images are permitted.", "");
    };
    html! {
        (table(["Permitted"], policy.in_words().map(|entry| [text(entry)]), "Nothing is permitted."))
        @for why in &images.forbidden { p.gap { (status(State::Fail, why)) } }
    }
}
