//! Asks the daemon what an operation covers, if a name means a project.

use std::collections::BTreeSet;

use dunlin_api::client::ClientError;
use dunlin_api::{Coverage, CoverageQuery, ErrorCode, SnapshotQuery};
use dunlin_state::model::{DataOperation, VolumeId};

use crate::context::{Context, names};
use crate::failure::Failure;

/// The namespace of the project that a name means, unless it means one of these volumes.
pub(in crate::commands) fn project(
    text: &str,
    known: &BTreeSet<VolumeId>,
    context: &Context,
) -> Option<String> {
    let namespace = names::namespace(text);
    let is_meant = |other: &str| context.namespace.iter().all(|own| own == other);
    let is_volume = known
        .iter()
        .any(|volume| volume.local_name() == text && is_meant(volume.namespace()));
    let is_of_file = context.namespace.is_some()
        && known
            .iter()
            .any(|volume| is_meant(volume.namespace()) && names::is_of_file(volume, text));
    (!text.contains('/') && is_meant(&namespace) && !is_volume && !is_of_file).then_some(namespace)
}

/// `saved` are the volumes with backups, for a node of an earlier release.
pub(in crate::commands) async fn ask(
    operation: DataOperation,
    namespace: Option<String>,
    saved: &BTreeSet<VolumeId>,
    context: &Context,
) -> Result<Coverage, Failure> {
    let query = CoverageQuery {
        operation,
        namespace,
    };
    match context.client.coverage(&query).await {
        Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchRoute => {
            let snapshot = context.client.snapshot(&SnapshotQuery::default()).await?;
            Ok(dunlin_deploy::coverage::coverage(&query, &snapshot, saved))
        }
        answer => Ok(answer?),
    }
}
