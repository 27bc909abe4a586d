//! `deploy.placement`: where replicas may run.

use dunlin_state::desired::MAX_REPLICAS;
use dunlin_state::model::{BadConstraint, Constraint, Placement, contradiction};

use super::fault::Position;
use super::preferences::preferences;
use super::read::View;
use super::report::Report;
use super::suggest::closest;
use super::support::PLACEMENT;

/// Maximum number of placement constraints per service. Each is checked on every node for every bid.
const MAX_CONSTRAINTS: usize = 64;

pub(super) fn placement(report: &mut Report, view: &View<'_>) -> Placement {
    let mut placement = Placement::default();
    for (key, field) in report.section(view, &PLACEMENT) {
        match key {
            "constraints" => placement.constraints = constraints(report, &field),
            "max_replicas_per_node" => {
                // For Docker, 0 means no limit.
                let most = report.number(&field, 0, MAX_REPLICAS);
                placement.max_per_node = most.filter(|n| *n > 0);
            }
            "preferences" => placement.spread = preferences(report, &field),
            _ => report.unhandled(&field),
        }
    }
    placement
}

/// The constraints on Swarm roles. Every Dunlin node is both a manager and a worker, so they always hold.
pub(super) fn roles(view: &View<'_>) -> Vec<String> {
    let fields = view.pairs();
    let constraints = fields.iter().find(|(key, _)| *key == "constraints");
    let items = constraints.map(|(_, field)| field.texts_as_written());
    let items = items.unwrap_or_default().into_iter();
    items
        .filter(|text| is_role(text))
        .map(str::to_owned)
        .collect()
}

fn is_role(text: &str) -> bool {
    let plain: String = text.chars().filter(|c| !c.is_whitespace()).collect();
    let rest = plain.to_ascii_lowercase();
    let rest = rest.strip_prefix("node.role");
    let role = rest.and_then(|rest| rest.strip_prefix("==").or_else(|| rest.strip_prefix("!=")));
    matches!(role, Some("manager" | "worker"))
}

fn constraints(report: &mut Report, view: &View<'_>) -> Vec<Constraint> {
    let mut constraints = Vec::new();
    for item in report.list(view) {
        if item.as_text().is_some_and(is_role) {
            continue;
        }
        if constraints.len() == MAX_CONSTRAINTS {
            let text = format!("a service has at most {MAX_CONSTRAINTS} constraints");
            report.fault(&item, text);
            break;
        }
        constraints.extend(constraint(report, &item));
    }
    if let Some(clash) = contradiction(&constraints) {
        let clash: Vec<String> = clash.iter().map(|c| format!("'{c}'")).collect();
        let text = format!(
            "{} exclude each other: no node can meet them",
            clash.join(" and ")
        );
        report.warn_key(view, text);
    }
    constraints
}

pub(super) fn constraint(report: &mut Report, view: &View<'_>) -> Option<Constraint> {
    let text = report.line(view)?;
    let constraint: Constraint = match text.parse() {
        Ok(constraint) => constraint,
        Err(fault) => {
            let BadConstraint {
                text: what,
                hint,
                at,
            } = fault;
            let place = within(view.at(), text, at);
            report.error_hint(place, &view.path, what, hint);
            return None;
        }
    };
    if let Some(hint) = key_hint(constraint.key()) {
        let text = format!("'{}' is not a node attribute", constraint.key());
        report.fault_hint(view, text, hint);
        return None;
    }
    Some(constraint)
}

/// The position of a part of a value, if the value appears in the file verbatim or in quotes. Otherwise the position of
/// the whole value.
fn within(whole: Position, text: &str, at: usize) -> Position {
    let chars = u32::try_from(text.chars().count()).unwrap_or(u32::MAX);
    let at = u32::try_from(at).unwrap_or(u32::MAX);
    let quotes = match whole.width.checked_sub(chars) {
        Some(0) => 0,
        Some(2) => 1,
        Some(_) | None => return whole,
    };
    Position {
        column: whole.column + quotes + at,
        width: chars.saturating_sub(at).max(1),
        ..whole
    }
}

/// Suggests a replacement for `key`, or returns `None` if the key is valid.
pub(super) fn key_hint(key: &str) -> Option<String> {
    if Constraint::is_known_key(key) {
        return None;
    }
    if key == "node.role" {
        let hint = "all nodes are equal, there are no managers: remove it, or give nodes labels";
        return Some(hint.to_owned());
    }
    if let Some(label) = key.strip_prefix("engine.labels.") {
        return Some(format!(
            "give the node a label and write 'node.labels.{label}'"
        ));
    }
    Some(match closest(key, Constraint::FACT_KEYS.into_iter()) {
        Some(near) => format!("did you mean '{near}'?"),
        None => format!(
            "use {}, node.labels.<key> or node.devices.<name>",
            Constraint::FACT_KEYS.join(", ")
        ),
    })
}
