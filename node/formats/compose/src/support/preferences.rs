//! Placement preferences.

use super::{Section, yes};

pub const PREFERENCE: Section = Section {
    path: "services.<name>.deploy.placement.preferences[]",
    keys: &[yes(
        "spread",
        "a key of constraints; replicas are spread evenly over its values. Of several, each counts ten times the next",
    )],
};

pub const SPREAD: Section = Section {
    path: "services.<name>.x-dunlin.spread[]",
    keys: &[
        yes("key", "a constraint key, such as `node.labels.zone`"),
        yes("weight", "1 (the default) to 100, beside other spreads"),
        yes(
            "max_skew",
            "largest allowed difference in replicas between two values; a slot waits rather than exceed it",
        ),
    ],
};

pub const PREFERRED: Section = Section {
    path: "services.<name>.x-dunlin.preferences[]",
    keys: &[
        yes(
            "service",
            "nodes with a replica of it; `name` or `namespace/name`",
        ),
        yes("constraint", "nodes that meet it"),
        yes(
            "weight",
            "-100 (avoid) to 100, default 50. 100 weighs as much as a full node against an empty one, 200 as another replica of the service on the node",
        ),
    ],
};

pub const WEIGHTS: Section = Section {
    path: "services.<name>.x-dunlin.weights",
    keys: &[
        yes("cpu", "0 to 100; default 1"),
        yes("memory", "default 1"),
        yes("disk", "default 0"),
        yes(
            "network",
            "beside another weight; by default traffic counts as CPU time",
        ),
        yes("replicas", "per core; default 1"),
    ],
};
