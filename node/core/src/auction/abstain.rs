//! Keeps a node that is cut off from repeating the runs of others. A second replica of a service is stopped when the
//! link is back, but a run would have done its work twice.

use dunlin_state::model::{NodeId, RunId, ServiceKey};

use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::io::Outbox;
use crate::placement::{NodeView, matches_constraints};
use crate::services::electorate::Jury;
use crate::services::rollout::sites;

/// Milliseconds for which an echo proves contact: longer than the pause between two rounds.
const FRESH_MS: u64 = 6_000;

/// Whether this node leaves a run to nodes that it cannot see. `caller` holds the auction.
pub(super) fn abstains(
    key: &ServiceKey,
    caller: NodeId,
    view: &ClusterView,
    now: u64,
    out: &mut Outbox,
) -> bool {
    let Some((service, run)) = view
        .desired
        .services
        .get(key)
        .and_then(|service| Some((service, service.jobs.run.as_ref()?)))
    else {
        return false;
    };
    // A hook often migrates the site's data, so it waits for the site's turn like the update itself.
    if let (RunId::Pre(..), Some(updated)) = (&run.id, view.desired.services.get(&run.job))
        && run.job.is_instance()
        && !sites::may_begin(&run.job, updated, view)
    {
        return true;
    }
    // A run that needs a grant may wait for it here. Any other scheduled run begins only in sight of most voters.
    if let Some(jury) = Jury::of(view, key, service) {
        return !service.begins_once() && !jury.is_dissolved && !jury.lacking(view).is_empty();
    }
    let (roams, is_cut_off) = (view.is_roaming(view.me()), view.isolation.is_cut_off());
    if !(roams || is_cut_off && view.lacks_manager()) {
        return false;
    }
    // The survivors of a site keep its schedules. Other runs can wait for a node that may record their results.
    let site_goes_on = roams || matches!(run.id, RunId::Instant(_));
    let is_shared = view.roster.members().any(|(node, entry)| {
        !(site_goes_on && view.shares_site(node)
            || is_cut_off && view.is_alive(node) && view.shares_site(node))
            && matches_constraints(
                &service.spec,
                key,
                &NodeView::conditions(node, &entry.host, NodeHealth::Gone, &view.desired),
            )
    });
    if !is_shared || is_cut_off {
        return is_shared;
    }
    if !view.shares_site(caller) || view.contact.is_some_and(|at| now < at + FRESH_MS) {
        return false;
    }
    // The link may have been dead for a minute. If it is not, the next round finds the answer.
    out.echo(view.next_witnesses(now), now);
    view.witnesses().next().is_some()
}
