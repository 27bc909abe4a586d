//! Every key of the Compose specification, and how Dunlin treats it.
//!
//! The parser looks up each key in this table, and `docs/reference/compose.md` is generated from it, so the two
//! cannot diverge. The nightly lab `project/compose_schema` compares that page with the schema of the newest Compose.
//! Each part of a Compose file has its own submodule.

mod attached;
mod autoscale;
mod build;
mod checks;
mod container;
mod deploy;
mod http;
mod identity;
mod own;
mod preferences;
mod service;
mod top;

pub use attached::{
    BIND_DUNLIN, DEPENDS_ON, ENV_FILE, FILE_MOUNT, MOUNT_BIND, MOUNT_VOLUME, PORT, SERVICE_NETWORK,
    VOLUME,
};
pub use autoscale::{AUTOSCALE, BOUNDED, BOUNDED_LIMITS, BOUNDS, TARGETS};
pub use build::BUILD;
pub use checks::{HEALTHCHECK, HTTP_CHECK, LIVENESS, READINESS};
pub use container::{
    BLKIO, BLKIO_RATE, BLKIO_WEIGHT, DEVICE, DEVICES, LIFECYCLE, LOGGING, PRE_START, TMPFS, ULIMIT,
};
pub use deploy::{
    DEPLOY, DISCRETE, GENERIC, LIMITS, PLACEMENT, RESERVATIONS, RESOURCES, RESTART_POLICY,
    ROLLBACK_CONFIG, UPDATE_CONFIG,
};
pub use http::HTTP;
pub use identity::IDENTITY;
pub use own::{
    BANDWIDTH, FOLLOW, HOOK, HOOKS, JOB, PLUGIN, SCHEDULE, SERVICE_DUNLIN, SINGLETON, SPLIT,
    UPDATE_GATE,
};
pub use preferences::{PREFERENCE, PREFERRED, SPREAD, WEIGHTS};
pub use service::{EXTENDS, SERVICE};
pub use top::{
    BACKUP_KEEP, BACKUP_VERIFY, EXTERNAL, INCLUDE, IPAM, IPAM_CONFIG, STANDBY, TOP, TOP_CONFIG,
    TOP_DUNLIN, TOP_NETWORK, TOP_SECRET, TOP_VOLUME, VOLUME_BACKUP, VOLUME_DUNLIN,
};

/// How Dunlin treats a key of a Compose file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// The key takes effect. The text, if any, says how it differs from Compose.
    Honoured(&'static str),
    /// The key is accepted with a warning. The text, if any, says what to use instead.
    Ignored(&'static str),
    /// The key is irrelevant to Dunlin and is skipped. The text, if any, says why.
    Passed(&'static str),
    /// The key is a fault, because ignoring it would deploy something other than the file describes. The text says what
    /// to do.
    Refused(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub key: &'static str,
    pub support: Support,
}

/// A mapping of the Compose file with a fixed set of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Section {
    /// Key path, such as `services.<name>.deploy`.
    pub path: &'static str,
    /// The section's keys, in the order of the documentation.
    pub keys: &'static [Entry],
}

impl Section {
    pub fn entry(&self, key: &str) -> Option<&'static Entry> {
        self.keys.iter().find(|e| e.key == key)
    }
}

const fn yes(key: &'static str, note: &'static str) -> Entry {
    Entry {
        key,
        support: Support::Honoured(note),
    }
}

const fn skip(key: &'static str, instead: &'static str) -> Entry {
    Entry {
        key,
        support: Support::Ignored(instead),
    }
}

const fn pass(key: &'static str, why: &'static str) -> Entry {
    Entry {
        key,
        support: Support::Passed(why),
    }
}

const fn no(key: &'static str, instead: &'static str) -> Entry {
    Entry {
        key,
        support: Support::Refused(instead),
    }
}

/// All sections, in the order of the documentation.
pub const SECTIONS: &[Section] = &[
    TOP,
    INCLUDE,
    SERVICE,
    BUILD,
    DEPLOY,
    RESOURCES,
    LIMITS,
    RESERVATIONS,
    GENERIC,
    DISCRETE,
    PLACEMENT,
    PREFERENCE,
    RESTART_POLICY,
    UPDATE_CONFIG,
    ROLLBACK_CONFIG,
    HEALTHCHECK,
    DEPENDS_ON,
    PORT,
    VOLUME,
    BIND_DUNLIN,
    MOUNT_BIND,
    MOUNT_VOLUME,
    TMPFS,
    ENV_FILE,
    FILE_MOUNT,
    SERVICE_NETWORK,
    BLKIO,
    BLKIO_WEIGHT,
    BLKIO_RATE,
    DEVICES,
    DEVICE,
    LOGGING,
    ULIMIT,
    PRE_START,
    LIFECYCLE,
    EXTENDS,
    TOP_NETWORK,
    IPAM,
    IPAM_CONFIG,
    TOP_VOLUME,
    EXTERNAL,
    VOLUME_DUNLIN,
    VOLUME_BACKUP,
    BACKUP_KEEP,
    BACKUP_VERIFY,
    STANDBY,
    TOP_SECRET,
    TOP_CONFIG,
    TOP_DUNLIN,
    SERVICE_DUNLIN,
    JOB,
    SCHEDULE,
    HOOKS,
    HOOK,
    SPREAD,
    PREFERRED,
    WEIGHTS,
    READINESS,
    LIVENESS,
    HTTP_CHECK,
    HTTP,
    FOLLOW,
    UPDATE_GATE,
    PLUGIN,
    SINGLETON,
    SPLIT,
    BANDWIDTH,
    AUTOSCALE,
    TARGETS,
    BOUNDED,
    BOUNDS,
    BOUNDED_LIMITS,
    IDENTITY,
];
