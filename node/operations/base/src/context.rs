//! The parts of a node that every subject uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use dunlin_api::{ChangeResponse, DnsStatus};
use dunlin_core::engine::Engine;
use dunlin_core::io::Event;
use dunlin_gossip::net::{Counters, Tunnel};
use dunlin_runtime::{RuntimesHandle, SecretVault};
use dunlin_state::desired::Command;
use dunlin_state::model::{NodeId, ServiceKey};
use dunlin_trust::ClusterId;
use tokio::sync::watch;

use crate::events::{EventLog, record_event};
use crate::failure::Answer;
use crate::gate::GateAuthority;
use crate::handle::EngineHandle;
use crate::sources::KnownSources;
use crate::streams::Streams;
use crate::tasks::Tasks;
use crate::{Caller, Failure};

/// Facts about the node that stay constant while the daemon runs.
pub struct NodeInfo {
    pub version: String,
    pub cluster: ClusterId,
    pub api: PathBuf,
    pub profile: String,
    pub data_dir: PathBuf,
    pub started: Instant,
    /// Addresses where other members are expected.
    pub asked: Vec<SocketAddr>,
    /// Descriptions of the problems that were repaired at startup.
    pub notes: Vec<String>,

    pub dns: Option<DnsStatus>,
    /// The source addresses of other nodes' datagrams.
    pub sources: KnownSources,
    pub tunnel: Tunnel,

    pub net: Arc<Counters>,
    /// Bytes a second that this node passes on for other members.
    pub relay_limit: u64,
    /// Service labels that are added to metrics.
    pub metrics_labels: Vec<String>,
}

#[derive(Clone)]
pub struct Context {
    pub node: NodeId,
    pub name: String,
    pub info: Arc<NodeInfo>,
    pub engine: EngineHandle,
    pub runtimes: RuntimesHandle,
    pub streams: Streams,
    pub events: EventLog,
    pub vault: Arc<SecretVault>,
    pub authority: Arc<GateAuthority>,
    pub tasks: Tasks,
    pub operations: crate::operations::Journal,
    /// The backup targets to which this node cannot save the desired state, each with the reason.
    pub unsaved: watch::Sender<BTreeMap<String, String>>,
    /// What is wrong at the paths that services mount from this host.
    pub path_problems: watch::Sender<Vec<dunlin_state::model::Problem>>,
}

impl Context {
    /// Asks the engine about a service; `None` means that there is no such service.
    pub async fn about<T: Send + 'static>(
        &self,
        service: ServiceKey,
        question: impl FnOnce(&Engine, &ServiceKey) -> Option<T> + Send + 'static,
    ) -> Answer<T> {
        let ask = move |engine: &Engine| {
            question(engine, &service).ok_or_else(|| Failure::no_such_service(&service))
        };
        self.engine.ask(ask).await?
    }

    /// Records an event of this node.
    pub fn record(&self, warning: bool, text: String) {
        record_event(
            &self.events,
            Event {
                warning,
                text,
                slot: None,
                node: None,
            },
        );
    }

    /// Like [`Self::change`], for commands that may have warnings.
    pub async fn change_with_notes(
        &self,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Answer<dunlin_api::ChangeReport> {
        let notes = self.engine.warnings(caller, commands.clone()).await;
        // Its refusal comes first, since it also checks the caller's rights.
        let changed = self.engine.propose(caller, commands).await?;
        Ok(dunlin_api::ChangeReport {
            changed,
            notes: notes.unwrap_or_default(),
        })
    }

    pub async fn change(&self, caller: &Caller, command: Command) -> Answer<ChangeResponse> {
        let changed = self.engine.propose(caller, vec![command]).await?;
        Ok(ChangeResponse { changed })
    }
}
