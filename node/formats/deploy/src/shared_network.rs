//! Refuses to join services in one network stack while their data is on different nodes. One of them could not start.

use dunlin_api::{Snapshot, VolumeCopy};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{Mode, ServiceSpec, Slot, SlotId, VolumeId};

use crate::Refusal;

pub(crate) fn check(project: &Project, snapshot: &Snapshot) -> Result<(), Refusal> {
    let singles = Vec::from_iter(project.services.iter().filter(|one| is_single(one)));
    for guest in &singles {
        let before = snapshot.service(&guest.key);
        let is_new = |name: &str| before.is_none_or(|known| !joins(&known.spec, name));
        let joined = |owner: &&&ProjectService| joins(&guest.spec, owner.key.name());
        let Some(owner) = singles.iter().find(joined) else {
            continue;
        };
        if !is_new(owner.key.name()) {
            continue;
        }
        let Some((volume, own)) = data(guest, snapshot) else {
            continue;
        };
        let mut members = singles
            .iter()
            .filter(|one| one.key == owner.key || joins(&one.spec, owner.key.name()));
        let apart = members.find_map(|member| {
            let (_, theirs) = data(member, snapshot)?;
            (theirs.node != own.node).then_some((&member.key, &theirs.node_name))
        });
        if let Some((other, node)) = apart {
            let text = format!(
                "{} would share a network with {other}, but its data is on {} and that of {other} is on {node}; nothing was changed",
                guest.key, own.node_name
            );
            let hint = format!("run `dunlin volume move {volume} --node {node}` first");
            return Err(Refusal::new(text).hint(hint));
        }
    }
    Ok(())
}

/// The replicas of a larger service may each find their own partner.
fn is_single(service: &ProjectService) -> bool {
    service.spec.mode == Mode::Replicated && service.replicas.is_none_or(|number| number == 1)
}

fn joins(spec: &ServiceSpec, owner: &str) -> bool {
    let mut names = spec.container.iter().flat_map(|options| options.joined());
    names.any(|name| name == owner)
}

/// A volume that ties the service to a node.
fn data<'s>(
    service: &ProjectService,
    snapshot: &'s Snapshot,
) -> Option<(VolumeId, &'s VolumeCopy)> {
    let slot = SlotId {
        service: service.key.clone(),
        slot: Slot::Replica(0),
    };
    service.spec.volumes.iter().find_map(|mount| {
        let volume = mount.pinning(&slot)?;
        let known = snapshot.volumes.iter().find(|one| one.volume == volume)?;
        Some((volume, known.copies.iter().find(|copy| copy.counts)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{known_service, read, volume};

    #[test]
    fn services_with_data_on_two_nodes_are_not_joined() {
        let text = "services:\n  db: {image: a, network_mode: 'service:vpn', volumes: ['rows:/d']}\n  \
                    server: {image: a, network_mode: 'service:vpn', volumes: ['files:/d']}\n  \
                    vpn: {image: a}\nvolumes: {rows: {}, files: {}}\n";
        let project = read(text, "/p", Some("p"), Some("p"));
        let known = |at: usize| {
            let service = &project.services[at];
            known_service(&service.key.to_string(), service.spec.clone())
        };
        let [rows, files] =
            [0, 1].map(|at| format!("p/{}", project.services[at].spec.volumes[0].source));
        let with = |rows_on, services| Snapshot {
            services,
            volumes: vec![volume(&rows, rows_on), volume(&files, "n1")],
            ..Snapshot::default()
        };
        let refusal = check(&project, &with("n2", vec![known(1)])).unwrap_err();
        let hint = refusal.hint.unwrap();
        assert!(
            hint.contains(&format!("volume move {rows} --node n1")),
            "{hint}"
        );
        assert!(check(&project, &with("n1", vec![known(1)])).is_ok());
        // Services that a restore has parted can still be updated.
        assert!(check(&project, &with("n2", vec![known(0), known(1)])).is_ok());
    }
}
