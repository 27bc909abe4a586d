//! Keys that only a container engine understands.

use super::{Section, yes};

pub const BLKIO: Section = Section {
    path: "services.<name>.blkio_config",
    keys: &[
        yes("weight", ""),
        yes("weight_device", ""),
        yes("device_read_bps", ""),
        yes("device_write_bps", ""),
        yes("device_read_iops", ""),
        yes("device_write_iops", ""),
    ],
};

pub const BLKIO_WEIGHT: Section = Section {
    path: "services.<name>.blkio_config.weight_device[]",
    keys: &[yes("path", ""), yes("weight", "")],
};

/// An entry in one of the rate lists of `blkio_config`.
pub const BLKIO_RATE: Section = Section {
    path: "services.<name>.blkio_config.<rate>[]",
    keys: &[yes("path", ""), yes("rate", "")],
};

pub const DEVICE: Section = Section {
    path: "services.<name>.devices[]",
    keys: &[yes("source", ""), yes("target", ""), yes("permissions", "")],
};

/// An entry of `gpus`, and of `deploy.resources.reservations.devices`.
pub const DEVICES: Section = Section {
    path: "services.<name>.gpus[]",
    keys: &[
        yes("capabilities", ""),
        yes("driver", ""),
        yes("count", ""),
        yes("device_ids", ""),
        yes("options", ""),
    ],
};

pub const LOGGING: Section = Section {
    path: "services.<name>.logging",
    keys: &[
        yes(
            "driver",
            "a logging driver of the container engine; `dunlin logs` shows what the engine can read back",
        ),
        yes("options", "logs are bounded even without options"),
    ],
};

pub const TMPFS: Section = Section {
    path: "services.<name>.volumes[].tmpfs",
    keys: &[yes("size", ""), yes("mode", "")],
};

pub const ULIMIT: Section = Section {
    path: "services.<name>.ulimits.<limit>",
    keys: &[yes("soft", ""), yes("hard", "")],
};

pub const PRE_START: Section = Section {
    path: "services.<name>.pre_start[]",
    keys: &[
        yes("image", "default: the service's"),
        yes("command", ""),
        yes("user", ""),
        yes("privileged", ""),
        yes("working_dir", ""),
        yes("environment", ""),
        yes(
            "per_replica",
            "`true` runs the step as an init container of each new replica",
        ),
    ],
};

/// An entry of `post_start` and `pre_stop`.
pub const LIFECYCLE: Section = Section {
    path: "services.<name>.post_start[]",
    keys: &[
        yes("command", ""),
        yes("user", ""),
        yes("privileged", ""),
        yes("working_dir", ""),
        yes("environment", ""),
    ],
};
