//! Serves the streams that are opened to this node.

use std::sync::Arc;
use std::time::Duration;

use dunlin_base::streams::BackupRequest;
use dunlin_base::streams::{Admitted, IncomingStream, StreamRequest, admit};
use dunlin_data::{adoption, backup, moves, paths, project, standby, volume};
use dunlin_images::{blobs, image, stored};
use dunlin_ingress::http_proxy;
use dunlin_runtime::ImagePiles;
use dunlin_services::exec::replica as exec;
use dunlin_services::one_off::replica as one_off;
use dunlin_services::tags;
use dunlin_state::desired::Extent;
use dunlin_state::model::NodeId;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::shares::{Pool, Wanted};
use crate::Subjects;

/// Maximum concurrent streams: tens of users with a shell each. A stream may use about 200 KB.
const STREAMS: Pool = Pool {
    at_once: 64,
    waiting: 16,
};
/// Time for running streams to end when the daemon stops.
const FAREWELL: Duration = Duration::from_secs(2);

pub(super) async fn serve(
    mut incoming_streams: mpsc::Receiver<IncomingStream>,
    subjects: &Arc<Subjects>,
    stop: &CancellationToken,
) {
    let begin = |incoming| dispatch(Arc::clone(subjects), incoming, stop.clone());
    let served = STREAMS.serve(&mut incoming_streams, begin, stop);
    let mut served = served.await;
    let ended = async { while served.join_next().await.is_some() {} };
    if tokio::time::timeout(FAREWELL, ended).await.is_err() {
        served.shutdown().await;
    }
}

impl Wanted for IncomingStream {
    fn by(&self) -> Option<NodeId> {
        self.from
    }
}

#[expect(clippy::too_many_lines, reason = "one for each request")]
async fn dispatch(subjects: Arc<Subjects>, incoming: IncomingStream, stop: CancellationToken) {
    let services = &subjects.services;
    let (data, images) = (&services.data, &services.images);
    let Some(Admitted {
        from,
        caller,
        request,
        stream,
        ..
    }) = admit(services, incoming).await
    else {
        return;
    };
    let is_tenant = from.is_some() && caller.confined().is_some();
    let extent =
        |confined, has_cluster| Extent::of_flags(confined || is_tenant, has_cluster && !is_tenant);
    match request {
        StreamRequest::Exec {
            slot,
            start,
            confined,
            has_cluster,
        } => {
            let order = exec::Order {
                slot,
                start: *start,
                extent: extent(confined, has_cluster),
                author: caller.author(),
            };
            exec::serve(services, stream, order, stop).await;
        }
        StreamRequest::OneOff {
            slot,
            act,
            confined,
            has_cluster,
        } => {
            let extent = extent(confined, has_cluster);
            let order = one_off::Order { slot, act, extent };
            one_off::serve(services, stream, order, stop).await;
        }
        StreamRequest::Volume { volume, act } => {
            let order = volume::Order {
                volume,
                act,
                author: caller.author(),
            };
            volume::serve(data, stream, order, stop).await;
        }
        StreamRequest::Paths { namespace } => paths::serve(data, stream, &caller, &namespace).await,
        StreamRequest::EngineVolumes(names) => adoption::describe(data, stream, &names).await,
        StreamRequest::Backup(BackupRequest::Relay { target }) => {
            stop.run_until_cancelled(backup::gateway::serve(
                data,
                stream,
                from.unwrap_or(data.node),
                &target,
            ))
            .await;
        }
        StreamRequest::Backup(request) => {
            backup::serve(data, stream, request, (caller, &subjects.members), stop).await;
        }
        StreamRequest::Move { volume, to, limit } => {
            let request = moves::Request::new((volume, to), limit, caller.author());
            moves::serve(data, stream, request, stop).await;
        }
        StreamRequest::Pause { volumes, work } => {
            stop.run_until_cancelled(Box::pin(dunlin_data::join_pause(
                data,
                stream,
                from.unwrap_or(data.node),
                &volumes,
                work,
            )))
            .await;
        }
        StreamRequest::ProjectData {
            namespace,
            parts,
            act,
        } => {
            let order = project::Order {
                from: from.unwrap_or(data.node),
                namespace,
                parts,
                act,
            };
            stop.run_until_cancelled(Box::pin(project::serve(data, stream, order)))
                .await;
        }
        StreamRequest::Copy { volume, act } => {
            let from = from.unwrap_or(data.node);
            let order = standby::Order { from, volume, act };
            standby::serve(data, stream, order, stop).await;
        }
        StreamRequest::LoadImage { namespace } => {
            image::load(images, (stream, namespace), stop).await;
        }
        StreamRequest::Image {
            image,
            slot,
            there,
            after,
        } => {
            let order = image::Order { from, slot, image };
            let there = ImagePiles::decode(&there);
            image::serve(images, stream, (order, there, after), stop).await;
        }
        StreamRequest::Blob {
            image,
            slot,
            digest,
            offset,
        } => {
            let order = image::Order { from, slot, image };
            blobs::serve(images, stream, (order, digest, offset), stop).await;
        }
        StreamRequest::DescribeImage { image, slot } => {
            let order = image::Order { from, slot, image };
            image::describe(images, stream, order).await;
        }
        StreamRequest::StoredImages { act } => stored::serve(images, stream, act).await,
        StreamRequest::GitLog(project, from) => {
            dunlin_services::git::serve_log(services, stream, &project, from).await
        }
        StreamRequest::LookAtTag {
            service,
            parameters,
        } => {
            tags::look_at_tag(services, stream, service, parameters, caller.author()).await;
        }
        StreamRequest::Program {
            digest,
            offset,
            compressed,
        } => {
            dunlin_members::upgrade::serve(&subjects.members, stream, &digest, offset, compressed)
                .await;
        }
        StreamRequest::Docker => dunlin_docker::links::serve(
            subjects.docker.clone(),
            from.unwrap_or(data.node),
            stream,
            stop,
        ),
        StreamRequest::Plugin { replica, probe } => {
            dunlin_plugins::replicas::serve(&subjects.monitor.plugins, stream, replica, probe)
                .await;
        }
        StreamRequest::HasImage { image } => image::find(images, stream, &image).await,
        StreamRequest::Identity {
            service,
            public_key,
        } => {
            dunlin_ingress::identities::serve(services, (stream, from), service, &public_key).await;
        }
        StreamRequest::Certificate(asked) => {
            http_proxy::serve(&subjects.certificates, (stream, from), asked).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::shares::tests::flood;

    #[tokio::test]
    async fn one_peer_opens_streams_without_an_end_and_others_are_served() {
        assert_eq!(flood(STREAMS).await, (16, 4));
    }
}
