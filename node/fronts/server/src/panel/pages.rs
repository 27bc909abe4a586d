//! Page handlers. Each fetches the data for its screen.

use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::response::IntoResponse;
use dunlin_api::{
    AlertList, BackupList, BackupTargetList, ClusterStatus, Convergence, ErrorBody, EventQuery,
    Explanation, History, LogQuery, Node, NodeList, NodeQuery, QueueList, ReplicaList,
    RevisionList, Right, RouteList, RouteQuery, ServiceDetail, ServiceList, StatsQuery,
    StatsRecord, VolumeList, op, routes,
};
use dunlin_panel::{
    EventFilter, Events, LogFilter, Nodes, Overview, Past, Service, Updates, Volumes,
};
use dunlin_state::model::ServiceKey;
use serde::Deserialize;

use super::Panel;
use super::ask::lock;
use super::reader::{Answer, Reader, Trouble, html};

/// Usage is recorded by the minute.
const MINUTE: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 24 * 3_600_000;

/// Backup lists are read from their repositories, which may be remote and slow to open.
const BACKUPS_FRESH: Duration = Duration::from_secs(300);

/// Log lines of each replica on a page.
const LINES: u32 = 100;

/// Maximum log lines or events on a page. Use a file for more.
const MOST_LINES: usize = 500;

/// The query parameters of all screens. Each screen uses some of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Asked {
    q: String,
    node: Option<String>,
    kind: String,
    grep: String,
    slot: String,
    since: String,
}

impl Asked {
    pub(super) fn logs(&self) -> LogFilter {
        LogFilter {
            grep: self.grep.clone(),
            slot: self.slot.clone(),
            since: self.since.clone(),
        }
    }
}

pub(super) type ServicePath = Path<(String, String)>;

pub(super) fn key(reader: &Reader, Path((namespace, name)): ServicePath) -> Answer<ServiceKey> {
    let key = ServiceKey::new(&namespace, &name);
    key.map_err(|error| reader.trouble(dunlin_base::Failure::from(error).0))
}

impl Reader {
    pub(super) fn or_trouble<T>(&self, answer: Result<T, ErrorBody>) -> Answer<T> {
        answer.map_err(|error| self.trouble(error))
    }

    /// The nodes, with the resource usage of those that answer in time.
    async fn nodes(&self) -> Result<Vec<Node>, ErrorBody> {
        let usage = NodeQuery {
            usage: true,
            ..NodeQuery::default()
        };
        let path = routes::with_query(op::Nodes::PATH, &usage);
        let (nodes, used) = tokio::join!(
            self.api.get::<NodeList>(op::Nodes::PATH),
            self.api
                .get_kept::<NodeList>(&path, self.patience(MINUTE / 4)),
        );
        let mut nodes = nodes?.nodes;
        let used = used.map(|list| list.nodes).unwrap_or_default();
        for node in &mut nodes {
            let known = used.iter().find(|known| known.id == node.id);
            node.in_use = known.and_then(|known| known.in_use);
        }
        Ok(nodes)
    }

    /// Resource usage of hosts and replicas in the last day.
    async fn used(&self, service: Option<ServiceKey>) -> Vec<StatsRecord> {
        // Round to the minute, so that all requests within a minute are identical.
        let since = (self.frame.at.saturating_sub(DAY_MS) / 60_000) * 60_000;
        let name = service
            .as_ref()
            .map_or_else(String::new, ToString::to_string);
        let name = format!("{}/{name}", op::Stats::PATH);
        let query = StatsQuery {
            service,
            since: Some(since),
            ..StatsQuery::default()
        };
        let path = routes::with_query(op::Stats::PATH, &query);
        self.api
            .lines_kept(&name, &path, self.patience(MINUTE))
            .await
    }
}

pub(super) async fn overview(
    State(panel): State<Panel>,
    reader: Reader,
    Query(asked): Query<Asked>,
) -> Answer<impl IntoResponse> {
    let api = &reader.api;
    let (nodes, services, status, replicas, volumes, used, queues) = tokio::join!(
        reader.nodes(),
        api.get::<ServiceList>(op::Services::PATH),
        api.get::<ClusterStatus>(op::Status::PATH),
        api.get::<ReplicaList>(op::Replicas::PATH),
        api.get::<VolumeList>(op::Volumes::PATH),
        reader.used(None),
        api.get::<QueueList>(op::Queues::PATH),
    );
    let services = reader.or_trouble(services)?.services;
    let found = lock(&panel.kept.found);
    let newer = found.as_ref().map(|found| {
        let newer = services.iter().filter(|service| found.is_newer(service));
        newer.count()
    });
    drop(found);
    let screen = Overview {
        nodes: reader.or_trouble(nodes)?,
        services,
        status: reader.or_trouble(status)?,
        replicas: reader.or_trouble(replicas)?,
        volumes: reader.or_trouble(volumes)?.volumes,
        used,
        newer,
        queues: reader.or_trouble(queues)?.queues,
        filter: asked.q,
    };
    Ok(html(screen.page(&reader.frame)))
}

pub(super) async fn nodes(reader: Reader, Query(asked): Query<Asked>) -> Answer<impl IntoResponse> {
    let (nodes, replicas) = tokio::join!(
        reader.nodes(),
        reader.api.get::<ReplicaList>(op::Replicas::PATH)
    );
    let replicas = reader.or_trouble(replicas)?;
    let screen = Nodes {
        nodes: reader.or_trouble(nodes)?,
        replicas: replicas.replicas,
        lan: reader.api.get(op::Lan::PATH).await.unwrap_or_default(),
        may_admit: reader.api.caller().check(Right::Admin, None).is_ok(),
        vacant: replicas.vacant,
        chosen: asked.node,
        filter: asked.q,
    };
    Ok(html(screen.page(&reader.frame)))
}

