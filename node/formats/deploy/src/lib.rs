//! Plans the deploy of a Compose file: the services, secrets and configs for the cluster, the order in which they are
//! written, and the services that must stop first.
//!
//! [`decide`] is a pure function of the file, the caller's options, the facts that only the caller's machine knows, and
//! one [`Snapshot`](dunlin_api::Snapshot) of the cluster. A deploy and a dry run go through the same steps, so they
//! agree.
//!
//! When it needs outside information, it returns [`Undecided`]: a registry must resolve a tag, or an image must be
//! built. The caller adds the result to its [`Facts`] and calls again.

mod adaptation;
mod binds;
pub mod builds;
mod choice;
mod clustered;
mod container_names;
mod contents;
pub mod coverage;
mod dangling;
mod decide;
mod external;
mod facts;
pub mod file_list;
mod images;
mod kept;
mod limits;
mod links;
mod manifests;
mod middlewares;
mod migration;
mod networks;
mod once;
mod options;
mod orphans;
mod ownership;
mod parts;
mod pods;
mod refusal;
pub mod reruns;
mod shared_network;
mod stack;
mod stopping;
mod submission;
#[cfg(test)]
mod tests;
mod unset;

pub use adaptation::Adaptation;
pub use binds::project_home::needs_new_home;
pub use binds::{Edits, PathAnswers, files_of};
pub use choice::choose;
pub use contents::PROJECT_LABEL;
pub use decide::{Deployment, Lookup, Undecided, decide, services_of};
pub use dunlin_state::model::pin;
pub use facts::{Built, Facts, OnDisk};
pub use file_list::{FileRecord, Listing};
pub use images::registries;
pub use kept::{Earlier, Editable, Found, Kept, KeptSecret, Marks, Versions, mark};
pub use manifests::early::EarlyHooks;
pub use manifests::hooks::{hold_jobs, skip_hooks};
pub use manifests::secrets::{adds_keys, without_new_keys};
pub use manifests::stored::Holdings;
pub use once::one_off;
pub use options::{Kind, Options, Pull};
pub use orphans::{
    hidden_routes, not_replaced, offer_entrances, release_entrances, taken_entrances,
};
pub use ownership::checkouts::Checkout;
pub use parts::ProjectParts;
pub use refusal::{Choice, Refusal, Setting};
pub use stopping::{StopStage, stop_limit, stop_order};
pub use submission::{NamedFiles, Source, Submission};
pub use unset::emptied;
