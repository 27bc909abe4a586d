//! Runs the manager of direct paths, and passes its reports and those of the packet filter to the engine.

use std::sync::Arc;

use dunlin_core::io::ReportPart;
use dunlin_server::Subjects;
use dunlin_state::route::RouteTable;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Part;

/// The direct paths outlast the daemon, unless the node has left its cluster.
pub(super) fn run(
    subjects: &Subjects,
    routes: &watch::Receiver<Arc<RouteTable>>,
    stop: &CancellationToken,
) -> impl Future<Output = Part> + use<> {
    let (members, routes, stop) = (subjects.members.clone(), routes.clone(), stop.clone());
    async move {
        let report = |report| {
            let _stopping = members.engine.report(ReportPart::Private(report));
        };
        let carrying = members.runtimes.carry_directly(routes, report);
        let filtering = members.runtimes.report_rules(|digests| {
            let _stopping = members.engine.report(ReportPart::Rules(digests));
        });
        let both = async { tokio::join!(carrying, filtering) };
        stop.run_until_cancelled(Box::pin(both)).await;
        stop.cancelled().await;
        if members.left.is_cancelled() {
            members.runtimes.end_direct_paths().await;
        }
        Ok("the manager of direct paths")
    }
}
