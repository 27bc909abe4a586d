//! The daemon's view of the calls between containers that stay in the kernel.

use dunlin_state::model::SlotId;

use crate::rules::Routes;
use crate::{KernelPorts, RuntimesHandle};

impl RuntimesHandle {
    /// Keeps the callers' rules up to date. They stay in the kernel when this future is dropped. Unless `may_begin`, a
    /// host that has no rules gets none.
    pub async fn translate_calls(&self, routes: Routes, may_begin: bool) {
        if let Some(docker) = &self.shared.docker {
            let node = self.shared.config.node;
            docker.translate(node, routes, may_begin).await;
        }
    }

    /// Whether a replica of this node may have connections that bypass the proxy.
    pub fn is_called(&self, slot: &SlotId) -> bool {
        (self.shared.docker.as_ref()).is_some_and(|docker| docker.is_called(slot))
    }

    /// Empty on a node that runs no containers.
    pub async fn kernel_calls(&self) -> KernelPorts {
        match &self.shared.docker {
            Some(docker) => docker.kernel_calls().await,
            None => KernelPorts::new(),
        }
    }
}
