//! The paths. Those with `{…}` are templates in the syntax that OpenAPI and axum share; the
//! functions fill them in for a client.

use dunlin_model::{ItemKey, ItemKind, ServiceKey, VolumeId};
use serde::Serialize;

/// `GET` → the text `ok`, for health probes. Open to every caller, over TLS even without a key.
pub const HEALTH: &str = "/healthz";
/// `POST` [`crate::RedeemRequest`] → [`crate::Membership`], with the key of the TLS connection.
pub const REDEEM: &str = "/v1/redeem";
/// `GET` → [`crate::VersionInfo`].
pub const VERSION: &str = "/v1/version";
/// `GET` → the OpenAPI document.
pub const OPENAPI: &str = "/v1/openapi.json";
/// `GET` → [`crate::NodeStatus`].
pub const NODE: &str = "/v1/node";
/// `GET` [`crate::NodeQuery`] → [`crate::NodeList`].
pub const NODES: &str = "/v1/nodes";
/// `POST` [`crate::AvailabilityRequest`] → [`crate::ChangeResponse`].
pub const NODE_AVAILABILITY: &str = "/v1/nodes/{node}/availability";
/// `POST` [`crate::LabelsRequest`] → [`crate::ChangeResponse`].
pub const NODE_LABELS: &str = "/v1/nodes/{node}/labels";
/// `POST` [`crate::RoleRequest`] → [`crate::RoleResponse`].
pub const NODE_ROLE: &str = "/v1/nodes/{node}/role";
/// `POST` [`crate::MaintenanceRequest`] → [`crate::ChangeResponse`].
pub const NODE_MAINTENANCE: &str = "/v1/nodes/{node}/maintenance";
/// `DELETE` [`crate::RemoveQuery`] → [`crate::RemovalResponse`]: the node is removed for good.
pub const NODE_MEMBER: &str = "/v1/nodes/{node}";
/// `GET` → [`crate::AuditList`].
pub const AUDIT: &str = "/v1/audit";
/// `POST` [`crate::DeployRequest`] → [`crate::DeployResponse`].
pub const DEPLOY: &str = "/v1/deploy";
/// `POST` [`crate::DeployRequest`] → [`crate::DeployPlan`]; nothing is changed.
pub const PLAN: &str = "/v1/plan";
/// `POST` [`crate::RemoveRequest`] → [`crate::ChangeResponse`].
pub const REMOVE: &str = "/v1/remove";
/// `POST` [`crate::UndoRequest`] → [`crate::Undone`]: restores removed objects.
pub const UNDO: &str = "/v1/undo";
/// `GET` [`crate::ServiceQuery`] → [`crate::ServiceList`].
pub const SERVICES: &str = "/v1/services";
/// `GET` → [`crate::ServiceDetail`]; `DELETE` → [`crate::ChangeResponse`].
pub const SERVICE: &str = "/v1/services/{namespace}/{name}";
/// `POST` [`crate::ScaleRequest`] → [`crate::ChangeResponse`].
pub const SERVICE_SCALE: &str = "/v1/services/{namespace}/{name}/scale";
/// `POST` → [`crate::ChangeResponse`].
pub const SERVICE_STOP: &str = "/v1/services/{namespace}/{name}/stop";
/// `POST` → [`crate::ChangeResponse`].
pub const SERVICE_START: &str = "/v1/services/{namespace}/{name}/start";
/// `GET` → [`crate::Explanation`].
pub const SERVICE_EXPLAIN: &str = "/v1/services/{namespace}/{name}/explain";
/// `GET` → [`crate::History`].
pub const SERVICE_HISTORY: &str = "/v1/services/{namespace}/{name}/history";
/// `GET` → [`crate::RevisionList`].
pub const SERVICE_REVISIONS: &str = "/v1/services/{namespace}/{name}/revisions";
/// `GET` → [`crate::RolloutStatus`]; `POST` [`crate::RolloutRequest`] → [`crate::ChangeResponse`].
pub const SERVICE_ROLLOUT: &str = "/v1/services/{namespace}/{name}/rollout";
/// `POST` → [`crate::RunResponse`]: the job runs now.
pub const SERVICE_RUNS: &str = "/v1/services/{namespace}/{name}/runs";
/// `DELETE` → [`crate::ChangeResponse`]: the run ends.
pub const SERVICE_RUN: &str = "/v1/services/{namespace}/{name}/runs/{run}";
/// `GET` [`crate::JobQuery`] → [`crate::JobList`].
pub const JOBS: &str = "/v1/jobs";
/// `GET` [`crate::LogQuery`] → a stream of [`crate::LogRecord`].
pub const SERVICE_LOGS: &str = "/v1/services/{namespace}/{name}/logs";
/// `POST` frames of [`crate::ExecFrame`] → frames, both at the same time.
pub const SERVICE_EXEC: &str = "/v1/services/{namespace}/{name}/exec";
/// `GET` → [`crate::NamespaceList`].
pub const NAMESPACES: &str = "/v1/namespaces";
/// `PUT` [`dunlin_model::Quota`] → [`crate::ChangeResponse`].
pub const QUOTA: &str = "/v1/namespaces/{name}/quota";
/// `GET` → [`crate::RebalancePlan`]; `POST` [`crate::RebalanceRequest`] → [`crate::ChangeResponse`].
pub const REBALANCE: &str = "/v1/rebalance";
/// `GET` [`crate::ItemQuery`] → [`crate::ItemList`].
pub const SECRETS: &str = "/v1/secrets";
/// `GET` → [`crate::ItemDetail`]; `PUT` [`crate::ItemRequest`], `DELETE` → [`crate::ChangeResponse`].
pub const SECRET: &str = "/v1/secrets/{namespace}/{name}";
/// `POST` [`crate::ItemRequest`] → [`crate::ChangeResponse`].
pub const SECRET_PLAN: &str = "/v1/secrets/{namespace}/{name}/plan";
/// `GET` [`crate::ItemQuery`] → [`crate::ItemList`].
pub const CONFIGS: &str = "/v1/configs";
/// `GET` → [`crate::ItemDetail`]; `PUT` [`crate::ItemRequest`], `DELETE` → [`crate::ChangeResponse`].
pub const CONFIG: &str = "/v1/configs/{namespace}/{name}";
/// `POST` [`crate::ImagesRequest`] → [`crate::ImageList`]: resolves tags for services of this namespace.
pub const IMAGES: &str = "/v1/images/{namespace}/contents";
/// `POST` frames of [`crate::ExecFrame`] with the archive of an image as input → frames.
pub const IMAGE_ARCHIVE: &str = "/v1/images/{namespace}/archive";
/// `POST` [`crate::LayersRequest`] → [`crate::LayersFound`].
pub const IMAGE_LAYERS: &str = "/v1/images/{namespace}/layers";
/// `GET` → [`crate::StoredImageList`]; `POST` [`crate::PruneImages`] → the same type, listing the removed images.
pub const STORED_IMAGES: &str = "/v1/images";
/// `POST` [`crate::LoginCheck`] → [`crate::LoginVerdict`]; nothing is stored.
pub const LOGIN_CHECK: &str = "/v1/images/{namespace}/login";
/// `GET` [`crate::VolumeQuery`] → [`crate::VolumeList`].
pub const VOLUMES: &str = "/v1/volumes";
/// `GET` → [`crate::Volume`]; `DELETE` [`crate::VolumeTarget`] → [`crate::VolumeRemoval`].
pub const VOLUME: &str = "/v1/volumes/{namespace}/{volume}";
/// `POST` [`crate::VolumeTarget`] → frames of [`crate::ExecFrame`], with an archive as output.
pub const VOLUME_EXPORT: &str = "/v1/volumes/{namespace}/{volume}/export";
/// `POST` [`crate::VolumeTarget`], frames with an archive as input → frames.
pub const VOLUME_IMPORT: &str = "/v1/volumes/{namespace}/{volume}/import";
/// `POST` [`crate::BackupOrder`] → frames of [`crate::ExecFrame`], with a [`crate::Backup`] as output.
pub const VOLUME_BACKUP: &str = "/v1/volumes/{namespace}/{volume}/backup";
/// `POST` [`crate::RestoreOrder`] → frames, with a [`crate::RestoredVolume`] as output.
pub const VOLUME_RESTORE: &str = "/v1/volumes/{namespace}/{volume}/restore";
/// `GET` [`crate::BackupQuery`] → [`crate::BackupList`].
pub const BACKUPS: &str = "/v1/backups";
/// `GET` → [`crate::BackupTargetList`].
pub const BACKUP_TARGETS: &str = "/v1/backup-targets";
/// `PUT` [`crate::BackupTargetRequest`] → [`crate::BackupTargetAdded`]; `DELETE` → [`crate::ChangeResponse`].
pub const BACKUP_TARGET: &str = "/v1/backup-targets/{target}";
/// `POST` [`crate::BackupCheck`] → frames, with a [`crate::BackupChecked`] as output.
pub const BACKUP_CHECK: &str = "/v1/backup-targets/{target}/check";
/// `POST` → frames, with a [`crate::Recovered`] as output.
pub const BACKUP_RECOVERY: &str = "/v1/backup-targets/{target}/recovery";
/// `POST` [`crate::VolumeMove`] → frames of [`crate::ExecFrame`], with a [`crate::VolumeMoved`] as output.
pub const VOLUME_MOVE: &str = "/v1/volumes/{namespace}/{volume}/move";
/// `POST` [`crate::VolumeTarget`] → [`crate::VolumePromoted`].
pub const VOLUME_PROMOTE: &str = "/v1/volumes/{namespace}/{volume}/promote";
/// `GET` → [`crate::SavedState`]; `POST` that → [`crate::StateImported`].
pub const STATE: &str = "/v1/state";
/// `GET` [`crate::ReplicaQuery`] → [`crate::ReplicaList`].
pub const REPLICAS: &str = "/v1/replicas";
/// `GET` [`crate::ConvergenceQuery`] → [`crate::Convergence`].
pub const CONVERGENCE: &str = "/v1/convergence";
/// `GET` [`crate::RouteQuery`] → [`crate::RouteList`].
pub const ROUTES: &str = "/v1/routes";
/// `GET` → text for Prometheus, [`crate::METRICS_TYPE`].
pub const METRICS: &str = "/v1/metrics";
/// `POST` [`crate::TicketRequest`] → [`crate::Ticket`].
pub const TICKET: &str = "/v1/ticket";
/// `GET` → [`crate::JoinStatus`]; `POST` [`crate::JoinRequest`] → [`crate::ChangeResponse`]: the node joins another
/// cluster.
pub const JOIN: &str = "/v1/join";
/// `POST` → [`crate::ChangeResponse`]: the node leaves the cluster and its daemon stops.
pub const LEAVE: &str = "/v1/leave";
/// `POST` → [`crate::ChangeResponse`]: the node hands over its replicas until its daemon restarts.
pub const PAUSE: &str = "/v1/pause";
/// `GET` → [`crate::DoctorReport`].
pub const DOCTOR: &str = "/v1/doctor";
/// `GET` → [`crate::AlertList`].
pub const ALERTS: &str = "/v1/alerts";
/// `POST` → [`crate::ChangeResponse`]: the receiver gets a message.
pub const ALERT_TEST: &str = "/v1/alerts/{namespace}/{name}/test";
/// `POST` [`crate::SilenceRequest`] → [`crate::ChangeResponse`].
pub const ALERT_SILENCE: &str = "/v1/alerts/{namespace}/{name}/silence";
/// Sends a test line to a log target.
pub const LOG_TARGET_TEST: &str = "/v1/log-targets/{namespace}/{name}/test";
/// `POST` a tar archive, with [`crate::ProjectQuery`] → [`crate::DeployedProject`].
pub const PROJECTS: &str = "/v1/projects";
/// `GET` [`crate::SnapshotQuery`] → [`crate::Snapshot`].
pub const SNAPSHOT: &str = "/v1/snapshot";
/// `GET` [`crate::StatsQuery`] → a stream of [`crate::StatsRecord`].
pub const STATS: &str = "/v1/stats";
/// `GET` [`crate::EventQuery`] → a stream of [`crate::EventRecord`].
pub const EVENTS: &str = "/v1/events";

