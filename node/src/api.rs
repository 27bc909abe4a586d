//! The API server: HTTP with JSON on a Unix socket.
//!
//! Handlers are short: they turn a request into commands or a query for the engine, and convert the result to the types
//! of `dunlin-api`. Local callers are authorized by the socket's file mode and the kernel's peer credentials, remote
//! callers by their certificate ([`access`]).

mod access;
mod alerts;
mod asked;
mod authority;
mod backups;
mod body;
mod events;
mod exec;
mod failure;
mod gate;
mod images;
mod items;
mod jobs;
mod join;
mod local;
mod log_targets;
mod logs;
mod maintenance;
mod metrics;
mod namespaces;
mod node;
mod nodes;
mod outlook;
mod outside;
mod panel;
mod paths;
mod pause;
mod plan;
mod ports;
mod projects;
mod rebalance;
mod redeem;
mod remote;
mod roles;
mod rollouts;
mod scaling;
mod scrape;
mod server;
mod services;
mod snapshot;
mod state;
mod stats;
mod traffic;
mod trust;
mod undo;
mod usage;
mod views;
mod volumes;
mod webhooks;

pub(crate) use access::Caller;
pub(crate) use asked::answer_peer;
pub(crate) use authority::{Authority, judge};
pub(crate) use events::EventLog;
pub(crate) use failure::Failure;
pub(crate) use gate::GateAuthority;
pub(crate) use images::pushed as pushed_image;
pub(crate) use logs::LogSource;
pub(crate) use metrics::metrics_text;
pub(crate) use node::{NodeInfo, alone};
pub(crate) use remote::TlsError;
pub(crate) use server::{ApiServer, BindError};
pub(crate) use traffic::Traffic;

use std::sync::Arc;

use axum::Router;
use axum::routing::{delete, get, post, put};
use dunlin_api::routes;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::backups::Backups;
use crate::daemon::handle::EngineHandle;
use crate::shipping::Unshipped;
use crate::streams::Streams;
use dunlin_runtime::secrets::SecretVault;

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) engine: EngineHandle,
    pub(crate) info: Arc<NodeInfo>,
    pub(crate) logs: LogSource,
    pub(crate) streams: Streams,
    pub(crate) events: EventLog,
    pub(crate) traffic: Traffic,
    /// Cancelled when the node has left its cluster and should shut down.
    pub(crate) left: CancellationToken,
    /// Cancelled when an admin has removed the node.
    pub(crate) removed: CancellationToken,
    pub(crate) vault: Arc<SecretVault>,
    pub(crate) backups: Backups,
    /// Held while the role of a member is changed.
    pub(crate) roles: Arc<Mutex<()>>,
    pub(crate) deploys: projects::Deploys,
    /// The log targets to which delivery is failing.
    pub(crate) unshipped: Unshipped,
}

/// The authority that authenticates remote users; `None` if the API is not served to other hosts.
#[derive(Clone)]
struct People(Option<Arc<dyn Authority>>);

/// Bodies above this are refused. A Compose file of a megabyte becomes less than this.
const MAX_BODY: usize = 4 << 20;

