//! Decides whether a name means a project, so that an operation covers all its volumes.

use std::collections::BTreeSet;

use dunlin_state::model::VolumeId;

use crate::context::{Context, names};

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
