//! `x-dunlin`: Dunlin's extensions to a service.

use super::{Section, yes};

pub const SERVICE_DUNLIN: Section = Section {
    path: "services.<name>.x-dunlin",
    keys: &[
        yes(
            "sidecar_of",
            "runs this service as a container in each replica of that one",
        ),
        yes(
            "scratch",
            "a list of `NAME:/PATH[:ro]`: volumes that the containers of a replica share, and that end with it",
        ),
        yes(
            "identity",
            "`true` or a mapping: [a certificate that names the service](../guides/identities.md)",
        ),
        yes(
            "secret_signal",
            "sent to a replica when a secret, a config or its certificate has changed",
        ),
        yes(
            "readiness",
            "a check for traffic alone; overrides `healthcheck`",
        ),
        yes(
            "liveness",
            "a check for restarts alone; overrides `healthcheck`",
        ),
        yes(
            "stop_delay",
            "time between leaving the routes and the stop signal; default `1.5s`",
        ),
        yes(
            "http",
            "[requests by host name](../guides/https.md): `HOST[:PORT][/PATH]`, a list of such, or mappings",
        ),
        yes("runtime", "`process`, `docker` or `auto` (the default)"),
        yes("disk", "space that placement reserves, such as `2g`"),
        yes("job", "[a job that runs to completion](../guides/jobs.md)"),
        yes(
            "autoscale",
            "[replicas follow the load](../guides/autoscaling.md)",
        ),
        yes("hooks", "jobs before and after a deploy"),
        yes("schedule", "a job that runs at these times"),
        yes(
            "anti_affinity",
            "services that must not have a replica on the node, as `name` or `namespace/name`",
        ),
        yes("affinity", "services that must have a replica on the node"),
        yes("preferences", "preferences for or against nodes"),
        yes(
            "spread",
            "spreads replicas over the values of labels and node attributes",
        ),
        yes("strategy", "`spread` (the default), `pack` or `random`"),
        yes(
            "weights",
            "how much each resource counts in the load of nodes",
        ),
        yes(
            "queue",
            "the [queue](../guides/queues.md) in which it waits for room",
        ),
        yes(
            "scheduler",
            "the [plugin](plugins.md#schedulers) that chooses its nodes",
        ),
        yes(
            "plugin",
            "makes it a [plugin](../guides/plugins.md) that an admin can enable",
        ),
        yes(
            "preemptible",
            "its replicas may be stopped to return room that their queue has borrowed",
        ),
        yes(
            "priority",
            "-1000 to 1000, default 0: decides [which replicas are preempted](../guides/placement.md#priorities) when there is no room",
        ),
        yes(
            "peers",
            "a name, or `false`: services with the same name get [each other's own addresses](clustered.md#peers)",
        ),
        yes(
            "quorum",
            "a name, or `false`: services with the same name are [spread, and stopped one at a time](clustered.md#quorums)",
        ),
        yes(
            "rebalance",
            "whether running replicas [may be moved](rebalancing.md#which-moves) to even out nodes",
        ),
        yes(
            "together",
            "`false`: its data may be on [another node](../guides/placement.md#data-of-one-project) than that of the project's other services",
        ),
        yes(
            "disposable",
            "a list of paths in the container whose data [needs no backup](volumes.md#what-is-protected); `/` covers all",
        ),
        yes(
            "max_pause",
            "how long a copy, export or backup may [pause the writers](volumes.md#copies-of-running-volumes) of its volumes, `1s` to `10m`; default `10s`",
        ),
        yes(
            "protect",
            "a list of paths in the container whose [folders are saved and copied](mounts.md#folders-and-files-as-volumes), also if they are large or were deployed as plain bind mounts",
        ),
        yes(
            "follow",
            "a time such as `5m`: [updates the service](../guides/images.md#automatic-updates) when its tag was pushed again; or a mapping",
        ),
        yes(
            "update",
            "[when replicas may be updated](../guides/devices.md#windows-and-busy-applications)",
        ),
        yes(
            "singleton",
            "a slot [never runs twice](../guides/placement.md#strict-singletons)",
        ),
        yes(
            "on_isolation",
            "`keep` (the default), or `stop-after 30s`: [on nodes that are cut off](../guides/placement.md#nodes-that-are-cut-off)",
        ),
        yes(
            "balance",
            "`random-of-two` (the default; by latency), `round-robin`, `least-connections`, `weighted` (by the node label `weight`) or `source-hash`",
        ),
        yes(
            "prefer",
            "replicas on the same `node`, in the same `zone` (node label `zone`), or `any`; default `zone`, but `any` with `weighted` and `source-hash`",
        ),
        yes(
            "max_connections",
            "connections from one node's proxy to one replica; further ones wait",
        ),
        yes(
            "max_pending",
            "connections that wait for a replica on one node",
        ),
        yes(
            "rate_limit",
            "connections a second of one source, `100/s`, or with a burst `100/s:200`",
        ),
        yes("allow", "networks that may connect; default: all"),
        yes("deny", "networks that may not connect; overrides `allow`"),
        yes(
            "callers",
            "the only [services that may call](../guides/rules.md#callers), such as `web:5432`",
        ),
        yes(
            "egress",
            "the only [outside destinations](../guides/rules.md#egress), such as `api.example.com:443`",
        ),
        yes(
            "bandwidth",
            "[limits of each replica](../guides/rules.md#bandwidth): `50mbit`, or `in` and `out`",
        ),
        yes(
            "proxy_protocol",
            "`v1` or `v2`: sends replicas the client's address; TCP only",
        ),
        yes("split", "a share of the connections for another service"),
        yes(
            "connect_timeout",
            "how long a replica may take to accept; default `1500ms`",
        ),
        yes(
            "idle_timeout",
            "silence that ends a connection; default: none, for UDP two minutes",
        ),
        yes(
            "drain",
            "how long connections [go on](deploys.md#order) to a replica that has left; default `10s`, plus `stop_grace_period` if the file sets that",
        ),
    ],
};

