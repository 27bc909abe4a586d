//! The typed client, with one method per route. It uses HTTP/1.1 on the node's Unix socket, or over TLS from another
//! host.
//!
//! Every call opens its own connection, so there is no pool to go stale when the daemon restarts. A connection costs
//! tens of microseconds on a Unix socket and two round trips over TLS. Connecting and waiting for a response have
//! deadlines; only a followed stream may be idle for long.

mod backups;
mod connection;
mod credentials;
mod error;
mod exec;
mod host;
mod images;
mod join;
mod lines;
mod pages;
mod redeem;
#[cfg(test)]
mod tests;
mod volumes;

use std::time::Duration;

use dunlin_model::{ItemKey, ItemKind, Quota, RunId, ServiceKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use credentials::Credentials;
pub use error::ClientError;
pub use exec::{ExecInput, ExecOutput, ExecReply};
pub use host::Host;
pub use lines::Lines;
pub use pages::Passage;
pub use redeem::Redeemed;

use crate::routes::with_query;
use crate::*;

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    host: Host,
    timeout: Duration,
    credentials: Option<Credentials>,
}

impl Client {
    /// The default timeout of a call. A deploy waits for the node's disk, which can take seconds on a worn SD card.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

    /// Creates a client for the node at `host`, such as `unix:///run/dunlin/api.sock`. Does not connect yet.
    pub fn from_host(host: &str) -> Result<Self, ClientError> {
        Ok(Self::new(host.parse()?))
    }

    /// Does not connect yet.
    pub fn new(host: Host) -> Self {
        Self {
            host,
            timeout: Self::DEFAULT_TIMEOUT,
            credentials: None,
        }
    }

