//! Variables that are not set, and would empty a value in use or a password.

use dunlin_api::Snapshot;
use dunlin_compose::{Gap, GapOwner, GapPlace, Project, ProjectService};
use dunlin_state::model::passwords::{self, Place};
use dunlin_state::model::{Consent, HealthTest, ItemKind, Risk, RiskKind, ServiceSpec};
use serde_json::Value;

use crate::Facts;

/// The risks of the project's gaps. `project` still has its `pre_start` steps and sidecars as services.
pub(crate) fn risks(project: &Project, facts: &Facts, snapshot: &Snapshot) -> Vec<Risk> {
    let of_service = |service: &ProjectService| {
        let known = snapshot.service(&service.key);
        emptied(project, service, known.map(|known| &known.spec))
    };
    let of_items = project.origin.gaps.iter();
    let of_items = of_items.filter_map(|gap| of_item(gap, project, facts, snapshot));
    let services = project.services.iter();
    services.flat_map(of_service).chain(of_items).collect()
}

/// The risks of one service, which runs with the specification `old`, if it runs at all.
pub fn emptied(
    project: &Project,
    service: &ProjectService,
    old: Option<&ServiceSpec>,
) -> Vec<Risk> {
    let gaps = project.origin.gaps.iter();
    let own = gaps.filter(|gap| belongs_to(gap, service, project));
    let risks = own.filter_map(|gap| {
        let harm = harm(gap, old, &service.spec)?;
        let what = match &gap.place {
            GapPlace::Variable(name) => name.clone(),
            GapPlace::Label(name) => format!("the label {name}"),
            GapPlace::Key(key) => format!("'{key}'"),
        };
        Some(risk(gap, &format!("{what} of {} {harm}", service.key)))
    });
    let is_open = |risk: &Risk| !Consent::default().and_labels(&service.spec).allows(risk);
    risks.filter(is_open).collect()
}

fn risk(gap: &Gap, consequence: &str) -> Risk {
    let variable = &gap.variable;
    let message = format!("the variable {variable} is not set, so {consequence}");
    let fix =
        "set the variables in .env or with --env-file; write ${NAME:-} for one that may be empty";
    Risk::new(RiskKind::EmptyVariable, variable, message, fix)
}

fn belongs_to(gap: &Gap, service: &ProjectService, project: &Project) -> bool {
    match (&gap.owner, &gap.place) {
        (GapOwner::Service(name), _) => service.written.name == *name,
        (GapOwner::Step(name, index), _) => {
            let mut services = project.services.iter();
            let owner = services.find(|one| one.written.name == *name);
            let steps = project.services.iter();
            let mut steps = steps.filter(|one| {
                owner.is_some_and(|of| one.written.step_of.as_ref() == Some(&of.key))
            });
            steps
                .nth(*index)
                .is_some_and(|step| step.key == service.key)
        }
        (GapOwner::EnvFile(value), GapPlace::Variable(name)) => {
            service.spec.environment.get(name) == Some(value)
        }
        (GapOwner::EnvFile(_) | GapOwner::Item(..), _) => false,
    }
}

const LOSES: &str = "loses its value";
const HAS_NO_PASSWORD: &str = "gets an empty password";

fn harm(gap: &Gap, old: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<&'static str> {
    let Some(old) = old else {
        return is_password(gap, new).then_some(HAS_NO_PASSWORD);
    };
    let before = texts(old, &gap.place);
    let now = texts(new, &gap.place);
    if before == now || before.iter().any(|text| gap.is_in(text)) {
        return None;
    }
    if before
        .iter()
        .any(|text| !text.is_empty() && !now.contains(text))
    {
        return Some(LOSES);
    }
    is_password(gap, new).then_some(HAS_NO_PASSWORD)
}

fn is_password(gap: &Gap, spec: &ServiceSpec) -> bool {
    let place = match &gap.place {
        GapPlace::Variable(name) => Some(Place::Variable(name.clone())),
        GapPlace::Key(key) if key == "command" => Some(Place::Command),
        GapPlace::Key(key) if key == "entrypoint" => Some(Place::Entrypoint),
        GapPlace::Key(_) | GapPlace::Label(_) => None,
    };
    let is_empty = || place.is_some_and(|place| passwords::empty(spec).contains(&place));
    !gap.is_optional && (passwords::is_variable(&gap.variable) || is_empty())
}

/// The texts that a specification has at a place of the file.
fn texts(spec: &ServiceSpec, place: &GapPlace) -> Vec<String> {
    let key = match place {
        GapPlace::Variable(name) => {
            return spec.environment.get(name).cloned().into_iter().collect();
        }
        GapPlace::Label(name) => return spec.all_labels().remove(name).into_iter().collect(),
        GapPlace::Key(key) => key.as_str(),
    };
    let field = match (key, spec.health.as_ref().map(|health| &health.test)) {
        ("command", _) => return vec![spec.command.join(" ")],
        ("entrypoint", _) => return vec![spec.entrypoint.join(" ")],
        ("healthcheck", Some(HealthTest::Exec(words))) => return vec![words.join(" ")],
        ("healthcheck", Some(HealthTest::Shell(line))) => return vec![line.clone()],
        ("x-dunlin", _) => "traffic",
        // The other fields have the names of Compose's keys.
        _ => key,
    };
    let whole = serde_json::to_value(spec).unwrap_or_default();
    let field = whole.get(field).or(whole["container"].get(field));
    field.map(leaves).unwrap_or_default()
}

fn leaves(value: &Value) -> Vec<String> {
    match value {
        Value::Array(items) => items.iter().flat_map(leaves).collect(),
        Value::Object(fields) => fields.values().flat_map(leaves).collect(),
        Value::String(text) => vec![text.clone()],
        Value::Number(number) => vec![number.to_string()],
        Value::Null | Value::Bool(_) => Vec::new(),
    }
}

/// The snapshot has no contents, so every change of a secret or config with a gap counts.
fn of_item(gap: &Gap, project: &Project, facts: &Facts, snapshot: &Snapshot) -> Option<Risk> {
    let GapOwner::Item(kind, name) = &gap.owner else {
        return None;
    };
    let mut items = project.items.iter();
    let item = items.find(|item| item.kind == *kind && item.key.name() == name)?;
    let known = match kind {
        ItemKind::Secret => &snapshot.secrets,
        ItemKind::Config => &snapshot.configs,
    };
    let harm = match known.iter().find(|known| known.name == item.key) {
        Some(known) => (known.content != facts.content_of(item)?).then_some("loses a value"),
        None => passwords::is_variable(&gap.variable).then_some(HAS_NO_PASSWORD),
    }?;
    Some(risk(gap, &format!("the {kind} {} {harm}", item.key)))
}

#[cfg(test)]
mod tests;
