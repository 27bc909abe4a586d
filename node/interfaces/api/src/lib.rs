//! The API between the command line (or any other client) and a node: HTTP with JSON bodies under `/v1`, on a Unix
//! socket, and from other hosts over mutual TLS (feature `tls`).
//!
//! Client and server share this crate. It has the request and response types, the [`operations`], the errors with
//! their HTTP status and exit code ([`ErrorCode`]), the OpenAPI document ([`OPENAPI_JSON`], which a test generates with
//! the feature `openapi`), and a typed client (feature `client`). Types that the cluster stores come from
//! [`dunlin_model`]; this crate defines only the types for presentation.
//!
//! Conventions: timestamps are milliseconds since the Unix epoch, by the clock of the node that wrote them; durations
//! are in milliseconds; sizes are in bytes. Responses may gain fields, so readers ignore unknown ones. Streams have one
//! JSON object per line.

/// The OpenAPI document as it is served and checked in: indented JSON.
pub const OPENAPI_JSON: &str = include_str!("../../../../docs/openapi.json");

mod access;
mod alert;
mod alert_rule;
mod backup;
#[cfg(feature = "client")]
pub mod client;
mod cluster;
#[cfg(feature = "client")]
pub mod credential_helper;
mod difference;
mod error;
mod exec;
#[cfg(feature = "fake")]
pub mod fake;
mod fleet;
mod git;
mod hosts;
mod http_proxy;
mod image;
mod insight;
mod item;
mod job;
mod join;
mod lifecycle;
mod log_target;
mod maintenance;
mod metrics;
mod namespace;
#[cfg(feature = "openapi")]
mod openapi;
mod operation;
mod plan;
mod plugin;
mod plugin_call;
mod private;
mod project;
mod project_data;
mod rebalance;
mod rights;
mod role;
mod rollback;
pub mod routes;
mod service;
mod snapshot;
mod state;
mod stats;
mod stored;
mod stream;
mod submission;
mod table;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
pub mod tls;
mod traffic;
mod volume;

