//! The rows of `dunlin doctor` that show the verdicts on services.

use dunlin_api::{Check, CheckStatus, Level};
use dunlin_base::clock::wall_millis;
use dunlin_core::engine::Engine;
use dunlin_core::verdict::rule;

/// More rows would hide the other checks.
const MAX_ROWS: usize = 20;

pub(crate) fn checks(engine: &Engine) -> Vec<Check> {
    let status = engine.status(None, wall_millis());
    let row = |name: &str, level: Level, detail, fix| Check {
        name: name.to_owned(),
        status: match level {
            Level::Down => CheckStatus::Fail,
            _ if level.is_wrong() => CheckStatus::Warn,
            _ => CheckStatus::Ok,
        },
        detail,
        fix,
    };
    let worst = status
        .services
        .first()
        .map_or(Level::Ok, |verdict| verdict.level);
    let fix = worst
        .is_wrong()
        .then(|| "`dunlin status` has the details".to_owned());
    let mut checks = vec![row("services", worst, status.counts(), fix)];
    // The admins have a row of their own.
    let risks = status
        .risks
        .iter()
        .filter(|risk| risk.rule() != rule::ONE_ADMIN)
        .take(MAX_ROWS);
    checks.extend(risks.map(|risk| row("risk", risk.level, risk.to_string(), risk.next.clone())));
    let ports = "published ports";
    for incident in status.incidents.iter().take(MAX_ROWS) {
        let name = if incident.rule() == rule::PORT_CLOSED {
            ports
        } else {
            "incident"
        };
        checks.push(row(
            name,
            incident.level,
            incident.to_string(),
            incident.next.clone(),
        ));
    }
    if status
        .incidents
        .iter()
        .all(|incident| incident.rule() != rule::PORT_CLOSED)
    {
        checks.push(row(
            ports,
            Level::Ok,
            "all have a listener".to_owned(),
            None,
        ));
    }
    checks
}
