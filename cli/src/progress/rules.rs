//! Fails a wait whose change has tightened rules that a node, which is down, does not have.

use std::time::Duration;

use super::{Watch, printable};
use crate::context::Context;
use crate::failure::Failure;

/// How long to wait for a node that is down with looser rules: its daemon may only be restarting.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

impl Watch<'_> {
    /// A line for each service whose rules this command has tightened, or tightens again, while a node is down.
    pub(super) fn unconfirmed(&self, context: &Context) -> Vec<String> {
        let is_own = |ms: u64| Duration::from_millis(ms) <= context.began.elapsed();
        // A start or a change of scale sets no rules.
        let targets = self.targets.iter();
        let targets = targets.filter(|target| target.wanted.is_none() && !target.started);
        let lines = targets.filter_map(|target| {
            let found = self.newest.get(&target.service)?.unconfirmed.as_ref()?;
            (found.holds_back || found.tightened_ms_ago.is_some_and(is_own))
                .then(|| printable(&format!("{}: {found}", context.display(&target.service))))
        });
        lines.collect()
    }

    pub(super) fn report_unconfirmed(&self, context: &mut Context) -> Result<(), Failure> {
        for line in self.unconfirmed(context) {
            context.out.note(line)?;
        }
        let next = "the other nodes have the change; start or remove those that are down, and run this command again";
        context.out.note(next)?;
        Ok(())
    }
}