/// Every operation, as method and template. The OpenAPI document and the tests rely on this list.
pub const ALL: [(&str, &str); 86] = [
    ("POST", REDEEM),
    ("GET", VERSION),
    ("GET", OPENAPI),
    ("GET", NODE),
    ("GET", NODES),
    ("POST", NODE_AVAILABILITY),
    ("POST", NODE_LABELS),
    ("POST", NODE_ROLE),
    ("POST", NODE_MAINTENANCE),
    ("DELETE", NODE_MEMBER),
    ("GET", AUDIT),
    ("POST", DEPLOY),
    ("POST", PLAN),
    ("POST", PROJECTS),
    ("POST", REMOVE),
    ("POST", UNDO),
    ("GET", STATE),
    ("POST", STATE),
    ("GET", SERVICES),
    ("GET", SERVICE),
    ("DELETE", SERVICE),
    ("POST", SERVICE_SCALE),
    ("POST", SERVICE_STOP),
    ("POST", SERVICE_START),
    ("GET", SERVICE_EXPLAIN),
    ("GET", SERVICE_HISTORY),
    ("GET", SERVICE_REVISIONS),
    ("GET", SERVICE_ROLLOUT),
    ("POST", SERVICE_ROLLOUT),
    ("POST", SERVICE_RUNS),
    ("DELETE", SERVICE_RUN),
    ("GET", JOBS),
    ("GET", SERVICE_LOGS),
    ("POST", SERVICE_EXEC),
    ("GET", NAMESPACES),
    ("PUT", QUOTA),
    ("GET", REBALANCE),
    ("POST", REBALANCE),
    ("GET", SECRETS),
    ("GET", SECRET),
    ("PUT", SECRET),
    ("DELETE", SECRET),
    ("POST", SECRET_PLAN),
    ("GET", CONFIGS),
    ("GET", CONFIG),
    ("PUT", CONFIG),
    ("DELETE", CONFIG),
    ("POST", IMAGES),
    ("POST", IMAGE_ARCHIVE),
    ("POST", IMAGE_LAYERS),
    ("GET", STORED_IMAGES),
    ("POST", STORED_IMAGES),
    ("POST", LOGIN_CHECK),
    ("GET", VOLUMES),
    ("GET", VOLUME),
    ("POST", VOLUME),
    ("DELETE", VOLUME),
    ("POST", VOLUME_EXPORT),
    ("POST", VOLUME_IMPORT),
    ("POST", VOLUME_BACKUP),
    ("POST", VOLUME_RESTORE),
    ("GET", BACKUPS),
    ("GET", BACKUP_TARGETS),
    ("PUT", BACKUP_TARGET),
    ("DELETE", BACKUP_TARGET),
    ("POST", BACKUP_CHECK),
    ("POST", BACKUP_RECOVERY),
    ("POST", VOLUME_MOVE),
    ("POST", VOLUME_PROMOTE),
    ("GET", REPLICAS),
    ("GET", CONVERGENCE),
    ("GET", ROUTES),
    ("GET", METRICS),
    ("POST", TICKET),
    ("GET", JOIN),
    ("POST", JOIN),
    ("POST", LEAVE),
    ("POST", PAUSE),
    ("GET", DOCTOR),
    ("GET", SNAPSHOT),
    ("GET", EVENTS),
    ("GET", ALERTS),
    ("POST", ALERT_TEST),
    ("POST", ALERT_SILENCE),
    ("POST", LOG_TARGET_TEST),
    ("GET", STATS),
];

