//! The tasks of the node's proxies, which outlast its other parts while they have connections.

use std::time::Duration;

use dunlin_base::identity::Identity;
use dunlin_ingress::Traffic;
use dunlin_ingress::handover::Handover;
use dunlin_ingress::http_proxy::HttpProxyTask;
use dunlin_lb::Publisher;
use dunlin_lb::proxy::node_link::NodeLinkTask;
use dunlin_state::model::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::finisher::OpenConnections;
use super::{Part, proxy_threads};

/// Time for streams between nodes to end at a stop, and for all connections if no daemon is expected. New clients wait
/// meanwhile.
const DRAIN: Duration = Duration::from_secs(3);

/// An HTTP client may send one more request for a second after the stop, and its replica may be on another node.
const LAST_REQUESTS: Duration = Duration::from_millis(1_200);

const LOOK: Duration = Duration::from_millis(5);

pub(super) struct Proxies {
    pub(super) tasks: JoinSet<Part>,
    node: NodeId,
    traffic: Traffic,
    /// Cancelled when the proxies need no other node any more.
    through: CancellationToken,
}

/// The proxies, built and not started.
pub(super) struct BuiltProxies {
    pub(super) publisher: Publisher,
    pub(super) node_link: NodeLinkTask,
    pub(super) http_proxy: HttpProxyTask,
    pub(super) threads: &'static proxy_threads::Runtimes,
}

impl Proxies {
    /// The parts that end with the node become tasks of `others`.
    pub(super) fn start(
        built: BuiltProxies,
        (node, traffic): (NodeId, &Traffic),
        others: &mut JoinSet<Part>,
        stop: &CancellationToken,
    ) -> Self {
        let (mut tasks, through, threads) =
            (JoinSet::new(), CancellationToken::new(), built.threads);
        let publishing = built.publisher.run(traffic.routes.clone(), stop.clone());
        let publishing = async move {
            publishing.await?;
            Ok("the publisher of ports")
        };
        tasks.spawn_on(publishing, &threads.traffic);
        let linking = (built.node_link.used_until(through.clone())).run(stop.clone(), DRAIN);
        let linking = async move {
            linking.await;
            Ok("the link to other nodes' replicas")
        };
        others.spawn_on(linking, &threads.traffic);
        let certificates = built.http_proxy.keep_certificates(stop.clone());
        others.spawn(async move {
            certificates.await;
            Ok("the manager of certificates")
        });
        let listening = built.http_proxy.listen(threads.http.clone(), stop.clone());
        let listening = async move {
            listening.await;
            Ok("the HTTP proxy")
        };
        tasks.spawn_on(listening, threads.http.first().unwrap_or(&threads.traffic));
        Self {
            tasks,
            node,
            traffic: traffic.clone(),
            through,
        }
    }

    /// After the stop, waits until the connections have ended, or can go on without the node.
    pub(super) async fn drain(&mut self, handover: &Handover) {
        let begun = Instant::now();
        while begun.elapsed() < DRAIN {
            while let Some(ended) = self.tasks.try_join_next() {
                super::report(ended);
            }
            if self.tasks.is_empty() || (handover.is_done() && !self.needs_node(begun.elapsed())) {
                break;
            }
            sleep(LOOK).await;
        }
        self.through.cancel();
    }

    /// Whether a client waits for a replica, or may use one on another node.
    fn needs_node(&self, since_stop: Duration) -> bool {
        self.traffic.proxies.ports(None).iter().any(|port| {
            let mut remote = port.targets.iter().filter(|t| t.target.node != self.node);
            port.pending > 0 || remote.any(|target| target.open > 0 || since_stop < LAST_REQUESTS)
        })
    }

    /// The connections that are left, if a successor is expected. Otherwise they are reset.
    pub(super) async fn rest(
        mut self,
        handover: &Handover,
        lock: Identity,
    ) -> Option<OpenConnections> {
        while let Some(ended) = self.tasks.try_join_next() {
            super::report(ended);
        }
        let holder = (!self.tasks.is_empty()).then(|| handover.holder());
        let Some(holder) = holder.flatten() else {
            self.tasks.shutdown().await;
            return None;
        };
        Some(OpenConnections {
            proxies: self.tasks,
            holder,
            quic_port: (self.traffic.http_proxy.as_ref()).and_then(|proxy| proxy.https_port()),
            _lock: lock,
        })
    }
}
