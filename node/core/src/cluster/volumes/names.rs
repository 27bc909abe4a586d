//! The short names of folders and files, such as `shop/data`.

use std::path::Path;

use dunlin_state::desired::Desired;
use dunlin_state::model::{Finding, VolumeId, is_volume_name};

use super::{Atlas, path_of_volume};

/// Gives the folders and files in a finding's texts their short names.
pub(crate) fn shorten(desired: &Desired, atlas: &Atlas, finding: &mut Finding) {
    let steps = finding.steps.iter_mut().map(|step| &mut step.next);
    let subjects = finding.actions.iter_mut().map(|action| &mut action.subject);
    let texts = [&mut finding.title, &mut finding.reason]
        .into_iter()
        .chain(subjects);
    for text in texts.chain(&mut finding.next).chain(steps) {
        VolumeId::rename_in(text, |volume| shown(desired, atlas, volume));
    }
}

/// The shortest end of the volume's path that no command could take for another volume, or else its stored name.
pub(crate) fn shown(desired: &Desired, atlas: &Atlas, volume: &VolumeId) -> String {
    let Some(path) = path_of_volume(desired, volume) else {
        return volume.to_string();
    };
    let is_taken = |name: &str| {
        let mut others = atlas
            .copies
            .keys()
            .filter(|other| *other != volume && other.namespace() == volume.namespace());
        others.any(|other| {
            other.has_path_ending(name)
                || other.name() == name
                || other.name().ends_with(&format!("_{name}"))
                || other.claim_name().as_deref() == Some(name)
        })
    };
    let mut endings = Path::new(path).ancestors().skip(1).filter_map(|above| {
        Some(
            Path::new(path)
                .strip_prefix(above)
                .ok()?
                .to_str()?
                .replace('/', "."),
        )
    });
    // `dunlin rollback` takes services too.
    let is_service = |name: &str| {
        desired
            .services
            .keys()
            .any(|key| (key.namespace(), key.name()) == (volume.namespace(), name))
    };
    let short = endings.find(|name| {
        is_volume_name(name) && volume.has_path_ending(name) && !is_taken(name) && !is_service(name)
    });
    short.map_or_else(
        || volume.to_string(),
        |name| format!("{}/{name}", volume.namespace()),
    )
}