/// Fills in a service's namespace and name. Both are DNS labels and need no escaping.
pub fn service(template: &str, key: &ServiceKey) -> String {
    template
        .replace("{namespace}", key.namespace())
        .replace("{name}", key.name())
}

pub const fn items(kind: ItemKind) -> &'static str {
    match kind {
        ItemKind::Secret => SECRETS,
        ItemKind::Config => CONFIGS,
    }
}

pub fn item(kind: ItemKind, key: &ItemKey) -> String {
    let template = match kind {
        ItemKind::Secret => SECRET,
        ItemKind::Config => CONFIG,
    };
    template
        .replace("{namespace}", key.namespace())
        .replace("{name}", key.name())
}

pub fn volume(template: &str, volume: &VolumeId) -> String {
    template
        .replace("{namespace}", volume.namespace())
        .replace("{volume}", &escape(&volume.local_name()))
}

/// Fills in an alert receiver, given the secret that holds its address.
pub fn alert(template: &str, secret: &ItemKey) -> String {
    let name = dunlin_model::Receiver::name(secret).unwrap_or_default();
    template
        .replace("{namespace}", secret.namespace())
        .replace("{name}", name)
}

/// Fills in a log target, given the secret that holds its address.
pub fn log_target(template: &str, secret: &ItemKey) -> String {
    let name = dunlin_model::LogTarget::name(secret).unwrap_or_default();
    template
        .replace("{namespace}", secret.namespace())
        .replace("{name}", name)
}

