//! Container lifecycle hooks: `post_start` and `pre_stop`.

use dunlin_state::model::LifecycleHook;

use super::deploy::labels;
use super::read::View;
use super::report::Report;
use super::service::command;
use super::support::LIFECYCLE;

/// Reads commands to run in the running container: `post_start` or `pre_stop`.
pub(super) fn lifecycle(report: &mut Report, view: &View<'_>) -> Vec<LifecycleHook> {
    let mut hooks = Vec::new();
    if view.is_null() {
        return hooks;
    }
    for item in report.list(view) {
        let mut hook = LifecycleHook::default();
        for (key, field) in report.section(&item, &LIFECYCLE) {
            match key {
                "command" => hook.command = command(report, &field),
                "user" => hook.user = report.given(&field).map(str::to_owned),
                "privileged" => hook.privileged = report.flag(&field).unwrap_or(false),
                "working_dir" => hook.working_dir = report.given(&field).map(str::to_owned),
                "environment" => hook.environment = labels(report, &field),
                _ => report.unhandled(&field),
            }
        }
        match hook.command.is_empty() {
            true => report.fault(&item, "this has no command"),
            false => hooks.push(hook),
        }
    }
    hooks
}
