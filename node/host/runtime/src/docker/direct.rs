//! Gives the [direct paths](crate::network::direct) the bridges and containers of this host.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dunlin_state::model::{NodeId, PrivateReport, Segment};

use super::DockerRuntime;
use crate::network::direct::{self, Containers};
use crate::rules::Routes;

impl DockerRuntime {
    pub(crate) async fn carry_directly(
        &self,
        me: NodeId,
        routes: Routes,
        report: impl Fn(Option<PrivateReport>),
    ) {
        // Only the daemon that manages the host's routes may touch its devices.
        if let Some(paths) = self.inner.clients.direct() {
            direct::carry(self, &paths, me, routes, report).await;
        }
    }

    pub(crate) async fn end_direct_paths(&self) {
        if self.inner.clients.direct().is_some() {
            direct::end().await;
        }
    }
}

impl Containers for DockerRuntime {
    fn answers(&self) -> bool {
        self.inner.client().is_some()
    }

    async fn macs(&self) -> Option<BTreeMap<Ipv4Addr, String>> {
        self.odd_macs().await
    }

    async fn bridges(&self) -> BTreeMap<Segment, String> {
        self.bridge_devices().await
    }
}
