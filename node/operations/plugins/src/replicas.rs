//! Serves the replicas of enabled plugins on this node: passes calls on to them, and asks for their status.

mod http;
mod status;
mod token;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_base::streams::Stream;
use dunlin_state::model::{Plugin, PluginApproval, PluginKind, Protocol, SlotId};
use futures::{FutureExt, StreamExt, stream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use self::http::Target;
pub(crate) use self::status::failure_alert;
pub use self::token::{ApiServer, TokenHolder};
use crate::call::NO_REPLICA;
use crate::wire::{self, MAX_REQUEST, Reply};
use crate::{Plugins, Workers};

/// Calls that one replica gets at once, and those that may wait. The request of a waiting call stays with its sender.
const AT_ONCE: usize = 4;
const WAITING: usize = 128;
/// How much later than the calling node this one may learn that a plugin is enabled, or give up on a call.
const LAG: Duration = Duration::from_millis(500);

pub(crate) struct Waiting {
    stream: Stream,
    arrived: Instant,
}

#[derive(Clone, PartialEq)]
struct Replica {
    id: SlotId,
    address: SocketAddr,
    plugin: Plugin,
}

/// Never returns. Without an enabled plugin, only a change of users or settings wakes it.
pub async fn attend_all(plugins: Arc<Plugins>, server: ApiServer) {
    let (mut access, mut routes, mut workers) = (
        plugins.authority.directory.subscribe(),
        plugins.routes.clone(),
        Workers::default(),
    );
    loop {
        let enabled = Vec::from_iter(access.borrow_and_update().trust.settings.plugins().cloned());
        plugins
            .calls()
            .retain(|service, _| enabled.iter().any(|one| one.service == *service));
        let here = enabled.iter().flat_map(|one| plugins.here(one)).collect();
        workers
            .keep(here, |replica| {
                attend(Arc::clone(&plugins), replica, server.clone())
            })
            .await;
        tokio::select! {
            _ = access.changed() => {}
            Ok(()) = routes.changed(), if !enabled.is_empty() => {}
        }
    }
}

/// Withdraws a replica's queue and alerts when its task ends.
struct Attendance<'a>(&'a Plugins, &'a SlotId);

impl Drop for Attendance<'_> {
    fn drop(&mut self) {
        self.0
            .queues
            .send_if_modified(|all| all.remove(self.1).is_some());
        self.0
            .problems
            .send_if_modified(|all| all.remove(self.1).is_some());
    }
}

async fn attend(plugins: Arc<Plugins>, replica: Replica, server: ApiServer) {
    let _attendance = Attendance(&plugins, &replica.id);
    let api = loop {
        match token::Api::open(&plugins, &replica).await {
            Ok(api) => break api,
            Err(error) => status::publish(
                &plugins,
                &replica,
                vec![status::failure(
                    &replica,
                    &format!("its node cannot serve it the API: {error}"),
                )],
            ),
        }
        tokio::time::sleep(status::EVERY).await;
    };
    let target = Target {
        plugins: &plugins,
        replica: &replica,
        api: api.as_ref().map(token::Api::describe),
    };
    let (queue, mut waiting) = mpsc::channel(WAITING);
    plugins
        .queues
        .send_modify(|all| drop(all.insert(replica.id.clone(), queue)));
    let calls = stream::poll_fn(|task| waiting.poll_recv(task))
        .for_each_concurrent(AT_ONCE, |call| pass_on(&target, call))
        .boxed();
    let served = async {
        if let Some(api) = &api {
            api.serve(&plugins, &replica, server).await;
        }
    };
    tokio::join!(calls, status::watch(&target), served);
}

async fn pass_on(target: &Target<'_>, call: Waiting) {
    let Waiting {
        mut stream,
        arrived,
    } = call;
    let plugin = &target.replica.plugin;
    let path = match plugin.kind {
        PluginKind::Admission => "review",
        PluginKind::Monitor => "records",
        PluginKind::Scheduler => "offers",
    };
    let deadline = arrived + Duration::from_millis(plugin.timeout_ms);
    let work = async {
        let request = wire::read(&mut stream, MAX_REQUEST).await?;
        wire::write_reply(&mut stream, target.post(path, request).await).await
    };
    // The calling node has the same time limit, and reports what goes wrong.
    if Instant::now() < deadline {
        let _reported = timeout_at(deadline + LAG, work).await;
    }
}

/// Queues another node's call. It returns soon, so that a plugin that hangs holds none of the node's streams.
pub async fn serve(plugins: &Plugins, mut stream: Stream, replica: SlotId, probe: bool) {
    let (arrived, mut queues) = (Instant::now(), plugins.queues.subscribe());
    let queue = async {
        queues
            .wait_for(|all| all.contains_key(&replica))
            .await
            .ok()?
            .get(&replica)
            .cloned()
    };
    let reply = if probe {
        ask_declared(plugins, &replica).await
    } else if let Ok(Some(queue)) = timeout(LAG, queue).await {
        match queue.try_reserve() {
            Ok(place) => return place.send(Waiting { stream, arrived }),
            Err(_full) => Err(format!("{WAITING} calls wait for it")),
        }
    } else {
        Err(NO_REPLICA.to_owned())
    };
    let _gone = timeout(LAG, wire::write_reply(&mut stream, reply)).await;
}

/// Asks for the status of a plugin that may not be enabled. It gets no token, and the asking node none of its text.
async fn ask_declared(plugins: &Plugins, id: &SlotId) -> Reply {
    let declared = plugins.about(id.service.clone(), |engine, key| {
        let plugin = *engine
            .desired()
            .services
            .get(key)?
            .spec
            .policy
            .plugin
            .clone()?;
        Some(PluginApproval {
            service: key.clone(),
            plugin,
        })
    });
    let here = plugins.here(&declared.await.map_err(|failure| failure.0.message)?);
    let replica = here
        .iter()
        .find(|replica| replica.id == *id)
        .ok_or(NO_REPLICA)?;
    status::ask(&Target {
        plugins,
        replica,
        api: None,
    })
    .await
    .map(|_alerts| Vec::new())
}

impl Plugins {
    fn here(&self, PluginApproval { service, plugin }: &PluginApproval) -> Vec<Replica> {
        let routes = self.routes.borrow();
        let backends = routes
            .services
            .get(service)
            .into_iter()
            .flat_map(|route| &route.backends);
        let replicas = backends
            .filter(|backend| backend.node == self.node)
            .filter_map(|backend| {
                let address = backend
                    .endpoints
                    .iter()
                    .find_map(|endpoint| endpoint.at(Protocol::Tcp, plugin.port))?;
                Some(Replica {
                    id: SlotId {
                        service: service.clone(),
                        slot: backend.slot,
                    },
                    address,
                    plugin: plugin.clone(),
                })
            });
        replicas.collect()
    }
}
