//! Sets up the servers and clients for requests between nodes.

use std::path::Path;
use std::sync::Arc;

use dunlin_core::handover::Task;
use dunlin_gossip::net::Control;
use dunlin_lb::proxy::node_link::NodeLink;
use dunlin_runtime::secrets::SecretVault;
use dunlin_runtime::transfer::Copies;
use dunlin_runtime::{RuntimesHandle, VolumeRoot};
use dunlin_state::model::NodeId;
use tokio::sync::mpsc;

use super::super::driver::PeerRequest;
use super::super::handle::EngineHandle;
use super::super::peers::{self, PeerServer};
use crate::api::{EventLog, GateAuthority, LogSource};
use crate::backups::Backups;
use crate::http_proxy::Certificates;
use crate::pulls::Pulls;
use crate::streams::{
    self, CopySender, ImagesElsewhere, IncomingStream, MoveTask, Moves, StreamServer,
    StreamServerTask, Streams,
};

pub(super) struct Servers {
    pub(super) requests: mpsc::Sender<PeerRequest>,
    pub(super) incoming_streams: mpsc::Sender<IncomingStream>,
    pub(super) tasks: (PeerServer, StreamServerTask),
    pub(super) reach: (LogSource, Streams, Backups),
    pub(super) handovers: mpsc::Sender<Task>,
}

impl Servers {
    pub(super) fn new(
        (node, name, runtimes, engine): (NodeId, String, RuntimesHandle, EngineHandle),
        (authority, volumes, certificates): (Arc<GateAuthority>, VolumeRoot, Arc<Certificates>),
        events: &EventLog,
        (control, node_link): (&Control, &Arc<NodeLink>),
        (vault, dir): (&Arc<SecretVault>, &Path),
    ) -> Self {
        let (requests, asked) = mpsc::channel(peers::QUEUE);
        let (incoming_streams, visits) = mpsc::channel(streams::QUEUE);
        let (handovers, tasks) = mpsc::channel(streams::MOVES);
        let streams = Streams {
            node,
            control: control.clone(),
            server: incoming_streams.clone(),
        };
        let backups = Backups::new(&engine, vault, &streams, dir);
        let server = StreamServer {
            node,
            name,
            runtimes,
            engine,
            authority,
            events: events.clone(),
            copies: Copies::below(volumes.root()),
            moves: Moves::default(),
            volumes,
            certificates,
            backups,
            pulls: Arc::new(Pulls::new(dir)),
        };
        let peers = PeerServer {
            requests: asked,
            runtimes: server.runtimes.clone(),
            engine: server.engine.clone(),
            events: server.events.clone(),
            authority: Arc::clone(&server.authority),
            node: server.node,
            node_link: Arc::clone(node_link),
        };
        let logs = LogSource {
            node: server.node,
            runtimes: server.runtimes.clone(),
            control: control.clone(),
        };
        server.certificates.connect(streams.clone());
        server
            .certificates
            .ask_about_members(Arc::clone(&server.authority) as _);
        let images = ImagesElsewhere::new(&streams, &server.engine, &server.pulls);
        server.runtimes.ask_for_images_at(images);
        server
            .runtimes
            .spare_members(Arc::new(server.engine.clone()));
        let backups = server.backups.clone();
        let sender = CopySender::new(&server, streams.clone());
        let served = StreamServerTask {
            incoming_streams: visits,
            moves: MoveTask {
                tasks,
                server: server.clone(),
                sender,
            },
            server,
        };
        Self {
            requests,
            incoming_streams,
            tasks: (peers, served),
            reach: (logs, streams, backups),
            handovers,
        }
    }
}