    /// Adds a key and a certificate, which remote nodes require.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// The timeout applies to each call.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub fn host(&self) -> &Host {
        &self.host
    }

    pub async fn version(&self) -> Result<VersionInfo, ClientError> {
        self.get(routes::VERSION).await
    }

    /// Returns the status of the contacted node.
    pub async fn node(&self) -> Result<NodeStatus, ClientError> {
        self.get(routes::NODE).await
    }

    pub async fn nodes(&self) -> Result<Vec<Node>, ClientError> {
        let list: NodeList = self.get(routes::NODES).await?;
        Ok(list.nodes)
    }

    /// Lists all nodes, with their usage and the network path from the answering node to each.
    pub async fn nodes_and_paths(&self) -> Result<Vec<Node>, ClientError> {
        let query = NodeQuery {
            paths: true,
            usage: true,
        };
        let list: NodeList = self.get(&with_query(routes::NODES, &query)).await?;
        Ok(list.nodes)
    }

    /// Cordons, drains or re-activates a node, given by id, unique id prefix or name.
    pub async fn set_availability(
        &self,
        node: &str,
        request: AvailabilityRequest,
    ) -> Result<ChangeResponse, ClientError> {
        let path = routes::node(routes::NODE_AVAILABILITY, node);
        self.post(&path, &request).await
    }

    /// Changes a node's cluster labels, which override those of its command line.
    pub async fn set_labels(
        &self,
        node: &str,
        request: &LabelsRequest,
    ) -> Result<ChangeResponse, ClientError> {
        let path = routes::node(routes::NODE_LABELS, node);
        self.post(&path, request).await
    }

    /// Changes a member's role, and waits until the member has received the change.
    pub async fn set_role(
        &self,
        node: &str,
        request: &RoleRequest,
    ) -> Result<RoleResponse, ClientError> {
        let path = routes::node(routes::NODE_ROLE, node);
        self.post(&path, request).await
    }

    pub async fn set_maintenance(
        &self,
        node: &str,
        request: &MaintenanceRequest,
    ) -> Result<ChangeResponse, ClientError> {
        let path = routes::node(routes::NODE_MAINTENANCE, node);
        self.post(&path, request).await
    }

    /// Creates or updates services, all or none.
    pub async fn deploy(&self, request: &DeployRequest) -> Result<DeployResponse, ClientError> {
        self.post(routes::DEPLOY, request).await
    }

    /// Deploys a Compose project from an archive of the Compose file and the files that it references.
    pub async fn deploy_project(
        &self,
        query: &ProjectQuery,
        archive: Vec<u8>,
    ) -> Result<DeployedProject, ClientError> {
        let path = with_query(routes::PROJECTS, query);
        let call = connection::upload(self, &path, ARCHIVE_TYPE, archive);
        let answer = tokio::time::timeout(self.timeout, call).await;
        let answer = answer.map_err(|_elapsed| self.too_late())??;
        serde_json::from_slice(&answer).map_err(|error| self.garbled(&error))
    }

    /// Returns the cluster state from which a deploy is planned.
    pub async fn snapshot(&self, query: &SnapshotQuery) -> Result<Snapshot, ClientError> {
        self.get(&with_query(routes::SNAPSHOT, query)).await
    }

    pub async fn namespaces(&self) -> Result<Vec<NamespaceSummary>, ClientError> {
        let list: NamespaceList = self.get(routes::NAMESPACES).await?;
        Ok(list.namespaces)
    }

    pub async fn set_quota(
        &self,
        namespace: &str,
        quota: &Quota,
    ) -> Result<ChangeResponse, ClientError> {
        let body = serde_json::to_vec(quota).map_err(ClientError::Unwritable)?;
        self.call("PUT", &routes::quota(namespace), Some(body))
            .await
    }

    pub async fn rebalance_plan(&self) -> Result<RebalancePlan, ClientError> {
        self.get(routes::REBALANCE).await
    }

    /// Moves replicas now, or turns automatic rebalancing on or off.
    pub async fn rebalance(
        &self,
        request: &RebalanceRequest,
    ) -> Result<ChangeResponse, ClientError> {
        self.post(routes::REBALANCE, request).await
    }

    /// Exports the desired state, including all secrets.
    pub async fn state(&self) -> Result<SavedState, ClientError> {
        self.get(routes::STATE).await
    }

    pub async fn import_state(&self, state: &SavedState) -> Result<StateImported, ClientError> {
        self.post(routes::STATE, state).await
    }

    pub async fn undo(&self, request: &UndoRequest) -> Result<Undone, ClientError> {
        self.post(routes::UNDO, request).await
    }

    pub async fn remove_all(&self, request: &RemoveRequest) -> Result<ChangeResponse, ClientError> {
        self.post(routes::REMOVE, request).await
    }

    /// Returns what a deploy would do, without changing anything.
    pub async fn plan(&self, request: &DeployRequest) -> Result<DeployPlan, ClientError> {
        self.post(routes::PLAN, request).await
    }

    pub async fn services(&self, query: &ServiceQuery) -> Result<Vec<ServiceSummary>, ClientError> {
        let mut list: ServiceList = self.get(&with_query(routes::SERVICES, query)).await?;
        // Older daemons do not know every part of the query.
        list.services.retain(|known| query.has(&known.service));
        Ok(list.services)
    }

    pub async fn inspect(&self, service: &ServiceKey) -> Result<ServiceDetail, ClientError> {
        self.get(&routes::service(routes::SERVICE, service)).await
    }

    pub async fn scale(
        &self,
        service: &ServiceKey,
        replicas: u32,
    ) -> Result<ChangeResponse, ClientError> {
        let share_data = false;
        let request = ScaleRequest {
            replicas,
            share_data,
        };
        self.scale_as(service, &request).await
    }

    /// Scales a service, with all options of [`ScaleRequest`].
    pub async fn scale_as(
        &self,
        service: &ServiceKey,
        request: &ScaleRequest,
    ) -> Result<ChangeResponse, ClientError> {
        let path = routes::service(routes::SERVICE_SCALE, service);
        self.post(&path, request).await
    }

    /// Stops all replicas and keeps the service.
    pub async fn stop(&self, service: &ServiceKey) -> Result<ChangeResponse, ClientError> {
        let path = routes::service(routes::SERVICE_STOP, service);
        self.post(&path, &Empty {}).await
    }

    pub async fn start(&self, service: &ServiceKey) -> Result<ChangeResponse, ClientError> {
        let path = routes::service(routes::SERVICE_START, service);
        self.post(&path, &Empty {}).await
    }

    pub async fn remove(&self, service: &ServiceKey) -> Result<ChangeResponse, ClientError> {
        let path = routes::service(routes::SERVICE, service);
        self.call("DELETE", &path, None).await
    }

    /// Lists secrets or configs without their content.
    pub async fn items(
        &self,
        kind: ItemKind,
        query: &ItemQuery,
    ) -> Result<Vec<ItemSummary>, ClientError> {
        let list: ItemList = self.get(&with_query(routes::items(kind), query)).await?;
        Ok(list.items)
    }

    pub async fn item(&self, kind: ItemKind, key: &ItemKey) -> Result<ItemDetail, ClientError> {
        self.get(&routes::item(kind, key)).await
    }

    /// Creates a secret or config, or updates its content or labels.
    pub async fn put_item(
        &self,
        kind: ItemKind,
        key: &ItemKey,
        request: &ItemRequest,
    ) -> Result<ChangeResponse, ClientError> {
        let body = serde_json::to_vec(request).map_err(ClientError::Unwritable)?;
        self.call("PUT", &routes::item(kind, key), Some(body)).await
    }

    /// Says whether this value would change a secret.
    pub async fn plan_secret(
        &self,
        key: &ItemKey,
        request: &ItemRequest,
    ) -> Result<ChangeResponse, ClientError> {
        let body = serde_json::to_vec(request).map_err(ClientError::Unwritable)?;
        let path = format!("{}/plan", routes::item(ItemKind::Secret, key));
        self.call("POST", &path, Some(body)).await
    }

    /// Removes a secret or config that no service uses.
    pub async fn remove_item(
        &self,
        kind: ItemKind,
        key: &ItemKey,
    ) -> Result<ChangeResponse, ClientError> {
        self.call("DELETE", &routes::item(kind, key), None).await
    }

    /// Lists alert receivers and open alerts.
    pub async fn alerts(&self) -> Result<AlertList, ClientError> {
        self.get(routes::ALERTS).await
    }

    /// Sends a test message to the receiver at the address in this secret.
    pub async fn test_alert(&self, secret: &ItemKey) -> Result<ChangeResponse, ClientError> {
        let path = routes::alert(routes::ALERT_TEST, secret);
        self.post(&path, &Empty {}).await
    }

    pub async fn silence_alert(
        &self,
        secret: &ItemKey,
        request: SilenceRequest,
    ) -> Result<ChangeResponse, ClientError> {
        let path = routes::alert(routes::ALERT_SILENCE, secret);
        self.post(&path, &request).await
    }

    /// Sends a test line to the log target at the address in this secret.
    pub async fn test_log_target(&self, secret: &ItemKey) -> Result<ChangeResponse, ClientError> {
        let path = routes::log_target(routes::LOG_TARGET_TEST, secret);
        self.post(&path, &Empty {}).await
    }

    /// Lists replicas, and slots that have none.
    pub async fn replicas(&self, query: &ReplicaQuery) -> Result<ReplicaList, ClientError> {
        self.get(&with_query(routes::REPLICAS, query)).await
    }

    pub async fn explain(&self, service: &ServiceKey) -> Result<Explanation, ClientError> {
        let path = routes::service(routes::SERVICE_EXPLAIN, service);
        self.get(&path).await
    }

    pub async fn history(&self, service: &ServiceKey) -> Result<History, ClientError> {
        let path = routes::service(routes::SERVICE_HISTORY, service);
        self.get(&path).await
    }

    pub async fn revisions(&self, service: &ServiceKey) -> Result<RevisionList, ClientError> {
        let path = routes::service(routes::SERVICE_REVISIONS, service);
        self.get(&path).await
    }

    pub async fn run_job(&self, job: &ServiceKey) -> Result<RunResponse, ClientError> {
        let path = routes::service(routes::SERVICE_RUNS, job);
        self.post(&path, &Empty {}).await
    }

    /// Stops a run of a job, or prevents it from starting.
    pub async fn cancel_run(
        &self,
        job: &ServiceKey,
        run: &RunId,
    ) -> Result<ChangeResponse, ClientError> {
        let path = routes::service(routes::SERVICE_RUN, job).replace("{run}", &run.to_string());
        self.call("DELETE", &path, None).await
    }

    pub async fn jobs(&self, query: &JobQuery) -> Result<Vec<JobSummary>, ClientError> {
        let list: JobList = self.get(&with_query(routes::JOBS, query)).await?;
        Ok(list.jobs)
    }

    pub async fn rollout(&self, service: &ServiceKey) -> Result<RolloutStatus, ClientError> {
        let path = routes::service(routes::SERVICE_ROLLOUT, service);
        self.get(&path).await
    }

    /// Pauses, resumes, promotes or rolls back a rollout.
    pub async fn steer(
        &self,
        service: &ServiceKey,
        step: RolloutStep,
    ) -> Result<ChangeResponse, ClientError> {
        let path = routes::service(routes::SERVICE_ROLLOUT, service);
        self.post(&path, &RolloutRequest { step }).await
    }

    /// Reports how far each service is from its desired state.
    pub async fn convergence(
        &self,
        query: &ConvergenceQuery,
    ) -> Result<Vec<ServiceProgress>, ClientError> {
        let answer: Convergence = self.get(&with_query(routes::CONVERGENCE, query)).await?;
        Ok(answer.services)
    }

    pub async fn logs(
        &self,
        service: &ServiceKey,
        query: &LogQuery,
    ) -> Result<Lines<LogRecord>, ClientError> {
        let path = routes::service(routes::SERVICE_LOGS, service);
        self.stream(&with_query(&path, query)).await
    }

    /// Runs a command in a replica's environment. The first output frame is [`ExecFrame::Started`]. Dropping the output
    /// ends the command.
    pub async fn exec(
        &self,
        service: &ServiceKey,
        start: ExecStart,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        let path = routes::service(routes::SERVICE_EXEC, service);
        let first = ExecFrame::Start(Box::new(start));
        tokio::time::timeout(self.timeout, exec::open(self, &path, &first))
            .await
            .map_err(|_elapsed| self.too_late())?
    }

    pub async fn stats(&self, query: &StatsQuery) -> Result<Lines<StatsRecord>, ClientError> {
        self.stream(&with_query(routes::STATS, query)).await
    }

    pub async fn events(&self, query: &EventQuery) -> Result<Lines<EventRecord>, ClientError> {
        self.stream(&with_query(routes::EVENTS, query)).await
    }

    /// Lists the current targets of the node's proxies and DNS server.
    pub async fn routes(&self, query: &RouteQuery) -> Result<RouteList, ClientError> {
        self.get(&with_query(routes::ROUTES, query)).await
    }

    /// Returns the node's metrics in the Prometheus text format, which [`parse_metrics`] parses.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let bytes = self.bytes("GET", routes::METRICS, None).await?;
        String::from_utf8(bytes.into()).map_err(|error| self.garbled(&error))
    }

    pub async fn ticket(&self, request: &TicketRequest) -> Result<Ticket, ClientError> {
        self.post(routes::TICKET, request).await
    }

    /// Removes a node permanently by revoking its key.
    pub async fn remove_node(
        &self,
        node: &str,
        query: &RemoveQuery,
    ) -> Result<RemovalResponse, ClientError> {
        let path = with_query(&routes::node(routes::NODE_MEMBER, node), query);
        self.call("DELETE", &path, None).await
    }

    pub async fn audit(&self) -> Result<AuditList, ClientError> {
        self.get(routes::AUDIT).await
    }

    /// The node leaves the cluster permanently, and its daemon stops.
    pub async fn leave(&self) -> Result<ChangeResponse, ClientError> {
        self.post(routes::LEAVE, &Empty {}).await
    }

    pub async fn doctor(&self) -> Result<DoctorReport, ClientError> {
        self.get(routes::DOCTOR).await
    }

    /// Exchanges a user ticket for a certificate for the credentials' key. Returns the cluster's root key and the
    /// certificate chain, both verified.
    pub async fn redeem(&self, ticket: &dunlin_trust::Ticket) -> Result<Redeemed, ClientError> {
        tokio::time::timeout(self.timeout, redeem::redeem(self, ticket))
            .await
            .map_err(|_elapsed| self.too_late())?
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call("GET", path, None).await
    }

    async fn post<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(body).map_err(ClientError::Unwritable)?;
        self.call("POST", path, Some(body)).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<T, ClientError> {
        let answer = self.bytes(method, path, body).await?;
        serde_json::from_slice(&answer).map_err(|error| self.garbled(&error))
    }

    async fn bytes(
        &self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<bytes::Bytes, ClientError> {
        let call = connection::call(self, method, path, body);
        tokio::time::timeout(self.timeout, call)
            .await
            .map_err(|_elapsed| self.too_late())?
    }

    fn garbled(&self, error: &dyn std::error::Error) -> ClientError {
        ClientError::Garbled {
            host: self.host.clone(),
            detail: error.to_string(),
        }
    }

    async fn stream<T: DeserializeOwned>(&self, path: &str) -> Result<Lines<T>, ClientError> {
        tokio::time::timeout(self.timeout, connection::open(self, path))
            .await
            .map_err(|_elapsed| self.too_late())?
    }

    fn too_late(&self) -> ClientError {
        ClientError::TooLate {
            host: self.host.clone(),
            after: self.timeout,
        }
    }
}

/// The body of requests that have no parameters outside their path: `{}`.
#[derive(Serialize)]
struct Empty {}
