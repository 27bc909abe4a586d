//! The interface that the process and Docker runtimes implement.

use std::time::Duration;

use dunlin_state::model::{ServiceKey, ServiceSpec, VolumeId};
use dunlin_workloads::{Workload, WorkloadId};
use futures::future::BoxFuture;

use crate::deadline::Deadline;
use crate::execute::{Executed, NoResult};
use crate::select::Choice;
use crate::supervisor::freezer::Target;
use crate::{
    ExecOrder, ExecStdio, Found, Live, LogChunk, LogError, LogQuery, StartContext, StartError,
    Usage,
};

/// Runs replicas; every operation is safe to repeat.
pub(crate) trait Runtime: Send + Sync {
    fn choice(&self) -> Choice;

    /// Finds attempts that an earlier daemon process started.
    fn adopt(&self) -> BoxFuture<'_, Vec<Found>>;

    /// Fetches everything that an attempt needs, which may take a long time, and runs the checks that are possible in
    /// advance. The previous attempt keeps running.
    fn fetch<'a>(
        &'a self,
        workload: &'a Workload,
        context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<(), StartError>>;

    /// Does the slow steps of a start that leave nothing to clean up, for a replica that may never come.
    fn expect<'a>(
        &'a self,
        _workload: &'a Workload,
        _context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Does all remaining preparation for a fetched attempt, short of starting it. No other operation on the attempt
    /// runs concurrently.
    fn make<'a>(
        &'a self,
        _workload: &'a Workload,
        _context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Starts an attempt, or takes it over when it runs already.
    fn start<'a>(
        &'a self,
        workload: &'a Workload,
        context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<Live, StartError>>;

    /// Sends the signal, waits for the grace period, then kills. [`Live::ended`] reports the exit, and the caller then
    /// drops this future.
    fn stop<'a>(
        &'a self,
        id: &'a WorkloadId,
        signal: Option<String>,
        grace_ms: u64,
    ) -> BoxFuture<'a, ()>;

    /// Gives a running attempt the limits of another revision, under which it is adopted from then on.
    fn resize<'a>(
        &'a self,
        id: &'a WorkloadId,
        revision: &'a str,
        spec: &'a ServiceSpec,
    ) -> BoxFuture<'a, Result<(), String>>;

    /// Sends a signal to a running attempt without stopping it.
    fn notify<'a>(&'a self, id: &'a WorkloadId, signal: &'a str) -> BoxFuture<'a, ()>;

    /// Extends a running attempt's deadline. Notifies the process that enforces the deadline while the daemon is dead,
    /// if there is one. Otherwise only the daemon enforces it.
    fn extend<'a>(&'a self, _id: &'a WorkloadId, _dead_by: Deadline) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Deletes the remains of an attempt that has ended. Does nothing to a running attempt.
    fn remove<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, ()>;

    /// Releases the runtime's resources for a volume after its data was deleted from this host.
    fn forget_volume<'a>(&'a self, _volume: &'a VolumeId) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// The freeze target of a running attempt. `None` if no such attempt runs here.
    fn target<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, Option<Result<Target, String>>>;

    /// Runs a command beside a running attempt. After `limit`, the command and all its descendants are killed, and the
    /// error says so. Returns `None` if no such attempt runs here.
    fn execute<'a>(
        &'a self,
        id: &'a WorkloadId,
        command: &'a [String],
        limit: Duration,
    ) -> BoxFuture<'a, Option<Result<Executed, NoResult>>>;

    /// Runs an interactive command beside a running attempt, and returns its exit code or the reason why it could not
    /// run. When the client disconnects, the command and all its descendants are killed. Returns `None` if no such
    /// attempt runs here.
    fn exec<'a>(
        &'a self,
        id: &'a WorkloadId,
        order: &'a ExecOrder,
        stdio: &'a mut ExecStdio,
    ) -> BoxFuture<'a, Option<Result<i32, String>>>;

    /// The resource usage of a running attempt. `None` if no such attempt runs here.
    fn usage<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, Option<Result<Usage, String>>>;

    /// Reads the log of an attempt, running or ended. Returns `None` if the runtime knows no such attempt.
    fn logs<'a>(&'a self, query: &'a LogQuery)
    -> BoxFuture<'a, Result<Option<LogChunk>, LogError>>;

    /// A service's attempts that have been replaced but not yet removed.
    fn replaced<'a>(&'a self, service: &'a ServiceKey) -> BoxFuture<'a, Vec<WorkloadId>>;
}