pub use access::{
    Access, ApiHosts, LogoutRequest, NewToken, TokenList, TokenRequest, UserList, UserRequest,
    UserTicketRequest,
};
pub use alert::{
    AlertAddress, AlertList, AlertReceiver, AlertService, BadAlertAddress, OpenAlert,
    SilenceRequest,
};
pub use alert_rule::{AlertRule, BadAlertRule, Comparison, Trigger, Unit};
pub use backup::{
    Backup, BackupCheck, BackupChecked, BackupList, BackupOrder, BackupQuery, BackupRemoval,
    BackupTarget, BackupTargetAdded, BackupTargetList, BackupTargetReplaced, BackupTargetRequest,
    BackupVerified, DataRollback, DataRollbackRequest, DefaultBackups, RecoverOrder, Recovered,
    RestoreOrder, RestoredVolume, VerifyOrder, WithSet,
};
pub use cluster::{
    AuditEntry, AuditList, AvailabilityRequest, Counts, DnsStatus, DocumentStatus, HaltProgress,
    LabelsRequest, LeaveQuery, Membership, Node, NodeList, NodePath, NodeQuery, NodeState,
    NodeStatus, PathKind, RedeemRequest, ReleaseRequest, RemovalResponse, RemoveQuery, Ticket,
    TicketRequest, VersionInfo,
};
pub use difference::{Difference, changed_lines, differences};
pub use dunlin_model::{
    ClusterStatus, Finding, Level, PortProblem, ServiceVerdict, Upgrade, UpgradeFile, UpgradePhase,
    WaitingHost,
};
pub use dunlin_model::{GitPhase, GitRun, ProjectKey};
pub use dunlin_model::{NamespaceRights, Url, Verb};
pub use error::{Cause, ErrorBody, ErrorCode, Exit};
pub use exec::{
    BadFrame, EXEC_TYPE, ExecFrame, ExecStart, ExecStarted, FileAct, FrameReader, MAX_FRAME,
    PING_EVERY, SILENCE, TerminalSize,
};
pub use fleet::{BundleOrder, NodeFilter, NodeGroup, SiteGroup};
pub use git::{
    CancelRequest, Catalogue, CatalogueRequest, CommitRequest, GitLog, GitLogQuery, NewWebhook,
    Repository, RepositoryList, RepositoryRequest, SyncRequest, Template, TemplateVariable,
};
pub use hosts::{
    AddressList, AddressStatus, AdmitRequest, AdmittedHosts, FILE_TYPE, LanCluster, LanSearch,
    LanStatus, NodeUpgrade, TicketList, TicketSummary, UpgradeStatus,
};
pub use http_proxy::{HttpCertificate, HttpPort, HttpProxyRoute, HttpProxyStatus};
pub use image::{
    ImageContent, ImageList, ImageLook, ImageQuestion, ImagesRequest, LayersFound, LayersRequest,
    LoginCheck, LoginVerdict, PruneImages, RegistryHelper, StoredImage, StoredImageList,
    StoredImages,
};
pub use insight::{
    Check, CheckStatus, Convergence, ConvergenceQuery, DoctorReport, Explanation, History,
    HistoryEntry, NodeVerdict, RefusalReason, ServiceProgress, SlotState, UnconfirmedRules,
    Verdict,
};
pub use item::{ItemDetail, ItemList, ItemQuery, ItemRequest, ItemSummary, SecretChoice};
pub use job::{
    GraphQuery, JobGraph, JobList, JobQuery, JobRun, JobStep, JobSummary, QueueList, RunResponse,
    SubmitRequest, Submitted,
};
pub use join::{JoinRequest, JoinStatus};
pub use lifecycle::{
    DeployReport, ServiceChange, TeardownReport, TeardownRequest, UpdateRequest, VolumeInheritance,
};
pub use log_target::{BadLogAddress, LogAddress, LogService};
pub use maintenance::{Maintenance, MaintenanceRequest, NamedWindow};
pub use metrics::{BadSample, METRICS_TYPE, Sample, parse_metrics};
pub use namespace::{NamespaceList, NamespaceSummary};
#[cfg(feature = "openapi")]
pub use openapi::openapi;
pub use operation::{Empty, Operation, Right, Route, op};
pub use plan::{
    DeployPlan, OustedReplica, PlannedChange, PlannedService, PlannedSlot, PlannedStep,
    PlannedVolume, StackCheck,
};
pub use plugin::{
    EnablePluginRequest, PermitImagesRequest, PermittedImages, PluginCalls, PluginDetail,
    PluginList, PluginOptionsRequest, PluginSummary,
};
pub use plugin_call::{
    MonitorBatch, MonitorLine, MonitorLosses, MonitorUsage, PluginStatus, Review, ReviewAnswer,
    ReviewedService, SchedulerAnswer, SchedulerOffer, SchedulerOffers,
};
pub use private::{PrivateNetworkRequest, PrivateNetworks, PrivateNode, PrivatePath};
pub use project::{
    ARCHIVE_TYPE, AnswerChoice, ChangedSecrets, DeployedItem, DeployedProject, FileFault,
    FileWarning, ProjectQuery, PullWhen,
};
pub use project_data::{
    CopiedVolume, DataCopyOrder, DataCopyReport, DataImportOrder, OtherPassword,
};
pub use rebalance::{NodeUse, PlannedMove, RebalancePlan, RebalanceRequest, StayingService};
pub use rights::{
    Permission, PermissionQuery, Pool, PoolList, PoolRequest, ProviderCheck, RightsChange,
    RoleList, RoleVerbs,
};
pub use role::{RoleRequest, RoleResponse};
pub use rollback::{RollbackReport, RollbackRequest, RollbackSubject, UndoneOperation};
pub use service::{
    AutoscaleStatus, ChangeReport, ChangeResponse, DeployRequest, DeployResponse, DeployService,
    DeployedService, KnownProject, PendingStop, RemoveRequest, Replica, ReplicaList, ReplicaQuery,
    RevisionEntry, RevisionList, RolloutRequest, RolloutStatus, RolloutStep, ScaleRequest,
    ServiceDetail, ServiceList, ServiceQuery, ServiceSummary, UndoRequest, Undone, WaitingService,
};
pub use snapshot::{KnownService, Snapshot, SnapshotQuery};
pub use state::{SavedItem, SavedService, SavedState, StateImported};
pub use stats::{StatsQuery, StatsRecord};
pub use stored::{
    FileKind, FileList, ProjectEdit, ProjectHistory, ProjectList, ProjectSummary, ProjectVersion,
    RollbackQuery, StoredFile, StoredFiles, StoredObjects, VersionQuery,
};
pub use stream::{EventQuery, EventRecord, LINES_TYPE, LogQuery, LogRecord, LogStream};
pub use submission::{
    Decision, HaltedHook, OneOff, OneOffSignal, Seed, SubmissionAnswer, SubmissionQuery,
    SubmissionStep,
};
pub use traffic::{
    CallWay, PortRoute, ReplicaRoute, RouteEnd, RouteList, RouteListener, RouteQuery, RouteUsage,
    ServiceRoutes,
};
pub use volume::{
    Coverage, CoverageQuery, DrivenVolume, HistoryCopy, ProtectRequest, Protected, Volume,
    VolumeAside, VolumeCopy, VolumeCreated, VolumeHistory, VolumeList, VolumeMove, VolumeMoved,
    VolumePromoted, VolumeProtection, VolumeQuery, VolumeRemoval, VolumeStandby, VolumeTarget,
};
