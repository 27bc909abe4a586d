//! What happens between the stop of a daemon and its return.

use dunlin_api::NodeState;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use crate::cluster::{Cluster as _, NODES};
use crate::fronts;
use crate::memory::{MOMENTS, Memory};
use crate::rules::{Verdict, require};

/// The seconds that the other nodes may need to notice a lost or returned node.
const PATIENCE: usize = 120;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Interruption {
    pub(crate) node: usize,
    pub(crate) moment: u32,
    /// Whether its replicas end too, and the other nodes give it up before it returns.
    pub(crate) loses_host: bool,
}

impl Interruption {
    /// For an operation with up to so many writes.
    pub(crate) fn draw(rng: &mut ChaCha8Rng, writes: u32) -> Self {
        Self {
            node: 0,
            moment: rng.random_range(0..writes * MOMENTS),
            loses_host: rng.random_bool(0.25),
        }
    }

    /// `None` if the daemon has stopped, and the user has no answer.
    pub(crate) async fn during<T>(
        self,
        cluster: &Memory,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        cluster.stop_during(self.node, self.moment, work).await
    }

    /// Lets the other nodes give a lost host up. Commands go to one of them from then on.
    pub(crate) async fn notice(self, cluster: &Memory) -> Verdict {
        if !self.loses_host {
            return Ok(());
        }
        cluster.lose_replicas(self.node);
        cluster.front.set((self.node + 1) % NODES.len());
        await_state(cluster, self.node, &[NodeState::Down, NodeState::Left]).await
    }

    /// Starts the daemon again, and waits for its operations.
    pub(crate) async fn end(self, cluster: &Memory) -> Verdict {
        cluster.restart(self.node, self.loses_host).await;
        if self.loses_host {
            await_state(cluster, self.node, &[NodeState::Alive, NodeState::Left]).await?;
            cluster.front.set(0);
        }
        for _ in 0..PATIENCE {
            if fronts::unfinished(cluster).await.is_empty() && !cluster.has_record(self.node) {
                return Ok(());
            }
            cluster.wait().await;
            cluster.pause().await;
        }
        require(
            "an interrupted operation ends",
            false,
            fronts::unfinished(cluster).await,
        )
    }

    /// Performs `work` with this interruption. `None` if the user has no answer.
    pub(crate) async fn suffer<T>(
        self,
        cluster: &Memory,
        work: impl Future<Output = T>,
    ) -> Result<Option<T>, crate::rules::Violation> {
        let done = self.during(cluster, work).await;
        if done.is_none() {
            self.notice(cluster).await?;
            self.end(cluster).await?;
        }
        Ok(done)
    }
}

pub(crate) async fn await_state(
    cluster: &impl crate::cluster::Cluster,
    node: usize,
    wanted: &[NodeState],
) -> Verdict {
    for _ in 0..PATIENCE {
        cluster.wait().await;
        let nodes = fronts::look(cluster).await.nodes;
        if nodes
            .iter()
            .any(|known| known.name == NODES[node] && wanted.contains(&known.state))
        {
            return Ok(());
        }
    }
    require("the cluster notices a node", false, wanted)
}
