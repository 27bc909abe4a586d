//! Runs the manager of the rules that keep calls between containers in the kernel.

use std::sync::Arc;

use dunlin_core::engine::Engine;
use dunlin_server::Subjects;
use dunlin_state::route::RouteTable;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Part;

/// The rules outlast the daemon. An earlier release would never withdraw them, so none are left to a successor that may
/// be one: after a failed trial, or in a downgrade, also one by hand.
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
        let goes_back = |engine: &Engine| {
            let upgrade = engine.desired().trust.settings.upgrade();
            upgrade.is_some_and(|upgrade| upgrade.downgrade)
        };
        let is_downgrade =
            members.upgrading.is_cancelled() && members.engine.ask(goes_back).await.unwrap_or(true);
        if is_downgrade || is_replaced_by_earlier().await {
            members.runtimes.end_translation().await;
        }
        Ok("the manager of calls in the kernel")
    }
}

/// Whether another file has taken this program's place, and lacks the name of the rules' table.
async fn is_replaced_by_earlier() -> bool {
    let own = std::env::current_exe().unwrap_or_default();
    let Some(place) = own.to_str().and_then(|own| own.strip_suffix(" (deleted)")) else {
        return false;
    };
    let mut search = tokio::process::Command::new("grep");
    let found = search.args(["-qF", "dunlin-calls", place]).status().await;
    found.is_ok_and(|found| found.code() == Some(1))
}
