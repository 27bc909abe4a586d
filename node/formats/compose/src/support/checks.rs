//! Health checks of a service.

use super::{Entry, Section, yes};

pub const HEALTHCHECK: Section = Section {
    path: "services.<name>.healthcheck",
    keys: &[
        yes(
            "test",
            "without it the other values change the image's own check",
        ),
        yes("interval", ""),
        yes("timeout", ""),
        yes(
            "retries",
            "failures in a row after which the replica gets no traffic and, if the check has passed before, is restarted",
        ),
        yes("start_period", ""),
        yes(
            "start_interval",
            "until the first success; default: growing to 1 s (2 s for commands)",
        ),
        yes("disable", ""),
    ],
};

/// Keys of `x-dunlin.readiness` and `x-dunlin.liveness`.
const OWN_CHECK: &[Entry] = &[
    yes("test", "as in `healthcheck`"),
    yes("http", "a path, or a mapping; 200 to 399 is a success"),
    yes("tcp", "a port of the service that must accept a connection"),
    yes("grpc", "a port of the service with gRPC's health service"),
    yes("interval", ""),
    yes("timeout", ""),
    yes("retries", "failures in a row that count"),
    yes("successes", "successes in a row that count; default 1"),
    yes("start_period", ""),
    yes("start_interval", ""),
    yes("disable", ""),
];

pub const READINESS: Section = Section {
    path: "services.<name>.x-dunlin.readiness",
    keys: OWN_CHECK,
};

pub const LIVENESS: Section = Section {
    path: "services.<name>.x-dunlin.liveness",
    keys: OWN_CHECK,
};

pub const HTTP_CHECK: Section = Section {
    path: "services.<name>.x-dunlin.readiness.http",
    keys: &[
        yes("path", "with the query; default `/`"),
        yes("port", "default: the first TCP port"),
        yes("host", "the `Host` header"),
        yes("headers", ""),
    ],
};
