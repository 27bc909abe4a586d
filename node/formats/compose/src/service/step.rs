//! Reads the keys that a step of `pre_start` sets itself. They mean what they mean for a service.

use std::collections::BTreeSet;

use dunlin_state::model::{RuntimeKind, ServiceKey, ServiceSpec};

use super::Reader;
use crate::names::Names;
use crate::read::View;
use crate::report::Report;
use crate::support::PRE_START;
use crate::{Scope, Step, networks, volumes};

/// Maximum number of steps per service.
const MAX_STEPS: usize = 32;

/// A step without any of these would run its service's program, which does not end.
const PROGRAM: [&str; 5] = ["image", "command", "entrypoint", "environment", "env_file"];

/// All containers of a replica share these settings.
const OF_REPLICA: [&str; 11] = [
    "dns",
    "dns_opt",
    "dns_search",
    "domainname",
    "extra_hosts",
    "hostname",
    "mac_address",
    "network_mode",
    "networks",
    "platform",
    "sysctls",
];

/// Reads the steps of one service.
pub(super) struct StepReader<'a> {
    pub(super) scope: &'a Scope<'a>,
    pub(super) names: &'a Names,
    pub(super) key: &'a ServiceKey,
    pub(super) spec: &'a ServiceSpec,
    /// The service's entry in the file.
    pub(super) entry: &'a View<'a>,
}

impl StepReader<'_> {
    pub(super) fn steps(&self, report: &mut Report, view: &View<'_>) -> Vec<Step> {
        let mut steps = Vec::new();
        if view.is_null() {
            return steps;
        }
        for item in report.list(view) {
            if steps.len() == MAX_STEPS {
                report.fault(&item, format!("a service has at most {MAX_STEPS} steps"));
                break;
            }
            let step = self.step(report, &item);
            if !PROGRAM.iter().any(|key| step.keys.contains(key)) {
                report.fault(&item, "this has neither a command nor an image");
            }
            steps.push(step);
        }
        steps
    }

    fn step(&self, report: &mut Report, item: &View<'_>) -> Step {
        let mut fields = report.section(item, &PRE_START);
        // Such a value leaves the service's in force. An unset variable gives an empty image name.
        fields.retain(|(name, field)| {
            !(field.is_null() || *name == "image" && field.as_text() == Some(""))
        });
        let flag = fields.iter().find(|(name, _)| *name == "per_replica");
        let per_replica = flag.is_some_and(|(_, field)| report.flag(field) == Some(true));
        fields.retain(|(name, _)| *name != "per_replica");
        let mut reader = Reader::default();
        for (name, field) in &fields {
            if per_replica && OF_REPLICA.contains(name) {
                let text = format!("a step with per_replica shares '{name}' with its replica");
                report.fault_hint(field, text, "move that to the service");
            }
            reader.key(report, (self.scope, self.names), self.key, name, field);
            let mut joined = reader.written.networks.values();
            if *name == "networks"
                && joined.any(|one| !one.aliases.is_empty() || one.options.has_address())
            {
                let text = "a step has no aliases and no fixed address, so they were ignored";
                report.warn_key(field, text);
            }
        }
        let own = reader.environment.as_ref();
        let variables = own.map(|field| report.assignments(field));
        let without_value: BTreeSet<String> = variables
            .into_iter()
            .flatten()
            .filter_map(|(name, value, _)| value.is_none().then_some(name))
            .collect();
        self.finish(report, &mut reader);
        Step {
            keys: fields.iter().map(|(name, _)| *name).collect(),
            per_replica,
            without_value,
            own: reader.spec,
            written: reader.written,
        }
    }

    fn finish(&self, report: &mut Report, reader: &mut Reader<'_>) {
        reader.variables(report, self.scope);
        let joined = &reader.written.networks;
        reader.spec.networks = joined.values().map(|one| one.network.clone()).collect();
        reader.container.network_options = networks::options(joined);
        let deployment = std::mem::take(&mut reader.deployment);
        deployment.apply(report, &mut reader.spec, &mut reader.container);
        // As in Compose, the limits under `deploy` are those of the replicas alone.
        let of_service = self.entry.pairs();
        let has = |key: &str| of_service.iter().any(|(name, _)| *name == key);
        let limit = &mut reader.spec.limit;
        if limit.cpu_millis == 0 && has("cpus") {
            limit.cpu_millis = self.spec.limit.cpu_millis;
        }
        if limit.memory == 0 && has("mem_limit") {
            limit.memory = self.spec.limit.memory;
        }
        if let Some(standby) = self.scope.standby {
            volumes::add_standbys(&mut reader.spec, standby);
        }
        if self.spec.runtime == RuntimeKind::Process && reader.image.is_none() {
            reader.spec.runtime = RuntimeKind::Process;
        }
        reader.engine(report);
    }
}
