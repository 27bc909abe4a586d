//! Services, their replicas and jobs.

use dunlin_model::Quota;

use crate::*;

operation! {
    /// Restores removed objects. Services are kept for seven days; secrets, configs and data for one day.
    undo: post UNDO in "services",
    takes UndoRequest
    => Undone
}

operation! {
    /// Exports all services, secrets, configs and quotas, with secrets in plain text. For admins only.
    state: get STATE in "services"
    => SavedState
}

operation! {
    /// Imports the services, secrets, configs and quotas that do not exist yet.
    import_state: post STATE in "services",
    takes SavedState
    => StateImported
}

operation! {
    /// Creates or updates services, all or none.
    deploy: post DEPLOY in "services",
    takes DeployRequest
    => DeployResponse
}

operation! {
    /// Lists all namespaces with their quotas and the resources that their services request.
    namespaces: get NAMESPACES in "services"
    => NamespaceList
}

operation! {
    /// Limits the total resources that a namespace's services may reserve. An empty quota means no limit.
    quota: put QUOTA in "services",
    params(("name" = String, Path, description = "The namespace")),
    takes Quota
    => ChangeResponse
}

operation! {
    /// Removes services, all or none.
    remove_services: post REMOVE in "services",
    takes RemoveRequest
    => ChangeResponse
}

operation! {
    /// Returns the changes and placements that a deploy would make, without applying them.
    plan: post PLAN in "services",
    takes DeployRequest
    => DeployPlan
}

/// Deploys a Compose file. The body is a tar archive of the file and the files that it references. An error lists the
/// choices if the user must decide something, and the positions of any errors in the file.
#[utoipa::path(
    post,
    path = routes::PROJECTS,
    tag = "services",
    params(ProjectQuery),
    request_body(content = String, content_type = "application/x-tar"),
    responses(
        (status = 200, description = "Done", body = DeployedProject),
        (status = "default", description = "Failed", body = ErrorBody)
    )
)]
#[expect(dead_code, reason = "only its description is used")]
fn deploy_project() {}

operation! {
    /// Lists services.
    services: get SERVICES in "services",
    params(ServiceQuery)
    => ServiceList
}

operation! {
    /// Returns a service in full.
    inspect: get SERVICE in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => ServiceDetail
}

operation! {
    /// Removes a service with its replicas.
    remove: delete SERVICE in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => ChangeResponse
}

operation! {
    /// Changes the number of replicas.
    scale: post SERVICE_SCALE in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service")),
    takes ScaleRequest
    => ChangeResponse
}

operation! {
    /// Stops all replicas and keeps the service.
    stop: post SERVICE_STOP in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => ChangeResponse
}

operation! {
    /// Starts a stopped service.
    start: post SERVICE_START in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => ChangeResponse
}

operation! {
    /// Explains a service's state and why each node can or cannot run it.
    explain: get SERVICE_EXPLAIN in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => Explanation
}

operation! {
    /// Lists the changes of a service with their authors.
    history: get SERVICE_HISTORY in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => History
}

operation! {
    /// Lists the past and current specifications of a service.
    revisions: get SERVICE_REVISIONS in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => RevisionList
}

operation! {
    /// Returns the progress of a rollout.
    rollout: get SERVICE_ROLLOUT in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"))
    => RolloutStatus
}

operation! {
    /// Pauses, resumes, promotes or rolls back a rollout.
    steer: post SERVICE_ROLLOUT in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service")),
    takes RolloutRequest
    => ChangeResponse
}

operation! {
    /// Runs a job now.
    ask_run: post SERVICE_RUNS in "services",
    params(("namespace" = String, Path, description = "Namespace of the job"), ("name" = String, Path, description = "Name of the job"))
    => RunResponse
}

operation! {
    /// Stops a run of a job, or prevents it from starting.
    cancel_run: delete SERVICE_RUN in "services",
    params(("namespace" = String, Path, description = "Namespace of the job"), ("name" = String, Path, description = "Name of the job"), ("run" = String, Path, description = "Name of the run"))
    => ChangeResponse
}

operation! {
    /// Lists jobs and their runs.
    jobs: get JOBS in "services",
    params(JobQuery)
    => JobList
}

operation! {
    /// Streams the logs of a service's replicas, one record per line.
    logs: get SERVICE_LOGS in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service"), LogQuery)
    => LogRecord "application/x-ndjson"
}

operation! {
    /// Runs a command in a replica's environment. Request and response are concurrent streams of frames: one byte for
    /// the type, four for the length (big-endian), then the content. Request frames: 1 the command (ExecStart), first;
    /// 2 input; 3 the end of input; 4 a new terminal size (TerminalSize); 5 a ping, every 3 s. Response frames: 6 the
    /// replica (ExecStarted), first; 7 standard output; 8 standard error; 5 a ping; and last 9 the exit code (four
    /// bytes) or 10 an error (ErrorBody). Closing the connection ends the command.
    exec: post SERVICE_EXEC in "services",
    params(("namespace" = String, Path, description = "Namespace of the service"), ("name" = String, Path, description = "Name of the service")),
    takes ExecStart
    => ExecStarted "application/vnd.dunlin.exec"
}

operation! {
    /// Lists replicas, and slots that have none.
    replicas: get REPLICAS in "services",
    params(ReplicaQuery)
    => ReplicaList
}

operation! {
    /// Reports how far each service is from its desired state.
    convergence: get CONVERGENCE in "services",
    params(ConvergenceQuery)
    => Convergence
}

operation! {
    /// Lists the current targets of this node's proxies and DNS server.
    routing: get ROUTES in "services",
    params(RouteQuery)
    => RouteList
}

operation! {
    /// Returns a consistent snapshot of services, nodes, volumes, secrets and configs, from which a deploy is planned.
    snapshot: get SNAPSHOT in "services",
    params(SnapshotQuery)
    => Snapshot
}

operation! {
    /// Streams the resource usage of replicas on all nodes, one record per line.
    stats: get STATS in "services",
    params(StatsQuery)
    => StatsRecord "application/x-ndjson"
}
