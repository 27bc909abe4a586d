//! Runs the manager of the rules that keep calls between containers in the kernel.

use std::sync::Arc;

use dunlin_server::Subjects;
use dunlin_state::route::RouteTable;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Part;

/// The rules outlast the daemon. A program on trial begins none, so that a failed trial leaves the kernel as it was.
pub(super) fn run(
    subjects: &Subjects,
    routes: &watch::Receiver<Arc<RouteTable>>,
    stop: &CancellationToken,
) -> impl Future<Output = Part> + use<> {
    let (members, routes, stop) = (subjects.members.clone(), routes.clone(), stop.clone());
    async move {
        let may_begin = !members.is_on_trial();
        let translating = members.runtimes.translate_calls(routes, may_begin);
        stop.run_until_cancelled(Box::pin(translating)).await;
        stop.cancelled().await;
        Ok("the manager of calls in the kernel")
    }
}
