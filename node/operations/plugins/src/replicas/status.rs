//! Asks a replica for its status, and turns that into problems of this node.
//!
//! A plugin lists all its open alerts each time, so that none stays open because a message was lost.

use std::time::Duration;

use dunlin_api::PluginStatus;
use dunlin_state::model::{Level, Plugin, Problem, ServiceKey, alert_text};

use super::Replica;
use super::http::Target;
use crate::Plugins;
use crate::wire::{one_line, parse};

pub(super) const EVERY: Duration = Duration::from_secs(1);
/// Failures in a row that are a fault. Fewer may be a restart.
const FAILURES: u32 = 3;
/// Half of the problems that a node reports.
const MAX_ALERTS: usize = 16;
const MAX_NAME: usize = 150;

pub(super) async fn watch(target: &Target<'_>) {
    let (mut alerts, mut failures) = (Vec::new(), 0_u32);
    loop {
        let mut problems = Vec::new();
        match ask(target).await {
            Ok(open) => (alerts, failures) = (open, 0),
            Err(why) => {
                failures = failures.saturating_add(1);
                problems.extend((failures >= FAILURES).then(|| failure(target.replica, &why)));
            }
        }
        problems.extend_from_slice(&alerts);
        publish(target.plugins, target.replica, problems);
        tokio::time::sleep(EVERY).await;
    }
}

pub(super) async fn ask(target: &Target<'_>) -> Result<Vec<Problem>, String> {
    let status: PluginStatus = parse(&target.post("status", b"{}".into()).await?)?;
    let (mut alerts, plugin) = (
        Vec::from_iter(status.alerts.into_iter().flatten()),
        target.replica.id.service.name(),
    );
    if !alerts.is_empty() && !target.replica.plugin.may(Plugin::ALERTS) {
        return Err("it raises alerts without the right 'alerts'".to_owned());
    }
    if alerts
        .iter()
        .any(|(name, _)| !(1..=MAX_NAME).contains(&name.len()) || name.contains(char::is_control))
    {
        return Err(format!(
            "the name of one of its alerts is not one line of 1 to {MAX_NAME} bytes"
        ));
    }
    if alerts.len() > MAX_ALERTS {
        alerts.truncate(MAX_ALERTS - 1);
        alerts.push((
            "…".to_owned(),
            "more alerts are open than can be shown".to_owned(),
        ));
    }
    let problems = alerts.into_iter().map(|(name, text)| Problem {
        alert: format!("plugin/{plugin}/{name}"),
        namespace: None,
        text: alert_text(&format!("{plugin}: {}", one_line(&text))),
        impact: None,
    });
    Ok(problems.collect())
}

pub(crate) fn failure_alert(plugin: &ServiceKey) -> String {
    format!("plugin-failing/{plugin}")
}

pub(super) fn failure(replica: &Replica, why: &str) -> Problem {
    let (service, name) = (&replica.id.service, replica.id.service.name());
    let problem = Problem {
        alert: failure_alert(service),
        namespace: Some(service.namespace().to_owned()),
        text: alert_text(&format!("the plugin {name} fails: {why}")),
        impact: None,
    };
    problem.affecting(
        vec![service.clone()],
        Level::Degraded,
        &format!("read `dunlin logs {service}`, or run `dunlin plugin disable {name}`"),
    )
}

pub(super) fn publish(plugins: &Plugins, replica: &Replica, problems: Vec<Problem>) {
    plugins.problems.send_if_modified(|all| {
        all.insert(replica.id.clone(), problems.clone())
            .unwrap_or_default()
            != problems
    });
}
