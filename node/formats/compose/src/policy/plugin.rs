//! `x-dunlin.plugin`

use std::ops::RangeInclusive;

use dunlin_state::model::{Plugin, PluginKind};

use crate::read::View;
use crate::report::Report;
use crate::support::PLUGIN;
use crate::units::duration_ms;

pub(super) fn read(report: &mut Report, view: &View<'_>) -> Plugin {
    let (mut plugin, fields) = (Plugin::default(), report.section(view, &PLUGIN));
    for (name, field) in &fields {
        match *name {
            "kind" => {
                plugin.kind = report
                    .choice(field, &PluginKind::ALL.map(|kind| (kind.word(), kind)))
                    .unwrap_or(plugin.kind)
            }
            "port" => plugin.port = report.number(field, 1, u16::MAX).unwrap_or_default(),
            "description" => {
                plugin.description = report.text(field).unwrap_or_default().trim().to_owned()
            }
            "author" => plugin.author = report.text(field).unwrap_or_default().trim().to_owned(),
            "rights" => plugin.rights = report.texts(field).into_iter().collect(),
            "options" => {
                plugin.options = report
                    .assignments(field)
                    .into_iter()
                    .map(|(name, default, _)| (name, default.unwrap_or_default()))
                    .collect()
            }
            "timeout" => {
                plugin.timeout_ms = time(report, field, Plugin::TIMEOUT_MS, "100ms to 10s")
            }
            "takeover" => plugin.takeover_ms = time(report, field, Plugin::TAKEOVER_MS, "1s to 1h"),
            "on_failure" => {
                plugin.fails_open =
                    report.choice(field, &[("refuse", false), ("allow", true)]) == Some(true)
            }
            _ => report.unhandled(field),
        }
    }
    let field = |wanted: &str| {
        fields
            .iter()
            .find(|(name, _)| *name == wanted)
            .map(|(_, field)| field)
    };
    for (name, example) in [
        ("kind", "admission, monitor or scheduler"),
        ("port", "the port at which it answers HTTP"),
    ] {
        if field(name).is_none() && view.is_map() {
            report.fault_hint(
                view,
                format!("the plugin has no '{name}'"),
                format!("add '{name}:' with {example}"),
            );
        }
    }
    for (name, kind) in [
        ("on_failure", PluginKind::Admission),
        ("takeover", PluginKind::Scheduler),
    ] {
        if let Some(field) = field(name).filter(|_| plugin.kind != kind) {
            report.fault(
                field,
                format!("only a plugin of the kind '{}' has '{name}'", kind.word()),
            );
        }
    }
    plugin
}

fn time(
    report: &mut Report,
    field: &View<'_>,
    allowed: RangeInclusive<u64>,
    in_words: &str,
) -> u64 {
    let read = |text: &str| {
        Some(duration_ms(text)?)
            .filter(|ms| allowed.contains(ms))
            .ok_or_else(|| format!("'{text}' is not a time from {in_words}"))
    };
    report.parsed(field, read).unwrap_or_default()
}
