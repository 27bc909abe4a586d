//! Chooses where an idempotent request goes after its connection has broken.
//!
//! The request may be what has ended the replica, for example by running it out of memory. So it is repeated once at
//! most, and on another replica only if a third one is left. Two breaks say nothing against the request: that of a
//! replica which the cluster retires, and the loss of the replica's node. A kept connection may also have been closed
//! by a healthy replica, which then gets the request itself.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Call, Connected, Line, NoAnswer, Search, Upstreams, pick};
use crate::balance::Target;
use crate::proxy::{DialError, Lease};

/// Time for a process that is ending to close its listener too, which would otherwise still take a connection.
const EXIT: Duration = Duration::from_millis(20);

impl Upstreams {
    /// The connection on which the request is repeated.
    pub(super) async fn repeat<L: Line>(
        &self,
        call: &Call<'_>,
        broken: Connected<L>,
    ) -> Result<Connected<L>, NoAnswer> {
        let Connected { lease, is_new, .. } = broken;
        if is_new {
            lease.broke();
        }
        let mut search = Search::fresh();
        search.tried.insert(lease.target);
        if !lease.ends.has_other_cause() {
            let patience = self.shared.limits.patience;
            let spare = timeout(patience, self.spare(call, lease.target));
            if let Ok(Some(connected)) = spare.await {
                return Ok(connected);
            }
            sleep(EXIT).await;
            let speech = L::speech(call, &lease);
            let again = self.open(call, &lease, speech);
            match lease.ends.lost.run_until_cancelled(again).await {
                Some(Ok(line)) if !is_new && lease.is_listed() => {
                    return Ok(Connected::new(lease, line, speech));
                }
                Some(Err(error)) if is_of_node(&error) => {}
                _ if lease.ends.has_other_cause() => {}
                _ => return Err(NoAnswer::Broken),
            }
        }
        drop(lease);
        self.found(call, None, &mut search).await
    }

    /// A connection to another replica, if that is not the last one. The route table may still list replicas that have
    /// just ended through other proxies, so only those count that take a connection now.
    async fn spare<L: Line>(&self, call: &Call<'_>, broken: Target) -> Option<Connected<L>> {
        let mut tried = BTreeSet::from([broken]);
        if call.pool.others(&tried).len() < 2 {
            return None;
        }
        let connected = loop {
            let lease = pick(call, &tried)?;
            tried.insert(lease.target);
            if let Some(connected) = self.connect(call, lease).await {
                break connected;
            }
        };
        for other in call.pool.others(&tried) {
            if self.dial(call, &other).await.is_ok() {
                return Some(connected);
            }
        }
        None
    }
}

fn is_of_node(error: &std::io::Error) -> bool {
    let dialing = error.get_ref().and_then(|error| error.downcast_ref());
    dialing.is_some_and(DialError::is_of_node)
}

impl Lease {
    /// Records that the replica has broken a new connection. It may be another program by now.
    pub(super) fn broke(&self) {
        self.eject();
        self.ends.versions.forget();
    }
}
