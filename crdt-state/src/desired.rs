//! Desired state: the configuration that users have requested for the cluster.
//!
//! The [`Document`] turns commands ([`Command`]) into changes that are replicated. It yields an immutable snapshot
//! ([`Desired`]), and with each change a list of differences ([`DesiredChange`]). See [`document`] for its guarantees.

mod access;
mod asks;
mod audit;
mod budget;
mod change;
mod command;
mod concurrent;
mod confined;
pub mod depend;
mod document;
mod draft;
mod ended;
mod engine;
mod fleet;
mod history;
mod hooks;
mod hosts;
mod import;
mod in_place;
mod instances;
mod items;
mod jobs;
mod keys;
mod leftovers;
mod missing;
mod pending;
mod permit;
mod pieces;
mod pools;
mod program_text;
mod proven;
mod published;
mod quotas;
mod rebalancing;
mod rebase;
mod refused;
mod register;
mod rejection;
mod release;
mod remote;
mod removal;
mod retention;
mod roles;
mod rules;
mod settings;
mod share;
mod sharing;
mod snapshot;
mod table;
mod trust;
mod undo;
mod validate;
mod value;
mod variables;
mod version;
mod vips;

pub use crate::model::Outcome;
pub use access::{Grant, GrantKind, GrantRecord, Grants, MAX_TICKET_MS, NoAccess, openid_role};
pub use asks::{ASKS_PER_CHANGE, Ask, Asks, MAX_ASKS, PastRun};
pub use audit::AuditRecord;
pub use budget::{BUDGET_BYTES, CROWDED_BYTES, MAX_LOADED_BYTES};
pub use change::DesiredChange;
pub use command::{Command, RolloutChange};
pub use confined::{
    Bounds, ConfinedSigner, Escape, Extent, check_confined, has_further_access, is_own_namespace,
};
pub use depend::dependency_cycle;
pub use document::{
    COMPACT_AT, Document, DocumentId, InvalidRegister, MAX_CHANGE_BYTES, MAX_REVISIONS, Recovered,
};
pub use draft::{MAX_COMMANDS, MAX_SERVICES, preview, revision_of};
pub use ended::Ended;
pub use fleet::{Fleet, Host};
pub use history::{Conflict, HistoryEntry};
pub use hooks::Tries;
pub use import::{Signed, import_parts};
pub use in_place::{is_resize, is_same_version};
pub use instances::{Hold, InstanceState};
pub use items::{
    Item, Items, MAX_ITEMS, MAX_SECRET_BOXES, NewItem, is_large, items_of, mounted_items,
};
pub use jobs::{Collected, Gang, JobOutputs, Jobs, MAX_RUNS, Run, RunRecord, RunResult, RunState};
pub use keys::Aspect;
pub use leftovers::Leftovers;
pub use missing::Missing;
pub use permit::Permit;
pub use program_text::ProgramText;
pub use proven::{Attempt, KeptConfig, ProvenVersion, SiteHistories, SiteHistory};
pub use published::PublishedPorts;
pub use rebase::Adopted;
pub use refused::{LoadError, Refused};
pub use register::{Actor, Stamp};
pub use rejection::Rejection;
pub use release::Release;
pub use remote::{Applied, MAX_BATCH_BYTES, MAX_STEP_BYTES, SyncSession};
pub use retention::TOMBSTONE_AGE_MS;
pub use roles::RoleRecord;
pub use rules::Rules;
pub use settings::Binding;
pub use settings::{Issuer, Setting, Settings};
pub use share::{Catalog, Listed, Share, short_hash};
pub use sharing::SharedData;
pub use snapshot::{Desired, Fallback, NodeIntent, Previous, Rollout, Service};
pub use trust::{InviteRecord, KeyringRecord, PERSON, Revocation, TrustCommand, TrustRecords};
pub use undo::{REMOVED_ITEM_AGE_MS, Removal, Removed, RemovedItem, RemovedService};
pub use validate::{
    MAX_COMPLETIONS, MAX_ENVIRONMENT_BYTES, MAX_REGISTER_BYTES, MAX_REPLICAS, SpecFault, check_spec,
};
pub use value::read_spec;
pub use variables::VariableKeys;
pub use version::ServiceVersion;
pub use vips::Assigned;

#[cfg(test)]
mod tests;
