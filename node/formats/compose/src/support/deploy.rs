//! `deploy` of a service.

use super::{Entry, Section, yes};

pub const DEPLOY: Section = Section {
    path: "services.<name>.deploy",
    keys: &[
        yes(
            "mode",
            "`replicated`, `global`, `replicated-job` or `global-job`",
        ),
        yes(
            "replicas",
            "default: 1 for a new service, else as before; of a job, how many have to end with code 0",
        ),
        yes("resources", ""),
        yes("placement", ""),
        yes("restart_policy", ""),
        yes("update_config", ""),
        yes(
            "labels",
            "of the containers; `labels` of the service override them",
        ),
        yes(
            "endpoint_mode",
            "`dnsrr`: all containers get [own addresses](clustered.md#peers) for its name; `vip`: none does",
        ),
        yes("rollback_config", "default: as `update_config`"),
    ],
};

pub const RESOURCES: Section = Section {
    path: "services.<name>.deploy.resources",
    keys: &[yes("limits", ""), yes("reservations", "")],
};

pub const LIMITS: Section = Section {
    path: "services.<name>.deploy.resources.limits",
    keys: &[yes("cpus", ""), yes("memory", ""), yes("pids", "")],
};

pub const RESERVATIONS: Section = Section {
    path: "services.<name>.deploy.resources.reservations",
    keys: &[
        yes("cpus", ""),
        yes("memory", ""),
        yes(
            "generic_resources",
            "GPUs are counted; for other kinds a node needs a label with the number, as in `dunlin label n1 SSD=2`",
        ),
        yes(
            "devices",
            "the service runs on nodes that have the devices; a `count` of GPUs [reserves them for it](../guides/placement.md#devices)",
        ),
    ],
};

pub const GENERIC: Section = Section {
    path: "services.<name>.deploy.resources.reservations.generic_resources[]",
    keys: &[yes("discrete_resource_spec", "")],
};

pub const DISCRETE: Section = Section {
    path: "services.<name>.deploy.resources.reservations.generic_resources[].discrete_resource_spec",
    keys: &[yes("kind", ""), yes("value", "")],
};

pub const PLACEMENT: Section = Section {
    path: "services.<name>.deploy.placement",
    keys: &[
        yes(
            "constraints",
            "[keys and operators](../guides/placement.md#constraints)",
        ),
        yes("max_replicas_per_node", ""),
        yes("preferences", ""),
    ],
};

pub const RESTART_POLICY: Section = Section {
    path: "services.<name>.deploy.restart_policy",
    keys: &[
        yes("condition", "a job with `none` is never retried"),
        yes("delay", "the first delay; it doubles with each failure"),
        yes("max_attempts", "failures in a row; of a job, its retries"),
        yes("window", ""),
    ],
};

/// Keys of `deploy.update_config` and `deploy.rollback_config`.
const POLICY: &[Entry] = &[
    yes("parallelism", ""),
    yes("delay", ""),
    yes(
        "order",
        "`stop-first` or `start-first` ([on another node](../guides/deploy.md#order))",
    ),
    yes(
        "monitor",
        "how long a new replica has to be ready to be proven; default `1s`",
    ),
    yes("max_failure_ratio", ""),
    yes("failure_action", ""),
];

pub const UPDATE_CONFIG: Section = Section {
    path: "services.<name>.deploy.update_config",
    keys: POLICY,
};

pub const ROLLBACK_CONFIG: Section = Section {
    path: "services.<name>.deploy.rollback_config",
    keys: POLICY,
};