fn router(context: Context, people: People) -> Router {
    Router::new()
        .merge(of_services())
        .merge(of_volumes())
        .route(routes::HEALTH, get(node::health))
        .route(routes::REDEEM, post(redeem::redeem))
        .route(routes::VERSION, get(node::version))
        .route(routes::OPENAPI, get(node::openapi))
        .route(routes::NODE, get(node::status))
        .route(routes::NODES, get(nodes::list))
        .route(routes::NODE_AVAILABILITY, post(nodes::set_availability))
        .route(routes::NODE_LABELS, post(nodes::set_labels))
        .route(routes::NODE_ROLE, post(roles::set))
        .route(routes::NODE_MAINTENANCE, post(maintenance::set))
        .route(routes::DEPLOY, post(services::deploy))
        .route(routes::PLAN, post(plan::plan))
        .route(routes::PROJECTS, post(projects::take))
        .route(routes::REMOVE, post(services::remove_all))
        .route(routes::UNDO, post(undo::undo))
        .route(routes::NAMESPACES, get(namespaces::list))
        .route(routes::QUOTA, put(namespaces::set_quota))
        .route(routes::REBALANCE, get(rebalance::plan).post(rebalance::set))
        .route(routes::JOBS, get(jobs::list))
        .merge(of_items())
        .route(routes::IMAGES, post(images::contents))
        .route(routes::IMAGE_ARCHIVE, post(images::load))
        .route(routes::IMAGE_LAYERS, post(images::layers))
        .route(
            routes::STORED_IMAGES,
            get(images::stored).post(images::prune),
        )
        .route(routes::LOGIN_CHECK, post(images::check_login))
        .merge(of_backups())
        .route(routes::STATE, get(state::export).post(state::import))
        .route(routes::REPLICAS, get(services::replicas))
        .route(routes::CONVERGENCE, get(services::convergence))
        .route(routes::ROUTES, get(traffic::list))
        .route(routes::METRICS, get(metrics::show))
        .route(routes::TICKET, post(trust::ticket))
        .route(routes::NODE_MEMBER, delete(trust::remove))
        .route(routes::AUDIT, get(trust::audit))
        .route(routes::JOIN, get(join::status).post(join::ask))
        .route(routes::LEAVE, post(node::leave))
        .route(routes::PAUSE, post(pause::pause))
        .route(routes::DOCTOR, get(node::doctor))
        .route(routes::SNAPSHOT, get(snapshot::show))
        .route(routes::EVENTS, get(events::stream))
        .route(routes::ALERTS, get(alerts::list))
        .route(routes::ALERT_TEST, post(alerts::test))
        .route(routes::ALERT_SILENCE, post(alerts::silence))
        .route(routes::LOG_TARGET_TEST, post(log_targets::test))
        .route(routes::STATS, get(stats::stream))
        .fallback(failure::no_such_route)
        .method_not_allowed_fallback(failure::no_such_method)
        .layer(axum::extract::DefaultBodyLimit::max(MAX_BODY))
        .layer(axum::middleware::from_fn(access::authorize))
        .layer(axum::Extension(people))
        .with_state(context)
}

fn of_items() -> Router<Context> {
    Router::new()
        .route(routes::SECRETS, get(items::secrets::list))
        .route(
            routes::SECRET,
            get(items::secrets::inspect)
                .put(items::secrets::put)
                .delete(items::secrets::remove),
        )
        .route(routes::SECRET_PLAN, post(items::plan_secret))
        .route(routes::CONFIGS, get(items::configs::list))
        .route(
            routes::CONFIG,
            get(items::configs::inspect)
                .put(items::configs::put)
                .delete(items::configs::remove),
        )
}

fn of_backups() -> Router<Context> {
    Router::new()
        .route(routes::BACKUPS, get(backups::list))
        .route(routes::BACKUP_TARGETS, get(backups::targets))
        .route(
            routes::BACKUP_TARGET,
            put(backups::add).delete(backups::remove),
        )
        .route(routes::BACKUP_CHECK, post(backups::check))
        .route(routes::BACKUP_RECOVERY, post(backups::recover))
        .route(routes::VOLUME_BACKUP, post(backups::save))
        .route(routes::VOLUME_RESTORE, post(backups::restore))
}

fn of_volumes() -> Router<Context> {
    Router::new()
        .route(routes::VOLUMES, get(volumes::list))
        .route(
            routes::VOLUME,
            get(volumes::inspect)
                .post(volumes::create)
                .delete(volumes::remove),
        )
        .route(routes::VOLUME_EXPORT, post(volumes::export))
        .route(routes::VOLUME_IMPORT, post(volumes::import))
        .route(routes::VOLUME_MOVE, post(volumes::relocate))
        .route(routes::VOLUME_PROMOTE, post(volumes::promote))
}

fn of_services() -> Router<Context> {
    Router::new()
        .route(routes::SERVICES, get(services::list))
        .route(routes::SERVICE, get(services::inspect))
        .route(routes::SERVICE, delete(services::remove))
        .route(routes::SERVICE_SCALE, post(services::scale))
        .route(routes::SERVICE_STOP, post(services::stop))
        .route(routes::SERVICE_START, post(services::start))
        .route(routes::SERVICE_EXPLAIN, get(services::explain))
        .route(routes::SERVICE_HISTORY, get(services::history))
        .route(routes::SERVICE_REVISIONS, get(rollouts::revisions))
        .route(
            routes::SERVICE_ROLLOUT,
            get(rollouts::status).post(rollouts::steer),
        )
        .route(routes::SERVICE_RUNS, post(jobs::ask))
        .route(routes::SERVICE_RUN, delete(jobs::cancel))
        .route(routes::SERVICE_LOGS, get(logs::stream))
        .route(routes::SERVICE_EXEC, post(exec::exec))
}