pub const FOLLOW: Section = Section {
    path: "services.<name>.x-dunlin.follow",
    keys: &[
        yes("every", "interval between checks of the registry"),
        yes(
            "tag",
            "a range of versions such as `~1.4`, of which the service gets [the newest](images.md#newest-version)",
        ),
    ],
};

pub const UPDATE_GATE: Section = Section {
    path: "services.<name>.x-dunlin.update",
    keys: &[
        yes("window", "when the window for updates opens, as in crontab"),
        yes("for", "how long it stays open"),
        yes("timezone", "such as `Europe/Berlin`; default `UTC`"),
        yes(
            "when",
            "a command that must succeed in a replica before it is replaced",
        ),
    ],
};

pub const PLUGIN: Section = Section {
    path: "services.<name>.x-dunlin.plugin",
    keys: &[
        yes("kind", "`admission`, `monitor` or `scheduler`"),
        yes("port", "the port of `expose` at which it answers HTTP"),
        yes("description", "one line"),
        yes("author", "one line"),
        yes(
            "options",
            "names with their defaults, for `dunlin plugin set`",
        ),
        yes("rights", "a list of [rights](plugins.md#rights)"),
        yes(
            "timeout",
            "the time limit of a call: 100ms to 10s, default 2s",
        ),
        yes(
            "on_failure",
            "what happens to a deploy without a valid answer: `refuse` (the default) or `allow`",
        ),
        yes(
            "takeover",
            "how long a replica waits for a valid answer: 1s to 1h, default 10s",
        ),
    ],
};

pub const SINGLETON: Section = Section {
    path: "services.<name>.x-dunlin.singleton",
    keys: &[yes(
        "voters",
        "ids of 1, 3, 5 or 7 nodes, as `dunlin nodes --json` shows them; stop the service before naming others",
    )],
};

pub const SPLIT: Section = Section {
    path: "services.<name>.x-dunlin.split",
    keys: &[
        yes(
            "service",
            "`name` or `namespace/name`; must have the same target port",
        ),
        yes(
            "percent",
            "0 to 100; none while the other service has no ready replica",
        ),
    ],
};

pub const BANDWIDTH: Section = Section {
    path: "services.<name>.x-dunlin.bandwidth",
    keys: &[
        yes("in", "towards the replica, in `kbit`, `mbit` or `gbit`"),
        yes("out", "from the replica"),
    ],
};

pub const JOB: Section = Section {
    path: "services.<name>.x-dunlin.job",
    keys: &[
        yes(
            "completions",
            "replicas that have to end with code 0; default: `deploy.replicas`, or 1",
        ),
        yes("parallelism", "how many run at a time; default 0: all"),
        yes(
            "retries",
            "of each replica; default: as `restart` or `deploy.restart_policy` says, or 3",
        ),
        yes(
            "backoff",
            "before the first retry; doubles up to 5 minutes. Default: `deploy.restart_policy.delay`, or `1s`",
        ),
        yes("deadline", "a run that takes longer has failed"),
        yes(
            "ttl",
            "how long the replicas of a run stay listed after its end; default `1h`",
        ),
        yes("manual", "runs only by `dunlin job run`"),
        yes(
            "gang",
            "[all replicas start or none](../guides/queues.md#gangs)",
        ),
        yes(
            "concurrency",
            "runs that are active at a time, up to 1000; default 16",
        ),
        yes(
            "parameters",
            "the [variables](../guides/runs.md#parameters) that a webhook may set",
        ),
    ],
};

pub const SCHEDULE: Section = Section {
    path: "services.<name>.x-dunlin.schedule",
    keys: &[
        yes(
            "cron",
            "five fields, or six with seconds first; or the pattern in place of the mapping",
        ),
        yes("timezone", "such as `Europe/Berlin`; default `UTC`"),
        yes("overlap", "`forbid` (the default), `allow` or `replace`"),
        yes(
            "catch_up",
            "missed instants: `none` (the default), `last` or `all`",
        ),
    ],
};

pub const HOOKS: Section = Section {
    path: "services.<name>.x-dunlin.hooks",
    keys: &[
        yes(
            "pre_deploy",
            "a command, or a mapping; a new revision waits for its success",
        ),
        yes(
            "post_deploy",
            "likewise; runs when all replicas have proven the revision",
        ),
    ],
};

pub const HOOK: Section = Section {
    path: "services.<name>.x-dunlin.hooks.pre_deploy",
    keys: &[
        yes(
            "command",
            "in place of the service's entry point and command",
        ),
        yes("retries", "default 0"),
        yes("deadline", ""),
    ],
};
