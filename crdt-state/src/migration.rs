//! Reads what earlier releases have written to desired state.
//!
//! Releases up to 0.5.0 wrote some registers in a form that kept still older nodes from acting on them. Nothing writes
//! these forms any more, and 0.5.0 reads the plain ones as well. A request for a run may also be stored as the list of
//! its fields, which serde reads by itself.

#[cfg(test)]
mod tests;

use serde_json::{Map, Value, json};

use crate::model::{
    Constraint, ConstraintOp, ContainerOptions, DockerRecord, HttpRoute, ServiceSpec,
};

/// The field of `policy` that announces the barrier of rules. It is true if the placement has other changes in place.
const RULES_BARRIER: &str = "bars_earlier_releases";

/// Removes the constraint that kept the services of a namespace with rules off nodes that would ignore the rules. It
/// was stored as a change in place, so it is no part of the revision.
pub(crate) fn remove_rules_barrier(spec: &mut Map<String, Value>) {
    let Some(Value::Object(policy)) = spec.get_mut("policy") else {
        return;
    };
    let Some(has_changes) = policy.remove(RULES_BARRIER) else {
        return;
    };
    let Some(Value::Object(in_place)) = policy.get_mut("in_place") else {
        return;
    };
    if has_changes == true {
        let placement = in_place.get_mut("placement");
        if let Some(Value::Array(all)) = placement.and_then(|one| one.get_mut("constraints")) {
            all.pop_if(|last| *last == json!(ContainerOptions::constraint(6)));
        }
    } else if in_place.remove("placement").is_some() && in_place.is_empty() {
        policy.remove("in_place");
    }
}

/// Removes the constraint that kept a service with sealed variables off nodes that would run it with empty ones. No
/// node meets it.
pub(crate) fn remove_seal_barrier(spec: &mut Value) {
    let barrier = Constraint::new("node.devices.sealed-variables", ConstraintOp::AtLeast, "1");
    if let Some(Value::Array(all)) = spec.pointer_mut("/placement/constraints") {
        all.pop_if(|last| *last == json!(barrier));
    }
    if spec["placement"] == json!({"constraints": []})
        && let Some(fields) = spec.as_object_mut()
    {
        fields.remove("placement");
    }
}

/// Moves the open runs that a job's record hid from 0.1.0 to its other runs.
pub(crate) fn merge_hidden_runs(record: &mut Value) {
    if let Some(fields) = record.as_object_mut()
        && let Some(Value::Object(mut hidden)) = fields.remove("hidden")
        && let Value::Object(runs) = fields.entry("runs").or_insert_with(|| json!({}))
    {
        runs.append(&mut hidden);
    }
}

/// Drops the routes that earlier releases derived unasked from the labels of a stack. Beside the proxy that those
/// labels are meant for, they would lead past the logins that only its own settings have.
pub(crate) fn drop_unasked_routes(spec: &ServiceSpec, routes: &mut Vec<HttpRoute>) {
    if spec.is_of_swarm() && !spec.mentions(DockerRecord::PROXY) {
        routes.retain(|route| !route.yields);
    }
}
