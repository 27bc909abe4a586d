//! Translates between Swarm's objects and Dunlin's: pure functions of a request and one view of the [`Cluster`].

mod cluster;
mod containers;
mod derive;
mod ending;
mod events;
mod filters;
mod items;
mod json;
mod migration;
mod networks;
mod nodes;
mod plan;
mod schema;
mod services;
mod tasks;
mod translate;
mod volumes;

use dunlin_api::{ErrorBody, ErrorCode};

pub use cluster::{Cluster, Listed, Member, Outlook};
pub use containers::is_managed;
pub use events::Observer;
pub use filters::Filters;
pub use items::ListedItem;
pub use json::{Json, id_of, read_time, time};
pub use migration::Migration;
pub use networks::{Overlay, Overlays, find_overlay};
pub use plan::{Change, Found, Plan};
pub use schema::insert_defaults;
pub use tasks::Task;
pub use volumes::Volumes;

pub type Outcome<T> = Result<T, ErrorBody>;

pub fn invalid(message: impl Into<String>) -> ErrorBody {
    ErrorBody::new(ErrorCode::BadRequest, message)
}

pub fn conflict(message: impl Into<String>) -> ErrorBody {
    ErrorBody::new(ErrorCode::Conflict, message)
}
