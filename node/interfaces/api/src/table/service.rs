//! The operations on services and jobs.

#[doc(hidden)]
#[macro_export]
macro_rules! service_rows { ($($before:tt)*) => { $crate::operations! { $($before)*
    /// Undoes the last operation on a project, service or volume: a deploy, a removal or a restore.
    RollBack: POST "/v1/rollback" in "services" needs Write,
        json(body RollbackRequest) -> RollbackReport,
        by dunlin_services::rollback::roll_back, client roll_back;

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

    /// Stops or removes services in the order of their dependencies. It continues after a restart of the daemon, and
    /// ends if one of the services is deployed or started again.
    Teardown: POST "/v1/teardown" in "services" needs Write to Scale,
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

    /// Decides or deploys what `dunlin deploy` has read. The body's format belongs to the command line; other clients
    /// use `POST /v1/projects`.
    Submit: POST "/v1/submissions" in "services" needs Write,
        file(query SubmissionQuery) -> SubmissionAnswer,
        by dunlin_services::projects::submit::submit;

    /// Runs a command once, as a job that is derived from a deployed service. The project's version stays as it is.
    RunOneOff: POST "/v1/services/{namespace}/{name}/one-off" in "services" needs WriteIn to Variables,
        json(target ServiceKey body OneOff) -> DeployedService,
        by dunlin_services::one_off::run, client run_one_off;

    /// Attaches to the job of an attended one-off run, which starts its program. The frames are those of a command;
    /// of the first, only `stdin` and `terminal` count. Frame 6 says that the program has started, and only pings may be
    /// sent before it. The error `no_such_slot` says that no node has it yet, and the request may be repeated. Closing
    /// the connection stops the program, and it never starts again.
    AttachOneOff: POST "/v1/services/{namespace}/{name}/attach" in "services" needs WriteIn to Deploy,
        frames(target ServiceKey body ExecStart) -> ExecStarted,
        by dunlin_services::one_off::attach;

    /// Sends a signal to the program of an attended one-off run. Unlike a frame, it does not wait behind unread input.
    SignalOneOff: POST "/v1/services/{namespace}/{name}/signal" in "services" needs WriteIn to Deploy,
        json(target ServiceKey body OneOffSignal) -> ChangeResponse,
        by dunlin_services::one_off::signal, client signal_one_off;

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
    Scale: POST "/v1/services/{namespace}/{name}/scale" in "services" needs WriteIn to Scale,
        json(target ServiceKey body ScaleRequest) -> ChangeResponse,
        by dunlin_services::services::scale, client scale_as;

    /// Stops all replicas and keeps the service.
    Stop: POST "/v1/services/{namespace}/{name}/stop" in "services" needs WriteIn to Scale,
        json(target ServiceKey) -> ChangeResponse,
        by dunlin_services::services::stop, client stop;

    /// Starts a stopped service.
    Start: POST "/v1/services/{namespace}/{name}/start" in "services" needs WriteIn to Scale,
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
        json(target ServiceKey body RolloutRequest) -> ChangeReport,
        by dunlin_services::rollouts::steer, client steer_as;

    /// Runs a job now.
    AskRun: POST "/v1/services/{namespace}/{name}/runs" in "services" needs WriteIn to Run,
        json(target ServiceKey) -> RunResponse,
        by dunlin_services::runs::ask;

    /// Runs a job with parameters, for a matrix of values, for past instants, or with its dependencies.
    SubmitRuns: POST "/v1/services/{namespace}/{name}/submissions" in "services" needs WriteIn to Run,
        json(target ServiceKey body SubmitRequest) -> Submitted,
        by dunlin_services::runs::submit, client submit_runs;

    /// Repeats the jobs and slots of a workflow's run that have not succeeded.
    RetryRun: POST "/v1/services/{namespace}/{name}/retries" in "services" needs WriteIn to Run,
        json(target ServiceKey query GraphQuery) -> Submitted,
        by dunlin_services::runs::retry, client retry_run;

    /// Shows one run of the jobs that are connected to this one by dependencies.
    Graph: GET "/v1/services/{namespace}/{name}/graph" in "services" needs ReadIn,
        json(target ServiceKey query GraphQuery) -> JobGraph,
        by dunlin_services::runs::graph, client job_graph;

    /// Lists plugins.
    Plugins: GET "/v1/plugins" in "plugins" needs Read,
        json() -> PluginList,
        by dunlin_plugins::manage::list, client plugins;

    /// Shows a plugin, and how its calls have gone.
    InspectPlugin: GET "/v1/plugins/{namespace}/{name}" in "plugins" needs ReadIn,
        json(target ServiceKey) -> PluginDetail,
        by dunlin_plugins::manage::inspect, client inspect_plugin;

    /// Enables a plugin, or approves its changed declaration.
    EnablePlugin: POST "/v1/plugins/{namespace}/{name}/enable" in "plugins" needs Admin,
        json(target ServiceKey body EnablePluginRequest) -> ChangeResponse,
        by dunlin_plugins::manage::enable, client enable_plugin;

    /// Disables a plugin. Its service keeps running.
    DisablePlugin: POST "/v1/plugins/{namespace}/{name}/disable" in "plugins" needs Admin,
        json(target ServiceKey) -> ChangeResponse,
        by dunlin_plugins::manage::disable, client disable_plugin;

    /// Changes options of a plugin.
    SetPluginOptions: POST "/v1/plugins/{namespace}/{name}/options" in "plugins" needs Admin,
        json(target ServiceKey body PluginOptionsRequest) -> ChangeResponse,
        by dunlin_plugins::manage::set_options, client set_plugin_options;

    /// Shows the list of permitted images.
    ShowPermittedImages: GET "/v1/permitted-images" in "plugins" needs Read,
        json() -> PermittedImages,
        by dunlin_plugins::images::show, client permitted_images;

    /// Replaces the list of permitted images.
    PermitImages: PUT "/v1/permitted-images" in "plugins" needs Admin,
        json(body PermitImagesRequest) -> ChangeResponse,
        by dunlin_plugins::images::permit, client permit_images;

    /// Removes the list, which permits all images.
    PermitAllImages: DELETE "/v1/permitted-images" in "plugins" needs Admin,
        json() -> ChangeResponse,
        by dunlin_plugins::images::permit_all, client permit_all_images;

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
    CancelRun: DELETE "/v1/services/{namespace}/{name}/runs/{run}" in "services" needs WriteIn to Run,
        json(target RunKey) -> ChangeResponse,
        by dunlin_services::jobs::cancel;

    /// Lists jobs and their runs.
    Jobs: GET "/v1/jobs" in "services" needs Read,
        json(query JobQuery) -> JobList,
        by dunlin_services::jobs::list;

    /// Streams the logs of a service's replicas, one record per line.
    Logs: GET "/v1/services/{namespace}/{name}/logs" in "services" needs ReadIn to Logs,
        lines(target ServiceKey query LogQuery) -> LogRecord,
        by dunlin_monitor::operations::logs::stream, client logs;

    /// Runs a command in a replica's environment. Request and response are concurrent streams of frames: one byte for
    /// the type, four for the length (big-endian), then the content. Request frames: 1 the command (ExecStart), first;
    /// 2 input; 3 the end of input; 4 a new terminal size (TerminalSize); 5 a ping, every 3 s. Response frames: 6 the
    /// replica (ExecStarted), first; 7 standard output; 8 standard error; 5 a ping; and last 9 the exit code (four
    /// bytes) or 10 an error (ErrorBody). Closing the connection ends the command.
    Exec: POST "/v1/services/{namespace}/{name}/exec" in "services" needs WriteIn to Exec,
        frames(target ServiceKey body ExecStart) -> ExecStarted,
        by dunlin_services::exec::exec;

    /// Reads a stack from the Swarm that this node's engine manages, and says what would keep it from running in the
    /// cluster. Changes nothing.
    CheckStack: GET "/v1/docker/stacks/{name}/check" in "services" needs Everywhere,
        json(target String) -> StackCheck,
        by dunlin_docker::stacks::check, client check_stack;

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

    /// Lists the volumes that an operation on a whole project covers, and what it leaves out.
    Coverage: GET "/v1/coverage" in "volumes" needs Read,
        json(query CoverageQuery) -> Coverage,
        by dunlin_services::mounts::coverage, client coverage;

    /// Streams the resource usage of replicas on all nodes, one record per line.
    Stats: GET "/v1/stats" in "services" needs Read,
        lines(query StatsQuery) -> StatsRecord,
        by dunlin_monitor::operations::stats::stream, client stats;
} } }
