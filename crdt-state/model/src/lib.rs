//! The data types that the whole project shares: identities, specifications, reports, and the route table that DNS and
//! the proxies read.
//!
//! This crate holds only data and its rules. Deciding, merging and storing happen in the crates that depend on it.

mod acme;
mod address;
mod advice;
mod alert;
mod autoscale;
mod backup;
mod cidr;
mod constraint;
mod container;
mod daily;
mod depend;
pub mod devices;
mod disk;
mod docker;
mod electorate;
mod filter;
mod floating;
mod git;
mod http;
pub mod human;
mod identity;
mod ids;
mod image;
mod impediment;
mod item;
mod job;
mod kept;
mod keys;
pub mod limit;
mod lineage;
mod log;
mod migration;
mod named;
mod network;
#[cfg(feature = "openapi")]
mod openapi;
mod order;
mod outputs;
mod panel;
pub mod passwords;
mod plugin;
mod pod;
mod pod_policy;
mod policy;
mod port_problem;
mod ports;
mod preferences;
pub mod previous_release;
mod private;
mod progress;
mod project;
mod protection;
mod published;
mod queue;
mod quota;
mod rebalancing;
mod report;
mod resources;
mod rights;
mod risk;
pub mod route;
pub mod rules;
mod sharing;
mod site;
mod spec;
mod stages;
mod standby;
mod template;
mod text;
mod traffic;
mod unfinished;
mod upgrade;
mod url;
mod verdict;
mod vip;
mod volume;
mod waiting;
mod window;

