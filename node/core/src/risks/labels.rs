//! A change of labels that takes an instance from its site.

use std::sync::Arc;

use dunlin_state::desired::{Command, Rejection, preview};
use dunlin_state::model::{Risk, RiskKind};

use super::Before;

pub(super) fn risks(cluster: &impl Before, commands: &[Command]) -> Result<Vec<Risk>, Rejection> {
    let before = cluster.desired();
    let changes = Vec::from_iter(
        commands
            .iter()
            .filter(|one| matches!(one, Command::SetLabels { .. }))
            .cloned(),
    );
    if changes.is_empty() || !before.has_templates() {
        return Ok(Vec::new());
    }
    let mut after = preview(before, &changes)?;
    after.services.retain(|key, _| !key.is_instance());
    after.add_instances(Arc::new(cluster.fleet(&after)), before);
    let mut risks = Vec::new();
    for change in &changes {
        let Command::SetLabels { node, .. } = change else {
            continue;
        };
        let (Some(old), Some(new)) = (before.fleet.host(*node), after.fleet.host(*node)) else {
            continue;
        };
        // A user who names another zone means to move the device.
        if new.site.is_some() && new.site != old.site {
            continue;
        }
        for (key, service) in before
            .instances_on(*node)
            .filter(|(_, service)| service.running)
        {
            let text = match after
                .services
                .get(key)
                .map(|then| after.missing_input(key, &then.spec))
            {
                None => format!(
                    "{key} would stop, because no node of its site would meet its constraints; its data stays"
                ),
                Some(Some(missing)) if before.missing_input(key, &service.spec).is_none() => {
                    format!(
                        "{key} could not start again, because it would wait for {}",
                        missing.what
                    )
                }
                Some(_) => continue,
            };
            let fix = format!(
                "keep the labels of {}, or run `dunlin stop {key}` first",
                old.name
            );
            risks.push(Risk::new(RiskKind::StopsSite, key.to_string(), text, fix));
        }
    }
    Ok(risks)
}
