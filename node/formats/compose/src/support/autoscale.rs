//! `x-dunlin.autoscale`.

use super::{Section, yes};

pub const AUTOSCALE: Section = Section {
    path: "services.<name>.x-dunlin.autoscale",
    keys: &[
        yes(
            "min",
            "default 1; with 0 there is no replica without connections",
        ),
        yes("max", "required"),
        yes(
            "targets",
            "target load per replica; required. The target that needs the most replicas decides",
        ),
        yes(
            "up_window",
            "how long the load must stay high before replicas are added; default 0",
        ),
        yes(
            "down_window",
            "how long the load must stay low before replicas are removed; default `5m`",
        ),
        yes(
            "zero_after",
            "time without a connection after which there is no replica, with `min: 0`; default `10m`",
        ),
        yes(
            "reservations",
            "bounds within which [reservations follow the use](../guides/resources.md#let-reservations-follow); needs no other key",
        ),
        yes(
            "limits",
            "bounds within which [limits follow the use](../guides/resources.md#let-limits-follow); needs no other key",
        ),
        yes(
            "forecast",
            "the period in which the load repeats, such as `1d` or `1w`: replicas are added in advance",
        ),
    ],
};

pub const TARGETS: Section = Section {
    path: "services.<name>.x-dunlin.autoscale.targets",
    keys: &[
        yes(
            "cpu",
            "cores, such as `0.5`, or a share of the reservation, `70%`",
        ),
        yes("memory", "such as `200m`, or a share of the reservation"),
        yes("connections", "open ones"),
        yes("new_connections", "a second"),
        yes("requests", "a second"),
    ],
};

pub const BOUNDED: Section = Section {
    path: "services.<name>.x-dunlin.autoscale.reservations",
    keys: &[
        yes("cpus", ""),
        yes("memory", "`min` and `max`, as for `cpus`"),
    ],
};

pub const BOUNDS: Section = Section {
    path: "services.<name>.x-dunlin.autoscale.reservations.cpus",
    keys: &[yes("min", "default 0"), yes("max", "required")],
};

pub const BOUNDED_LIMITS: Section = Section {
    path: "services.<name>.x-dunlin.autoscale.limits",
    keys: &[
        yes("cpus", "`min` and `max`, as for reservations"),
        yes("memory", "the same"),
        yes(
            "down_window",
            "how long the use must stay low before a limit falls; default `1h`",
        ),
    ],
};
