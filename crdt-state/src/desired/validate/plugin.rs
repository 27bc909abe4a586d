//! The rules for plugins, and for services that name a scheduler.

use dunlin_trust::Role;

use super::SpecFault;
use crate::model::{Mode, Plugin, PluginKind, Protocol, ServiceSpec, check_label};

const MAX_TEXT: usize = 300;

pub(super) fn check_plugin(spec: &ServiceSpec) -> Result<(), SpecFault> {
    check_scheduler(spec)
        .and_then(|()| {
            spec.policy.plugin.iter().try_for_each(|plugin| {
                check_declaration(plugin).and_then(|()| check_service(plugin, spec))
            })
        })
        .map_err(SpecFault::BadPlugin)
}

fn check_scheduler(spec: &ServiceSpec) -> Result<(), String> {
    match &spec.policy.scheduler {
        Some(_) if spec.mode == Mode::Global => Err(
            "a global service runs on every node, so no scheduler places it; remove one of the two"
                .to_owned(),
        ),
        Some(name) => check_label("scheduler", name).map_err(|fault| fault.to_string()),
        None => Ok(()),
    }
}

fn check_declaration(plugin: &Plugin) -> Result<(), String> {
    Plugin::check_options(&plugin.options)?;
    if let Some(right) = plugin
        .roles()
        .find(|role| !matches!(role.parse(), Ok(Role::Viewer | Role::Operator(_))))
    {
        return Err(format!(
            "'{right:.80}' is not a right of plugins: use events, logs, usage, alerts, viewer, operator or operator:NAMESPACE"
        ));
    }
    let fault = if plugin.roles().count() > 1 {
        "a plugin's token has one role; name only the widest"
    } else if plugin.kind != PluginKind::Monitor
        && Plugin::STREAMS.iter().any(|stream| plugin.may(stream))
    {
        "only a plugin of the kind 'monitor' receives events, logs or usage"
    } else if [&plugin.description, &plugin.author]
        .iter()
        .any(|text| text.len() > MAX_TEXT || text.contains(char::is_control))
    {
        "a plugin's description and author are one line of at most 300 bytes each"
    } else if !Plugin::TIMEOUT_MS.contains(&plugin.timeout_ms) {
        "a plugin's timeout is 100ms to 10s"
    } else if !Plugin::TAKEOVER_MS.contains(&plugin.takeover_ms) {
        "a scheduler's takeover is 1s to 1h"
    } else {
        return Ok(());
    };
    Err(fault.to_owned())
}

fn check_service(plugin: &Plugin, spec: &ServiceSpec) -> Result<(), String> {
    let port = plugin.port;
    if spec.job.is_some()
        || spec
            .autoscale
            .as_ref()
            .is_some_and(|autoscale| autoscale.min == 0)
    {
        return Err(
            "a plugin must keep running, so it cannot be a job or scale to zero".to_owned(),
        );
    }
    if spec.policy.scheduler.is_some() {
        return Err(
            "a plugin must heal without other plugins, so it cannot name a scheduler".to_owned(),
        );
    }
    let is_routed = spec
        .traffic
        .http
        .iter()
        .any(|route| route.port.is_none_or(|routed| routed == port));
    match spec
        .ports
        .iter()
        .find(|own| (own.target, own.protocol) == (port, Protocol::Tcp))
    {
        None => Err(format!(
            "the plugin's port is not a port of its service; add 'expose: [{port}]'"
        )),
        Some(own) if own.published.is_some() || is_routed => Err(format!(
            "anyone could pose as a node at the plugin's port {port}; publish or route only other ports"
        )),
        Some(_) => Ok(()),
    }
}
