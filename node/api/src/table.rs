//! The table of operations. The router, the rights, the OpenAPI document and the client are made from it.
//!
//! A row has the operation's description, name, route, tag and [right](crate::Right); its transport and types; the
//! function that performs it; and the name of its method in the client, unless the client has a more convenient one.
//!
//! | transport | request | response |
//! |---|---|---|
//! | `json` | JSON | JSON |
//! | `tar` | an archive | JSON |
//! | `file` | any bytes | JSON |
//! | `lines` | | a stream with one JSON record per line |
//! | `text` | | Prometheus text |
//! | `frames` | a stream of [frames](crate::ExecFrame) | a concurrent stream of frames |

/// Passes all rows to the macro `$consumer`.
#[macro_export]
macro_rules! operations { ($consumer:ident) => { $consumer! {
    /// Restores removed objects. Services are kept for seven days; secrets, configs and data for one day.
    Undo: POST "/v1/undo" in "services" needs Write,
        json(body UndoRequest) -> Undone,
        by dunlin_data::operations::undo::undo, client undo;

    /// Exports all services, secrets, configs and quotas, with secrets in plain text. For admins only.
    State: GET "/v1/state" in "services" needs Admin,
        json() -> SavedState,
        by dunlin_data::operations::state::export, client state;

    /// Imports the services, secrets, configs and quotas that do not exist yet.
    ImportState: POST "/v1/state" in "services" needs Admin,
        json(body SavedState) -> StateImported,
        by dunlin_data::operations::state::import, client import_state;

    /// Creates or updates services, all or none.
    Deploy: POST "/v1/deploy" in "services" needs Write,
        json(body DeployRequest) -> DeployResponse,
        by dunlin_services::services::deploy, client deploy;

    /// Deploys services in the place of others: stops those, copies their data, deploys, and removes orphans. If the
    /// deploy fails or the daemon restarts before it is written, the stopped services start again.
    Replace: POST "/v1/replace" in "services" needs Write,
        json(body ReplaceRequest) -> DeployReport,
        by dunlin_services::replace::replace, client replace;

    /// Stops or removes services in the order of their dependencies. It continues after a restart of the daemon, and
    /// ends if one of the services is deployed or started again.
    Teardown: POST "/v1/teardown" in "services" needs Write,
        json(body TeardownRequest) -> TeardownReport,
        by dunlin_services::teardown::teardown, client teardown;

    /// Restarts services, gives them another image, or returns them to an earlier revision.
    Update: POST "/v1/update" in "services" needs Write,
        json(body UpdateRequest) -> DeployReport,
        by dunlin_services::update::update, client update;

    /// Lists all namespaces with their quotas and the resources that their services request.
    Namespaces: GET "/v1/namespaces" in "services" needs Read,
        json() -> NamespaceList,
        by dunlin_services::namespaces::list;

    /// Limits the total resources that a namespace's services may reserve. An empty quota means no limit.
    Quota: PUT "/v1/namespaces/{name}/quota" in "services" needs Admin,
        json(target String body Quota) -> ChangeResponse,
        by dunlin_services::namespaces::set_quota, client set_quota;

    /// Removes services, all or none.
    RemoveServices: POST "/v1/remove" in "services" needs Write,
        json(body RemoveRequest) -> ChangeResponse,
        by dunlin_services::services::remove_all, client remove_all;

    /// Returns the changes and placements that a deploy would make, without applying them.
    Plan: POST "/v1/plan" in "services" needs Write,
        json(body DeployRequest) -> DeployPlan,
        by dunlin_services::plan::plan, client plan;

    /// Deploys a Compose file. The body is a tar archive of the file and the files that it references. An error lists the
    /// choices if the user must decide something, and the positions of any errors in the file.
    DeployProject: POST "/v1/projects" in "services" needs Write,
        tar(query ProjectQuery) -> DeployedProject,
        by dunlin_services::projects::take;

    /// Lists services.
    Services: GET "/v1/services" in "services" needs Read,
        json(query ServiceQuery) -> ServiceList,
        by dunlin_services::services::list;

    /// Returns a service in full.
    Inspect: GET "/v1/services/{namespace}/{name}" in "services" needs ReadIn,
        json(target ServiceKey) -> ServiceDetail,
        by dunlin_services::services::inspect, client inspect;

    /// Removes a service with its replicas.
    Remove: DELETE "/v1/services/{namespace}/{name}" in "services" needs WriteIn,
        json(target ServiceKey) -> ChangeResponse,
        by dunlin_services::services::remove, client remove;

    /// Changes the number of replicas.
    Scale: POST "/v1/services/{namespace}/{name}/scale" in "services" needs WriteIn,
        json(target ServiceKey body ScaleRequest) -> ChangeResponse,
        by dunlin_services::services::scale, client scale_as;

    /// Stops all replicas and keeps the service.
    Stop: POST "/v1/services/{namespace}/{name}/stop" in "services" needs WriteIn,
        json(target ServiceKey) -> ChangeResponse,
        by dunlin_services::services::stop, client stop;

    /// Starts a stopped service.
    Start: POST "/v1/services/{namespace}/{name}/start" in "services" needs WriteIn,
        json(target ServiceKey) -> ChangeResponse,
        by dunlin_services::services::start, client start;

    /// Explains a service's state and why each node can or cannot run it.
    Explain: GET "/v1/services/{namespace}/{name}/explain" in "services" needs ReadIn,
        json(target ServiceKey) -> Explanation,
        by dunlin_services::services::explain, client explain;

    /// Lists the changes of a service with their authors.
    History: GET "/v1/services/{namespace}/{name}/history" in "services" needs ReadIn,
        json(target ServiceKey) -> History,
        by dunlin_services::services::history, client history;

    /// Lists the past and current specifications of a service.
    Revisions: GET "/v1/services/{namespace}/{name}/revisions" in "services" needs ReadIn,
        json(target ServiceKey) -> RevisionList,
        by dunlin_services::rollouts::revisions, client revisions;

    /// Returns the progress of a rollout.
    Rollout: GET "/v1/services/{namespace}/{name}/rollout" in "services" needs ReadIn,
        json(target ServiceKey) -> RolloutStatus,
        by dunlin_services::rollouts::status, client rollout;

    /// Pauses, resumes, promotes or rolls back a rollout.
    Steer: POST "/v1/services/{namespace}/{name}/rollout" in "services" needs WriteIn,
        json(target ServiceKey body RolloutRequest) -> ChangeResponse,
        by dunlin_services::rollouts::steer;

    /// Runs a job now.
    AskRun: POST "/v1/services/{namespace}/{name}/runs" in "services" needs WriteIn,
        json(target ServiceKey) -> RunResponse,
        by dunlin_services::runs::ask, client run_job;

    /// Runs a job with parameters, for a matrix of values, for past instants, or with its dependencies.
    SubmitRuns: POST "/v1/services/{namespace}/{name}/submissions" in "services" needs WriteIn,
        json(target ServiceKey body SubmitRequest) -> Submitted,
        by dunlin_services::runs::submit, client submit_runs;

    /// Repeats the jobs and slots of a workflow's run that have not succeeded.
    RetryRun: POST "/v1/services/{namespace}/{name}/retries" in "services" needs WriteIn,
        json(target ServiceKey query GraphQuery) -> Submitted,
        by dunlin_services::runs::retry, client retry_run;

    /// Shows one run of the jobs that are connected to this one by dependencies.
    Graph: GET "/v1/services/{namespace}/{name}/graph" in "services" needs ReadIn,
        json(target ServiceKey query GraphQuery) -> JobGraph,
        by dunlin_services::runs::graph, client job_graph;

    /// Lists queues with their shares and what waits in them.
    Queues: GET "/v1/queues" in "services" needs Read,
        json() -> QueueList,
        by dunlin_services::queues::list, client queues;

    /// Replaces the settings of a queue.
    SetQueue: PUT "/v1/queues/{name}" in "services" needs Admin,
        json(target String body Queue) -> ChangeResponse,
        by dunlin_services::queues::set, client set_queue;

    /// Removes the settings of a queue.
    RemoveQueue: DELETE "/v1/queues/{name}" in "services" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_services::queues::remove, client remove_queue;

    /// Stops a run of a job, or prevents it from starting.
    CancelRun: DELETE "/v1/services/{namespace}/{name}/runs/{run}" in "services" needs WriteIn,
        json(target RunKey) -> ChangeResponse,
        by dunlin_services::jobs::cancel;

    /// Lists jobs and their runs.
    Jobs: GET "/v1/jobs" in "services" needs Read,
        json(query JobQuery) -> JobList,
        by dunlin_services::jobs::list;

    /// Streams the logs of a service's replicas, one record per line.
    Logs: GET "/v1/services/{namespace}/{name}/logs" in "services" needs ReadIn,
        lines(target ServiceKey query LogQuery) -> LogRecord,
        by dunlin_monitor::operations::logs::stream, client logs;

    /// Runs a command in a replica's environment. Request and response are concurrent streams of frames: one byte for
    /// the type, four for the length (big-endian), then the content. Request frames: 1 the command (ExecStart), first;
    /// 2 input; 3 the end of input; 4 a new terminal size (TerminalSize); 5 a ping, every 3 s. Response frames: 6 the
    /// replica (ExecStarted), first; 7 standard output; 8 standard error; 5 a ping; and last 9 the exit code (four
    /// bytes) or 10 an error (ErrorBody). Closing the connection ends the command.
    Exec: POST "/v1/services/{namespace}/{name}/exec" in "services" needs WriteIn,
        frames(target ServiceKey body ExecStart) -> ExecStarted,
        by dunlin_services::exec::exec;

    /// Carries one connection to Docker's API, on which the caller's role applies. The frames are those of a command:
    /// input has the client's bytes, and output the node's.
    DockerApi: POST "/v1/docker" in "services" needs Read,
        frames() -> String,
        by dunlin_docker::tunnel::carry, client docker_api;

    /// Lists replicas, and slots that have none.
    Replicas: GET "/v1/replicas" in "services" needs Read,
        json(query ReplicaQuery) -> ReplicaList,
        by dunlin_services::services::replicas, client replicas;

    /// Returns the verdict on each service, and one incident for each cause.
    Status: GET "/v1/status" in "services" needs Read,
        json(query ConvergenceQuery) -> ClusterStatus,
        by dunlin_services::services::status, client status;

    /// Reports how far each service is from its desired state.
    Convergence: GET "/v1/convergence" in "services" needs Read,
        json(query ConvergenceQuery) -> Convergence,
        by dunlin_services::services::convergence;

    /// Lists the current targets of this node's proxies and DNS server.
    Routing: GET "/v1/routes" in "services" needs Read,
        json(query RouteQuery) -> RouteList,
        by dunlin_monitor::operations::traffic::list, client routes;

    /// Returns a consistent snapshot of services, nodes, volumes, secrets and configs, from which a deploy is planned.
    Snapshot: GET "/v1/snapshot" in "services" needs Read,
        json(query SnapshotQuery) -> Snapshot,
        by dunlin_services::snapshot::show, client snapshot;

    /// Streams the resource usage of replicas on all nodes, one record per line.
    Stats: GET "/v1/stats" in "services" needs Read,
        lines(query StatsQuery) -> StatsRecord,
        by dunlin_monitor::operations::stats::stream, client stats;

    /// Lists secrets without their content.
    Secrets: GET "/v1/secrets" in "secrets" needs Read,
        json(query ItemQuery) -> ItemList,
        by dunlin_services::items::secrets::list;

    /// Returns a secret in full, except for its value.
    Secret: GET "/v1/secrets/{namespace}/{name}" in "secrets" needs ReadIn,
        json(target ItemKey) -> ItemDetail,
        by dunlin_services::items::secrets::inspect;

    /// Creates a secret, or changes its content or labels.
    PutSecret: PUT "/v1/secrets/{namespace}/{name}" in "secrets" needs WriteIn,
        json(target ItemKey body ItemRequest) -> ChangeResponse,
        by dunlin_services::items::secrets::put;

    /// Says whether this value would change a secret, and changes nothing. Needs the right to change the secret.
    PlanSecret: POST "/v1/secrets/{namespace}/{name}/plan" in "secrets" needs WriteIn,
        json(target ItemKey body ItemRequest) -> ChangeResponse,
        by dunlin_services::items::plan_secret, client plan_secret;

    /// Removes a secret that no service uses.
    RemoveSecret: DELETE "/v1/secrets/{namespace}/{name}" in "secrets" needs WriteIn,
        json(target ItemKey) -> ChangeResponse,
        by dunlin_services::items::secrets::remove;

    /// Resolves image tags to digests for services of a namespace, on the answering node or in the registries.
    Images: POST "/v1/images/{namespace}/contents" in "images" needs WriteIn,
        json(target String body ImagesRequest) -> ImageList,
        by dunlin_images::operations::contents;

    /// Loads an image into the engine of the answering node. The request uses exec frames: 2 a chunk of the archive; 5
    /// a ping, every 3 s; 3 the end. Response frames: 5 a ping; and last 9 success (0), once the image is loaded, or 10
    /// an error (ErrorBody). Tags in the archive are ignored.
    LoadImage: POST "/v1/images/{namespace}/archive" in "images" needs WriteIn,
        frames(target String) -> String,
        by dunlin_images::operations::load, client load_image;

    /// Counts the layers of an image that the answering node's engine already has. An archive of the image may omit
    /// them.
    ImageLayers: POST "/v1/images/{namespace}/layers" in "images" needs WriteIn,
        json(target String body LayersRequest) -> LayersFound,
        by dunlin_images::operations::layers;

    /// Lists the images on the disks of all nodes.
    StoredImages: GET "/v1/images" in "images" needs ReadAll,
        json() -> StoredImageList,
        by dunlin_images::operations::stored;

    /// Removes unused images that Dunlin pulled or loaded, on all nodes, and returns them.
    PruneImages: POST "/v1/images" in "images" needs Everywhere,
        json(body PruneImages) -> StoredImageList,
        by dunlin_images::operations::prune;

    /// Checks a login against a registry without storing it.
    CheckLogin: POST "/v1/images/{namespace}/login" in "images" needs WriteIn,
        json(target String body LoginCheck) -> LoginVerdict,
        by dunlin_images::operations::check_login;

    /// Lists configs without their content.
    Configs: GET "/v1/configs" in "configs" needs Read,
        json(query ItemQuery) -> ItemList,
        by dunlin_services::items::configs::list;

    /// Returns a config with its content.
    Config: GET "/v1/configs/{namespace}/{name}" in "configs" needs ReadIn,
        json(target ItemKey) -> ItemDetail,
        by dunlin_services::items::configs::inspect;

    /// Creates a config, or changes its content or labels.
    PutConfig: PUT "/v1/configs/{namespace}/{name}" in "configs" needs WriteIn,
        json(target ItemKey body ItemRequest) -> ChangeResponse,
        by dunlin_services::items::configs::put;

    /// Removes a config that no service uses.
    RemoveConfig: DELETE "/v1/configs/{namespace}/{name}" in "configs" needs WriteIn,
        json(target ItemKey) -> ChangeResponse,
        by dunlin_services::items::configs::remove;

    /// Lists volumes and the nodes that have their data.
    Volumes: GET "/v1/volumes" in "volumes" needs Read,
        json(query VolumeQuery) -> VolumeList,
        by dunlin_data::operations::volumes::list;

    /// Returns a volume and the nodes that have its data.
    Volume: GET "/v1/volumes/{namespace}/{volume}" in "volumes" needs ReadIn,
        json(target VolumeId) -> Volume,
        by dunlin_data::operations::volumes::inspect, client volume;

    /// Lists every copy of a volume: active and older data, standby copies, removed data and backups.
    VolumeHistory: GET "/v1/volumes/{namespace}/{volume}/history" in "volumes" needs ReadIn,
        json(target VolumeId) -> VolumeHistory,
        by dunlin_data::operations::history::list, client volume_history;

    /// Creates an empty volume on the named node, by default the answering node. If the volume exists, returns it. With
    /// `force`, creates an empty volume even if an unreachable node has data; that data is no longer used.
    CreateVolume: POST "/v1/volumes/{namespace}/{volume}" in "volumes" needs WriteIn,
        json(target VolumeId query VolumeTarget) -> VolumeCreated,
        by dunlin_data::operations::volumes::create, client create_volume;

    /// Deletes the data of a volume that no service references.
    RemoveVolume: DELETE "/v1/volumes/{namespace}/{volume}" in "volumes" needs WriteIn,
        json(target VolumeId query VolumeTarget) -> VolumeRemoval,
        by dunlin_data::operations::volumes::remove, client remove_volume;

    /// Exports a volume as a tar archive. The response uses exec frames: 7 a chunk of the archive; 5 a ping; 8 a note;
    /// and last 9 success (0) or 10 an error (ErrorBody), in which case the archive is incomplete. The request must
    /// stay open until the last frame.
    ExportVolume: POST "/v1/volumes/{namespace}/{volume}/export" in "volumes" needs WriteIn,
        frames(target VolumeId query VolumeTarget) -> String,
        by dunlin_data::operations::volumes::export, client export_volume;

    /// Imports a tar archive as the data of a volume. The request uses exec frames: 2 a chunk of the archive; 5 a ping,
    /// every 3 s; 3 the end. Response frames: 5 a ping; and last 9 success (0), once the data is in effect, or 10 an
    /// error (ErrorBody), in which case nothing has changed. The request must stay open until the last frame.
    ImportVolume: POST "/v1/volumes/{namespace}/{volume}/import" in "volumes" needs WriteIn,
        frames(target VolumeId query VolumeTarget) -> String,
        by dunlin_data::operations::volumes::import, client import_volume;

    /// Moves a volume to another node, with the services that use it and all their volumes. The services pause for a
    /// few seconds. The response uses exec frames: 5 a ping; 8 a note; 7 the result (VolumeMoved); and last 9 success
    /// (0) or 10 an error (ErrorBody), in which case nothing has changed. The request must stay open until the last
    /// frame; ending it earlier cancels the move.
    MoveVolume: POST "/v1/volumes/{namespace}/{volume}/move" in "volumes" needs WriteIn,
        frames(target VolumeId query VolumeMove) -> String,
        by dunlin_data::operations::volumes::relocate, client move_volume;

    /// Promotes a copy of a volume after its node is lost: the newest copy, or the one on the named node. All other
    /// volumes of the lost node that the volume's services need are promoted too. With `force`, promotes even if the
    /// node is reachable.
    PromoteVolume: POST "/v1/volumes/{namespace}/{volume}/promote" in "volumes" needs WriteIn,
        json(target VolumeId query VolumeTarget) -> VolumePromoted,
        by dunlin_data::operations::volumes::promote, client promote_volume;

    /// Backs up a volume and the others of its services, at one moment. The response uses exec frames: 5 a ping; 8 a
    /// note; 7 the Backup in JSON, with the rest of its set in `others`; and last 9 success (0) or 10 an error
    /// (ErrorBody).
    BackUpVolume: POST "/v1/volumes/{namespace}/{volume}/backup" in "backups" needs WriteIn,
        frames(target VolumeId query BackupOrder) -> String,
        by dunlin_data::operations::backups::save, client back_up;

    /// Restores a volume, its set or a part of it. The response uses the same frames as a backup; 7 is the
    /// RestoredVolume, with `others`. The existing data is kept. Refused while a replica runs with the volume.
    RestoreVolume: POST "/v1/volumes/{namespace}/{volume}/restore" in "backups" needs WriteIn,
        frames(target VolumeId query RestoreOrder) -> String,
        by dunlin_data::operations::backups::restore, client restore;

    /// Restores a set into scratch space, runs a command on it, and records the result. The response uses the same
    /// frames as a backup; 7 is the BackupVerified.
    VerifyBackup: POST "/v1/volumes/{namespace}/{volume}/backup/verification" in "backups" needs WriteIn,
        frames(target VolumeId query VerifyOrder) -> String,
        by dunlin_data::operations::backups::verify, client verify_backup;

    /// Deletes a backup and the rest of its set, and lists them.
    RemoveBackup: DELETE "/v1/backups" in "backups" needs Everywhere,
        json(query BackupRemoval) -> BackupList,
        by dunlin_data::operations::backups::delete, client remove_backup;

    /// Lists the backups found in the backup targets.
    Backups: GET "/v1/backups" in "backups" needs Read,
        json(query BackupQuery) -> BackupList,
        by dunlin_data::operations::backups::list, client backups;

    /// Lists the backup targets.
    BackupTargets: GET "/v1/backup-targets" in "backups" needs Read,
        json() -> BackupTargetList,
        by dunlin_data::operations::backups::targets;

    /// Adds a backup target, and creates a repository there unless one exists.
    AddBackupTarget: PUT "/v1/backup-targets/{target}" in "backups" needs Everywhere,
        json(target String body BackupTargetRequest) -> BackupTargetAdded,
        by dunlin_data::operations::backups::add, client add_backup_target;

    /// Removes a backup target from the cluster. Its backups are not deleted.
    RemoveBackupTarget: DELETE "/v1/backup-targets/{target}" in "backups" needs Everywhere,
        json(target String) -> ChangeResponse,
        by dunlin_data::operations::backups::remove, client remove_backup_target;

    /// Gives a backup target a new passphrase, which plain nodes do not get.
    RekeyBackupTarget: POST "/v1/backup-targets/{target}/passphrase" in "backups" needs Admin,
        json(target String) -> BackupTargetAdded,
        by dunlin_data::operations::backups::rekey, client rekey_backup_target;

    /// Checks a backup target. The response uses the same frames as a backup; 7 is the BackupChecked.
    CheckBackupTarget: POST "/v1/backup-targets/{target}/check" in "backups" needs Everywhere,
        frames(target String query BackupCheck) -> String,
        by dunlin_data::operations::backups::check, client check_backup_target;

    /// Recovers a lost cluster from a backup target. The response uses the same frames as a backup; 7 is the Recovered.
    /// Objects that already exist are kept. It ends with an error if anything lacks.
    Recover: POST "/v1/backup-targets/{target}/recovery" in "backups" needs Admin,
        frames(target String) -> String,
        by dunlin_data::operations::backups::recover_from, client recover_from;

    /// Recovers a lost cluster from all backup targets. The response uses the same frames as a backup; 7 is the
    /// Recovered, which lists what lacks. Objects that already exist are kept.
    RecoverCluster: POST "/v1/recovery" in "backups" needs Admin,
        frames(query RecoverOrder) -> String,
        by dunlin_data::operations::backups::recover, client recover;

    /// Exchanges a user ticket for access for the key of this TLS connection or bearer token. Needs no certificate: the ticket's
    /// proof is the credential.
    Redeem: POST "/v1/redeem" in "nodes" needs Key,
        json(body RedeemRequest) -> Membership,
        by dunlin_members::redeem::redeem;

    /// Lists all people who have access, with their logins.
    Users: GET "/v1/users" in "users" needs Admin,
        json() -> UserList,
        by dunlin_members::access::users::list, client users;

    /// Adds a user.
    AddUser: POST "/v1/users/{name}" in "users" needs Admin,
        json(target String body UserRequest) -> ChangeResponse,
        by dunlin_members::access::users::add, client add_user;

    /// Changes the role of a user, and so of all the user's logins.
    UpdateUser: PUT "/v1/users/{name}" in "users" needs Admin,
        json(target String body UserRequest) -> ChangeResponse,
        by dunlin_members::access::users::update, client update_user;

    /// Removes a user with all logins and tickets.
    RemoveUser: DELETE "/v1/users/{name}" in "users" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::access::users::remove, client remove_user;

    /// Creates a ticket with which a user logs in. For admins, and for that user.
    UserTicket: POST "/v1/users/{name}/ticket" in "users" needs Read,
        json(target String body UserTicketRequest) -> Ticket,
        by dunlin_members::access::users::ticket, client user_ticket;

    /// Ends logins of a user. For admins, and for that user.
    LogOutUser: POST "/v1/users/{name}/logout" in "users" needs Read,
        json(target String body LogoutRequest) -> ChangeResponse,
        by dunlin_members::access::users::log_out, client log_out_user;

    /// Lists tokens with their last use.
    Tokens: GET "/v1/tokens" in "users" needs Admin,
        json() -> TokenList,
        by dunlin_members::access::tokens::list, client tokens;

    /// Creates a token.
    CreateToken: POST "/v1/tokens/{name}" in "users" needs Admin,
        json(target String body TokenRequest) -> NewToken,
        by dunlin_members::access::tokens::create, client create_token;

    /// Removes a token.
    RemoveToken: DELETE "/v1/tokens/{name}" in "users" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::access::tokens::remove, client remove_token;

    /// Lists the nodes that a client can ask when this one is lost.
    OtherHosts: GET "/v1/api-hosts" in "users" needs Read,
        json() -> ApiHosts,
        by dunlin_members::access::peers::api_hosts, client api_hosts;

    /// Returns the version of the node's software.
    Version: GET "/v1/version" in "nodes" needs Read,
        json() -> VersionInfo,
        by dunlin_members::node::version, client version;

    /// Returns this OpenAPI document.
    OpenapiDocument: GET "/v1/openapi.json" in "nodes" needs Read,
        json() -> Value,
        by dunlin_members::node::openapi;

    /// Returns the status of the contacted node.
    Node: GET "/v1/node" in "nodes" needs Read,
        json() -> NodeStatus,
        by dunlin_members::node::status, client node;

    /// Lists all nodes.
    Nodes: GET "/v1/nodes" in "nodes" needs Read,
        json(query NodeQuery) -> NodeList,
        by dunlin_members::nodes::list;

    /// Cordons, drains or re-activates a node.
    Availability: POST "/v1/nodes/{node}/availability" in "nodes" needs Everywhere,
        json(target String body AvailabilityRequest) -> ChangeResponse,
        by dunlin_members::nodes::set_availability;

    /// Changes a node's cluster labels, which override those of its command line.
    Labels: POST "/v1/nodes/{node}/labels" in "nodes" needs Everywhere,
        json(target String body LabelsRequest) -> ChangeResponse,
        by dunlin_members::nodes::set_labels, client set_labels;

    /// Changes a node's maintenance windows. The node is drained during a window and returns automatically afterwards.
    Maintenance: POST "/v1/nodes/{node}/maintenance" in "nodes" needs Everywhere,
        json(target String body MaintenanceRequest) -> ChangeResponse,
        by dunlin_members::maintenance::set, client set_maintenance;

    /// Changes a member's role. The member need not join again.
    Role: POST "/v1/nodes/{node}/role" in "nodes" needs Admin,
        json(target String body RoleRequest) -> RoleResponse,
        by dunlin_members::roles::set, client set_role;

    /// Removes a node permanently by revoking its key.
    RemoveNode: DELETE "/v1/nodes/{node}" in "nodes" needs Admin,
        json(target String query RemoveQuery) -> RemovalResponse,
        by dunlin_members::trust::remove, client remove_node;

    /// Lists all changes, each with the key that made it.
    Audit: GET "/v1/audit" in "nodes" needs Admin,
        json() -> AuditList,
        by dunlin_members::trust::audit, client audit;

    /// Returns the moves that would balance the nodes, and whether rebalancing is active.
    RebalancePlan: GET "/v1/rebalance" in "nodes" needs ReadAll,
        json() -> RebalancePlan,
        by dunlin_members::rebalance::plan, client rebalance_plan;

    /// Rebalances replicas now, or turns automatic rebalancing on or off.
    Rebalance: POST "/v1/rebalance" in "nodes" needs Everywhere,
        json(body RebalanceRequest) -> ChangeResponse,
        by dunlin_members::rebalance::set, client rebalance;

    /// Lists alert receivers and open alerts. A receiver's address is stored in the secret `alert.NAME`, in the
    /// namespace that the receiver watches, or in `dunlin-alerts` for all alerts.
    Alerts: GET "/v1/alerts" in "alerts" needs Read,
        json() -> AlertList,
        by dunlin_monitor::operations::alerts::list, client alerts;

    /// Sends a test message to a receiver.
    TestAlert: POST "/v1/alerts/{namespace}/{name}/test" in "alerts" needs WriteIn,
        json(target AddressKey) -> ChangeResponse,
        by dunlin_monitor::operations::alerts::test;

    /// Silences a receiver for a time.
    SilenceAlert: POST "/v1/alerts/{namespace}/{name}/silence" in "alerts" needs WriteIn,
        json(target AddressKey body SilenceRequest) -> ChangeResponse,
        by dunlin_monitor::operations::alerts::silence;

    /// Sends a test line to a log target. A target's address is stored in the secret `logs.NAME`, in the namespace that
    /// it gets logs from, or in `dunlin-logs` for all namespaces.
    TestLogTarget: POST "/v1/log-targets/{namespace}/{name}/test" in "alerts" needs WriteIn,
        json(target AddressKey) -> ChangeResponse,
        by dunlin_monitor::operations::log_targets::test;

    /// Returns this node's metrics for Prometheus. Service metrics are limited to the namespaces that the caller may
    /// read.
    Metrics: GET "/v1/metrics" in "nodes" needs Read,
        text() -> String,
        by dunlin_monitor::metrics::show, client metrics;

    /// Creates a ticket that admits a host or a person.
    Ticket: POST "/v1/ticket" in "nodes" needs Admin,
        json(body TicketRequest) -> Ticket,
        by dunlin_members::tickets::create, client ticket;

    /// Lists the tickets that can still be used.
    Tickets: GET "/v1/tickets" in "nodes" needs Admin,
        json() -> TicketList,
        by dunlin_members::tickets::list, client tickets;

    /// Revokes a ticket by its id, or the beginning of that. Hosts that have joined with it stay members.
    RevokeTicket: DELETE "/v1/tickets/{name}" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::tickets::revoke, client revoke_ticket;

    /// Lists the hosts that wait on the members' LANs, and the clusters that an empty node has found.
    Lan: GET "/v1/lan" in "nodes" needs ReadAll,
        json() -> LanStatus,
        by dunlin_members::lan::status, client lan;

    /// Admits waiting hosts. Each joins once it has agreed itself.
    Admit: POST "/v1/lan/admissions" in "nodes" needs Admin,
        json(body AdmitRequest) -> AdmittedHosts,
        by dunlin_members::lan::admit, client admit;

    /// Stores a program or a package on the answering node, for an upgrade. Returns its digest and size.
    UploadProgram: POST "/v1/upgrade/files" in "nodes" needs Admin,
        file() -> UpgradeFile,
        by dunlin_members::upgrade::upload;

    /// Upgrades all nodes, one at a time, to files that the answering node has stored.
    StartUpgrade: POST "/v1/upgrade" in "nodes" needs Admin,
        json(body Upgrade) -> UpgradeStatus,
        by dunlin_members::upgrade::start, client start_upgrade;

    /// Returns the progress of the last upgrade.
    UpgradeProgress: GET "/v1/upgrade" in "nodes" needs ReadAll,
        json() -> UpgradeStatus,
        by dunlin_members::upgrade::status, client upgrade;

    /// Lets no further node upgrade.
    CancelUpgrade: DELETE "/v1/upgrade" in "nodes" needs Admin,
        json() -> ChangeResponse,
        by dunlin_members::upgrade::cancel, client cancel_upgrade;

    /// Lists the floating addresses with their holders.
    Addresses: GET "/v1/addresses" in "nodes" needs Read,
        json() -> AddressList,
        by dunlin_members::addresses::list, client addresses;

    /// Adds a floating address. Refused if no node is in its subnet, or another device uses it.
    AddAddress: PUT "/v1/addresses/{name}" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::addresses::add, client add_address;

    /// Removes a floating address.
    RemoveAddress: DELETE "/v1/addresses/{name}" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::addresses::remove, client remove_address;

    /// Returns the node's cluster and the result of its last attempt to join another.
    JoinStatus: GET "/v1/join" in "nodes" needs Admin,
        json() -> JoinStatus,
        by dunlin_members::join::status, client join_status;

    /// Moves the node to the ticket's cluster. Refused if the node has services, secrets or configs, or knows other
    /// nodes. If that cluster does not admit the node, it returns to its previous cluster.
    Join: POST "/v1/join" in "nodes" needs Admin,
        json(body JoinRequest) -> ChangeResponse,
        by dunlin_members::join::ask;

    /// The node leaves the cluster permanently, and its daemon stops.
    Leave: POST "/v1/leave" in "nodes" needs Admin,
        json() -> ChangeResponse,
        by dunlin_members::node::leave, client leave;

    /// Hands over the replicas that other nodes can run, and accepts no new ones until the daemon restarts. Responds
    /// immediately.
    Pause: POST "/v1/pause" in "nodes" needs Admin,
        json() -> ChangeResponse,
        by dunlin_members::pause::pause, client pause;

    /// Checks the setup of the contacted node.
    Doctor: GET "/v1/doctor" in "nodes" needs ReadAll,
        json() -> DoctorReport,
        by dunlin_members::node::doctor, client doctor;

    /// Streams the events of all nodes in time order, one record per line.
    Events: GET "/v1/events" in "nodes" needs Read,
        lines(query EventQuery) -> EventRecord,
        by dunlin_monitor::operations::events::stream, client events;
} } }