pub use acme::AcmeSetting;
pub use address::{OwnAddress, PacketFacts, Segment};
pub use advice::{Action, ActionKind, Advice};
pub use alert::{
    ALERT_RULE_PREFIX, Impact, MAX_ALERT_NAME, MAX_ALERT_TEXT, MAX_NOTICES, MAX_PROBLEMS, Notice,
    NoticeStage, Problem, Receiver, alert_text,
};
pub use autoscale::{Aim, Autoscale, Load, MAX_SCALED, Metric, ScaleDecision, ScaleStamp, Season};
pub use backup::{
    BACKUP_TARGETS, BackupMark, BackupPolicy, Checkpoint, ForgottenBackup, KeepBackups,
    UnfinishedRecovery, Verification, VerifyPolicy,
};
pub use cidr::{BadCidr, Cidr};
pub use constraint::{BadConstraint, Constraint, ConstraintOp, contradiction};
pub use container::{
    BlkioConfig, ContainerOptions, DeviceMapping, DeviceRequest, HealthTimes, LifecycleHook,
    Logging, MountOptions, NetworkMode, PullPolicy, TmpfsVolume, Ulimit, VolumeDriver,
};
pub use daily::{DailyUse, Hours, LimitBounds, ReservationBounds, advised_reservation};
pub use depend::{Condition, Dependency};
pub use disk::{DiskCause, DiskFault};
pub use docker::{Dialect, DockerRecord};
pub use electorate::{Acknowledgement, Electorate};
pub use filter::PortFilter;
pub use floating::{FloatingAddress, FloatingReport, hardware_address};
pub use git::{
    GitCommit, GitOwner, GitPhase, GitQuestion, GitRecord, GitRemote, GitRun, GitSource, GitState,
    Previews, is_branch_among,
};
pub use http::{
    BadHttpRoute, HttpAddress, HttpCertificate, HttpCondition, HttpPatterns, HttpProtocol,
    HttpRoute, HttpStep, MAX_HTTP_ROUTES, http_regex, http_statuses, is_costly_password, is_host,
};
pub use identity::ServiceIdentity;
pub use ids::{BadName, BadNodeId, NodeId, ServiceKey, Slot, SlotId, check_label};
pub use image::{
    DEFAULT_REGISTRY, ImagePolicy, ImageRef, ImageTimes, RegistryLogin, TagRange, UncheckedTag,
    pin, registry,
};
pub use impediment::{HostFault, Impediment, YieldStage};
pub use item::{
    BadItemName, ContentId, FileMount, ItemKey, ItemKind, MAX_ITEM_BYTES, MAX_LARGE_ITEM_BYTES,
    is_file_name,
};
pub use job::{
    BadRunId, CatchUp, Hook, Hooks, Job, MAX_ACTIVE_RUNS, MAX_HOOKED_NAME, MAX_JOB_NAME, MAX_TRIES,
    Outcome, Overlap, Parameters, RUN_MARK, RunId, Schedule, check_parameter_name,
};
pub use kept::{KeptData, MAX_KEPT};
pub use keys::{Entry, EntryValue, ItemRef, Keys};
pub use lineage::{
    BadLineage, Cause, Choice, CopyKind, DataCopy, Fork, Lineage, MAX_AHEAD_MS, Wanted,
};
pub use log::{LogPattern, LogTarget};
pub use named::{NamedEndpoint, NamedPort};
pub use network::{
    BadNetwork, DEFAULT_NETWORK, Ipv6Options, Network, NetworkOptions, Networks, networks_of,
    share_network,
};
pub use order::{beats, prevails};
pub use outputs::{
    BadOutputs, MAX_OUTPUT_BYTES, MAX_OUTPUTS, Outputs, output_variable, variable_part,
};
pub use panel::{OpenIdAccount, PanelLogin, PanelSite};
pub use plugin::{Plugin, PluginApproval, PluginKind};
pub use pod::{ChartEvent, Companion, CompanionRole, Pod, PodMount, PodVolume};
pub use pod_policy::{NodeSize, PathKind, PodPolicy};
pub use policy::{MAX_PREEMPTED, Policy, Preempted};
pub use port_problem::PortProblem;
pub use ports::{MAX_PORT_ENTRIES, MAX_PORTS, PortRange};
pub use preferences::{Preference, Preferred, ScoreWeights, SpreadRule};
pub use previous_release::Phrase;
pub use private::{
    BadPrivateNetwork, DIRECT_PORT, DirectState, MAX_PRIVATE_NETWORKS, PrivateReport,
    PrivateRoutes, private_network,
};
pub use progress::{BadProgress, Position, Progress};
pub use project::{ProjectFiles, ProjectKey};
pub use published::{
    ClosedPort, FailedStart, MAX_CLOSED_PORTS, MAX_FAILED_STARTS, MAX_FAILURE_BYTES, PortFault,
};
pub use queue::{Amounts, Queue, QueuePlace, QueuePolicy, QueueStatus};
pub use quota::{Excess, Quota, QuotaOf, Usage, share};
pub use rebalancing::Rebalancing;
pub use report::{
    Claim, Endpoint, ExitReport, Facts, FailedUpdate, Health, MAX_HISTORY, MAX_LAST_WORDS,
    MAX_LAST_WORDS_BYTES, NodeRegister, NodeReport, Phase, PhaseChange, Trial, Version,
};
pub use resources::Resources;
pub use rights::{ANY_POOL, DEFAULT_POOL, NamespaceRights, Verb};
pub use risk::{Consent, Risk, RiskKind};
pub use sharing::both_write;
pub use site::{
    Delivery, HUBS_LABEL, INSTANCE_MARK, LEAF_LABEL, MAX_TEMPLATE_NAMESPACE, Per, hub_names,
    instance_namespace, names_namespace, site_of, template_namespace,
};
pub use spec::{
    Availability, FailureAction, HealthCheck, HealthTest, HostPort, HttpScheme, HttpTest, Mode,
    Placement, PortSpec, Protocol, Publication, PublishMode, RestartCondition, RestartPolicy,
    RuntimeKind, ServiceSpec, Strategy, UpdateOrder, UpdatePolicy,
};
pub use stages::{Canary, roams};
pub use standby::{Failover, Standby, StandbyCopy};
pub use template::Task;
pub use text::BadWord;
pub use traffic::{
    Balance, EndpointMode, Locality, ProxyProtocol, RateLimit, Split, TrafficPolicy,
};
pub use unfinished::{ListedOperation, UnfinishedOperation};
pub use upgrade::{Upgrade, UpgradeFile, UpgradePhase, UpgradeReport};
pub use url::{BadUrl, Url};
pub use verdict::{ClusterStatus, Finding, Level, ProjectStep, ServiceVerdict, SiteCounts};
pub use vip::{Vip, VipIndex, VipRange};
pub use volume::{
    BadVolumeName, CheckoutPath, DataOperation, DeliveryLedger, FileChange, FileContent, FileState,
    FolderReader, FolderRollback, Given, HeldVolume, HostLayout, HostVolume, MAX_VOLUME_NAME,
    MAX_VOLUMES, ManagedDirectory, MountKind, MountRecord, PathComparison, PathOffer, PathSurvey,
    SentFile, SentFolder, Succession, TrackedFile, Tracking, VolumeId, VolumeKind, VolumeMount,
    VolumeScope, is_system_path, is_volume_name, overlap,
};
pub use waiting::WaitingHost;
pub use window::{Opens, Window};