/// Fills in the name of a backup target.
pub fn backup_target(template: &str, target: &str) -> String {
    template.replace("{target}", &escape(target))
}

pub fn quota(namespace: &str) -> String {
    QUOTA.replace("{name}", &escape(namespace))
}

pub fn in_namespace(template: &str, namespace: &str) -> String {
    template.replace("{namespace}", &escape(namespace))
}

/// Fills in a node, given by id, unique id prefix or name.
pub fn node(template: &str, node: &str) -> String {
    template.replace("{node}", &escape(node))
}

/// Percent-encodes everything but RFC 3986's unreserved characters, so that any text is one path segment or one query
/// value.
pub fn escape(text: &str) -> String {
    use std::fmt::Write;
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            // Writing to a String cannot fail.
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

/// Appends the fields that are set as a query; `query` must be flat.
pub fn with_query<Q: Serialize>(path: &str, query: &Q) -> String {
    let mut text = path.to_owned();
    let mut sign = '?';
    if let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(query) {
        for (name, value) in fields {
            let value = match value {
                serde_json::Value::Null => continue,
                serde_json::Value::String(text) => text,
                other => other.to_string(),
            };
            text.push(sign);
            text.push_str(&name);
            text.push('=');
            text.push_str(&escape(&value));
            sign = '&';
        }
    }
    text
}
