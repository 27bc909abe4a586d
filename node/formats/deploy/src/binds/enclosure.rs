//! Marks the folders that a user without access to hosts may mount.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::desired::{Extent, has_further_access};
use dunlin_state::model::{ContainerOptions, ManagedDirectory, overlap};

use crate::Facts;

pub(super) fn mark(project: &mut Project, facts: &Facts, snapshot: &Snapshot) {
    let specs = || project.services.iter().map(|one| &one.spec);
    let is_apart = |path: &str| {
        let Some(directory) =
            ManagedDirectory::around(path).filter(|own| own.belongs_to(&project.namespace))
        else {
            return false;
        };
        specs().all(|spec| {
            let mut near = spec.own_binds().filter(|mount| {
                overlap(&mount.source, path)
                    && Path::new(&mount.source).starts_with(directory.path())
            });
            near.all(|mount| {
                mount.source == path
                    && (facts.is_confined || !has_further_access(spec, Extent::Cluster))
            })
        })
    };
    // The mark restarts a service, so a deployed folder gets it only when a user needs it.
    let is_wanted = |path: &str| {
        facts.is_confined
            || snapshot
                .services
                .iter()
                .flat_map(|known| known.spec.host_volumes())
                .all(|whole| whole.path != path)
    };
    let enclosed = specs()
        .flat_map(|spec| spec.host_volumes())
        .filter(|whole| (whole.is_enclosed || is_wanted(&whole.path)) && is_apart(&whole.path));
    let enclosed = BTreeSet::from_iter(enclosed.map(|whole| whole.path.clone()));
    for spec in project.services.iter_mut().map(|one| &mut one.spec) {
        for whole in spec
            .volumes
            .iter_mut()
            .filter_map(|mount| mount.part_of.as_mut())
        {
            whole.is_enclosed = enclosed.contains(&whole.path);
        }
        if spec.host_volumes().any(|whole| whole.is_enclosed) {
            spec.require(ContainerOptions::constraint(8));
        }
    }
}