pub(super) async fn updates(
    State(panel): State<Panel>,
    reader: Reader,
) -> Answer<impl IntoResponse> {
    let (services, progress) = tokio::join!(
        reader.api.get::<ServiceList>(op::Services::PATH),
        reader.api.get::<Convergence>(op::Convergence::PATH),
    );
    let screen = Updates {
        services: reader.or_trouble(services)?.services,
        progress: reader.or_trouble(progress)?.services,
        found: lock(&panel.kept.found).clone(),
    };
    Ok(html(screen.page(&reader.frame)))
}

pub(super) async fn volumes(reader: Reader) -> Answer<impl IntoResponse> {
    let patience = reader.patience(BACKUPS_FRESH);
    let (volumes, targets, backups) = tokio::join!(
        reader.api.get::<VolumeList>(op::Volumes::PATH),
        reader.api.get::<BackupTargetList>(op::BackupTargets::PATH),
        reader
            .api
            .get_kept::<BackupList>(op::Backups::PATH, patience),
    );
    let (is_reading, backups) = (backups.is_none(), backups.unwrap_or_default());
    let screen = Volumes {
        volumes: reader.or_trouble(volumes)?.volumes,
        targets: targets.map(|list| list.targets).unwrap_or_default(),
        backups: backups.backups,
        faults: backups.faults,
        is_reading,
    };
    Ok(html(screen.page(&reader.frame)))
}

pub(super) async fn events(
    reader: Reader,
    Query(asked): Query<Asked>,
) -> Answer<impl IntoResponse> {
    let query = routes::with_query(op::Events::PATH, &EventQuery::default());
    let (events, alerts) = tokio::join!(
        reader
            .api
            .lines_kept(&query, &query, reader.patience(Duration::from_secs(1))),
        reader.api.get::<AlertList>(op::Alerts::PATH),
    );
    let screen = Events {
        events,
        alerts: alerts.unwrap_or_default(),
        filter: EventFilter {
            find: asked.q,
            warnings: asked.kind == "warnings",
        },
    };
    Ok(html(screen.page(&reader.frame)))
}

pub(super) async fn service(
    reader: Reader,
    path: ServicePath,
    Query(asked): Query<Asked>,
) -> Answer<impl IntoResponse> {
    let key = key(&reader, path)?;
    let api = &reader.api;
    let of = |template| routes::fill(template, &key);
    let routes_path = routes::with_query(
        op::Routing::PATH,
        &RouteQuery {
            service: Some(key.clone()),
            ..RouteQuery::default()
        },
    );
    let filter = asked.logs();
    let logs = routes::with_query(&of(op::Logs::PATH), &log_query(&filter, &reader, false));
    let (detail, explain, past, revisions) = (
        of(op::Inspect::PATH),
        of(op::Explain::PATH),
        of(op::History::PATH),
        of(op::Revisions::PATH),
    );
    let (detail, explanation, past, revisions, routed, mut lines, used) = tokio::join!(
        api.get::<ServiceDetail>(&detail),
        api.get::<Explanation>(&explain),
        api.get::<History>(&past),
        api.get::<RevisionList>(&revisions),
        api.get::<RouteList>(&routes_path),
        api.lines_kept(&logs, &logs, reader.patience(Duration::from_secs(1))),
        reader.used(Some(key.clone())),
    );
    let detail = reader.or_trouble(detail)?;
    let http_proxy = routed.ok().and_then(|list| list.http_proxy);
    let routes = http_proxy
        .map(|http_proxy| http_proxy.hosts)
        .unwrap_or_default();
    lines.drain(..lines.len().saturating_sub(MOST_LINES));
    let screen = Service {
        detail,
        explanation: explanation.ok(),
        past: Past {
            changes: past.map(|past| past.entries).unwrap_or_default(),
            revisions: revisions.map(|list| list.revisions).unwrap_or_default(),
        },
        routes: routes
            .into_iter()
            .filter(|route| route.service == key)
            .collect(),
        logs: lines,
        filter,
        used,
    };
    Ok(html(screen.page(&reader.frame)))
}

pub(super) fn log_query(filter: &LogFilter, reader: &Reader, follow: bool) -> LogQuery {
    let is_set = |text: &String| (!text.is_empty()).then(|| text.clone());
    let since = filter
        .span()
        .map(|span| reader.frame.at.saturating_sub(span));
    let grep = is_set(&filter.grep);
    // A search has no `tail`, because its matches may be old.
    let tail = match (follow, grep.is_some() || since.is_some()) {
        (true, _) => Some(0),
        (false, true) => None,
        (false, false) => Some(LINES),
    };
    LogQuery {
        container: None,
        slot: is_set(&filter.slot),
        tail,
        since: since.filter(|_| !follow),
        grep,
        previous: false,
        follow,
    }
}

pub(super) async fn shell(
    reader: Reader,
    path: ServicePath,
    Query(asked): Query<Asked>,
) -> Result<impl IntoResponse, Trouble> {
    let key = key(&reader, path)?;
    Ok(html(Service::shell_page(&reader.frame, &key, &asked.slot)))
}

pub(super) async fn unknown(reader: Reader) -> Trouble {
    reader.trouble(ErrorBody::new(
        dunlin_api::ErrorCode::NoSuchRoute,
        "the panel has no such page",
    ))
}
