//! `deploy`.

use dunlin_state::desired::MAX_REPLICAS;
use dunlin_state::model::{
    Constraint, ConstraintOp, ContainerOptions, FailureAction, Mode, Placement, Resources,
    RestartCondition, UpdateOrder, UpdatePolicy,
};
use serde_json::{Map, Value, json};

use super::super::{Build, ProjectService};
use super::{duration, put, ulimits};

/// The platform that constraints ask for, as `os/arch`.
pub(super) fn platform(placement: &Placement) -> Option<String> {
    let parts = placement.constraints.iter().filter(|c| is_platform(c));
    let parts: Vec<&str> = parts.map(Constraint::value).collect();
    (!parts.is_empty()).then(|| parts.join("/"))
}

fn is_platform(constraint: &Constraint) -> bool {
    constraint.op() == ConstraintOp::Equal && constraint.key().starts_with("node.platform.")
}

pub(super) fn deploy(one: &ProjectService) -> Map<String, Value> {
    let spec = &one.spec;
    let mut out = Map::new();
    // A service that others wait for is a job in Dunlin. In Compose it is an ordinary service that exits.
    let is_job = spec.job.is_some() && !one.written.is_awaited;
    let mode = match (spec.mode, is_job) {
        (Mode::Replicated, false) => "replicated",
        (Mode::Global, false) => "global",
        (Mode::Replicated, true) => "replicated-job",
        (Mode::Global, true) => "global-job",
    };
    put(&mut out, "mode", json!(mode));
    let completions = spec.job.as_ref().map(|job| job.completions);
    put(&mut out, "replicas", json!(one.replicas.or(completions)));
    put(&mut out, "resources", resources(one));
    put(
        &mut out,
        "placement",
        placement(&spec.placement, &one.written.roles),
    );
    put(&mut out, "restart_policy", restart_policy(one));
    let mut update = one.written.has_update.then(|| policy(&spec.update));
    // Written out, the default would keep a failed unattended update from rolling back.
    if spec.update.failure_action == FailureAction::Pause
        && !spec.policy.pauses_on_failure
        && let Some(Value::Object(update)) = &mut update
    {
        update.remove("failure_action");
    }
    put(&mut out, "update_config", update.unwrap_or_default());
    let rollback = spec.rollback.as_ref().map(policy);
    put(&mut out, "rollback_config", rollback.unwrap_or_default());
    put(&mut out, "endpoint_mode", json!(spec.traffic.endpoint_mode));
    out
}

pub(super) fn build(build: &Build) -> Value {
    let mut out = Map::new();
    put(&mut out, "context", json!(build.context));
    let usual = build
        .dockerfile_inline
        .is_none()
        .then(|| "Dockerfile".to_owned());
    put(
        &mut out,
        "dockerfile",
        json!(build.dockerfile.clone().or(usual)),
    );
    put(
        &mut out,
        "dockerfile_inline",
        json!(build.dockerfile_inline),
    );
    put(&mut out, "target", json!(build.target));
    put(&mut out, "args", json!(build.args));
    put(&mut out, "labels", json!(build.labels));
    put(&mut out, "network", json!(build.network));
    for (key, texts) in &build.lists {
        put(&mut out, key, json!(texts));
    }
    let secrets = build.secrets.iter().map(|secret| {
        let mut out = Map::new();
        put(&mut out, "source", json!(secret.source));
        put(&mut out, "target", json!(secret.target));
        Value::Object(out)
    });
    put(&mut out, "secrets", secrets.collect());
    put(&mut out, "ulimits", ulimits(&build.ulimits));
    put(&mut out, "provenance", json!(build.provenance));
    put(&mut out, "sbom", json!(build.sbom));
    put(&mut out, "extra_hosts", json!(build.extra_hosts));
    put(
        &mut out,
        "additional_contexts",
        json!(build.additional_contexts),
    );
    put(
        &mut out,
        "shm_size",
        json!(build.shm_size.map(|size| size.to_string())),
    );
    put(&mut out, "no_cache", json!(build.no_cache));
    put(&mut out, "pull", json!(build.pull));
    Value::Object(out)
}

fn resources(one: &ProjectService) -> Value {
    let options = one.spec.container.as_deref();
    let amounts = |resources: Resources| {
        let mut out = Map::new();
        // Thousandths of a core convert without visible rounding.
        #[allow(clippy::cast_precision_loss)]
        let cpus = resources.cpu_millis as f64 / 1_000.0;
        put(&mut out, "cpus", json!((cpus > 0.0).then_some(cpus)));
        let memory = resources.memory;
        put(
            &mut out,
            "memory",
            json!((memory > 0).then(|| memory.to_string())),
        );
        out
    };
    let mut limits = amounts(one.spec.limit);
    put(
        &mut limits,
        "pids",
        json!(options.and_then(|options| options.pids_limit)),
    );
    let mut reservations = amounts(one.spec.reservation);
    let devices = options.map(|options| &options.reserved_devices);
    put(&mut reservations, "devices", json!(devices));
    let mut out = Map::new();
    put(&mut out, "limits", Value::Object(limits));
    put(&mut out, "reservations", Value::Object(reservations));
    Value::Object(out)
}

fn placement(placement: &Placement, roles: &[String]) -> Value {
    let generations = (1..=ContainerOptions::GENERATION).map(ContainerOptions::constraint);
    let own = generations.chain([ContainerOptions::with_subpaths()]);
    let own: Vec<Constraint> = own.collect();
    let constraints = placement.constraints.iter();
    let constraints = constraints.filter(|c| !is_platform(c) && !own.contains(c));
    let constraints = constraints.map(ToString::to_string);
    let constraints: Vec<String> = constraints.chain(roles.iter().cloned()).collect();
    let spread = placement.spread.iter();
    let preferences: Vec<Value> = spread.map(|rule| json!({ "spread": rule.key })).collect();
    let mut out = Map::new();
    put(&mut out, "constraints", json!(constraints));
    put(&mut out, "preferences", json!(preferences));
    put(
        &mut out,
        "max_replicas_per_node",
        json!(placement.max_per_node),
    );
    Value::Object(out)
}

fn restart_policy(one: &ProjectService) -> Value {
    let Some(word) = &one.written.condition else {
        return Value::Null;
    };
    let policy = &one.spec.restart;
    let meant = match word.as_str() {
        "none" | "no" => RestartCondition::Never,
        "on-failure" => RestartCondition::OnFailure,
        _ => RestartCondition::Any,
    };
    let mut out = Map::new();
    put(
        &mut out,
        "condition",
        json!((policy.condition == meant).then_some(word)),
    );
    put(&mut out, "delay", json!(duration(policy.delay_ms)));
    put(&mut out, "max_attempts", json!(policy.max_attempts));
    put(&mut out, "window", json!(duration(policy.window_ms)));
    Value::Object(out)
}

fn policy(policy: &UpdatePolicy) -> Value {
    // Compose writes "all at once" as 0.
    let parallelism = match policy.parallelism {
        MAX_REPLICAS => 0,
        number => number,
    };
    let order = match policy.order {
        UpdateOrder::StopFirst => "stop-first",
        UpdateOrder::StartFirst => "start-first",
    };
    let action = match policy.failure_action {
        FailureAction::Pause => "pause",
        FailureAction::Continue => "continue",
        FailureAction::Rollback => "rollback",
    };
    json!({
        "parallelism": parallelism,
        "delay": duration(policy.delay_ms),
        "failure_action": action,
        "monitor": duration(policy.monitor_ms),
        "max_failure_ratio": f64::from(policy.max_failure_permille) / 1_000.0,
        "order": order,
    })
}
